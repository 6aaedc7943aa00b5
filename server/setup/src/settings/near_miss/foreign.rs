//! The variables that resemble a setting, but have another purpose.

/// Bramble's programs and packages set these for each other.
const INTERNAL: [&str; 5] = [
    "BRAMBLE_BACKUP_MOUNT",
    "BRAMBLE_BACKUP_SERVICE",
    "BRAMBLE_IMAGE_VOLUME",
    "BRAMBLE_IS_SET_UP",
    "BRAMBLE_SERVICE",
];

/// These configure Bramble's tests.
const OF_TESTS: [&str; 4] = ["BRAMBLE_CA", "BRAMBLE_CERT", "BRAMBLE_KEY", "BRAMBLE_LARGE_KEYS"];

/// The scripts of Bitnami's image read these. In Bramble's image, the server says what to use instead.
const OF_BITNAMI: [&str; 2] = ["ETCD_CONF_FILE", "ETCD_EXTRA_AUTH_FLAGS"];

/// Clients such as Calico and Patroni, and the units and scripts around etcd, often share its environment.
const BESIDE_ETCD: [&str; 9] = [
    "BRAMBLE_URL",
    "ETCD_AUTHORITY",
    "ETCD_CA_CERT_FILE",
    "ETCD_CLIENT_PASSWORD",
    "ETCD_OPTIONS",
    "ETCD_PASSWORD",
    "ETCD_PASSWORD_FILE",
    "ETCD_SSL_DIR",
    "ETCD_USER_PASSWORD",
];

/// The prefixes of the witness's settings, of the simulation's settings, and of the keys of Bitnami's config file.
const FAMILIES: [&str; 3] = ["BRAMBLE_WITNESS_", "BRAMBLE_SIM_", "ETCD_CFG_"];

/// Returns whether a program other than the server reads this variable, or has set it without being asked. `all` has
/// the names of all variables in the same environment.
pub(super) fn is_foreign(name: &str, all: &[&str]) -> bool {
    let lists: [&[&str]; 4] = [&INTERNAL, &OF_TESTS, &OF_BITNAMI, &BESIDE_ETCD];
    lists.iter().any(|list| list.contains(&name))
        || FAMILIES.iter().any(|family| name.starts_with(family))
        || is_of_link(name, all)
}

/// Kubernetes describes each Service of the namespace in variables that begin with its name, and Docker each linked container.
fn is_of_link(name: &str, all: &[&str]) -> bool {
    if name.split('_').any(|word| word == "PORT") || name.ends_with("_SERVICE_HOST") || name.contains("_ENV_")
    {
        return true;
    }

    // Only Docker sets `ALIAS_NAME`, and only Kubernetes `ALIAS_SERVICE_HOST`.
    let Some(alias) = name.strip_suffix("_NAME") else { return false };
    let is_set = |ending: &str| all.iter().any(|other| other.strip_prefix(alias) == Some(ending));
    is_set("_PORT") && !is_set("_SERVICE_HOST")
}
