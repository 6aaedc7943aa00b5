//! Resolves and validates the [`Settings`] before the member opens anything. Command lines, `Config` values and builder
//! methods all pass through [`settings`]. Defaults and checks must therefore look at the resulting value, not at the flag.
use std::path::PathBuf;
use std::time::Duration;

use bramble_setup::layout::ProgramName;

use super::error::ConfigError;
use super::origin::{Given, Source};
use super::resolved::Settings;
use super::settings::{
    AutoCompaction, Config, MEMORY_MIN_BYTES, MetricsDetail, Profile, QUOTA_BYTES_DEFAULT,
    QUOTA_BYTES_SUGGESTED_MAX,
};
use super::sources::{Notice, Sources};
use super::table::{Flag, Policy, ValueKind};
use super::{auth, backups, cluster, discovery, earlier_data, gates, log, tls, urls, values};
use bramble_machine::media::{Media, Timing};

/// etcd's upper limit for the election timeout.
const ELECTION_MAX: Duration = Duration::from_secs(50);
/// How much history `--profile pi` keeps by default.
const PI_RETENTION: Duration = Duration::from_secs(3600);
/// Ignored flags that trigger a warning, because writes may be slower than the operator expects.
const MISSED: [&str; 2] = ["wal-dir", "unsafe-no-fsync"];

/// Applies the flags to `settings`. A setting keeps its value unless a flag is set for it.
///
/// # Errors
/// Returns the first invalid value or conflict between settings.
pub(super) fn settings(sources: &Sources, mut settings: Settings) -> Result<Settings, ConfigError> {
    let Settings { config, notices, called_etcd, .. } = &mut settings;
    notices.extend(sources.notices.iter().cloned());
    for (flag, given) in sources.iter() {
        values::check(flag, given)?;
        apply_policy(flag, given, notices)?;
    }

    member(sources, *called_etcd, config)?;
    earlier_data::check(sources, config, notices)?;
    timing_and_limits(sources, config)?;
    space(sources, config, notices)?;
    auth::read(sources, &mut config.auth, notices)?;
    http(sources, config)?;
    config.client_tls = tls::client(sources, config, notices)?;
    tls::check_client(config, notices)?;
    config.log = log::settings(sources, *called_etcd)?;
    gates::read(sources, config, notices)?;
    cluster::check(sources, config, notices)?;
    config.cluster.tls = tls::peer(sources, config, notices)?;
    #[cfg(not(feature = "program"))]
    refuse_parts_of_program(config)?;

    settings.invitation = sources.invitation.clone();
    settings.etcd_wal_dir = sources.text("wal-dir").map(PathBuf::from).or(settings.etcd_wal_dir);
    backups::read(sources, &mut settings)?;
    sources.set_bool("allow-overlay-in-ram", &mut settings.allows_overlay_in_ram);
    settings.other_data = sources.other_data.clone();
    let mut waits_for_all = !settings.skips_silent_members;
    sources.set_bool("wait-for-all-members", &mut waits_for_all);
    settings.skips_silent_members = !waits_for_all;
    settings.is_resolved = true;
    settings.is_incomplete |= sources.is_incomplete;
    settings.terms = sources.terms.clone().or(settings.terms);
    settings.secure = sources.secure.clone().or(settings.secure);
    Ok(settings)
}

#[cfg(not(feature = "program"))]
fn refuse_parts_of_program(config: &Config) -> Result<(), ConfigError> {
    let parts = [
        ("enable-grpc-gateway", config.gateway),
        ("status-page", config.status_page),
        ("peer-mdns", config.peer_mdns),
    ];
    match parts.into_iter().find(|(_, is_on)| *is_on) {
        Some((flag, _)) => {
            Err(ConfigError::Contradiction(format!("--{flag} needs the feature `program` of bramble-server")))
        }
        None => Ok(()),
    }
}

/// Returns an error for every value that is invalid regardless of other settings. Normal startup reports only the first
/// error.
pub(super) fn wrong_values(sources: &Sources) -> Vec<ConfigError> {
    let check = |(flag, given): (&Flag, &Given)| {
        let checked = values::check(flag, given);
        checked.and_then(|()| apply_policy(flag, given, &mut Vec::new()))
    };
    sources.iter().filter_map(|one| check(one).err()).collect()
}

/// Applies the flag's policy to a non-default value: rejects the value, or adds a notice that it has no effect.
fn apply_policy(flag: &Flag, given: &Given, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let Flag { name, policy, default, note, kind, .. } = *flag;
    let same = match kind {
        ValueKind::Bool => values::boolean(&given.text) == values::boolean(default),
        ValueKind::Duration => values::duration(&given.text) == values::duration(default),
        _ => given.text == default,
    };

    match policy {
        Policy::Honoured => {}
        _ if same || given.text.is_empty() => {}
        Policy::Accepted => {
            let notice = if MISSED.contains(&name) { Notice::Warn } else { Notice::Info };
            notices.push(notice(format!("{} has no effect: {note}", given.origin)));
        }
        Policy::Refused if discovery::selects_service(flag) => {}
        Policy::Refused => return Err(ConfigError::Refused { origin: given.origin.clone(), hint: note }),
    }
    Ok(())
}

