use super::*;
use crate::config::ServerCommand;
use crate::config::table::{FLAGS, Flag, ValueKind};

/// A directory that does not exist.
const DATA_DIR: &str = "/nonexistent/data";

/// Flags that together change every part of a `Config`.
const EVERYTHING: &str = "name=a listen-client-urls=https://127.0.0.1:1 advertise-client-urls=https://a:1 \
    listen-client-http-urls=http://127.0.0.1:3 listen-metrics-urls=http://127.0.0.1:4 socket-reuse-port=true \
    listen-peer-urls=https://127.0.0.1:2 initial-cluster=a=https://a:2,b=https://b:2 initial-cluster-state=existing \
    initial-cluster-token=t force-new-cluster=true strict-reconfig-check=false max-learners=2 voters=3 peer-mdns=false \
    cert-file=c key-file=k trusted-ca-file=ca peer-cert-file=c peer-key-file=k auth-token-ttl=9 bcrypt-cost=5 \
    profile=pi memory-max=90MiB media=emmc log-partition=p heartbeat-interval=7 election-timeout=70 metrics=extensive \
    auto-compaction-retention=5m card-endurance=1TB quota-backend-bytes=9 backup-schedule=@daily backup-dir=b \
    backup-keep=daily=3 feature-gates=LeaseCheckpoint=true status-page=false enable-grpc-gateway=false";

fn by_command_line(flags: &str) -> Result<Config, ConfigError> {
    let mut argv = vec!["bramble".to_owned(), format!("--data-dir={DATA_DIR}")];
    argv.extend(flags.split_whitespace().map(|flag| format!("--{flag}")));
    let read = ServerCommand::parse(&argv, std::iter::empty()).and_then(|line| line.settings());
    read.map(|settings| settings.config).map_err(|invalid| invalid.first().clone())
}

fn by_builder(flags: &str, base: Config) -> Result<Config, ConfigError> {
    let pairs = flags.split_whitespace().filter_map(|flag| flag.split_once('='));
    let flags = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let base = Config { data_dir: DATA_DIR.into(), ..base };
    Overrides { flags, ..Overrides::default() }.apply(base.into()).map(|settings| settings.config)
}

fn sample_values(flag: &Flag) -> &'static [&'static str] {
    match flag.kind {
        ValueKind::Bool | ValueKind::Ignored => &["true", "false"],
        ValueKind::Count | ValueKind::Integer => &["0", "5", "5000", "many"],
        ValueKind::Duration => &["0s", "7m"],
        ValueKind::Bytes => &["200MiB"],
        ValueKind::Urls => &["http://127.0.0.1:7"],
        ValueKind::Text | ValueKind::List => &["7"],
        ValueKind::Choice(choices) => choices,
    }
}

#[test]
fn every_flag_has_the_effect_that_it_has_on_the_command_line() {
    // SRV discovery would query DNS.
    for flag in FLAGS.iter().filter(|flag| flag.name != "discovery-srv") {
        for value in sample_values(flag) {
            for others in ["", EVERYTHING] {
                let flags = format!("{others} {}={value}", flag.name);
                assert_eq!(by_builder(&flags, Config::default()), by_command_line(&flags), "{flags}");
            }
        }
    }
}

#[test]
fn a_flag_changes_nothing_else_in_the_config() {
    let base = by_command_line(EVERYTHING).expect("valid");
    assert_eq!(by_builder("--max-txn-ops=7", base.clone()), Ok(Config { txn_ops_max: 7, ..base }));
}

#[test]
fn a_peer_address_keeps_the_listed_members_and_their_certificates() {
    let base = by_command_line(EVERYTHING).expect("valid");
    let overrides = Overrides { peer_addr: Some("a:2".to_owned()), ..Overrides::default() };
    let settings = overrides.apply(base.clone().into()).expect("valid");
    assert_eq!(settings.cluster.initial, base.cluster.initial);
    assert_eq!(settings.cluster.tls, base.cluster.tls);
}

#[test]
fn a_part_that_both_flags_and_the_config_describe_is_refused() {
    let base = by_command_line(EVERYTHING).expect("valid");
    for flag in
        ["cert-file", "client-crl-file", "peer-crl-file", "auth-token-ttl", "backup-keep", "initial-cluster"]
    {
        let refused = by_builder(&format!("{flag}=7"), base.clone()).expect_err(flag).to_string();
        assert!(refused.starts_with(&format!("--{flag} and `Config::")), "{refused}");
    }
}

#[test]
fn a_misspelt_flag_is_refused() {
    let refused = by_builder("memory-mx=1GB", Config::default()).expect_err("unknown");
    assert_eq!(refused.to_string(), "unknown flag --memory-mx; did you mean --memory-max?");
}
