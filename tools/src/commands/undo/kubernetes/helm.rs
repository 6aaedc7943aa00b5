//! What an object is to a Helm release.
use bramble_core::shell;

use super::layout::ObjectKey;
use super::object::{ANNOTATIONS, LABELS, StoredObject};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleasePart {
    Object,
    /// An object that is created for an operation. It does not name its release.
    Hook,
    /// Helm's record of the release, while an operation runs. Helm writes it again before each hook.
    Pending,
    /// The record of an operation that has ended.
    End,
    /// The record in another state.
    Record,
}

#[derive(Clone, Debug)]
pub(crate) struct HelmRelease {
    /// `NAMESPACE/NAME`; empty for a hook.
    pub(crate) name: String,
    pub(crate) part: ReleasePart,
}

impl HelmRelease {
    pub(super) fn of(object: &StoredObject) -> Option<HelmRelease> {
        if object.entry(ANNOTATIONS, "helm.sh/hook").is_some() {
            return Some(HelmRelease { name: String::new(), part: ReleasePart::Hook });
        }
        if object.entry(LABELS, "owner").as_deref() != Some("helm") {
            let namespace = object.entry(ANNOTATIONS, "meta.helm.sh/release-namespace")?;
            let name = object.entry(ANNOTATIONS, "meta.helm.sh/release-name")?;
            return Some(HelmRelease { name: format!("{namespace}/{name}"), part: ReleasePart::Object });
        }

        let part = match object.entry(LABELS, "status")?.as_str() {
            "pending-install" | "pending-upgrade" | "pending-rollback" | "uninstalling" => {
                ReleasePart::Pending
            }
            "deployed" | "failed" => ReleasePart::End,
            _ => ReleasePart::Record,
        };
        let name = format!("{}/{}", object.first("metadata.namespace")?, object.entry(LABELS, "name")?);
        Some(HelmRelease { name, part })
    }
}

/// The record of one revision of a release, as its key names it. The value may be encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HelmRecord {
    pub(crate) namespace: String,
    pub(crate) release: String,
    pub(crate) revision: u64,
}

impl HelmRecord {
    pub(crate) fn of(key: ObjectKey) -> Option<HelmRecord> {
        let (release, revision) = key.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
        Some(HelmRecord {
            namespace: key.namespace?.to_owned(),
            release: release.to_owned(),
            revision: revision.parse().ok()?,
        })
    }

    /// Returns the command that goes back to the revision before this one.
    pub(crate) fn rollback_command(&self) -> String {
        let earlier = (self.revision - 1).to_string();
        shell::command("helm rollback {} {} --namespace={}", &[&self.release, &earlier, &self.namespace])
    }
}
