//! The defaults of the container image. Every other source overrides them, also what `init` and `join` derive.
//!
//! The images up to 0.1.4 had these defaults as flags in their command. So those images ignored a data directory that a
//! variable or a file named, and with another command they had none of the defaults. The choice of the data directory
//! finds the stores that both cases have left.
mod bitnami;
mod volumes;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use bramble_health::ContainerProblem;
use bramble_machine::ForeignPath;
use bramble_setup::host::container::VOLUME;
use bramble_setup::layout;

use super::error::ConfigError;
use super::invited::{CLIENT_PORT, Subcommand};
use super::origin::{Given, Source};
use super::sources::{Notice, Sources, variable};
use super::urls::{ListenAddr, ListenUrl};
use super::{check, earlier_data, root_password};
use crate::threads::unless_hung;
use volumes::ContainerVolumes;

/// The image that this process runs in.
pub(super) struct ContainerImage {
    volume: PathBuf,
}

impl ContainerImage {
    /// Returns the image, if its variable is among these.
    pub(super) fn of(variables: &[(String, String)]) -> Option<ContainerImage> {
        Some(ContainerImage { volume: variable(variables, VOLUME)?.into() })
    }

    /// Returns whether this variable belongs to no flag, and [`ContainerImage::check`] deals with it.
    pub(super) fn checks_variable(name: &str) -> bool {
        bitnami::is_known(name)
    }

    /// Checks the volumes, variables and user of a container that may have been defined for another image. A member that
    /// has served before keeps serving, and reports the problems in its status.
    ///
    /// # Errors
    /// There is a problem before the member's first start, or the member may not use its data directory.
    pub(super) fn check(
        &self,
        sources: &mut Sources,
        variables: &[(String, String)],
        data_dir: &Path,
    ) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        // If the image's variable names any other volume, it was set outside the image, and the mounts are those of a
        // host.
        if self.volume == Path::new(layout::SERVICE_DIR) {
            problems.extend(ContainerVolumes::read(sources, data_dir).problem());
        }

        // If a problem advises another data directory, that advice already names the user that the directory needs.
        if problems.is_empty() {
            if let Some(foreign) = ForeignPath::for_data(data_dir) {
                return Err(ConfigError::Contradiction(foreign.to_string()));
            }
            problems.extend(foreign_files(sources));
        }
        problems.extend(bitnami::check(variables, sources, data_dir));

