//! A backup in a local file, and the temporary files that were needed to get it there.
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bramble_core::auth::AuthStatus;
use bramble_core::disk::real::RealDisk;
use bramble_core::disk::{self, Disk, Open};
use bramble_core::engine::rocks::{Rocks, RocksOptions};
use bramble_core::error::Fatal;
use bramble_core::log_place::recorded_partition;
use bramble_core::members::{Roster, RosterMember};
use bramble_core::repair::{Examination, RepairError, RepairSource};
use bramble_core::snapshot::Export;
use bramble_core::snapshot::bbolt::Bbolt;
use bramble_core::snapshot::etcd::{Given, ImportError, check_snapshot, import};
use bramble_core::snapshot::image::{
    ChangeBatch, Image, ImageExport, Label, open_image, open_image_as, rebuild_image,
};
use bramble_core::store;
use bramble_setup::credentials::ClusterCredentials;
use bramble_setup::{layout, printed};
use tempfile::TempDir;

use super::no_state::{StateError, unknown_users};
use super::{Reservations, SavedSettings, etcd_members};
use crate::cli::interruption::{ReadMonitor, cancellable, length};
use crate::cli::report::{Failure, FailureKind};
use crate::client::backup_stream::BackupStream;
use crate::client::session::Session;
use crate::files::atomic_file::AtomicFile;
use crate::files::unpack::{FileKind, Unpacker};

/// The length of an etcd database is a multiple of this size. A snapshot's is not, because it ends with a SHA-256.
const SECTOR_BYTES: u64 = 512;

/// What a backup at a URL is protected by.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    Unencrypted,
    /// An earlier version has encrypted the backup, so anyone could have changed its manifest.
    Encrypted,
    /// It is encrypted, and the key vouches for its manifest.
    Signed,
}

/// How an image has come about.
#[derive(Clone, Copy)]
pub(crate) enum StateKind {
    /// A backup as it was made.
    Backup,
    /// A backup with the changes that followed it.
    Replayed,
    /// Another revision of a backup or of its changes. The time in its label may not be that of the revision.
    Rebuilt,
}

/// A local file, which is removed after use unless it is the user's own.
pub struct LocalImage {
    pub(crate) path: PathBuf,
    /// The file or URL that the user knows.
    pub(crate) source: PathBuf,
    /// The backups that a restore from a URL or a folder supersedes.
    pub(crate) replaced: Vec<(String, i64)>,
    pub(crate) credentials: Option<ClusterCredentials>,
    pub(crate) settings: Option<SavedSettings>,
    /// The rosters of the stores that have replaced the backup's, newest first.
    pub(crate) later_rosters: Vec<Roster>,
    /// The voters of the etcd that the backup is from; empty if they are unknown.
    pub(crate) etcd_members: Vec<RosterMember>,
    /// Set for a backup at a URL whose store is known.
    pub(crate) reservations: Option<Reservations>,
    /// Set for a backup at a URL.
    pub(crate) protection: Option<Protection>,
    /// Whether a member ships changes for the backup, so that the state may include a mistake that was made a minute
    /// ago.
    pub(crate) has_changes: bool,
    /// When the oldest backup of the same store was made; `None` unless the source is a URL or folder.
    pub(crate) oldest_backup_s: Option<u64>,
    pub(crate) kind: StateKind,
    scratch: PathBuf,
    folder: Option<TempDir>,
}

