//! Configures peer and client TLS on all local addresses. This applies to `bramble init`, to `bramble join` into a
//! cluster created that way, and to later restarts of such members.
//!
//! ```text
//!   flags ─over─► variables ─over─► config file ─over─► the service's ─over─► saved flags ─over─► what this module derives
//! ```
//! The node saves the flags of `init` and `join` once the member belongs to a cluster. Derived settings are not saved,
//! so the machine's current address is detected at every startup.
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{ClientAccess, DirectoryState};
use bramble_core::disk::real::RealDisk;
use bramble_core::members::RosterMember;
use bramble_core::shell;
use bramble_machine::addresses;
use bramble_setup::service::ServiceSettings;
use bramble_setup::settings::access;
use bramble_setup::startup::consent;
use bramble_setup::store_terms::StoreTerms;
use bramble_setup::{layout, printed};
use serde::{Deserialize, Serialize};

use super::error::ConfigError;
use super::invited::{CLIENT_PORT, PEER_PORT, Subcommand};
use super::origin::{Origin, Source};
use super::service::{self, Service, has_name_of_unit};
use super::sources::{Notice, Sources};
use super::urls::{ListenAddr, ListenUrl};
use super::{check, earlier_data, new_card, own_address, table, urls};

/// Flags that specify where the settings are stored, or that apply to a single run.
const NOT_SAVED: [&str; 5] =
    ["data-dir", "config-file", "force-new-cluster", "initial-cluster", "initial-cluster-state"];
/// If any of these flags is set, the operator provides the certificates for client TLS.
const OWN_CERTIFICATES: [&str; 3] = ["cert-file", "key-file", "trusted-ca-file"];

/// Additional startup steps for a member of a cluster created with `bramble init`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecureSetup {
    /// Whether the command is `bramble init`, which prints instructions for joining the cluster.
    pub is_init: bool,
    /// Whether root started the member in the service's data directory. The member must then run as the directory's
    /// owner.
    pub runs_as_service: bool,
    /// The new content of the settings file; `None` if it is unchanged.
    pub(crate) to_save: Option<String>,
    /// What applies instead if the directory turns out to be a copy of another member's.
    pub(super) renamed: Option<Renamed>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Renamed {
    pub(super) name: String,
    pub(super) to_save: String,
}

/// The content of the settings file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SavedSettings {
    /// The address chosen at the last startup. If the machine has several addresses, one in the same network as this
    /// address is preferred.
    address: Option<IpAddr>,
    flags: BTreeMap<String, String>,
}

