//! The table of marker files: the name of each, whether it moves with the store, and what it means if it is unusable,
//! that is, damaged or unreadable. Markers are read only through this table.
//!
//! Every marker that can stop a member is written atomically, so a power cut never makes it unusable.
use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::member_folder::etcd_database;
use super::peers::PeerNote;
use super::unusable_file::{CORRUPT_INODE_ADVICE, has_corrupt_inode};
use super::{DataDirError, DirectoryState, failed, files, note};
use crate::disk::{Disk, Open};
use crate::shell;

struct MarkerRow {
    name: &'static str,
    subject: MarkerSubject,
    format: MarkerFormat,
    if_unusable: IfUnusable,
}

#[derive(PartialEq, Eq)]
enum MarkerSubject {
    /// The marker moves with the store when that is replaced or set aside.
    Store,
    /// The marker stays.
    Machine,
}

enum MarkerFormat {
    /// The format of [`note::write`].
    Checksummed,
    Plain,
}

enum IfUnusable {
    /// Nothing but statistics or hints is lost, or absence is the cautious reading.
    CountsAsMissing,
    /// The file's existence says all that is needed, so it reads as empty.
    CountsAsPresent,
    /// The member serves, but its backups into a directory fail. The text says what going on without the file risks.
    FailsBackups(&'static str),
    /// The member waits, and commands that need the file fail. In any other state, it counts as missing. The text is as
    /// above.
    Waits(Relevance, &'static str),
}

/// The states of a directory in which a marker matters.
#[derive(Clone, Copy)]
enum Relevance {
    Always,
    WithStore,
    WithOtherMembers,
    WithWitness,
    WithEtcdFiles,
    /// Until the members of a restored store have agreed on its incarnation.
    UntilFounded,
}

macro_rules! markers {
    ($($marker:ident: $name:literal, $subject:ident, $format:ident, $if_unusable:expr;)*) => {
        /// A marker file of the data directory.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Marker {
            $(#[doc = concat!("`", $name, "`")] $marker,)*
        }

        impl Marker {
            /// Every marker.
            pub const ALL: &[Marker] = &[$(Marker::$marker),*];

            const fn row(self) -> MarkerRow {
                use {IfUnusable::*, Relevance::*};
                match self {
                    $(Marker::$marker => MarkerRow {
                        name: $name,
                        subject: MarkerSubject::$subject,
                        format: MarkerFormat::$format,
                        if_unusable: $if_unusable,
                    },)*
                }
            }
        }
    };
}

markers! {
    Peers: "PEERS", Store, Checksummed,
        Waits(WithStore, "the member may serve although its cluster was restored or recovered on other machines");
    Former: "FORMER", Machine, Checksummed,
        Waits(Always, "the member may serve a second store beside the cluster that this machine was in before");
    Belongs: "BELONGS", Store, Checksummed,
        Waits(Always, "the member may serve stale data or an empty store, unless the other members are running");
    Yielded: "YIELDED", Store, Checksummed,
        Waits(WithStore, "the member may serve a store that has yielded to another, unless that one is running");
    Origin: "ORIGIN", Store, Checksummed,
        Waits(WithStore, "a restored or recovered store may serve beside the cluster that it has replaced");
    Restored: "RESTORED", Store, Checksummed,
        Waits(UntilFounded, "restored or imported data may serve as a second store beside its cluster");
    Card: "CARD", Store, Checksummed,
        Waits(WithStore, "a restored store may serve beside its cluster, or to callers that the cluster refused");
    Trust: "TRUST", Store, Plain,
        Waits(WithStore, "the restored store gets other CAs than its restore has chosen");
    Start: "START", Store, Checksummed,
        Waits(WithOtherMembers, "the other members take this data for stale, and need a quorum to replace it");
    Witness: "WITNESS", Machine, Checksummed,
        Waits(WithWitness, "a witness that was put back to an old copy may elect a member with stale data");
    Rollback: "ROLLBACK", Store, Checksummed,
        Waits(WithStore, "the member forgets that its store is older than its backups, and may prune them");
    Place: "PLACE", Store, Checksummed,
        Waits(Always, "a member with --log-partition takes any segments (*.seg) in log/ for its current log");
    Etcd: "ETCD", Machine, Checksummed,
        Waits(WithEtcdFiles, "etcd's files in member/ count as new, and may be imported again");
    Member: "MEMBER", Machine, Checksummed,
        Waits(WithStore, "the member serves its store even if member/ was removed or replaced to reset it");

    Mounts: "MOUNTS", Machine, Checksummed,
        FailsBackups("backups go to the wrong disk, unless the backup disk is mounted");

    Logged: "LOGGED", Store, Plain, CountsAsPresent;
    Joined: "JOINED", Store, Plain, CountsAsPresent;
    Secure: "SECURE", Store, Plain, CountsAsPresent;
    Blank: "BLANK", Store, Checksummed, CountsAsPresent;
    Damage: "DAMAGE", Store, Checksummed, CountsAsPresent;
    Forced: "FORCED", Machine, Checksummed, CountsAsPresent;
    Import: "IMPORT", Machine, Plain, CountsAsPresent;
    Repair: "REPAIR", Machine, Plain, CountsAsPresent;
    Replaced: "REPLACED", Store, Plain, CountsAsPresent;
    Proxy: "proxy", Machine, Plain, CountsAsPresent;
    Placeholder: "member/snap", Machine, Plain, CountsAsPresent;
    NeedsBackups: ".needs-backups", Machine, Plain, CountsAsPresent;

    Aside: "ASIDE", Store, Checksummed, CountsAsMissing;
    Young: "YOUNG", Store, Checksummed, CountsAsMissing;
    Crashes: "CRASHES", Store, Checksummed, CountsAsMissing;
    Written: "WRITTEN", Store, Checksummed, CountsAsMissing;
    Boot: "BOOT", Machine, Plain, CountsAsMissing;
    History: "HISTORY", Machine, Checksummed, CountsAsMissing;
    Media: "MEDIA", Machine, Checksummed, CountsAsMissing;
    Wear: "WEAR", Machine, Plain, CountsAsMissing;
    Roster: "ROSTER", Machine, Checksummed, CountsAsMissing;
    LocalAddresses: "fixtures/local-addresses", Machine, Checksummed, CountsAsMissing;
}

impl Marker {
    /// The path of the file, relative to the data directory.
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    /// Returns the marker with this name.
    pub fn named(name: &str) -> Option<Marker> {
        Marker::ALL.iter().copied().find(|marker| marker.name() == name)
    }

    pub(super) fn moves_with_store(self) -> bool {
        self.row().subject == MarkerSubject::Store
    }

    pub(super) fn can_stop_member(self) -> bool {
        matches!(self.row().if_unusable, IfUnusable::Waits(..))
    }

    /// Returns whether the marker is in `dir`. If the disk cannot tell, only a dispensable marker counts as missing.
    pub fn exists(self, disk: &dyn Disk, dir: &Path) -> bool {
        let is_dispensable = matches!(self.row().if_unusable, IfUnusable::CountsAsMissing);
        disk.exists(&dir.join(self.name())).unwrap_or(!is_dispensable)
    }

    /// Returns the marker's text; `None` if it is missing, or counts as missing.
    ///
    /// # Errors
    /// The marker is [unusable](DataDirError::UnusableMarker) and matters, or the whole directory cannot be read.
    pub fn read(self, disk: &dyn Disk, dir: &Path) -> Result<Option<String>, DataDirError> {
        self.read_as(disk, dir, |text| Some(text.to_owned()))
    }

    /// Like [`Marker::read`]. A text that `parse` rejects is damaged.
    ///
    /// # Errors
    /// As for [`Marker::read`].
    pub fn read_as<T>(
        self,
        disk: &dyn Disk,
        dir: &Path,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, DataDirError> {
        let cause = match self.read_verbatim(disk, dir) {
            Ok(None) => return Ok(None),
            Ok(Some(text)) => match parse(&text) {
                Some(value) => return Ok(Some(value)),
                None => {
                    DataDirError::Damaged { path: dir.join(self.name()), what: "invalid content".to_owned() }
                }
            },
            Err(cause) => cause,
        };
        Ok(self.substitute(disk, dir, &cause)?.and_then(parse))
    }

    /// Returns the text of a marker that never stops anything; empty if there is none.
    pub fn text(self, disk: &dyn Disk, dir: &Path) -> String {
        debug_assert!(matches!(
            self.row().if_unusable,
            IfUnusable::CountsAsMissing | IfUnusable::CountsAsPresent
        ));
        self.read(disk, dir).ok().flatten().unwrap_or_default()
    }

    /// Reads the file without interpreting a failure, for a caller that reports it.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn read_verbatim(self, disk: &dyn Disk, dir: &Path) -> Result<Option<String>, DataDirError> {
        let path = dir.join(self.name());
        match self.row().format {
            MarkerFormat::Checksummed => note::read(disk, dir, self.name()),
            MarkerFormat::Plain => match read_plain(disk, &path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some).map_err(failed("read", &path)),
            },
        }
    }

    /// Returns the text that an unusable marker stands for.
    fn substitute(
        self,
        disk: &dyn Disk,
        dir: &Path,
        cause: &DataDirError,
    ) -> Result<Option<&'static str>, DataDirError> {
        let (relevance, risk) = match self.row().if_unusable {
            IfUnusable::CountsAsMissing => return Ok(None),
            IfUnusable::CountsAsPresent => return Ok(self.exists(disk, dir).then_some("")),
            IfUnusable::FailsBackups(risk) => (Relevance::Always, risk),
            IfUnusable::Waits(relevance, risk) => (relevance, risk),
        };

        let state = DirectoryState::inspect(disk, dir)?;
        if !self.exists(disk, dir) || !relevance.applies(disk, dir, &state)? {
            return Ok(None);
        }

        let unusable = UnusableMarker {
            marker: self,
            dir: std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()),
            cause: cause.to_string(),
            risk,
            is_restored: state == DirectoryState::Restored,
        };
        Err(DataDirError::UnusableMarker { path: dir.to_owned(), source: Box::new(unusable) })
    }

    /// Reads every marker for which a member waits.
    ///
    /// # Errors
    /// As for [`Marker::read`].
    pub fn check_all(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
        let mut guards = Marker::ALL.iter().filter(|marker| marker.can_stop_member());
        guards.try_for_each(|marker| marker.read(disk, dir).map(drop))
    }

    /// Creates a marker that says everything by its existence, unless it is there. It gets its own name at once, so that
    /// no cut finds the directory changed and the marker missing.
    ///
    /// # Errors
    /// An I/O error occurred.
    pub fn create(self, disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
        debug_assert!(matches!(self.row().if_unusable, IfUnusable::CountsAsPresent));
        debug_assert!(matches!(self.row().format, MarkerFormat::Plain));

        let path = dir.join(self.name());
        match disk.open(&path, Open::CreateNew) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.and_then(|file| file.sync()).map_err(failed("create", &path))?,
        }
        disk.sync_dir(dir).map_err(failed("sync", dir))
    }

    /// Renames the file, so that the marker is missing from now on. Returns the new path.
    ///
    /// # Errors
    /// An I/O error occurred.
    pub fn set_aside(self, dir: &Path) -> Result<PathBuf, DataDirError> {
        let kept = files::unused(&dir.join(format!("{}.unusable", self.name())));
        files::rename(&dir.join(self.name()), &kept)?;
        Ok(kept)
    }
}

