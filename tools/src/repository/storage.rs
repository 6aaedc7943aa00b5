//! File access at a URL. Requests are retried, and a file is given its final name only after its contents have been
//! verified.
use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::hash::{BuildHasher, RandomState};
use std::io::IsTerminal;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_setup::backups::backup_url::BackupUrl;
use bytes::Bytes;
use md5::Md5;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::backend::{self, Backend, BackendError, BackendErrorKind, Entry};
use super::login;
use crate::cli::confirm::has_terminal;
use crate::cli::report::{Failure, FailureKind};
use crate::context::Context;

/// The suffix of files that are not verified yet. Nextcloud and ownCloud reserve `.part` for their own uploads.
pub(super) const UNVERIFIED: &str = ".unverified";
/// That suffix up to version 0.1.7.
const FORMER_UNVERIFIED: &str = ".part";
/// The delay before each retry, in milliseconds. Random jitter of up to 50% is added.
const BACKOFF_MS: [u64; 5] = [200, 1000, 2000, 4000, 8000];
/// The time after the first failure within which retries may start. A request to a stalled server takes a minute to
/// fail.
const RETRY_FOR: Duration = Duration::from_secs(100);
/// A listing has no progress bar, so one that takes longer is mentioned.
const SLOW_LISTING: Duration = Duration::from_secs(3);

/// Returns whether a file is still being written, or is left from an attempt that has failed.
pub(super) fn is_temporary(name: &str) -> bool {
    name.ends_with(UNVERIFIED) || name.ends_with(FORMER_UNVERIFIED)
}

/// How stored pieces are compared with their recorded size and checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Verification {
    /// Compares only the size, and downloads nothing
    Size,
    /// Also compares the checksums that the storage lists, and downloads new pieces that have none and a rotating sample
    #[default]
    Checksum,
    /// Downloads every piece
    Contents,
}

/// The source of the current time and of random numbers.
pub trait ClockAndRandom: Debug + Send + Sync {
    /// Returns the wall-clock time.
    fn now(&self) -> SystemTime;
    /// Returns a random number.
    fn random(&self) -> u64;
}

#[derive(Debug)]
struct System;

impl ClockAndRandom for System {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn random(&self) -> u64 {
        // Each `RandomState` has fresh keys, seeded by the operating system.
        RandomState::new().hash_one(())
    }
}

/// A handle to the storage at a repository URL.
#[derive(Clone, Debug)]
pub struct Storage {
    backend: Arc<dyn Backend>,
    host: Arc<dyn ClockAndRandom>,
    url: String,
    /// The upload rate limit in bytes per second, and the earliest time at which the next file may be sent.
    rate: Option<(NonZeroU64, Arc<Mutex<Instant>>)>,
    pub(super) verification: Verification,
    /// The last listing of each directory that this process has not changed since.
    listings: Arc<parking_lot::Mutex<BTreeMap<String, Vec<Entry>>>>,
}

impl Storage {
    /// Opens a URL without sending a request.
    ///
    /// # Errors
    /// The URL is invalid, or credentials are missing.
    pub fn open(text: &str, context: Context) -> Result<Storage, Failure> {
        Ok(Storage::on(backend::open(text, context)?, text, Arc::new(System)))
    }

    /// Opens a URL. If the storage needs a login that is not set, asks for it, or says how to pass it.
    pub(crate) async fn open_with_login(url: &str, context: Context) -> Result<Storage, Failure> {
        if !login::is_missing(url, context) || !has_terminal() && !login::is_under_sudo() {
            return Storage::open(url, context);
        }

        let refusal = match Storage::open(url, context) {
            Ok(storage) => match storage.list("").await {
                Err(error) => Failure::from(error),
                Ok(_) => return Ok(storage),
            },
            Err(failure) => failure,
        };
        if refusal.kind != FailureKind::StorageLogin || BackupUrl(url).has_password() {
            return Err(refusal);
        }

        let names = login::variables_for(url);
        if !has_terminal() {
            return Err(refusal.reworded(|text| format!("{text}{}", login::advice_on_sudo(names))));
        }

        login::ask_for(names, context)?;
        Storage::open(url, context)
    }

    /// Wraps a custom backend. `url` names it in messages.
    pub fn on(backend: Arc<dyn Backend>, url: &str, host: Arc<dyn ClockAndRandom>) -> Storage {
        Storage {
            backend,
            host,
            url: url.trim().to_owned(),
            rate: None,
            verification: Verification::default(),
            listings: Arc::default(),
        }
    }

    /// Limits uploads to this many bytes per second.
    pub fn with_rate(self, rate: Option<NonZeroU64>) -> Storage {
        Storage { rate: rate.map(|rate| (rate, Arc::new(Mutex::new(Instant::now())))), ..self }
    }

    /// Sets how stored pieces are verified.
    pub fn with_verification(self, verification: Verification) -> Storage {
        Storage { verification, ..self }
    }

    /// Returns the URL without its options.
    pub fn url(&self) -> &str {
        BackupUrl(&self.url).place()
    }