impl SavedSettings {
    fn text(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Takes a restored member's name, address, listeners and guards, unless the operator has chosen others.
    fn continue_as(&mut self, own: &RosterMember, sources: &mut Sources) {
        if sources.text("name").is_none() || has_name_of_unit(sources) {
            // Without a name in the roster, the host name applies.
            sources.unset("name");
            self.flags.extend((!own.name.is_empty()).then(|| ("name".to_owned(), own.name.clone())));
        }

        // If `init` continues a member that had no TLS, the member gets the cluster's certificates and the listeners
        // for those, and not its old listeners.
        if own.client_urls.iter().any(|url| urls::is_encrypted(url)) {
            let flags = access::recorded(own).into_iter().flatten();
            self.flags.extend(flags.filter(|(flag, _)| sources.text(flag).is_none()));
        }

        // Likewise, only a peer URL with TLS is taken over. A backup has one without TLS if it was made before `init`,
        // or in the first seconds after it.
        self.address = new_card::derived_address(own);
        let has_peer_tls = own.peer_urls.iter().all(|url| urls::is_encrypted(url));
        if has_peer_tls && self.address.is_none() && sources.text("initial-advertise-peer-urls").is_none() {
            self.flags.insert("initial-advertise-peer-urls".to_owned(), own.peer_urls.join(","));
        }
    }

    fn renamed(mut self, name: String) -> Renamed {
        self.flags.insert("name".to_owned(), name.clone());
        Renamed { name, to_save: self.text() }
    }
}

/// Adds the saved and derived settings, if the command or the data directory requires them.
///
/// # Errors
/// Fails if the directory holds incompatible data, or the machine's address cannot be determined.
pub(super) fn complete(
    sources: &mut Sources,
    command: &Subcommand,
    service: &Service<'_>,
    called_etcd: bool,
) -> Result<(), ConfigError> {
    let is_asked = matches!(command, Subcommand::Init | Subcommand::Join { client_tls: true, .. });
    let dir = data_dir(sources, service, is_asked, called_etcd)?;
    // Read the store's terms first. If the directory changes during the following steps, the member then notices that
    // its settings are outdated.
    let clients = sources.terms.insert(StoreTerms::of(&dir)).clients;
    let found = read(&dir)?;
    let has_run_with_tls = clients == ClientAccess::ClusterCertificate && earlier_data::state(&dir).has_run();
    let is_secure = found.is_some() || has_run_with_tls;
    if found.is_none() && !is_asked && !continues_with_tls(sources, &dir) {
        if layout::is_restored_with_tls(&dir) && has_own_certificates(sources) {
            require_client_authority(sources)?;
        }
        if !is_secure {
            return refuse_unfinished_init(&dir, command);
        }
        return Err(ConfigError::Contradiction(lost_settings(&dir)));
    }
    check_data(&dir, command, is_secure, &mut sources.notices)?;

    let of_service = service.for_root()?.filter(|settings| settings.data_dir() == dir);
    let mut saved = found.clone().unwrap_or_default();
    if saved.flags.contains_key("name") && has_name_of_unit(sources) {
        sources.unset("name");
    }

    if is_asked {
        let typed = sources.iter().filter(|(flag, given)| {
            let is_for_one_run =
                NOT_SAVED.contains(&flag.name) || consent::is_in_flag(flag.name, &given.text);
            matches!(given.origin.source, Source::Flag | Source::Env) && !is_for_one_run
        });
        saved.flags.extend(typed.map(|(flag, given)| (flag.name.to_owned(), given.text.clone())));
    }

    if let Some(settings) = of_service {
        service::lay_under(sources, settings, command)?;
    }

    if found.is_none()
        && let Some(own) = new_card::own_entry(sources, &dir)
    {
        saved.continue_as(&own, sources);
    }

    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let chosen_name = sources.text("name");
    saved.flags.entry("name".to_owned()).or_insert(chosen_name.clone().unwrap_or(host_name.clone()));
    lay_under(sources, &saved, &dir)?;
    sources.derive("data-dir", &dir.display().to_string());

    sources.access = Some(access::of_flags(|flag| sources.text(flag)));
    let host = peer_urls(sources, command, &mut saved.address)?;
    client_urls(sources, &host)?;
    client_certificates(sources, &dir)?;

    let is_packaged_dir = dir == Path::new(layout::SERVICE_DIR) && service.for_root()?.is_some();
    sources.secure = Some(SecureSetup {
        is_init: matches!(command, Subcommand::Init),
        runs_as_service: of_service.is_some() || is_packaged_dir,
        to_save: (found.as_ref() != Some(&saved)).then(|| saved.text()),
        renamed: chosen_name.is_none().then(|| saved.renamed(host_name)),
    });
    Ok(())
}

/// An `init` that was cut short must not leave the service to create a store without TLS.
fn refuse_unfinished_init(dir: &Path, command: &Subcommand) -> Result<(), ConfigError> {
    let is_unfinished =
        Marker::Secure.exists(&RealDisk, dir) && earlier_data::state(dir) == DirectoryState::Blank;
    if !is_unfinished || !matches!(command, Subcommand::Start) {
        return Ok(());
    }

    Err(ConfigError::Contradiction(format!(
        "`bramble init` has not finished in {}, which has no data yet. To finish it, run `{}{}` with the flags that it \
         had. For a store without TLS, name another directory with --data-dir",
        dir.display(),
        printed::sudo(dir),
        shell::command("bramble init --data-dir {}", &[&dir])
    )))
}

/// Returns whether a restored store starts as the secure cluster that it was. Only the operator's own choice of listeners
/// or certificates overrides that.
fn continues_with_tls(sources: &mut Sources, dir: &Path) -> bool {
    if has_own_certificates(sources) || !layout::is_restored_with_tls(dir) {
        return false;
    }

    let wants_plaintext = sources.text("listen-client-urls").is_some_and(|urls| !urls.contains("https://"));
    if wants_plaintext {
        let why = "this data is from a cluster that required client certificates, but --listen-client-urls serves it \
                   without TLS. Unless this is a drill, restore it again and start without that flag";
        sources.notices.push(Notice::Warn(why.to_owned()));
    }
    !wants_plaintext
}

/// Adds the saved flags that concern the other members, for a program that embeds a member and configures its clients
/// itself.
pub(super) fn add_saved_peer_flags(sources: &mut Sources) -> Result<(), ConfigError> {
    let dir = check::data_dir(sources, "default", false);
    let mut saved = read(&dir)?.unwrap_or_default();
    saved.flags.retain(|name, _| {
        let is_of_cluster = table::find(name).is_some_and(|flag| flag.group == table::Group::Cluster);
        name == "name" || name.contains("peer-") || is_of_cluster && name != "advertise-client-urls"
    });
    lay_under(sources, &saved, &dir)
}

fn lay_under(sources: &mut Sources, saved: &SavedSettings, dir: &Path) -> Result<(), ConfigError> {
    let path = dir.join(layout::SETTINGS).display().to_string();
    for (name, text) in &saved.flags {
        let unknown = || {
            let why = with_way_out(&format_args!("unknown key {name:?}"), dir);
            ConfigError::FileMalformed { path: path.clone(), why }
        };
        let origin = Origin { name: name.clone(), source: Source::File(path.clone()) };
        sources.lay_under(table::find(name).ok_or_else(unknown)?, text, origin);
    }
    Ok(())
}

/// Returns the data directory. Without `--data-dir`, a restart finds the directory that `init` or `join` used.
pub(super) fn data_dir(
    sources: &Sources,
    service: &Service<'_>,
    is_asked: bool,
    called_etcd: bool,
) -> Result<PathBuf, ConfigError> {
    let name = sources.text("name");
    let usual = check::data_dir(sources, name.as_deref().unwrap_or("default"), called_etcd);
    if sources.text("data-dir").is_some()
        || called_etcd
        || earlier_data::has_any_data(&usual)
        || layout::has_settings(&usual)
    {
        return Ok(usual);
    }

    let here = if name.is_none() { layout::in_working_directory() } else { Vec::new() };
    match &here[..] {
        [] if is_asked || name.is_none() => {
            let of_service = service.for_root()?.map(ServiceSettings::data_dir);
            Ok(of_service.filter(|dir| is_asked || layout::has_settings(dir)).map_or(usual, Path::to_owned))
        }
        [] => Ok(usual),
        [only] if layout::may_be_found(only) => Ok(only.clone()),
        [only] => Err(ConfigError::Contradiction(format!(
            "{only:?} belongs to another account, so root does not use it unasked. To use it, add {}",
            shell::command("--data-dir {}", &[only])
        ))),
        [one, other, ..] => Err(ConfigError::Contradiction(format!(
            "both {} and {} are member data directories; choose one with --data-dir",
            one.display(),
            other.display()
        ))),
    }
}

fn read(dir: &Path) -> Result<Option<SavedSettings>, ConfigError> {
    let path = dir.join(layout::SETTINGS).display().to_string();
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|why| ConfigError::FileMalformed { path, why: with_way_out(&why, dir) }),
        // If the directory is unusable, a later startup step reports the error.
        Err(error) if error.kind() == ErrorKind::NotFound || std::fs::read_dir(dir).is_err() => Ok(None),
        Err(why) if why.kind() == ErrorKind::PermissionDenied => {
            Err(ConfigError::FileUnreadable { path, why: why.to_string() })
        }
        Err(why) => Err(ConfigError::FileUnreadable { path, why: with_way_out(&why, dir) }),
    }
}