/// Returns the data directory of the member with this name.
pub(super) fn data_dir(sources: &Sources, name: &str, called_etcd: bool) -> PathBuf {
    let given = sources.text("data-dir").map(PathBuf::from).or_else(|| sources.default_data_dir.clone());
    given.unwrap_or_else(|| program_name(called_etcd).default_dir(name))
}

pub(super) fn program_name(called_etcd: bool) -> ProgramName {
    if called_etcd { ProgramName::Etcd } else { ProgramName::Bramble }
}

fn member(sources: &Sources, called_etcd: bool, config: &mut Config) -> Result<(), ConfigError> {
    if let Some(name) = sources.text("name") {
        config.name = name;
    }
    config.data_dir = data_dir(sources, &config.name, called_etcd);
    for (flag, value) in [("name", config.name.as_ref()), ("data-dir", config.data_dir.as_os_str())] {
        if value.is_empty() {
            return Err(ConfigError::of_field(flag, value, "allowed; omit it for the default"));
        }
    }

    if let Some(urls) = sources.listen_urls("listen-client-urls")? {
        config.listen_client = urls;
        if sources.get("advertise-client-urls").is_none() {
            let source = sources.get("listen-client-urls").map(|given| &given.origin.source);
            if !matches!(source, Some(Source::File(_))) {
                let why = "--advertise-client-urls is required when --listen-client-urls is set explicitly";
                return Err(ConfigError::Contradiction(why.to_owned()));
            }
            // As in etcd, a config file may omit the advertised URLs: the member then advertises its listeners.
            config.advertise_client = Vec::new();
        }
    }

    if let Some(urls) = sources.listen_urls("listen-client-http-urls")? {
        config.listen_client_http = urls;
    }
    if let Some(urls) = sources.listen_urls("listen-metrics-urls")? {
        config.listen_metrics = urls;
    }

    config.metrics = match sources.text("metrics").as_deref() {
        Some("extensive") => MetricsDetail::Extensive,
        Some(_) => MetricsDetail::Basic,
        None => config.metrics,
    };
    if let Some(urls) = sources.advertised_urls("advertise-client-urls")? {
        config.advertise_client = urls;
    }
    if let Some(urls) = sources.advertised_urls("initial-advertise-peer-urls")? {
        config.advertise_peer = urls;
    }

    for (flag, advertised) in [
        ("advertise-client-urls", &config.advertise_client),
        ("initial-advertise-peer-urls", &config.advertise_peer),
    ] {
        for url in advertised {
            urls::check_advertised(url)
                .map_err(|why| ConfigError::of_field(flag, url, &format!("a URL: {why}")))?;
        }
    }

    sources.set_bool("socket-reuse-port", &mut config.reuse_port);
    Ok(())
}

fn http(sources: &Sources, config: &mut Config) -> Result<(), ConfigError> {
    sources.set_bool("enable-grpc-gateway", &mut config.gateway);
    sources.set_bool("status-page", &mut config.status_page);
    if let Some(given) = sources.get("cors") {
        let origins = values::list(&given.text).into_iter().map(|origin| match origin.as_str() {
            "*" => Ok(origin),
            _ => urls::origin(&origin),
        });
        let bad = |why| values::bad(given, format!("`*` or a list of origins: {why}"));
        config.cors = origins.collect::<Result<_, _>>().map_err(bad)?;
    }

    if let Some(given) = sources.get("host-whitelist") {
        config.host_whitelist = values::list(&given.text);
    }
    Ok(())
}

fn timing_and_limits(sources: &Sources, config: &mut Config) -> Result<(), ConfigError> {
    if let Some(name) = sources.text("media") {
        config.media = Media::named(&name);
    }
    let ms = |name| sources.number(name, 1, u64::from(u32::MAX)).map(|ms| ms.map(Duration::from_millis));
    config.heartbeat = ms("heartbeat-interval")?.or(config.heartbeat);
    config.election = ms("election-timeout")?.or(config.election);
    check_timing(config)?;

    config.txn_ops_max = sources.number_or("max-txn-ops", config.txn_ops_max, 1..=1 << 20)?;
    config.request_bytes_max =
        sources.number_or("max-request-bytes", config.request_bytes_max, 1..=1 << 30)?;
    config.streams_max =
        sources.number_or("max-concurrent-streams", config.streams_max as usize, 1..=u32::MAX as usize)?
            as u32;

    sources.set_duration("grpc-keepalive-min-time", &mut config.keepalive_min);
    sources.set_duration("grpc-keepalive-interval", &mut config.keepalive_interval);
    sources.set_duration("grpc-keepalive-timeout", &mut config.keepalive_timeout);
    sources.set_duration("warning-apply-duration", &mut config.warn_apply);
    sources.set_duration("warning-unary-request-duration", &mut config.warn_request);
    sources.set_duration("watch-progress-notify-interval", &mut config.watch_progress);
    if config.watch_progress.is_zero() {
        let why = "--watch-progress-notify-interval must be greater than 0; omit it for the default of 10m";
        return Err(ConfigError::Contradiction(why.to_owned()));
    }
    Ok(())
}

