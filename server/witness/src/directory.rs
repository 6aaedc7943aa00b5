//! The witness's data directory. The server and the commands `invite`, `list` and `forget` share it through its files.
//!
//! ```text
//! LOCK             held by the server
//! identity         the key and the certificate
//! address          where the server listens
//! invitation-HASH  one per invitation, named by the SHA-256 of its secret
//! record-ID        one per cluster: see `records`
//! record-ID.spare-N  space for its next versions
//! ```
use std::fs::{DirBuilder, File, TryLockError};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ring::rand::{SystemRandom, generate};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::files::{self, DirectoryError, failed};
use crate::identity::KeyAndCertificate;
use crate::token::{Secret, WitnessToken};

const IDENTITY: &str = "identity";
const ADDRESS: &str = "address";
const INVITATION: &str = "invitation-";
/// The types that `statfs` reports for FAT and exFAT.
const FAT_MAGICS: [u32; 2] = [0x4d44, 0x2011_bab0];

/// A data directory on which a witness has run.
#[derive(Debug)]
pub struct Directory {
    /// Leads to the files. For a server, this is the path of a handle, which no mount or rename can redirect.
    pub(crate) path: PathBuf,
    held: Option<Held>,
}

/// The directory of a server.
#[derive(Debug)]
struct Held {
    /// The path as the user has given it.
    name: PathBuf,
    folder: File,
    _lock: File,
}

/// Returns whether `path` names the open directory, or `None` if that cannot be told.
fn names(path: &Path, folder: &File) -> Option<bool> {
    let opened = folder.metadata().ok()?;
    match path.metadata() {
        Ok(found) => Some(found.dev() == opened.dev() && found.ino() == opened.ino()),
        Err(error) => (error.kind() == std::io::ErrorKind::NotFound).then_some(false),
    }
}

#[derive(Serialize, Deserialize)]
struct PendingInvitation {
    /// Unix time.
    expires_s: u64,
    /// The incarnation of the cluster that has used it. That cluster may use it again, to retry.
    used_by: Option<u64>,
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

impl Directory {
    /// Locks a directory for a server that listens at `address`. Creates the directory and the identity if necessary.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn lock(path: &Path, address: SocketAddr) -> Result<Directory, DirectoryError> {
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))?;
            files::sync_folder(files::parent(path))?;
        }
        if rustix::fs::statfs(path).is_ok_and(|found| FAT_MAGICS.contains(&(found.f_type as u32))) {
            return Err(DirectoryError::Fat(path.to_owned()));
        }

        let folder = File::open(path).map_err(failed(path))?;
        let link = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        // `/proc` may not be mounted.
        let link = if names(&link, &folder) == Some(true) { link } else { path.to_owned() };

        let lock = File::options().create(true).append(true).open(link.join("LOCK")).map_err(failed(path))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DirectoryError::Locked(path.to_owned()),
            TryLockError::Error(error) => failed(path)(error),
        })?;

        let directory =
            Directory { path: link, held: Some(Held { name: path.to_owned(), folder, _lock: lock }) };
        directory.prepare(address).map_err(|error| directory.shown(error))?;
        Ok(directory)
    }

    fn prepare(&self, address: SocketAddr) -> Result<(), DirectoryError> {
        // An earlier process may have been killed between renaming a record and flushing the directory.
        files::sync_folder(&self.path)?;
        if files::load::<KeyAndCertificate>(&self.path.join(IDENTITY))?.is_none() {
            files::store(&self.path.join(IDENTITY), &KeyAndCertificate::generate()?)?;
        }

        if self.address().ok() != Some(address) {
            files::store(&self.path.join(ADDRESS), &address)?;
        }
        Ok(())
    }

    /// Checks that the next start would find the records that are written now.
    pub(crate) fn check_path(&self) -> Result<(), DirectoryError> {
        match &self.held {
            Some(Held { name, folder, .. }) if names(name, folder) == Some(false) => {
                Err(DirectoryError::PathChanged(name.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Puts the path that the user knows into an error.
    pub(crate) fn shown(&self, mut error: DirectoryError) -> DirectoryError {
        if let DirectoryError::Io { path, .. } | DirectoryError::Damaged(path) | DirectoryError::Unused(path) =
            &mut error
            && let Some(held) = &self.held
            && let Ok(inside) = path.strip_prefix(&self.path)
        {
            *path = held.name.join(inside);
        }
        error
    }

    /// Opens a directory whose server may be running.
    ///
    /// # Errors
    /// [`DirectoryError::Unused`] if no server has run on it.
    pub fn open(path: &Path) -> Result<Directory, DirectoryError> {
        let directory = Directory { path: path.to_owned(), held: None };
        directory.address().map(|_| directory)
    }

    fn required<T: DeserializeOwned>(&self, name: &str) -> Result<T, DirectoryError> {
        let loaded = files::load(&self.path.join(name)).map_err(|error| self.shown(error))?;
        loaded.map(|loaded| loaded.value).ok_or_else(|| self.shown(DirectoryError::Unused(self.path.clone())))
    }

    pub(crate) fn identity(&self) -> Result<KeyAndCertificate, DirectoryError> {
        self.required(IDENTITY)
    }

    /// Returns the address at which the server last listened.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn address(&self) -> Result<SocketAddr, DirectoryError> {
        self.required(ADDRESS)
    }

    /// Creates an invitation for one cluster, and deletes those that have expired.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn invite(&self, ttl: Duration) -> Result<WitnessToken, DirectoryError> {
        for hash in files::names_after(&self.path, INVITATION)? {
            if self.invitation(&hash).is_none() {
                files::remove(&self.invitation_path(&hash))?;
            }
        }

        let random = generate(&SystemRandom::new());
        let invitation =
            Secret(random.map_err(|error| DirectoryError::Credential(error.to_string()))?.expose());
        let pending = PendingInvitation { expires_s: now_s().saturating_add(ttl.as_secs()), used_by: None };
        files::store(&self.invitation_path(&invitation.hashed()), &pending)?;
        Ok(WitnessToken { pin: self.identity()?.pin()?, invitation })
    }

    /// Binds an invitation to a cluster; false if it is not valid for that cluster.
    pub(crate) fn redeem(&self, invitation: Secret, incarnation: u64) -> Result<bool, DirectoryError> {
        let hash = invitation.hashed();
        match self.invitation(&hash) {
            Some(PendingInvitation { expires_s, used_by: None }) => {
                let used = PendingInvitation { expires_s, used_by: Some(incarnation) };
                files::store(&self.invitation_path(&hash), &used).map(|()| true)
            }
            found => Ok(found.is_some_and(|found| found.used_by == Some(incarnation))),
        }
    }

    fn invitation_path(&self, hash: &str) -> PathBuf {
        self.path.join(format!("{INVITATION}{hash}"))
    }

    fn invitation(&self, hash: &str) -> Option<PendingInvitation> {
        let loaded = files::load::<PendingInvitation>(&self.invitation_path(hash)).ok()??;
        Some(loaded.value).filter(|pending| !loaded.is_copy && now_s() < pending.expires_s)
    }
}
