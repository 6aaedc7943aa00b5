//! Client and peer TLS settings, using either operator-provided files or certificates that the server generates.
use std::path::{Path, PathBuf};

use super::error::ConfigError;
use super::settings::{ClientTls, Config, PeerFiles, SelfSigned, TlsVersion};
use super::sources::{Notice, Sources};
use super::urls::{self, ListenUrl};
use super::values;

/// The directory and file name of the cluster's own CA.
const CLUSTER: &str = "cluster";
const AUTHORITY: &str = "authority.pem";
/// The validity period in years. It is long because the member list controls who belongs to the cluster, so an expired
/// certificate would only partition the cluster.
const FOR_EVER: u32 = 100;

/// The flags for client TLS, besides those that begin with `client-` or `tls-`.
const CLIENT_FLAGS: [&str; 5] = ["cert-file", "key-file", "trusted-ca-file", "auto-tls", "cipher-suites"];

/// Certificate and key.
type Pair = (PathBuf, PathBuf);

/// Reads the TLS settings for the client listeners.
///
/// # Errors
/// Fails if a required file is missing, or if only one of a pair of files is specified.
pub(super) fn client(
    sources: &Sources,
    config: &Config,
    notices: &mut Vec<Notice>,
) -> Result<Option<ClientTls>, ConfigError> {
    if config.client_tls.is_some() {
        let describes = |name: &str| {
            name.starts_with("client-") || name.starts_with("tls-") || CLIENT_FLAGS.contains(&name)
        };
        sources.refuse_beside("client_tls", describes)?;
        return Ok(config.client_tls.clone());
    }

    let listeners = [&config.listen_client, &config.listen_client_http, &config.listen_metrics];
    let encrypted: Vec<_> = listeners.into_iter().flatten().filter(|url| url.tls).cloned().collect();
    let wanted = Wanted { kind: "client", own: "auto-tls", cert: "cert-file", key: "key-file" };
    let Some(((cert_file, key_file), self_signed)) =
        wanted.pair(sources, config, &encrypted, &config.advertise_client, notices)?
    else {
        if sources.text("client-cert-allowed-hostname").is_some() {
            let why = "--client-cert-allowed-hostname has no effect: no listener uses TLS";
            notices.push(Notice::Warn(why.to_owned()));
        }
        return Ok(None);
    };

    let trusted_ca_file = path(sources, "trusted-ca-file");
    let client_auth = trusted_ca_file.is_some() || sources.is_on("client-cert-auth");
    let names = |name| sources.text(name).map(|names| values::list(&names)).unwrap_or_default();
    let allowed_hostnames = names("client-cert-allowed-hostname");
    let allowed_names = names("client-cert-allowed-cn");
    let version = |name| match sources.text(name).as_deref() {
        Some("TLS1.2") => Some(TlsVersion::V1_2),
        Some("TLS1.3") => Some(TlsVersion::V1_3),
        _ => None,
    };

    let tls = ClientTls {
        cert_file,
        key_file,
        trusted_ca_file,
        crl_file: path(sources, "client-crl-file"),
        client_auth,
        // As in etcd, --trusted-ca-file alone does not make the certificate's common name the user name.
        names_users: sources.is_on("client-cert-auth"),
        allowed_hostnames,
        allowed_names,
        cipher_suites: sources.text("cipher-suites").map(|suites| values::list(&suites)).unwrap_or_default(),
        version_min: version("tls-min-version").unwrap_or(TlsVersion::V1_2),
        version_max: version("tls-max-version").unwrap_or(TlsVersion::V1_3),
        self_signed,
    };
    Ok(Some(tls))
}

/// Checks the client TLS settings, whether they come from flags or from a `Config`.
pub(super) fn check_client(config: &Config, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let Some(tls) = &config.client_tls else { return Ok(()) };
    check_listener(tls)?;

    for url in config.listen_client.iter().filter(|url| !url.tls) {
        let what =
            if tls.client_auth { "the certificate and client authentication" } else { "the certificate" };
        notices.push(Notice::Warn(format!("{url} is not encrypted: {what} does not apply to it")));
    }
    Ok(())
}

