//! What one run of `bramblectl` knows besides its arguments.
mod etcd_server;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};

use bramble_setup::installation::Installation;
use bramble_setup::service::{PASSPHRASE, ServiceSettings};
use bramble_setup::settings::Variables;
use bramble_setup::shared::names;
use parking_lot::Mutex;

use crate::cli::report::Failure;
pub(crate) use etcd_server::{EtcdInstallation, Starter};

/// This machine's service, and what a run finds out only once. It lasts as long as the process, so it is free to copy.
#[derive(Clone, Copy)]
pub struct Context {
    known: &'static Known,
    /// The environment of the process, or the settings that replace it. Storages read no other.
    variables: &'static Variables,
    /// The directory of the member or the timer whose backup settings are among the variables.
    adopted_dir: Option<&'static Path>,
}

struct Known {
    /// The service as root sees it. It is read before the process acts as another account.
    installation: Installation,
    etcd_servers: OnceLock<Vec<EtcdInstallation>>,
    /// The note that root leaves another account's data directory alone.
    foreign_dir_note: Once,
    /// The variables of a storage's login that the user has typed.
    typed_login: Mutex<BTreeMap<&'static str, String>>,
    /// The last typed passphrase that has opened a key. A command that searches for a deleted object opens several backups.
    #[cfg(feature = "remote")]
    typed_passphrase: Mutex<Option<age::secrecy::SecretString>>,
    /// The addresses by URL, also the failures. If a name server is silent, every lookup takes its whole timeout.
    addresses: Mutex<BTreeMap<String, Option<Vec<IpAddr>>>>,
}

impl Context {
    pub(crate) fn new(installation: Installation, variables: Variables) -> Context {
        let known = Box::leak(Box::new(Known {
            installation,
            etcd_servers: OnceLock::new(),
            foreign_dir_note: Once::new(),
            typed_login: Mutex::default(),
            #[cfg(feature = "remote")]
            typed_passphrase: Mutex::default(),
            addresses: Mutex::default(),
        }));
        Context { known, variables: Box::leak(Box::new(variables)), adopted_dir: None }
    }

    /// Returns the context in which these are all the variables.
    pub(crate) fn with_variables(self, variables: Variables) -> Context {
        Context { variables: Box::leak(Box::new(variables)), ..self }
    }

    /// Returns the context of a command that has the backup settings of the member or the timer in `dir`.
    pub(crate) fn adopting(self, dir: &Path) -> Context {
        Context { adopted_dir: Some(Box::leak(dir.into())), ..self }
    }

    pub(crate) fn adopted_dir(self) -> Option<&'static Path> {
        self.adopted_dir
    }

    pub(crate) fn variables(self) -> &'static Variables {
        self.variables
    }

    /// Returns a variable, unless it is empty.
    pub(crate) fn variable(self, name: &str) -> Option<&'static str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the passphrase for backups, without a trailing newline.
    pub(crate) fn passphrase(self) -> Option<&'static str> {
        Some(self.variable(PASSPHRASE)?.trim_end_matches(['\r', '\n'])).filter(|text| !text.is_empty())
    }

    /// Returns the file with the private key for backups.
    pub(crate) fn identity_file(self) -> Option<PathBuf> {
        self.variable(names::IDENTITY).map(PathBuf::from)
    }

    /// Returns the context of a machine without the service.
    #[cfg(feature = "testing")]
    pub fn without_service() -> Context {
        Context::new(Installation::ignored(), Variables::new())
    }

    pub(crate) fn installation(self) -> &'static Installation {
        &self.known.installation
    }

    /// Returns the service's settings; `None` if there is no service.
    pub(crate) fn service(self) -> Result<Option<&'static ServiceSettings>, Failure> {
        self.installation().settings().map_err(|error| Failure::new(error.to_string()))
    }

    pub(crate) fn etcd_servers(self) -> &'static OnceLock<Vec<EtcdInstallation>> {
        &self.known.etcd_servers
    }

    pub(crate) fn foreign_dir_note(self) -> &'static Once {
        &self.known.foreign_dir_note
    }

    pub(crate) fn typed_login(self) -> &'static Mutex<BTreeMap<&'static str, String>> {
        &self.known.typed_login
    }

    #[cfg(feature = "remote")]
    pub(crate) fn typed_passphrase(self) -> &'static Mutex<Option<age::secrecy::SecretString>> {
        &self.known.typed_passphrase
    }

    pub(crate) fn addresses(self) -> &'static Mutex<BTreeMap<String, Option<Vec<IpAddr>>>> {
        &self.known.addresses
    }
}