fn read_plain(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    /// A damaged inode can have any size.
    const BYTES_MAX: u64 = 64 << 20;

    let file = disk.open(path, Open::Read)?;
    let mut bytes = vec![0; file.len()?.min(BYTES_MAX) as usize];
    file.read_at(0, &mut bytes)?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

impl Relevance {
    fn applies(self, disk: &dyn Disk, dir: &Path, state: &DirectoryState) -> Result<bool, DataDirError> {
        let cluster = || PeerNote::read(disk, dir, Marker::Peers);

        Ok(match self {
            Relevance::Always => true,
            Relevance::WithStore => state.has_store(),
            Relevance::WithOtherMembers => {
                state.has_run() && cluster()?.is_none_or(|it| !it.others.is_empty())
            }
            Relevance::WithWitness => state.has_run() && cluster()?.is_none_or(|it| it.witness.is_some()),
            Relevance::WithEtcdFiles => etcd_database(dir).exists(),
            // A store that has run without a peer listener has nobody to agree with.
            Relevance::UntilFounded if state.has_run() => {
                Marker::Start.exists(disk, dir)
                    && cluster()?.is_none_or(|it| it.incarnation.agreed().is_none())
            }
            Relevance::UntilFounded => state.has_store(),
        })
    }
}

/// A marker that is damaged or unreadable in a state where it matters.
#[derive(Debug)]
pub struct UnusableMarker {
    /// Which one.
    pub marker: Marker,
    dir: PathBuf,
    cause: String,
    risk: &'static str,
    is_restored: bool,
}

impl UnusableMarker {
    /// Returns the cause and the way out. `sudo` precedes the command.
    pub fn describe(&self, sudo: &str) -> String {
        let UnusableMarker { marker, dir, cause, risk, .. } = self;
        if has_corrupt_inode(&dir.join(marker.name())) {
            return format!("{cause}. {CORRUPT_INODE_ADVICE}. That may remove the file. Without it, {risk}");
        }

        let command =
            shell::command("bramblectl set-aside --marker {} --data-dir {}", &[&marker.name(), dir]);
        let way_out = if self.is_restored {
            format!("stop the member, run `{sudo}{command}`, and repeat the restore or import")
        } else {
            format!("and you accept that, run `{sudo}{command}`")
        };
        format!("{cause}. Without this file, {risk}. If the file cannot be brought back, {way_out}")
    }
}

impl fmt::Display for UnusableMarker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.describe(""))
    }
}

impl std::error::Error for UnusableMarker {}
