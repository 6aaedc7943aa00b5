//! etcd's feature gates: the known gates, their effect in Bramble, and how they are set.
//!
//! An unset gate takes the value of `AllAlpha` or `AllBeta`, or else its default. An unknown gate only causes a
//! warning, because installers set gates from later etcd versions.
use std::collections::BTreeMap;

use super::error::ConfigError;
use super::settings::Config;
use super::sources::{Notice, Sources};
use super::values;

/// A feature gate.
struct Gate {
    name: &'static str,
    maturity: Maturity,
    default: bool,
    /// The equivalent etcd 3.5 flag, if it has the same meaning in Bramble.
    flag: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Maturity {
    Alpha,
    Beta,
}

const fn gate(name: &'static str, maturity: Maturity, flag: Option<&'static str>) -> Gate {
    Gate { name, maturity, default: matches!(maturity, Maturity::Beta), flag }
}

const CHECKPOINT: &str = "LeaseCheckpoint";
const CHECKPOINT_PERSIST: &str = "LeaseCheckpointPersist";

/// The feature gates of etcd 3.6 and 3.7.
const GATES: [Gate; 9] = [
    gate("CompactHashCheck", Maturity::Alpha, None),
    gate("FastLeaseKeepAlive", Maturity::Beta, None),
    gate("InitialCorruptCheck", Maturity::Alpha, None),
    gate(CHECKPOINT, Maturity::Alpha, Some("experimental-enable-lease-checkpoint")),
    gate(CHECKPOINT_PERSIST, Maturity::Alpha, Some("experimental-enable-lease-checkpoint-persist")),
    gate("PriorityRequest", Maturity::Alpha, None),
    gate("SetMemberLocalAddr", Maturity::Alpha, None),
    gate("StopGRPCServiceOnDefrag", Maturity::Alpha, None),
    gate("TxnModeWriteWithSharedBuffer", Maturity::Beta, None),
];

/// Parses the feature gates and the flags that are equivalent to some of them.
///
/// # Errors
/// Fails on a malformed list or conflicting gates.
pub(super) fn read(
    sources: &Sources,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let named = named(sources, notices)?;
    let on = |gate: &Gate| -> bool {
        let all = match gate.maturity {
            Maturity::Alpha => "AllAlpha",
            Maturity::Beta => "AllBeta",
        };
        let unset = if gate.name == CHECKPOINT { config.lease_checkpoints } else { gate.default };
        named.get(gate.name).or_else(|| named.get(all)).copied().unwrap_or(unset)
    };

    let is_on = |name: &str| GATES.iter().find(|gate| gate.name == name).is_some_and(on);
    for gate in GATES.iter().filter(|gate| gate.flag.is_none() && on(gate) != gate.default) {
        notices.push(Notice::Info(format!(
            "feature gate {} has no effect: the feature is always on, or does not exist in Bramble",
            gate.name
        )));
    }

    if is_on(CHECKPOINT_PERSIST) && !is_on(CHECKPOINT) {
        let why = format!("the feature gate {CHECKPOINT_PERSIST} needs {CHECKPOINT}; enable both");
        return Err(ConfigError::Contradiction(why));
    }
    config.lease_checkpoints = is_on(CHECKPOINT);
    Ok(())
}

/// Returns the gates that were set explicitly, in the gate list or by an equivalent flag.
fn named(sources: &Sources, notices: &mut Vec<Notice>) -> Result<BTreeMap<String, bool>, ConfigError> {
    let mut named = BTreeMap::new();
    if let Some(given) = sources.get("feature-gates") {
        for entry in values::list(&given.text) {
            let pair = entry.split_once('=').map(|(name, on)| (name.trim(), values::boolean(on.trim())));
            let Some((name, Some(on))) = pair else {
                return Err(values::bad(given, "a list like Name=true,Other=false"));
            };
            if !["AllAlpha", "AllBeta"].contains(&name) && !GATES.iter().any(|gate| gate.name == name) {
                notices.push(Notice::Warn(format!("ignoring unknown feature gate {name}")));
            }
            named.insert(name.to_owned(), on);
        }
    }

    for gate in &GATES {
        let Some(given) = gate.flag.and_then(|flag| sources.get(flag)) else { continue };
        let Some(on) = values::boolean(&given.text) else { continue };
        if named.insert(gate.name.to_owned(), on).is_some() {
            let why = format!(
                "{} and the feature gate {} set the same feature; specify only one",
                given.origin, gate.name
            );
            return Err(ConfigError::Contradiction(why));
        }
    }
    Ok(named)
}