/// Adds the commands that replace unusable settings to their error.
fn with_way_out(error: &dyn std::fmt::Display, dir: &Path) -> String {
    let path = dir.join(layout::SETTINGS);
    let sudo = printed::sudo(dir);
    let rename = shell::command("mv -i {} {}", &[&path, &path.with_extension("unusable")]);
    format!("{error}. If the file cannot be corrected, run `{sudo}{rename}`, and then {}", init_again(dir))
}

fn lost_settings(dir: &Path) -> String {
    if layout::has_authority(dir) {
        return format!(
            "{} is missing, so this member of a cluster from `bramble init` would start without TLS: run {}",
            dir.join(layout::SETTINGS).display(),
            init_again(dir)
        );
    }

    format!(
        "{} has lost the settings and the CAs of this member of a cluster from `bramble init`. Its data is intact, and is not \
         served without TLS. If the cluster has other members, run `{}`, and join again with an invitation from one of them. \
         If this is its only member, run `{}` with the flags that `init` had. That keeps the data and creates new CAs, so \
         each client needs a new certificate",
        dir.join(layout::FIXTURES).display(),
        bramble_setup::startup::set_aside(dir),
        printed::init_command(dir)
    )
}

fn init_again(dir: &Path) -> String {
    let sudo = printed::sudo(dir);
    let init = shell::command("bramble init --data-dir {}", &[&dir]);
    format!(
        "`{sudo}{init}`, which keeps the data and the certificates. Add the flags that `init` or `join` had, except for \
         --token: a name or a listener that you leave out gets its default"
    )
}