fn check_listener(tls: &ClientTls) -> Result<(), ConfigError> {
    let needs_ca =
        |flag| format!("--{flag} needs --trusted-ca-file: without it clients do not present a certificate");
    let why = match (tls.client_auth, &tls.trusted_ca_file) {
        (true, None) => {
            "--client-cert-auth needs --trusted-ca-file: the CA that signed the client certificates"
                .to_owned()
        }
        (false, Some(_)) => {
            "`ClientTls::trusted_ca_file` has no effect unless `client_auth` is set".to_owned()
        }
        (false, None) if !tls.allowed_hostnames.is_empty() => needs_ca("client-cert-allowed-hostname"),
        (false, None) if !tls.allowed_names.is_empty() => needs_ca("client-cert-allowed-cn"),
        _ if tls.version_min > tls.version_max => "--tls-min-version is above --tls-max-version".to_owned(),
        _ => return Ok(()),
    };
    Err(ConfigError::Contradiction(why))
}

/// Reads the peer TLS settings. If neither certificates nor --peer-auto-tls are specified, the cluster uses its own CA,
/// which every invited member receives.
///
/// # Errors
/// Fails if a required file is missing, or if only one of a pair of files is specified.
pub(super) fn peer(
    sources: &Sources,
    config: &Config,
    notices: &mut Vec<Notice>,
) -> Result<Option<PeerFiles>, ConfigError> {
    if config.cluster.tls.is_some() {
        sources.refuse_beside("cluster.tls", |name| name.starts_with("peer-") && name != "peer-mdns")?;
        return Ok(config.cluster.tls.clone());
    }

    let encrypted: Vec<_> = config.cluster.listen.iter().filter(|url| url.tls).cloned().collect();
    let wanted = Wanted { kind: "peer", own: "peer-auto-tls", cert: "peer-cert-file", key: "peer-key-file" };
    let client = pair(sources, "peer-client-cert-file", "peer-client-key-file")?;
    let Some(((cert_file, key_file), self_signed)) =
        wanted.pair(sources, config, &encrypted, &config.advertise_peer, notices)?
    else {
        for name in ["peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-crl-file"] {
            if sources.text(name).is_some_and(|text| !text.is_empty()) {
                notices.push(Notice::Warn(format!("--{name} has no effect: no peer listener uses TLS")));
            }
        }
        return Ok(None);
    };

    let authority = self_signed.as_ref().and_then(|own| own.authority.clone());
    let trusted_ca_file = authority.or_else(|| path(sources, "peer-trusted-ca-file"));
    let client_auth = trusted_ca_file.is_some() || sources.is_on("peer-client-cert-auth");
    if client_auth && trusted_ca_file.is_none() {
        let why =
            "--peer-client-cert-auth needs --peer-trusted-ca-file: the CA that signed the peer certificates";
        return Err(ConfigError::Contradiction(why.to_owned()));
    }

    if !client_auth && !encrypted.is_empty() {
        let why = match self_signed {
            Some(_) => {
                "with --peer-auto-tls, anyone who can connect is trusted as a member. Give all members \
                 --peer-cert-file, --peer-key-file and --peer-trusted-ca-file instead; or start one member without \
                 --peer-auto-tls and invite the others, so that the cluster issues its own certificates"
            }
            None => {
                "without --peer-trusted-ca-file, anyone who can connect is trusted as a member: give all members \
                 the CA that signed their certificates"
            }
        };
        notices.push(Notice::Warn(why.to_owned()));
    }

    let names = |name| sources.text(name).map(|names| values::list(&names)).unwrap_or_default();
    let client = client.unwrap_or_else(|| (cert_file.clone(), key_file.clone()));
    let server = ClientTls {
        cert_file,
        key_file,
        trusted_ca_file,
        crl_file: path(sources, "peer-crl-file"),
        client_auth,
        names_users: true,
        allowed_hostnames: names("peer-cert-allowed-hostname"),
        self_signed,
        ..ClientTls::default()
    };
    Ok(Some(PeerFiles { server, client, allowed_names: names("peer-cert-allowed-cn") }))
}