impl LocalImage {
    pub(crate) fn of(source: &Path, scratch: &Path) -> LocalImage {
        LocalImage {
            path: source.to_owned(),
            source: source.to_owned(),
            replaced: Vec::new(),
            credentials: None,
            settings: None,
            later_rosters: Vec::new(),
            etcd_members: Vec::new(),
            reservations: None,
            protection: None,
            has_changes: false,
            oldest_backup_s: None,
            kind: StateKind::Backup,
            scratch: scratch.to_owned(),
            folder: None,
        }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn is_of_etcd(&self) -> bool {
        FileKind::of(&self.path) == FileKind::Etcd
    }

    pub(crate) fn has_sha256(&self) -> bool {
        !length(&self.path).is_multiple_of(SECTOR_BYTES)
    }

    /// Returns when the source was written, in Unix time, or 0. etcd's files record no date.
    pub(crate) fn modified_s(&self) -> u64 {
        let modified = || {
            self.source
                .metadata()
                .ok()
                .filter(|file| file.is_file())?
                .modified()
                .ok()?
                .duration_since(UNIX_EPOCH)
                .ok()
        };
        modified().unwrap_or_default().as_secs()
    }

    pub(crate) fn open(&self) -> Result<Image<Arc<dyn disk::File>>, Failure> {
        open_image(&self.path).map_err(|error| self.blame(error.into()))
    }

    /// Names the source in an error about the temporary file.
    pub(crate) fn blame(&self, failure: Failure) -> Failure {
        let temporary = self.path.to_string_lossy();
        let source = self.source.to_string_lossy();
        self.name_full_disk(failure.reworded(|text| text.replace(&*temporary, &source)))
    }

    /// The libraries that write the temporary files pass on the system's message without a path.
    pub(super) fn name_full_disk(&self, failure: Failure) -> Failure {
        if failure.kind == FailureKind::ScratchFull || !is_disk_full(&failure) {
            return failure;
        }

        let scratch = self.scratch.display();
        let advice =
            format!("free up space in {scratch}, or choose another directory with --scratch-dir or TMPDIR");
        let advised = failure.reworded(|text| format!("{text}; {advice}"));
        Failure { kind: FailureKind::ScratchFull, ..advised }
    }

    /// Returns the private folder for temporary files, which is created on first use.
    pub(crate) fn folder(&mut self) -> Result<PathBuf, Failure> {
        let create = |within: &Path| {
            let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
            tempfile::Builder::new().prefix("bramblectl-fetch-").permissions(private).tempdir_in(within)
        };
        let folder = self
            .folder
            .take()
            .map_or_else(|| create(&self.scratch).or_else(|_| create(&std::env::temp_dir())), Ok);

        let failed = |error| {
            Failure::new(format!(
                "cannot create a directory in {}: {error}; set TMPDIR",
                self.scratch.display()
            ))
        };
        Ok(self.folder.insert(folder.map_err(failed)?).path().to_owned())
    }

    pub(crate) fn unpacked(mut self, reading: &ReadMonitor) -> Result<LocalImage, Failure> {
        let is_stream = self.path == Path::new("-")
            || self.path.metadata().is_ok_and(|file| !file.is_file() && !file.is_dir());
        if is_stream || matches!(FileKind::of(&self.path), FileKind::Packed(_)) {
            let unpacked = Unpacker { folder: &self.folder()?, reading }.unpack(&self.path);
            let unpacked = unpacked
                .map_err(|why| Failure::new(format!("cannot unpack {}: {why}", self.source.display())))?;
            let chosen = super::single_files::choose_in_archive(&self.source, unpacked)?;
            self.path = chosen.file.into_temp_path().keep()?;
        }
        Ok(self)
    }

    /// Turns the data directory of a stopped member into an image, without writing to it.
    pub(crate) fn read_data_dir(mut self, reading: &ReadMonitor) -> Result<LocalImage, Failure> {
        let folder = self.folder()?;
        let dir = &self.source;
        let partition = recorded_partition(&RealDisk, dir);
        let examination = match Examination::without_writing(dir, partition.as_deref(), &folder) {
            // The original error explains how to repair a member, which does not help with a command that only reads.
            Err(RepairError::Hopeless { .. }) if !dir.join("IDENTITY").exists() => {
                return Err(Failure::new(format!(
                    "cannot read {}: it has no IDENTITY file, so it is only a part of a data directory; name a whole \
                     one, or a backup",
                    dir.display()
                )));
            }
            examined => examined?,
        };
        if examination.findings().source != RepairSource::Untouched {
            let check = printed::command_with_log("check", dir, partition.as_deref());
            return Err(Failure::new(format!(
                "{} is damaged: `{check}` shows what can be saved, and how",
                dir.display()
            )));
        }
        reading.go_on()?;

        let ids = examination.ids();
        // A store that is restored from the image must not be served without TLS either.
        let suffix = if layout::has_authority(dir) { layout::TLS_VERSION_SUFFIX } else { "" };
        let version = format!("{}{suffix}", env!("CARGO_PKG_VERSION"));
        let label = Label { made_at_s: 0, cluster: ids.cluster, member: ids.member, version };

        let state = examination.state(&folder.join("engine"))?;
        self.path = folder.join("image");
        let mut out = BufWriter::new(File::create(&self.path)?);
        ImageExport::of(state, label).write_to(&mut out)?;
        out.flush()?;
        Ok(self)
    }

    /// Returns the state at a revision of the image's history. Unless `accepts_users` is set, the store must never have had any.
    pub(crate) async fn at_revision(
        self,
        revision: i64,
        accepts_users: bool,
    ) -> Result<LocalImage, StateError> {
        let head = self.open()?.head().clone();
        let oldest = head.compacted.max(1);
        if revision == head.revision {
            return Ok(self);
        }

        let lacks_users = !accepts_users && head.auth > AuthStatus::NEW;
        if !(oldest..head.revision).contains(&revision) {
            let nearest = if revision < oldest { oldest } else { head.revision };
            let mut refusal = StateError::no_revision(
                &self.source.to_string_lossy(),
                revision,
                [Some(nearest), None],
                None,
            );
            if lacks_users && nearest < head.revision {
                refusal.with_later_users.clone_from(&refusal.nearest);
            }
            return Err(refusal);
        }
        if lacks_users {
            return Err(unknown_users(revision).into());
        }
        Ok(self.rebuilt(revision, None).await?)
    }

    /// Downloads the state of a running server into a temporary file.
    pub(crate) async fn download(session: &Session, stream: BackupStream<'_>) -> Result<LocalImage, Failure> {
        let mut local = LocalImage::of(session.endpoint().as_ref(), &std::env::temp_dir());
        local.path = local.folder()?.join("snapshot");
        let mut target = AtomicFile::create(&local.path)?;
        stream.write_to(&mut target).await?;
        target.finish()?;
        Ok(local)
    }

    /// Goes back to a revision of the image's history, and from there on with `later`.
    pub(crate) async fn rebuilt(
        mut self,
        revision: i64,
        later: Option<ChangeBatch>,
    ) -> Result<LocalImage, Failure> {
        cancellable(move |reading| {
            self.path = self.rebuild(revision, later, reading).map_err(|failure| self.blame(failure))?;
            self.kind = StateKind::Rebuilt;
            Ok(self)
        })
        .await
    }

    fn rebuild(
        &mut self,
        revision: i64,
        later: Option<ChangeBatch>,
        reading: &ReadMonitor,
    ) -> Result<PathBuf, Failure> {
        let folder = self.folder()?;
        let state = tempfile::tempdir_in(&folder)?;
        let engine = Rocks::open(state.path(), RocksOptions::default())?;
        let image = open_image_as(&self.path, |file| reading.of(file))?;

        let (file, path) = tempfile::NamedTempFile::new_in(&folder)?.keep()?;
        let mut out = BufWriter::new(file);
        rebuild_image(&image, revision, later, engine, &mut out)?;
        out.flush()?;
        Ok(path)
    }

    /// Turns a file of etcd into an image of the cluster with this ID.
    pub(crate) async fn converted(mut self, cluster: u64) -> Result<LocalImage, Failure> {
        if !self.is_of_etcd() {
            return Ok(self);
        }
        cancellable(move |reading| {
            self.etcd_members = etcd_members::in_file(&self.path).unwrap_or_default();
            self.path = self.convert(cluster, reading).map_err(|failure| self.blame(failure))?;
            Ok(self)
        })
        .await
    }

    fn convert(&mut self, cluster: u64, reading: &ReadMonitor) -> Result<PathBuf, Failure> {
        if self.has_sha256() {
            check_snapshot(&self.path, |file| reading.of(file))?;
        } else {
            eprintln!(
                "Note: {} is a database without a SHA-256, so damaged values would go unnoticed",
                self.source.display()
            );
        }

        let folder = self.folder()?;
        let state = tempfile::tempdir_in(&folder)?;
        let engine = Rocks::open(state.path(), RocksOptions::default())?;
        let database =
            Bbolt::open(reading.of(RealDisk.open(&self.path, Open::Read)?)).map_err(ImportError::from);
        let imported = database.and_then(|database| import(database, &engine, Given::default()));
        imported.map_err(|error| failed_import(&self.path, error))?;

        let label = Label {
            made_at_s: self.modified_s(),
            cluster,
            member: 0,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let (_writer, reader) = store::open(engine)?;
        let path = folder.join("converted");
        let mut out = BufWriter::new(File::create(&path)?);
        ImageExport::of(reader.view(), label).write_to(&mut out)?;
        out.flush()?;
        Ok(path)
    }
}

fn failed_import(file: &Path, error: ImportError) -> Failure {
    let failure = Failure::from(error);
    let advice = if is_disk_full(&failure) { "" } else { "; use another backup" };
    failure.reworded(|text| format!("{}: {text}{advice}", file.display()))
}

fn is_disk_full(failure: &Failure) -> bool {
    match failure.find_source::<io::Error>() {
        Some(error) => error.kind() == io::ErrorKind::StorageFull,
        None => failure.find_source::<Fatal>().is_some_and(is_engine_out_of_space),
    }
}

/// RocksDB's C API reports an error only as a text, which includes the system's message.
fn is_engine_out_of_space(fatal: &Fatal) -> bool {
    matches!(fatal, Fatal::Engine(text) if text.contains("No space left on device"))
}

#[cfg(test)]
mod tests {
    use bramble_core::snapshot::etcd::DirectoryError;
    use bramble_core::snapshot::image::{ImageFileError, ImageLoadError, JoinError};
    use bramble_core::snapshot::{ExportError, WriteError};

    use super::*;

    const ADVICE: &str =
        "; free up space in /scratch, or choose another directory with --scratch-dir or TMPDIR";

    fn local() -> LocalImage {
        LocalImage::of(Path::new("backup"), Path::new("/scratch"))
    }

    fn full_disk() -> io::Error {
        io::ErrorKind::StorageFull.into()
    }

    fn full_engine() -> Fatal {
        Fatal::Engine("IO error: No space left on device: While appending to file: 000008.sst".to_owned())
    }

    #[test]
    fn a_full_disk_is_named_once_whichever_library_meets_it() {
        let failed_sync = Fatal::Io { call: "sync", path: "engine".into(), source: full_disk() };
        let failures = [
            Failure::from(full_disk()),
            Failure::from(full_engine()),
            Failure::from(WriteError::Io(full_disk())),
            Failure::from(WriteError::Export(ExportError::Fatal(full_engine()))),
            Failure::from(JoinError::Fatal(full_engine())),
            Failure::from(JoinError::Fatal(failed_sync)),
            Failure::from(JoinError::Write(WriteError::Io(full_disk()))),
            Failure::from(JoinError::Load(ImageLoadError::Content(ImportError::Fatal(full_engine())))),
            Failure::from(ImageFileError::Load {
                path: "backup".into(),
                source: ImageLoadError::Fatal(full_engine()),
            }),
            Failure::from(DirectoryError::Import {
                path: "backup".into(),
                source: ImportError::Fatal(full_engine()),
            }),
        ];

        let local = local();
        for failure in failures {
            let expected = format!("{}{ADVICE}", failure.text);
            assert_eq!(local.blame(local.blame(failure)).text, expected);
        }
    }

    #[test]
    fn a_message_that_only_mentions_a_full_disk_gets_no_advice() {
        let text = "the server says: No space left on device";
        assert_eq!(local().blame(Failure::from(io::Error::other(text))).text, text);
    }

    #[test]
    fn another_backup_is_advised_unless_the_disk_is_full() {
        let advises_another = |error: ImportError| {
            failed_import(Path::new("backup"), error).text.ends_with("use another backup")
        };

        assert!(advises_another(ImportError::Content { bucket: "key", what: "is missing".to_owned() }));
        assert!(!advises_another(ImportError::Fatal(full_engine())));
    }
}