/// Checks that the command may use the data that the directory holds.
fn check_data(
    dir: &Path,
    command: &Subcommand,
    has_settings: bool,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let state = earlier_data::state(dir);
    let has_data = state.has_run();
    let is_etcds = state == DirectoryState::Etcd;
    let had_peers = [Marker::Joined, Marker::Start].iter().any(|marker| marker.exists(&RealDisk, dir));

    let set_aside = bramble_setup::startup::set_aside(dir);
    let import = shell::command("bramblectl import {} --data-dir NEW", &[&dir]);
    let restore = shell::command("bramblectl snapshot restore FILE --data-dir {}", &[&dir]);
    let dir = dir.display();
    let refused = |why: String| Err(ConfigError::Contradiction(why));
    match command {
        Subcommand::Join { .. } if !has_settings && is_etcds => refused(format!(
            "cannot join: {dir} contains the data of another cluster; choose another directory with --data-dir"
        )),
        // The start decision refuses a store without peers, and records that the machine was told to join.
        Subcommand::Join { .. } if !has_settings && has_data && had_peers => refused(format!(
            "cannot join: {dir} contains the data of another cluster. To keep that data in a subdirectory and join, \
             run `{set_aside}` and then this command again"
        )),
        Subcommand::Init if !has_settings && is_etcds => {
            refused(format!("{dir} contains etcd's data: run `{import}`, then `bramble init --data-dir NEW`"))
        }
        Subcommand::Init if !has_settings && has_data && had_peers => refused(format!(
            "{dir} belongs to a cluster that was not created with `bramble init`: start the member with its \
             previous flags. To move its data into a new cluster, run `bramblectl snapshot save FILE`, stop all \
             members, and run `{restore}` before `bramble init`"
        )),
        Subcommand::Init if !has_settings && has_data => {
            notices.push(Notice::Info(format!(
                "the new cluster keeps the data in {dir}. Existing clients now need a certificate: see `bramblectl \
                 cert issue NAME --role data`"
            )));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Derives the peer URLs, and returns the host at which peers reach this machine, in URL syntax.
fn peer_urls(
    sources: &mut Sources,
    command: &Subcommand,
    address: &mut Option<IpAddr>,
) -> Result<String, ConfigError> {
    let listeners = sources.listen_urls("listen-peer-urls")?.unwrap_or_default();
    let given = sources.advertised_urls("initial-advertise-peer-urls")?.unwrap_or_default();
    // Peer connections must use TLS, because joining members receive the keys of both CAs over them.
    let is_plain = listeners.iter().any(|url| !url.tls) || given.iter().any(|url| !urls::is_encrypted(url));
    if is_plain || sources.is_on("peer-auto-tls") {
        return Err(ConfigError::Contradiction(
            "a cluster created with `bramble init` requires TLS with verified peers: use https:// in all peer URLs, and \
             omit --peer-auto-tls".to_owned(),
        ));
    }

    let bound = listeners.iter().filter(|url| wildcard_port(url).is_none()).map(ToString::to_string);
    let named = given.into_iter().chain(bound).find(|url| urls::host_and_port_of(url).is_some());
    let own = match named {
        Some(own) => own,
        None => {
            let ip = *address.insert(own_ip(command, *address)?);
            sources.peer_address_is_derived = true;
            let port = listeners.iter().find_map(wildcard_port).unwrap_or(PEER_PORT);
            ListenUrl { addr: ListenAddr::Tcp(SocketAddr::new(ip, port)), tls: true }.to_string()
        }
    };

    sources.derive("initial-advertise-peer-urls", &own);
    if listeners.is_empty() {
        sources.derive("listen-peer-urls", &listener_for(&own, "initial-advertise-peer-urls")?);
    }
    let host = urls::host_and_port_of(&own).map_or("", |(host, _)| host);
    Ok(if host.contains(':') { format!("[{host}]") } else { host.to_owned() })
}

/// Chooses the address of this machine. `earlier` is the address chosen at the last startup.
fn own_ip(command: &Subcommand, earlier: Option<IpAddr>) -> Result<IpAddr, ConfigError> {
    let trusted = earlier.filter(|ip| !addresses::is_of_containers(*ip));
    let kept = trusted.filter(|ip| !addresses::is_missing(*ip));
    let routed = || match command {
        Subcommand::Join { invitation, .. } => own_address::towards(&invitation.address).ok(),
        Subcommand::Init | Subcommand::Start => None,
    };
    let in_same_network = || {
        let earlier = trusted?;
        addresses::lasting().into_iter().find(|own| own.is_neighbour(earlier)).map(|own| own.ip)
    };

    // If the network is down, the member starts with its old address and switches once the machine is assigned a new
    // one.
    kept.or_else(routed).or_else(in_same_network).or_else(addresses::primary).or(earlier).ok_or_else(|| {
        ConfigError::Contradiction(format!(
            "cannot determine the address to advertise (this machine has {}): connect it to the network, or add \
             --initial-advertise-peer-urls=https://ADDRESS:{PEER_PORT}",
            addresses::listed()
        ))
    })
}

/// Derives the client URLs.
fn client_urls(sources: &mut Sources, host: &str) -> Result<(), ConfigError> {
    let advertised = match sources.listen_urls("listen-client-urls")? {
        Some(listeners) => {
            let reached = |url: &ListenUrl| match wildcard_port(url) {
                Some(port) => format!("{}://{host}:{port}", if url.tls { "https" } else { "http" }),
                None => url.to_string(),
            };

            // Remote clients cannot use a unix socket or a loopback address.
            let is_remote =
                |url: &&ListenUrl| matches!(url.addr, ListenAddr::Tcp(addr) if !addr.ip().is_loopback());
            let has_remote = listeners.iter().any(|url| is_remote(&url));
            listeners
                .iter()
                .filter(|url| !has_remote || is_remote(url))
                .map(reached)
                .collect::<Vec<_>>()
                .join(",")
        }
        None => {
            let given =
                sources.advertised_urls("advertise-client-urls")?.and_then(|urls| urls.into_iter().next());
            let own = given.unwrap_or_else(|| format!("https://{host}:{CLIENT_PORT}"));
            sources.derive("listen-client-urls", &listener_for(&own, "advertise-client-urls")?);
            own
        }
    };
    sources.derive("advertise-client-urls", &advertised);
    Ok(())
}

/// Returns the listener for an advertised URL. The listener binds all addresses, so that it keeps working after an
/// address change. Only TLS listeners are derived.
fn listener_for(url: &str, flag: &str) -> Result<String, ConfigError> {
    let Some((host, port)) = urls::host_and_port_of(url).filter(|_| urls::is_encrypted(url)) else {
        return Err(ConfigError::Contradiction(format!(
            "--{flag} is {url}, but a cluster created with `bramble init` requires TLS: use https://HOST:PORT"
        )));
    };
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    Ok(if is_local { url.to_owned() } else { format!("https://{}:{port}", Ipv4Addr::UNSPECIFIED) })
}

fn wildcard_port(url: &ListenUrl) -> Option<u16> {
    match url.addr {
        ListenAddr::Tcp(addr) if addr.ip().is_unspecified() => Some(addr.port()),
        _ => None,
    }
}

fn has_own_certificates(sources: &Sources) -> bool {
    sources.is_on("auto-tls") || OWN_CERTIFICATES.iter().any(|name| sources.text(name).is_some())
}

/// Requires a CA for clients. If the operator provides the certificates, the cluster issues none to clients, so nothing
/// else would keep strangers out.
fn require_client_authority(sources: &Sources) -> Result<(), ConfigError> {
    if new_card::names_its_clients(sources) {
        return Ok(());
    }

    Err(ConfigError::Contradiction(
        "a cluster from `bramble init` requires client certificates, but with --cert-file or --auto-tls it issues none. \
         Omit those flags in a new cluster, or name the CA of your clients with --trusted-ca-file. To serve everybody who \
         can connect, add --client-cert-auth=false"
            .to_owned(),
    ))
}

/// Sets the paths of the generated certificates, unless the operator provides certificates.
fn client_certificates(sources: &mut Sources, dir: &Path) -> Result<(), ConfigError> {
    if has_own_certificates(sources) {
        return require_client_authority(sources);
    }

    for (name, file) in
        [("cert-file", layout::SERVER), ("key-file", layout::SERVER), ("trusted-ca-file", layout::CA)]
    {
        sources.derive(name, &dir.join(file).display().to_string());
    }
    sources.derive("client-cert-auth", "true");
    Ok(())
}