        let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
        if !texts.is_empty() && !earlier_data::state(data_dir).has_run() {
            return Err(ConfigError::Contradiction(texts.join(". Also, ")));
        }
        sources.notices.extend(texts.into_iter().map(Notice::Warn));
        sources.container_problems = problems;
        Ok(())
    }

    /// Makes the volume the data directory, unless the settings or existing data call for another. Returns the choice.
    ///
    /// # Errors
    /// There are two stores, and either may be the one that this container has served.
    pub(super) fn choose_data_dir(
        &self,
        sources: &mut Sources,
        command: &Subcommand,
        called_etcd: bool,
    ) -> Result<PathBuf, ConfigError> {
        if let Some(given) = sources.get("data-dir").filter(|given| !given.text.is_empty()).cloned() {
            self.check_named(sources, &given)?;
            return Ok(sources.text("data-dir").map_or_else(|| self.volume.clone(), PathBuf::from));
        }

        match in_working_directory(sources, command, called_etcd) {
            None => sources.default_data_dir = Some(self.volume.clone()),
            Some(other) if earlier_data::has_any_data(&self.volume) => {
                return Err(ConfigError::Contradiction(format!(
                    "both {} and {} hold a store: set ETCD_DATA_DIR to the one that this member should serve",
                    self.volume.display(),
                    std::path::absolute(&other).unwrap_or(other).display()
                )));
            }
            // A member outside the image would find this store by its defaults.
            Some(other) => return Ok(other),
        }
        Ok(self.volume.clone())
    }

    /// Keeps a store in the volume from being hidden by the data directory that the settings name.
    fn check_named(&self, sources: &mut Sources, given: &Given) -> Result<(), ConfigError> {
        let Given { text, origin } = given;
        let named = PathBuf::from(text);
        let is_volume = named.canonicalize().ok() == self.volume.canonicalize().ok();
        if is_volume || !earlier_data::state(&self.volume).has_store() {
            return Ok(());
        }

        let volume = self.volume.display();
        // A flag overrode the volume in earlier images too, so it hides no store that the container has served.
        if origin.source == Source::Flag || earlier_data::state(&named).has_store() {
            let why = format!(
                "{volume} holds a store too, but this member uses {text}, which {origin} selects. The \
                 store in the volume is neither served nor changed"
            );
            sources.notices.push(Notice::Warn(why));
            return Ok(());
        }
        if earlier_data::has_any_data(&named) {
            return Err(ConfigError::Contradiction(format!(
                "{origin} selects {text}, which holds etcd's data, but {volume} holds a store that an \
                 earlier container image has served instead. To keep that store, remove {origin}; to use \
                 {text}, give the container an empty volume at {volume}"
            )));
        }

        sources.notices.push(Notice::Warn(format!(
            "{origin} selects {text}, which is empty, so this member continues with the store in {volume}, \
             where container images up to 0.1.4 kept it. Unless you have mounted a volume there, removing \
             this container loses that store: see \"Upgrade from 0.1.4\" in Bramble's changelog"
        )));
        sources.unset("data-dir");
        sources.default_data_dir = Some(self.volume.clone());
        Ok(())
    }

    /// Checks that the default listener, which is on all addresses, would not serve everybody without the operator's consent.
    ///
    /// # Errors
    /// Nothing guards that listener, and nothing says that this is intended.
    pub(super) fn check_default_listener(
        &self,
        sources: &Sources,
        variables: &[(String, String)],
        data_dir: &Path,
    ) -> Result<(), ConfigError> {
        let is_guarded = root_password::is_set(variables) || sources.text("trusted-ca-file").is_some();
        let is_chosen = sources.text("listen-client-urls").is_some() || bitnami::allows_none(variables);

        // The Compose file of 0.1.7 sets no client listener. But it advertises network addresses to clients, so its
        // operator has chosen to serve the network.
        let has_served_network = sources.text("advertise-client-urls").is_some()
            && sources.text("listen-peer-urls").is_some()
            && earlier_data::state(data_dir).has_run();

        if is_guarded || is_chosen || has_served_network {
            return Ok(());
        }
        Err(ConfigError::Contradiction(
            "this container would serve its data to everybody who can reach it. Set ETCD_ROOT_PASSWORD, or require \
             client certificates with ETCD_TRUSTED_CA_FILE. To serve without either, set `ALLOW_NONE_AUTHENTICATION=yes`"
                .to_owned(),
        ))
    }

    /// Listens with TLS if the settings have anything to do with certificates for clients.
    pub(super) fn add_tls_listener(&self, sources: &mut Sources) {
        let has_files =
            ["cert-file", "key-file", "trusted-ca-file"].iter().any(|name| sources.text(name).is_some());
        if has_files || sources.is_on("auto-tls") || sources.is_on("client-cert-auth") {
            sources.derive("listen-client-urls", &format!("https://0.0.0.0:{CLIENT_PORT}"));
        }
    }

    /// Listens without TLS unless there is a listener, and advertises the listeners as the container itself reaches them.
    ///
    /// # Errors
    /// A listen URL is malformed.
    pub(super) fn add_client_urls(&self, sources: &mut Sources) -> Result<(), ConfigError> {
        sources.derive("listen-client-urls", &format!("http://0.0.0.0:{CLIENT_PORT}"));

        let listeners = sources.listen_urls("listen-client-urls")?.unwrap_or_default();
        let advertised: Vec<_> = listeners.into_iter().map(|url| reachable(url).to_string()).collect();
        sources.derive("advertise-client-urls", &advertised.join(","));
        Ok(())
    }
}

/// Finds a key or a folder for backups that the container's user may not use.
fn foreign_files(sources: &Sources) -> Option<ContainerProblem> {
    let foreign = sources.iter().find_map(|(flag, given)| match flag.name {
        "backup-dir" => {
            let dir = PathBuf::from(&given.text);
            unless_hung(move || ForeignPath::for_writing(&dir)).flatten()
        }
        name if name.ends_with("-file") => ForeignPath::for_reading(given.text.as_ref()),
        _ => None,
    })?;
    Some(ContainerProblem::new(foreign.cause(), foreign.advice()))
}

/// Returns a store that this command would find without the image's defaults.
fn in_working_directory(sources: &Sources, command: &Subcommand, called_etcd: bool) -> Option<PathBuf> {
    let of_name = |name: &str| check::data_dir(sources, name, called_etcd);
    let mut candidates = Vec::new();
    if let Some(name) = sources.text("name") {
        candidates.push(of_name(&name));
    } else {
        candidates.push(of_name("default"));
        candidates.extend(layout::in_working_directory());
        if matches!(command, Subcommand::Join { .. }) {
            candidates.push(of_name(&rustix::system::uname().nodename().to_string_lossy()));
        }
    }
    candidates.into_iter().find(|dir| earlier_data::has_any_data(dir) || layout::has_settings(dir))
}

fn reachable(listener: ListenUrl) -> ListenUrl {
    match listener.addr {
        ListenAddr::Tcp(addr) if addr.ip().is_unspecified() => {
            let loopback = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), addr.port());
            ListenUrl { addr: ListenAddr::Tcp(loopback), tls: listener.tls }
        }
        _ => listener,
    }
}
