//! This member's copy of the cluster's settings, and the settings that apply because of it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bramble_machine::part_file;
use bramble_setup::shared::{SettingOrigin, SettingsRecord, SettingsVersion, StoredSettings};
use bramble_setup::{layout, portable};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::{LiveSettings, Settings};
use crate::threads::{Threads, run_blocking};

/// The settings under one record.
pub(crate) struct AppliedSettings {
    pub(crate) live: LiveSettings,
    pub(crate) record: SettingsRecord,
    /// Whether the backups go to a directory of the cluster's that this board is not known to have.
    pub(crate) lacks_directory: bool,
    /// Why the record does not apply.
    pub(crate) problem: Option<String>,
}

impl AppliedSettings {
    /// Returns the URL that this member saves to, without its options.
    pub(crate) fn place(&self) -> Option<&str> {
        let uploads = self.live.uploads.as_ref().filter(|_| !self.lacks_directory)?;
        Some(uploads.remote.place())
    }
}

pub(crate) struct SharedSettings {
    own: Arc<Settings>,
    /// The data directory; `None` if the member keeps no files.
    dir: Option<PathBuf>,
    threads: Arc<dyn Threads>,
    stored: Mutex<StoredSettings>,
    /// What the file holds. The lock is held while it is written.
    saved: tokio::sync::Mutex<StoredSettings>,
    write_error: Mutex<Option<String>>,
    /// Why the file could not be read. Until other members have replaced it, this member cannot tell what the owner has set.
    read_error: Mutex<Option<String>>,
    /// Counts the changes of what this member tells the others.
    edition: AtomicU64,
    applied: watch::Sender<Arc<AppliedSettings>>,
    /// The version by which the tasks for backups run.
    pub(crate) in_effect: watch::Sender<SettingsVersion>,
    /// Held by the leader while it makes a change.
    pub(crate) changing: tokio::sync::Mutex<()>,
}

