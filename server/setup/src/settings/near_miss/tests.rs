use super::*;
use crate::settings::secrets::{JOIN_TOKEN, OF_BACKUPS, ROOT_PASSWORD};
use crate::settings::table::{self, ALIASES, FLAGS};

/// Each wrong name, and the right one.
const REFUSED: &[(&str, &str)] = &[
    // The other prefix.
    ("BRAMBLE_DATA_DIR", "ETCD_DATA_DIR"),
    ("BRAMBLE_NAME", "ETCD_NAME"),
    ("BRAMBLE_BACKUP_TO", "ETCD_BACKUP_TO"),
    ("BRAMBLE_BACKUP_ENCRYPT_TO", "ETCD_BACKUP_ENCRYPT_TO"),
    ("BRAMBLE_CLIENT_CERT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
    ("BRAMBLE_CA_FILE", "ETCD_TRUSTED_CA_FILE"),
    ("BRAMBLE_IF_BLANK", "ETCD_IF_BLANK"),
    ("ETCD_BACKUP_IDENTITY", "BRAMBLE_BACKUP_IDENTITY"),
    ("BRAMBLE_AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY_ID"),
    // A typo.
    ("ETCD_QUOTA_BACKEND_BYTE", "ETCD_QUOTA_BACKEND_BYTES"),
    ("ETCD_BACKUP_KEEPS", "ETCD_BACKUP_KEEP"),
    ("ETCD_ROOT_PASSWD", "ETCD_ROOT_PASSWORD"),
    ("ETCD_DATADIR", "ETCD_DATA_DIR"),
    ("ETCD_NMAE", "ETCD_NAME"),
    ("ETCD_TRUSTED_CA_FIL", "ETCD_TRUSTED_CA_FILE"),
    ("ETCD_LISTEN_CLIENT_URL", "ETCD_LISTEN_CLIENT_URLS"),
    ("BRAMBLE_BACKUP_PASS_PHRASE", "BRAMBLE_BACKUP_PASSPHRASE"),
    ("BRAMBLE_BACKUPS_PASSPHRASE_FILE", "BRAMBLE_BACKUP_PASSPHRASE_FILE"),
    ("BRAMBLE_OPTION", "BRAMBLE_OPTIONS"),
    // Both at once, another case or separator, or a typo in the prefix.
    ("ETCD_BACKUP_PASPHRASE", "BRAMBLE_BACKUP_PASSPHRASE"),
    ("etcd_root_password", "ETCD_ROOT_PASSWORD"),
    ("ETCD_DATA-DIR", "ETCD_DATA_DIR"),
    ("ETDC_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD"),
    ("BRAMBEL_BACKUP_PASSPHRASE", "BRAMBLE_BACKUP_PASSPHRASE"),
    // Other words, more words or fewer.
    ("ETCD_BACKUP_URL", "ETCD_BACKUP_TO"),
    ("BRAMBLE_BACKUP_KEY", "BRAMBLE_BACKUP_PASSPHRASE"),
    ("ETCD_ROOT_PASS", "ETCD_ROOT_PASSWORD"),
    ("BRAMBLE_CONFIG", "ETCD_CONFIG_FILE"),
    ("BRAMBLE_PASSPHRASE", "BRAMBLE_BACKUP_PASSPHRASE"),
    ("BRAMBLE_PASSPHRASE_FILE", "BRAMBLE_BACKUP_PASSPHRASE_FILE"),
    ("BRAMBLE_BACKUP_ENCRYPTION_KEY", "BRAMBLE_BACKUP_PASSPHRASE"),
    ("BRAMBLE_PASSWORD", "ETCD_ROOT_PASSWORD"),
    ("BRAMBLE_TOKEN", "BRAMBLE_JOIN_TOKEN"),
    ("ETCD_CLIENT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
    ("ETCD_BACKUP_TO_FILE", "ETCD_BACKUP_TO"),
];

/// What Kubernetes and Docker append to the name of a Service or a link.
const OF_LINKS: &str = "SERVICE_HOST SERVICE_PORT SERVICE_PORT_CLIENT PORT PORT_2379_TCP PORT_2379_TCP_PROTO \
    PORT_2379_TCP_PORT PORT_2379_TCP_ADDR PORT_53_UDP ENV_ETCD_ROOT_PASSWORD";

const OF_BRAMBLE: &str = "BRAMBLE_BACKUP_MOUNT BRAMBLE_BACKUP_SERVICE BRAMBLE_BACKUP_VERIFY BRAMBLE_BACKUP_CACERT \
    BRAMBLE_IMAGE_VOLUME BRAMBLE_IS_SET_UP BRAMBLE_OPTIONS BRAMBLE_SERVICE BRAMBLE_WITNESS_DATA_DIR \
    BRAMBLE_WITNESS_LISTEN PAUSED_ETCD_BACKUP_SCHEDULE ETCD_LOCK_KEY ETCD_LOCK_REV ETCD_WATCH_KEY ETCD_WATCH_VALUE \
    ETCD_WATCH_REVISION ETCD_WATCH_EVENT_TYPE BRAMBLE_BIN BRAMBLE_CA BRAMBLE_CACHE BRAMBLE_CERT BRAMBLE_ENDPOINT \
    BRAMBLE_KEY BRAMBLE_LARGE_KEYS BRAMBLE_SEED BRAMBLE_SIM_CLUSTERS BRAMBLE_TIMES";

const OF_BITNAMI: &str = "ETCD_BASE_DIR ETCD_BIN_DIR ETCD_CFG_CLIENT_CERT_AUTH ETCD_CLUSTER_DOMAIN ETCD_CONF_DIR \
    ETCD_CONF_FILE ETCD_DAEMON_GROUP ETCD_DAEMON_USER ETCD_DEFAULT_CONF_DIR ETCD_DISABLE_PRESTOP \
    ETCD_DISABLE_STORE_MEMBER_ID ETCD_DISASTER_RECOVERY ETCD_EXTRA_AUTH_FLAGS ETCD_INIT_SNAPSHOTS_DIR \
    ETCD_INIT_SNAPSHOT_FILENAME ETCD_NEW_MEMBERS_ENV_FILE ETCD_ON_K8S ETCD_SNAPSHOTS_DIR ETCD_SNAPSHOT_HISTORY_LIMIT \
    ETCD_START_FROM_SNAPSHOT ETCD_TMP_DIR ETCD_VOLUME_DIR ALLOW_NONE_AUTHENTICATION";

const BESIDE_ETCD: &str = "ETCD_VERSION ETCD_VER ETCD_ENDPOINTS ETCD_HOST ETCD_HOSTS ETCD_HOME ETCD_NODE ETCD_URL \
    ETCD_USER ETCD_USERNAME ETCD_PASSWORD ETCD_CACERT ETCD_CERT ETCD_KEY ETCD_CA_CERT_FILE ETCD_CERT_DIR ETCD_SSL_DIR \
    ETCD_SERVERS ETCD_OPTS ETCD_OPTIONS ETCD_ARGS ETCD_IMAGE ETCD_IMAGE_TAG ETCD_IMAGE_URL ETCD_DOWNLOAD_URL \
    ETCD_CLUSTER_SIZE ETCD_REPLICA_COUNT ETCD_PREFIX ETCD_ROOT_PATH ETCD_CONFIG_PATH ETCD_UNSUPPORTED_ARCH \
    ETCD_STATIC_POD_VERSION ETCDCTL_API ETCDCTL_PASSWORD ETCD3_HOSTS ETCD1_DATA_DIR ETC_NAME BACKUP_PASSPHRASE";

fn meant(name: &str) -> Option<String> {
    refuse_near_misses([name]).expect_err(name).meant
}

#[test]
fn a_near_miss_is_refused_with_the_right_name() {
    for (wrong, right) in REFUSED {
        assert_eq!(meant(wrong).as_deref(), Some(*right), "{wrong}");
        assert!(near_misses([*right]).is_empty(), "{right}");
    }
}

#[test]
fn each_secret_is_refused_under_the_other_prefix_in_both_forms() {
    for secret in [ROOT_PASSWORD, JOIN_TOKEN].into_iter().chain(OF_BACKUPS) {
        let wrong = match secret.strip_prefix("ETCD_") {
            Some(rest) => format!("BRAMBLE_{rest}"),
            None => format!("ETCD_{}", secret.trim_start_matches("BRAMBLE_")),
        };

        for suffix in ["", "_FILE"] {
            let right = format!("{secret}{suffix}");
            assert!(near_misses([right.as_str()]).is_empty(), "{right}");
            assert_eq!(meant(&format!("{wrong}{suffix}")), Some(right));
        }
    }
}

#[test]
fn a_name_that_promises_protection_is_refused_although_no_setting_resembles_it() {
    for name in ["ETCD_ENABLE_AUTH", "ETCD_BACKUP_BUCKET", "BRAMBLE_USE_TLS"] {
        assert_eq!(meant(name), None, "{name}");
    }
}

#[test]
fn a_near_miss_of_a_tuning_flag_is_found_but_not_refused() {
    for (wrong, right) in
        [("BRAMBLE_LOG_LEVEL", "ETCD_LOG_LEVEL"), ("ETCD_ELECTION_TIMOUT", "ETCD_ELECTION_TIMEOUT")]
    {
        let expected = NearMiss { name: wrong.to_owned(), meant: Some(right.to_owned()), is_vital: false };
        assert_eq!(near_misses([wrong]), [expected]);
        assert_eq!(refuse_near_misses([wrong]), Ok(()));
    }
}

#[test]
fn no_variable_of_a_flag_is_a_near_miss() {
    let flags = FLAGS.iter().map(|flag| flag.name).chain(ALIASES.iter().map(|(former, _)| *former));
    let names: Vec<String> = flags.map(table::env_name).collect();
    assert_eq!(near_misses(names.iter().map(String::as_str)), Vec::<NearMiss>::new());
}

#[test]
fn the_variables_of_other_programs_stop_nothing() {
    for name in [OF_BRAMBLE, OF_BITNAMI, BESIDE_ETCD].into_iter().flat_map(str::split_whitespace) {
        assert_eq!(refuse_near_misses([name]), Ok(()));
    }
}

#[test]
fn the_variables_of_services_and_links_stop_nothing() {
    for service in ["ETCD", "BRAMBLE", "ETCD_HEADLESS", "ETCD_CLIENT", "BRAMBLE_BACKUP", "ETCD_BACKUP_TO"] {
        let names: Vec<String> =
            OF_LINKS.split_whitespace().map(|rest| format!("{service}_{rest}")).collect();
        assert!(near_misses(names.iter().map(String::as_str)).is_empty(), "{service}");
    }

    assert_eq!(refuse_near_misses(["BRAMBLE_NAME", "BRAMBLE_PORT"]), Ok(()));
    assert!(refuse_near_misses(["BRAMBLE_NAME", "BRAMBLE_PORT", "BRAMBLE_SERVICE_HOST"]).is_err());
}

#[test]
fn a_program_is_stopped_only_by_near_misses_of_what_it_reads() {
    for (name, is_refused) in [
        ("ETCD_BACKUP_PASSPHRASE", true),
        ("ETCD_BACKUP_PASSPHRASE_FILE", true),
        ("BRAMBLE_PASSPHRASE", true),
        ("BRAMBLE_BACKUP_PASSPHRASE_FILE", false),
        ("BRAMBLE_ROOT_PASSWORD", false),
        ("ETCD_BACKUP_PATH", false),
        ("ETCD_BACKUP_FILE", false),
        ("ETCD_BACKUP_BUCKET", false),
    ] {
        assert_eq!(refuse_near_misses_of(&OF_BACKUPS, [name]).is_err(), is_refused, "{name}");
    }
}