    /// Returns the URL with its options.
    pub fn full_url(&self) -> &str {
        &self.url
    }

    /// Returns the URL quoted for a shell.
    pub fn quoted(&self) -> String {
        BackupUrl(&self.url).quoted()
    }

    /// Returns the time in seconds since the Unix epoch.
    pub fn now_s(&self) -> u64 {
        self.host.now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
    }

    /// Returns whether a file was written within `span` of the current time. A file counts as old if its timestamp is
    /// unknown or more than `span` in the future, so that a wrong clock cannot cause it to be kept forever.
    pub(super) fn is_recent(&self, entry: &Entry, span: Duration) -> bool {
        let age = |at| self.host.now().duration_since(at).unwrap_or_else(|ahead| ahead.duration());
        entry.modified.is_some_and(|at| age(at) < span)
    }

    /// Returns whether this is an object store, whose provider may charge for each request.
    pub(super) fn is_bucket(&self) -> bool {
        !self.backend.renames()
    }

    pub(super) fn random(&self) -> u64 {
        self.host.random()
    }

    /// Returns a random string that makes a file name unique.
    pub(super) fn nonce(&self) -> String {
        format!("{:016x}", self.random())
    }

    /// Repeats `attempt` after transient errors.
    pub(super) async fn retried<T, F: Future<Output = Result<T, BackendError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, BackendError> {
        let mut first_failure = None;
        for wait_ms in BACKOFF_MS {
            match attempt().await {
                Err(error)
                    if error.kind == BackendErrorKind::Transient
                        && first_failure.get_or_insert_with(Instant::now).elapsed() < RETRY_FOR =>
                {
                    explain_wait(format_args!("Warning: {}: {}; trying again", self.url(), error.text));
                    sleep(Duration::from_millis(wait_ms + self.random() % (wait_ms / 2))).await;
                }
                result => return result,
            }
        }
        attempt().await
    }

    /// Builds an error that includes the path.
    pub(super) fn error(&self, path: &str, kind: BackendErrorKind, text: &str) -> BackendError {
        BackendError::new(kind, format!("{}/{path}: {text}", self.url()))
    }

    fn at(&self, path: &str) -> impl Fn(BackendError) -> BackendError {
        move |error| BackendError { cause: error.cause, ..self.error(path, error.kind, &error.text) }
    }

    /// Reads a file; `None` if it does not exist.
    pub(super) async fn read(&self, path: &str) -> Result<Option<Bytes>, BackendError> {
        match self.retried(|| self.backend.get(path)).await {
            Err(error) if error.kind == BackendErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(self.at(path)),
        }
    }

    /// Reads and decodes a file; `None` if it does not exist. An error from `decode` is returned only if two reads
    /// yield the same bytes, so that a corrupted transfer is not mistaken for a damaged file.
    pub(super) async fn read_as<T, E>(
        &self,
        path: &str,
        decode: impl Fn(&Bytes) -> Result<T, E>,
    ) -> Result<Option<Result<T, E>>, BackendError> {
        let mut before = None;
        for _ in 0..=BACKOFF_MS.len() {
            let Some(bytes) = self.read(path).await? else { return Ok(None) };
            let decoded = decode(&bytes);
            if decoded.is_ok() {
                return Ok(Some(decoded));
            }
            if before.as_ref() == Some(&bytes) && self.length(path).await? == bytes.len() as u64 {
                return Ok(Some(decoded));
            }
            before = Some(bytes);
        }

        let why =
            "repeated downloads return different contents; check the server and any proxy in front of it";
        Err(self.error(path, BackendErrorKind::Transient, why))
    }

    async fn length(&self, path: &str) -> Result<u64, BackendError> {
        self.retried(|| self.backend.length(path)).await.map_err(self.at(path))
    }

    /// Makes one attempt to write a file. A retry must use a different name, because a failed request may still take
    /// effect. Returns whether the contents were verified; in an object store that reports no checksum, they are not.
    pub(super) async fn create(&self, path: &str, bytes: &Bytes) -> Result<bool, BackendError> {
        if let Some((rate, due)) = &self.rate {
            let mut due = due.lock().await;
            sleep_until(*due).await;
            *due = Instant::now() + Duration::from_secs_f64(bytes.len() as f64 / rate.get() as f64);
        }

        let created = self.create_unpaced(path, bytes).await;
        self.forget_listing_of(path);
        created
    }

    async fn create_unpaced(&self, path: &str, bytes: &Bytes) -> Result<bool, BackendError> {
        if self.is_bucket() {
            let receipt = self.backend.put_with_receipt(path, bytes.clone()).await.map_err(self.at(path))?;
            return Ok(receipt == Some(md5(bytes)) && self.verification != Verification::Contents);
        }

        let part = format!("{path}.{}{UNVERIFIED}", self.nonce());
        let created = self.create_through(&part, path, bytes).await;
        if created.is_err() {
            // Free the space now. If this fails, a later prune removes the file.
            let _ = self.backend.remove(&part).await;
        }

        created.map(|()| true).map_err(|error| match error.kind {
            // A prune has removed the temporary file.
            BackendErrorKind::NotFound => self.error(path, BackendErrorKind::Transient, &error.text),
            _ => self.at(path)(error),
        })
    }