impl SharedSettings {
    /// Reads the file in the data directory `dir`. This blocks.
    pub(crate) fn open(
        own: Arc<Settings>,
        dir: Option<PathBuf>,
        threads: Arc<dyn Threads>,
    ) -> SharedSettings {
        let mut stored = StoredSettings::default();
        let mut read_error = None;
        match dir.as_ref().map(|dir| StoredSettings::read(&dir.join(layout::SHARED_SETTINGS))) {
            Some(Ok(read)) => stored = read,
            Some(Err(error)) => {
                // The data is served all the same.
                let why = format!(
                    "cannot read {}: {error}. The other members replace it. Without them, move it away, restart the member, \
                     and set up the backups and the cluster's other settings again",
                    own.data_dir.join(layout::SHARED_SETTINGS).display()
                );
                tracing::error!("{why}");
                read_error = Some(why);
            }
            None => {}
        }

        let saved = stored.clone();
        stored.note_absent(stored.record.all_copies(), &own.own.variables);

        let applied = apply(&own, &stored, read_error.clone());
        SharedSettings {
            own,
            dir,
            threads,
            in_effect: watch::Sender::new(stored.record.version),
            saved: tokio::sync::Mutex::new(saved),
            stored: Mutex::new(stored),
            write_error: Mutex::default(),
            read_error: Mutex::new(read_error),
            edition: AtomicU64::new(0),
            applied: watch::Sender::new(Arc::new(applied)),
            changing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn applied(&self) -> Arc<AppliedSettings> {
        self.applied.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<AppliedSettings>> {
        self.applied.subscribe()
    }

    pub(crate) fn stored(&self) -> StoredSettings {
        self.stored.lock().clone()
    }

    pub(crate) fn edition(&self) -> u64 {
        self.edition.load(Ordering::Relaxed)
    }

    pub(crate) fn read_error(&self) -> Option<String> {
        self.read_error.lock().clone()
    }

    /// Replaces an unreadable file, once enough other members have told their records.
    pub(crate) async fn accept_replacement(&self) {
        if self.read_error.lock().take().is_none() {
            return;
        }

        let mut saved = self.saved.lock().await;
        let stored = self.stored();
        self.applied.send_replace(Arc::new(apply(&self.own, &stored, None)));
        // The status reports the error.
        let _ = self.save(stored, &mut saved).await;
    }

    /// Returns why the file cannot be written.
    pub(crate) fn file_error(&self) -> Option<String> {
        self.write_error.lock().clone()
    }

    /// Changes this member's copy. The change applies even if it cannot be written, so that a retired secret is not used.
    ///
    /// # Errors
    /// The file does not hold the copy. The next call tries again.
    pub(crate) async fn update(&self, change: impl FnOnce(&mut StoredSettings)) -> io::Result<()> {
        let mut saved = self.saved.lock().await;
        let before = self.stored();
        let mut stored = before.clone();
        change(&mut stored);
        stored
            .note_absent(&stored.record.all_copies() - &before.record.all_copies(), &self.own.own.variables);
        if let Some(why) = self.read_error() {
            *self.stored.lock() = stored;
            return Err(io::Error::other(why));
        }
        if stored == before && stored == *saved {
            return Ok(());
        }

        let written = self.save(stored.clone(), &mut saved).await;
        self.stored.lock().clone_from(&stored);
        if stored.record != before.record || stored.memory != before.memory {
            self.edition.fetch_add(1, Ordering::Relaxed);
        }
        if stored.record != before.record
            || stored.directory != before.directory
            || stored.absent_copies != before.absent_copies
        {
            tracing::info!(version = stored.record.version.number, "applying the cluster's settings");
            self.applied.send_replace(Arc::new(apply(&self.own, &stored, None)));
        }
        written
    }

    async fn save(&self, stored: StoredSettings, saved: &mut StoredSettings) -> io::Result<()> {
        let written = self.write(stored.clone()).await;

        let path = self.own.data_dir.join(layout::SHARED_SETTINGS);
        *self.write_error.lock() =
            written.as_ref().err().map(|error| format!("cannot write {}: {error}", path.display()));
        written.map(|()| *saved = stored)
    }

    async fn write(&self, stored: StoredSettings) -> io::Result<()> {
        let Some(dir) = self.dir.clone() else { return Ok(()) };
        let write = move || {
            let files = stored.record.secrets.iter().flat_map(|secrets| &secrets.files);
            for (name, text) in files.filter(|(name, _)| portable::FILE_VARIABLES.contains(&name.as_str())) {
                std::fs::create_dir_all(dir.join(layout::LOGIN_FILES))?;
                part_file::replace(&dir.join(layout::LOGIN_FILES).join(name), text.as_bytes())?;
            }
            stored.write(&dir.join(layout::SHARED_SETTINGS))
        };
        run_blocking(&*self.threads, write)
            .await
            .unwrap_or_else(|| Err(io::Error::other("its thread has failed")))
    }
}

fn apply(own: &Settings, stored: &StoredSettings, read_error: Option<String>) -> AppliedSettings {
    let record = stored.record_for_board();
    let problem = read_error.or_else(|| own.under(&record).err().map(|error| error.to_string()));
    let mut live = own.under_or_own(&record);
    if problem.is_some() {
        // The member's own settings may have a passphrase that the record has retired.
        live.uploads = None;
    }
    stored.record.name_login_files(&live.resolved, &own.data_dir, &mut live.worker_variables);

    let url = live.resolved.from(SettingOrigin::Cluster, bramble_setup::shared::names::URL);
    let is_own = |url: &str| {
        stored.directory.as_deref() == Some(url) || own.backup_destinations.url.as_deref() == Some(url)
    };
    let lacks_directory = live.destinations.folder_of_url().is_some() && url.is_some_and(|url| !is_own(url));
    AppliedSettings { live, record, lacks_directory, problem }
}
