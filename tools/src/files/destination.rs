//! Where a command writes a backup or an export. Only a regular file is ever replaced.
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bramble_machine::part_file::directory_of;
use bramble_setup::backups::destination::check_path;
use bramble_setup::layout::is_operator;
use rustix::fs::{Mode, OFlags};
use tempfile::TempDir;

use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Report, done};

/// The number of symbolic links that Linux follows.
const LINKS_MAX: u32 = 40;

/// What a path on the command line stands for.
pub(crate) enum Destination {
    /// A regular file, which may not exist yet. The path does not end in a symbolic link.
    File(PathBuf),
    Stream(OutputStream),
}

pub(crate) enum OutputStream {
    Stdout,
    /// A pipe or a character device.
    Other(File),
}

impl Destination {
    /// Opening a named pipe waits for its reader, so call this before catching signals.
    pub(crate) fn open(path: &Path) -> Result<Destination, Failure> {
        if check_path(path).is_err() {
            return Err(Failure::new(
                "the target must be one local file, not a URL, a list or another machine's path; begin a name that has a \
                 colon with ./",
            ));
        }
        Destination::of(path).map_err(|error| cannot_write(path, &error))
    }

    /// Like [`Destination::open`], for data that a terminal cannot show.
    pub(crate) fn open_binary(path: &Path) -> Result<Destination, Failure> {
        match Destination::open(path)? {
            Destination::Stream(stream) if stream.is_terminal() => Err(Failure::new(
                "a backup cannot be written to a terminal: pipe it into a program, or name a file",
            )),
            destination => Ok(destination),
        }
    }

    fn of(path: &Path) -> io::Result<Destination> {
        if path == Path::new("-") || leads_to_stdout(path) {
            return Ok(Destination::Stream(OutputStream::Stdout));
        }

        match path.metadata() {
            Ok(found) if !found.is_file() && !found.is_dir() => {
                check_stream(&found)?;
                let file = OpenOptions::new().write(true).open(path)?;
                // The path may have changed meanwhile.
                check_stream(&file.metadata()?)?;
                Ok(Destination::Stream(OutputStream::Other(file)))
            }
            _ => Ok(Destination::File(follow_links(path)?)),
        }
    }

    /// Says what an interruption leaves behind. `name` is the user's path.
    pub(crate) fn left_by_interruption(&self, name: &Path) -> String {
        match self {
            Destination::File(_) => format!("{} is unchanged", name.display()),
            Destination::Stream(_) => format!("no complete backup was written to {}", name.display()),
        }
    }

    /// Returns the place for a backup that must be complete before anyone reads it. `name` is the user's path.
    pub(crate) fn stage(self, name: &Path) -> Result<StagedBackup, Failure> {
        let name = name.to_owned();
        let stream = match self {
            Destination::File(file) => return Ok(StagedBackup { name, file, spool: None }),
            Destination::Stream(stream) => stream,
        };

        let private = PermissionsExt::from_mode(0o700);
        let folder = tempfile::Builder::new().prefix("bramblectl-stream-").permissions(private).tempdir();
        let folder = folder.map_err(|error| {
            let within = std::env::temp_dir();
            Failure::new(format!("cannot create a directory in {}: {error}; set TMPDIR", within.display()))
        })?;
        let file = folder.path().join("backup");
        Ok(StagedBackup { name, file, spool: Some(Spool { stream, _folder: folder }) })
    }
}

/// A backup on its way to its destination. For a stream, it is kept in a temporary file, so that the reader gets nothing
/// that has not been verified.
pub(crate) struct StagedBackup {
    name: PathBuf,
    file: PathBuf,
    spool: Option<Spool>,
}

struct Spool {
    stream: OutputStream,
    _folder: TempDir,
}

/// Where a backup went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveredTo {
    File,
    Stdout,
    OtherStream,
}

impl StagedBackup {
    /// Returns the file to write the backup to.
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Sends the finished file to the stream, if there is one.
    pub(crate) async fn deliver(self) -> Result<DeliveredTo, Failure> {
        let Some(Spool { mut stream, _folder }) = self.spool else { return Ok(DeliveredTo::File) };
        let delivery = match stream {
            OutputStream::Stdout => DeliveredTo::Stdout,
            OutputStream::Other(_) => DeliveredTo::OtherStream,
        };
        let mut file = File::open(&self.file)?;

        // Copy on a thread of its own, because the reader may never read. At its exit, the program would wait for a
        // blocking task, but not for a thread.
        let (sender, copied) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            let _ = sender.send(io::copy(&mut file, &mut stream).and_then(|_| stream.flush()));
        });
        copied.await?.map_err(|error| cannot_write(&self.name, &error))?;
        Ok(delivery)
    }
}

impl DeliveredTo {
    /// Keeps the report out of a standard output that carries the backup.
    pub(crate) fn report(self, report: impl Report + 'static) -> CommandResult {
        if self == DeliveredTo::Stdout {
            eprint!("{}", report.text());
            return Ok(None);
        }
        done(report)
    }
}

impl OutputStream {
    pub(crate) fn is_terminal(&self) -> bool {
        match self {
            OutputStream::Stdout => io::stdout().is_terminal(),
            OutputStream::Other(file) => file.is_terminal(),
        }
    }
}

impl Write for OutputStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            OutputStream::Stdout => Stdout.write(bytes),
            OutputStream::Other(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            OutputStream::Stdout => Stdout.flush(),
            OutputStream::Other(file) => file.flush(),
        }
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}", path.display()))
}

/// Returns whether `path` is a link such as `/dev/stdout`, whatever standard output is redirected to.
fn leads_to_stdout(path: &Path) -> bool {
    let stdout = io::stdout().as_fd().try_clone_to_owned().and_then(|own| File::from(own).metadata());
    let (Ok(stdout), Ok(found)) = (stdout, path.metadata()) else { return false };
    path.is_symlink() && found.dev() == stdout.dev() && found.ino() == stdout.ino()
}

fn check_stream(found: &Metadata) -> io::Result<()> {
    let kind = found.file_type();
    if !kind.is_fifo() && !kind.is_char_device() {
        return Err(io::Error::other("it is neither a regular file nor a pipe; name a file"));
    }
    check_owner(found)
}

/// Refuses a pipe or a link of another account. The pipe would give that account every secret, and the link would let
/// it choose the file that is replaced.
fn check_owner(found: &Metadata) -> io::Result<()> {
    let owner = found.uid();
    if is_operator(owner) || owner == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it is not a regular file, and belongs to the user {owner}; name another file, or use - for standard output"
    )))
}

/// Returns the path of the file that `path` leads to, which need not exist.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        // The owner and the target are read from one descriptor, so that both belong to the same link.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(entry) = rustix::fs::open(&path, flags, Mode::empty()).map(File::from) else {
            return Ok(path);
        };
        let found = entry.metadata()?;
        if !found.is_symlink() {
            return Ok(path);
        }

        check_owner(&found)?;
        let target = rustix::fs::readlinkat(&entry, "", Vec::new())?;
        path = directory_of(&path).join(std::ffi::OsStr::from_bytes(target.as_bytes()));
    }
    Err(rustix::io::Errno::LOOP.into())
}