fn check_timing(config: &Config) -> Result<(), ConfigError> {
    // A device profile that is detected later always has consistent timing, so it needs no check.
    let Timing { heartbeat, election } = config.timing(config.media.unwrap_or_default());
    let heartbeat_ms = heartbeat.as_millis();
    let election_ms = election.as_millis();
    let why = if heartbeat_ms == 0 {
        "--heartbeat-interval must be at least 1ms".to_owned()
    } else if election_ms < 5 * heartbeat_ms {
        format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        )
    } else if election > ELECTION_MAX {
        format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {}ms",
            ELECTION_MAX.as_millis()
        )
    } else {
        return Ok(());
    };
    Err(ConfigError::Contradiction(why))
}

fn space(sources: &Sources, config: &mut Config, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    config.profile = match sources.text("profile").as_deref() {
        Some("pi") => Profile::Pi,
        Some(_) => Profile::Default,
        None => config.profile,
    };
    if let Some(path) = sources.text("log-partition") {
        config.log_partition = Some(path.into());
    }
    config.memory_max_bytes = memory_max(sources, config.memory_max_bytes)?;

    auto_compaction(sources, config)?;
    config.compaction_batch =
        sources.number_or("compaction-batch-limit", config.compaction_batch, 1..=1 << 30)?;
    sources.set_duration("compaction-sleep-interval", &mut config.compaction_pause);
    sources.set_duration("scrub-interval", &mut config.scrub_interval);
    if let Some(text) = sources.text("card-endurance") {
        config.card_endurance_bytes = values::bytes(&text);
    }

    quota(sources, config, notices);
    Ok(())
}

pub(super) fn auto_compaction(sources: &Sources, config: &mut Config) -> Result<(), ConfigError> {
    config.auto_compaction = match retention(sources)?.or(config.auto_compaction) {
        None => (config.profile == Profile::Pi).then_some(AutoCompaction::Periodic(PI_RETENTION)),
        Some(AutoCompaction::Periodic(Duration::ZERO) | AutoCompaction::Revision(0)) => None,
        Some(AutoCompaction::Revision(negative @ ..0)) => {
            return Err(ConfigError::of_field(
                "auto-compaction-retention",
                negative,
                "a number of revisions",
            ));
        }
        kept => kept,
    };
    Ok(())
}

fn memory_max(sources: &Sources, current: Option<u64>) -> Result<Option<u64>, ConfigError> {
    let given = sources.get("memory-max").filter(|given| !given.text.is_empty());
    let bytes = given.map(|given| values::bytes(&given.text).unwrap_or(0)).or(current);
    let Some(too_low) = bytes.filter(|bytes| *bytes < MEMORY_MIN_BYTES) else { return Ok(bytes) };

    let wanted =
        format!("{} MiB or more: a lower limit leaves no memory for client requests", MEMORY_MIN_BYTES >> 20);
    Err(match given {
        Some(given) => values::bad(given, wanted),
        None => ConfigError::of_field("memory-max", too_low, &wanted),
    })
}

pub(super) fn quota(sources: &Sources, config: &mut Config, notices: &mut Vec<Notice>) {
    if let Some(bytes) = sources.get("quota-backend-bytes").and_then(|given| values::integer(&given.text)) {
        config.quota_bytes = bytes;
    }
    if config.quota_bytes == 0 {
        config.quota_bytes = QUOTA_BYTES_DEFAULT;
    }

    if config.quota_bytes > QUOTA_BYTES_SUGGESTED_MAX {
        notices.push(Notice::Warn(format!(
            "--quota-backend-bytes is {}, more than the {QUOTA_BYTES_SUGGESTED_MAX} that etcd's tools expect",
            config.quota_bytes
        )));
    }
}

/// A number without a unit means hours in `periodic` mode and revisions in `revision` mode.
fn retention(sources: &Sources) -> Result<Option<AutoCompaction>, ConfigError> {
    let by_revision = sources.text("auto-compaction-mode").as_deref() == Some("revision");
    let Some(given) = sources.get("auto-compaction-retention") else { return Ok(None) };
    let kept = match (values::count(&given.text), by_revision) {
        (Some(revisions), true) => i64::try_from(revisions).ok().map(AutoCompaction::Revision),
        (Some(hours), false) => {
            hours.checked_mul(3600).map(|seconds| AutoCompaction::Periodic(Duration::from_secs(seconds)))
        }
        (None, true) => None,
        (None, false) => values::duration(&given.text).map(AutoCompaction::Periodic),
    };

    match kept {
        Some(kept) => Ok(Some(kept)),
        None if by_revision => {
            Err(values::bad(given, "a number of revisions (--auto-compaction-mode is revision)"))
        }
        None => Err(values::bad(given, "a duration such as 30m or 1h, or a number of hours")),
    }
}