    async fn create_through(&self, part: &str, path: &str, bytes: &Bytes) -> Result<(), BackendError> {
        self.backend.put(part, bytes.clone()).await?;
        let is_stored = match self.verification {
            Verification::Size => self.backend.length(part).await? == bytes.len() as u64,
            Verification::Checksum | Verification::Contents => self.backend.get(part).await? == bytes,
        };
        if !is_stored {
            return Err(not_stored());
        }
        self.backend.rename(part, path).await
    }

    /// Like [`Storage::create`], but verifies the file immediately, even in an object store.
    pub(super) async fn create_verified(&self, path: &str, bytes: &Bytes) -> Result<(), BackendError> {
        if self.create(path, bytes).await? {
            return Ok(());
        }

        let (folder, name) = path.split_at(backend::parent(path).len());
        let entry = self.list(folder).await?.into_iter().find(|entry| entry.name == name);
        let is_stored = match entry.filter(|entry| entry.bytes == bytes.len() as u64) {
            Some(entry) if self.trusts(&entry, &md5(bytes)) => true,
            Some(_) => self.read(path).await?.as_ref() == Some(bytes),
            None => false,
        };
        is_stored.then_some(()).ok_or_else(|| self.at(path)(not_stored()))
    }

    /// Like [`Storage::create_verified`], without a listing.
    pub(super) async fn create_and_read_back(&self, path: &str, bytes: &Bytes) -> Result<(), BackendError> {
        if self.create(path, bytes).await? || self.read(path).await?.as_ref() == Some(bytes) {
            return Ok(());
        }

        // Remove the file, because a reader could not tell it from a verified file that was damaged later.
        self.remove(path).await?;
        Err(self.at(path)(not_stored()))
    }

    /// Returns whether a small file exists.
    pub(super) async fn exists(&self, path: &str) -> Result<bool, BackendError> {
        // In a bucket, asking for the length takes a listing, so read the file instead.
        if self.is_bucket() {
            return Ok(self.read(path).await?.is_some());
        }

        match self.length(path).await {
            Err(error) if error.kind == BackendErrorKind::NotFound => Ok(false),
            length => length.map(|_| true),
        }
    }

    /// Returns whether a file of the expected size can be assumed to have this checksum without downloading it.
    pub(super) fn trusts(&self, entry: &Entry, md5: &[u8; 16]) -> bool {
        match self.verification {
            Verification::Size => true,
            Verification::Checksum => entry.md5.as_ref() == Some(md5),
            Verification::Contents => false,
        }
    }

    /// Creates an empty file whose name begins with `stem`, and returns its path. An empty file needs no data block,
    /// even on a full disk.
    pub(super) async fn touch(&self, stem: &str) -> Result<String, BackendError> {
        let attempt = || async {
            let path = format!("{stem}.{}", self.nonce());
            let created = self.backend.put(&path, Bytes::new()).await;
            self.forget_listing_of(&path);
            created.map_err(self.at(&path))?;
            Ok(path)
        };
        self.retried(attempt).await
    }

    /// Lists a directory; empty if it does not exist.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Entry>, BackendError> {
        let mut listing = pin!(self.retried(|| self.backend.list(folder)));
        let listed = match timeout(SLOW_LISTING, &mut listing).await {
            Ok(listed) => listed,
            Err(_) => {
                explain_wait(format_args!("Waiting for {}/{folder}", self.url()));
                listing.await
            }
        };

        let entries = listed.map_err(self.at(folder))?;
        self.listings.lock().insert(folder.to_owned(), entries.clone());
        Ok(entries)
    }

    /// Like [`Storage::list`], but may lack what others have done since this process last listed the directory. The steps of
    /// the protocol between saves and prunes must not use it.
    pub(super) async fn list_unless_known(&self, folder: &str) -> Result<Vec<Entry>, BackendError> {
        let known = self.listings.lock().get(folder).cloned();
        match known {
            Some(entries) => Ok(entries),
            None => self.list(folder).await,
        }
    }

    fn forget_listing_of(&self, path: &str) {
        self.listings.lock().remove(backend::parent(path));
    }

    pub(super) async fn remove(&self, path: &str) -> Result<(), BackendError> {
        let removed = self.retried(|| self.backend.remove(path)).await;
        self.forget_listing_of(path);
        removed.map_err(self.at(path))
    }
}

/// The waits of a command can add up to minutes, which looks like a hang to somebody who watches.
fn explain_wait(reason: fmt::Arguments<'_>) {
    if std::io::stderr().is_terminal() {
        eprintln!("{reason}");
    }
}

fn not_stored() -> BackendError {
    let text =
        "the server accepted the file but stored different contents; check its free space and its disk";
    BackendError::new(BackendErrorKind::Transient, text)
}

pub(super) fn md5(bytes: &[u8]) -> [u8; 16] {
    <Md5 as md5::Digest>::digest(bytes).into()
}