/// Identifies a certificate as the client or the peer certificate, and names the flags that configure it.
struct Wanted {
    kind: &'static str,
    own: &'static str,
    cert: &'static str,
    key: &'static str,
}

impl Wanted {
    /// Returns the certificate and key files, and whether the server generates them; `None` if no listener needs them.
    fn pair(
        &self,
        sources: &Sources,
        config: &Config,
        encrypted: &[ListenUrl],
        advertised: &[String],
        notices: &mut Vec<Notice>,
    ) -> Result<Option<(Pair, Option<SelfSigned>)>, ConfigError> {
        let Wanted { kind, own, cert, key } = self;
        let given = pair(sources, cert, key)?;
        let makes = sources.is_on(own);

        // While a cluster migrates to TLS, a member that still listens in plaintext must connect to peers that already
        // use TLS.
        let is_needed = !encrypted.is_empty() || *kind == "peer" && !config.cluster.listen.is_empty();
        if makes && (given.is_some() || !is_needed) {
            let why = match given {
                Some(_) => format!("--{cert} and --{key} are set"),
                None => "no listener uses TLS (https://)".to_owned(),
            };
            notices.push(Notice::Warn(format!("--{own} has no effect: {why}")));
        }

        match (given, encrypted.first()) {
            (Some(pair), _) => Ok(Some((pair, None))),
            (None, _) if makes && is_needed => {
                let years = sources.number("self-signed-cert-validity", 1, 100)?.unwrap_or(1) as u32;
                let own = SelfSigned { hosts: urls::hosts(encrypted, advertised), years, authority: None };
                Ok(Some(made_in(&fixtures(config, kind), own)))
            }
            (None, None) => Ok(None),
            (None, Some(_)) if *kind == "peer" && may_have_authority(config) => {
                let folder = fixtures(config, CLUSTER);
                let hosts = urls::hosts(encrypted, advertised);
                let authority = Some(folder.join(AUTHORITY));
                Ok(Some(made_in(&folder, SelfSigned { hosts, years: FOR_EVER, authority })))
            }
            (None, Some(url)) => {
                let or = if *kind == "peer" { "; or start one member and invite the others" } else { "" };
                Err(ConfigError::Contradiction(format!(
                    "{url} uses TLS: specify a certificate and key with --{cert} and --{key}, or generate them with \
                     --{own}{or}"
                )))
            }
        }
    }
}

/// Whether this member may use a cluster CA: it bootstraps a cluster alone, joins by invitation, or belongs to a
/// cluster that has a CA. Members that bootstrap together are excluded, because each would create a different CA.
fn may_have_authority(config: &Config) -> bool {
    let others = config.cluster.initial.iter().any(|member| member.name != config.name);
    !others || config.initial_cluster_is_hint || fixtures(config, CLUSTER).join(AUTHORITY).exists()
}

/// The directory for generated certificates, as in etcd.
fn fixtures(config: &Config, of: &str) -> PathBuf {
    config.data_dir.join("fixtures").join(of)
}

fn made_in(folder: &Path, own: SelfSigned) -> (Pair, Option<SelfSigned>) {
    ((folder.join("cert.pem"), folder.join("key.pem")), Some(own))
}

fn path(sources: &Sources, name: &str) -> Option<PathBuf> {
    sources.text(name).map(PathBuf::from)
}

fn pair(sources: &Sources, cert: &str, key: &str) -> Result<Option<Pair>, ConfigError> {
    match (path(sources, cert), path(sources, key)) {
        (Some(cert), Some(key)) => Ok(Some((cert, key))),
        (None, None) => Ok(None),
        _ => Err(ConfigError::Contradiction(format!("--{cert} and --{key} must be set together"))),
    }
}
