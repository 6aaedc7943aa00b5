//! Puts a simulated medium under a real file system of this machine.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use fuser::BackgroundSession;
use tempfile::TempDir;

use super::cache::{Cut, Grain};
use super::cost::{Model, Preset, Report};
use super::device::{self, FILE, Shared};
use super::leftovers;
use super::medium::{Fault, Medium, MediumCounts};
use super::timing::{SharedTiming, Timing};

/// The file system of a card.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4 with default settings.
    Ext4,
    /// xfs with default settings; needs at least 300 MiB.
    Xfs,
}

impl FileSystem {
    /// Returns the name for `mkfs` and `mount`.
    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    fn mkfs(self) -> (&'static str, &'static [&'static str]) {
        match self {
            // Blocks of 4 KiB, as on a card of usual size: mkfs would choose smaller ones for a small card. mkfs also
            // writes the inode tables at once; otherwise the kernel would write them later, and the card would count
            // that.
            FileSystem::Ext4 => {
                ("mkfs.ext4", &["-q", "-F", "-b", "4096", "-E", "nodiscard,lazy_itable_init=0"])
            }
            FileSystem::Xfs => ("mkfs.xfs", &["-q", "-f", "-K"]),
        }
    }
}

/// Options for a new card.
#[derive(Clone, Debug)]
pub struct CardOptions {
    /// The size, a multiple of 4 KiB. The image is sparse: it takes only the space that is written.
    pub bytes: u64,
    /// The file system.
    pub file_system: FileSystem,
    /// Additional mount options, separated by commas.
    pub mount_options: String,
    /// The directory for the image and the mount points.
    pub within: PathBuf,
    /// The card model that sets the speed; `None` adds no delay.
    pub preset: Option<Preset>,
}

impl CardOptions {
    /// Returns options for an ext4 card of 512 MiB in the directory for temporary files.
    pub fn ext4() -> CardOptions {
        let file_system = FileSystem::Ext4;
        let mount_options = String::new();
        let within = std::env::temp_dir();
        CardOptions { bytes: 512 << 20, file_system, mount_options, within, preset: None }
    }

    /// Returns the same options with xfs.
    pub fn xfs() -> CardOptions {
        CardOptions { file_system: FileSystem::Xfs, ..CardOptions::ext4() }
    }
}

/// Why an operation on a card failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum CardError {
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// What was attempted.
        what: String,
        source: io::Error,
    },
    /// A command failed.
    #[error("{command} failed: {said}")]
    Command {
        /// The command with its arguments.
        command: String,
        /// Its standard error.
        said: String,
    },
}

pub(crate) fn doing(what: impl Into<String>) -> impl FnOnce(io::Error) -> CardError {
    let what = what.into();
    move |source| CardError::Io { what, source }
}

/// Runs a command and returns its standard output.
pub(crate) fn run<A: AsRef<OsStr>>(
    program: &str,
    arguments: impl IntoIterator<Item = A>,
) -> Result<String, CardError> {
    let mut command = Command::new(program);
    command.args(arguments);
    let output = command.output().map_err(doing(program))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(CardError::Command { command: format!("{command:?}"), said });
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// How long to wait for the kernel to release a mount point or device.
const LET_GO: Duration = Duration::from_secs(20);

/// A simulated card in its slot. Dropping it unmounts and removes everything.
///
/// ```text
///              ┌── cut, or unplug ──┐
/// make ─► plugged in             dark ─ power_on, or plug_in ─► plugged in …
/// ```
pub struct Card {
    medium: Shared,
    timing: SharedTiming,
    options: CardOptions,
    session: Option<BackgroundSession>,
    loop_device: Option<String>,
    mounted: bool,
    /// Holds the image and the two mount points, so it is dropped last.
    dir: TempDir,
}

impl Card {
    /// Returns what this machine lacks to make a card; `None` if nothing.
    pub fn missing(file_system: FileSystem) -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            return Some("root privileges".to_owned());
        }
        let devices = ["/dev/fuse", "/dev/loop-control"].map(Path::new);
        if let Some(device) = devices.into_iter().find(|device| !device.exists()) {
            return Some(device.display().to_string());
        }
        let programs = [file_system.mkfs().0, "losetup", "mount", "umount"];
        let there = |program: &str| Command::new(program).arg("-V").output().is_ok();
        programs.into_iter().find(|program| !there(program)).map(str::to_owned)
    }

    /// Creates, formats and mounts a card.
    ///
    /// # Errors
    /// A system call or command failed.
    pub fn make(options: CardOptions) -> Result<Card, CardError> {
        leftovers::clear();
        let prefix = format!("{}{}-", leftovers::FOLDER, std::process::id());
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in(&options.within);
        let dir = dir.map_err(doing("the card's directory"))?;
        let image = File::options().read(true).write(true).create_new(true).open(dir.path().join("image"));
        let medium = image.and_then(|image| Medium::new(image, options.bytes)).map_err(doing("the image"))?;
        let medium = Shared::new(medium);
        for folder in ["fuse", "files"] {
            std::fs::create_dir(dir.path().join(folder)).map_err(doing(folder))?;
        }

        let timing = SharedTiming::default();
        let session = device::mount(medium.clone(), timing.clone(), &dir.path().join("fuse"));
        let session = Some(session.map_err(doing("FUSE"))?);
        let mut card = Card { medium, timing, options, session, loop_device: None, mounted: false, dir };
        card.format()?;

        // Starts the timing only now, so that formatting is fast and not counted.
        card.medium.lock().write_through(card.has_no_cache());
        *card.timing.lock() = card.options.preset.map(|preset| Timing::new(Model::new(preset)));
        Ok(card)
    }

    /// Creates a new file system on the card and mounts it. All data is lost.
    ///
    /// # Errors
    /// A system call or command failed.
    pub fn format(&mut self) -> Result<(), CardError> {
        self.unplug()?;
        self.attach()?;
        let (mkfs, options) = self.options.file_system.mkfs();
        run(mkfs, options.iter().copied().chain(self.loop_device.as_deref()))?;
        self.medium.lock().flush().map_err(doing("flushing the fresh file system"))?;
        self.mount()
    }

    /// Returns the mount point.
    pub fn files(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    /// Returns the path of the image, which holds what was flushed but not what is in the cache.
    pub fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    /// Returns the file system.
    pub fn file_system(&self) -> FileSystem {
        self.options.file_system
    }

    /// Sets the mount options for the next mount.
    pub fn set_mount_options(&mut self, options: &str) {
        options.clone_into(&mut self.options.mount_options);
    }

    /// Returns what was done to the card so far.
    pub fn counts(&self) -> MediumCounts {
        self.medium.lock().counts()
    }

    /// Resets the statistics, and from now on also records every write and flush in `record`. Does nothing for a card
    /// without a preset.
    pub fn open_account(&self, record: Option<Box<dyn Write + Send>>) {
        if let Some(timing) = &mut *self.timing.lock() {
            timing.open_account(record);
        }
    }

    /// Returns the statistics since the last reset, including the wear of the flash; `None` without a preset.
    ///
    /// # Errors
    /// The trace could not be written.
    pub fn account(&self) -> Result<Option<Report>, CardError> {
        let mut timing = self.timing.lock();
        timing.as_mut().map(Timing::report).transpose().map_err(doing("writing the record"))
    }

    /// Returns true if the card has power.
    pub fn powered(&self) -> bool {
        self.medium.lock().powered()
    }

    /// Makes calls to the disk fail; `None` disables this.
    pub fn fail(&self, fault: Option<Fault>) {
        self.medium.lock().fail(fault);
    }

    /// Sets the smallest unit that later power cuts keep or lose; by default a sector.
    pub fn set_grain(&self, grain: Grain) {
        self.medium.lock().set_grain(grain);
    }

    /// Replaces the model by a new one with this transfer speed, and resets the statistics. Does nothing for a card
    /// without a preset.
    pub fn set_bytes_per_s(&self, bytes_per_s: f64) {
        if let Some(preset) = self.options.preset {
            self.set_preset(Preset { bytes_per_s, ..preset });
        }
    }

    /// Replaces the model by a new one, and resets the statistics. Whether the card has a cache does not change.
    pub fn set_preset(&self, preset: Preset) {
        *self.timing.lock() = Some(Timing::new(Model::new(preset)));
    }

    /// Stalls the card for this long: it carries out writes and flushes, but answers only afterwards. Replaces
    /// an earlier stall.
    pub fn stall(&self, duration: Duration) -> Instant {
        let end = Instant::now() + duration;
        self.timing.stall_until(end);
        end
    }

    /// Makes the card answer flushes without flushing; `false` disables this.
    pub fn lie(&self, lies: bool) {
        self.medium.lock().lie(lies);
    }

    /// Flips one bit on the medium. Unplug the card first, or the kernel's page cache hides the change.
    ///
    /// # Errors
    /// The image cannot be read or written.
    pub fn flip(&self, offset: u64, bit: u8) -> Result<(), CardError> {
        self.medium.lock().flip(offset, bit).map_err(doing("flipping a bit"))
    }

    /// Cuts the power. Processes that use the card get errors from now on; end them before [`Card::power_on`].
    ///
    /// # Errors
    /// The image cannot be written.
    pub fn cut(&self, cut: Cut, seed: u64) -> Result<(), CardError> {
        self.medium.lock().cut(cut, seed).map_err(doing("cutting the power"))
    }

    /// Lets `after` writes and flushes succeed, and cuts the power at the next one.
    pub fn cut_at(&self, after: u64, cut: Cut, seed: u64) {
        self.medium.lock().cut_at(after, cut, seed);
    }

    /// Restores the power and mounts the card again. The kernel has forgotten its cached data, and the file system
    /// replays its journal.
    ///
    /// # Errors
    /// The card is still in use, or its file system is beyond repair.
    pub fn power_on(&mut self) -> Result<(), CardError> {
        self.unplug()?;
        self.medium.lock().power_on();
        self.plug_in()
    }

    /// Unmounts and detaches the card cleanly, if it has power.
    ///
    /// # Errors
    /// The card is still in use.
    pub fn unplug(&mut self) -> Result<(), CardError> {
        self.unmount()?;
        self.detach()
    }

    /// Attaches and mounts the card again.
    ///
    /// # Errors
    /// Its file system is beyond repair.
    pub fn plug_in(&mut self) -> Result<(), CardError> {
        self.attach()?;
        self.mount()
    }

    fn attach(&mut self) -> Result<(), CardError> {
        let file = self.dir.path().join("fuse").join(FILE);
        let arguments = ["--find", "--show", "--direct-io=on"].map(OsStr::new);
        let device = run("losetup", arguments.into_iter().chain([file.as_os_str()]))?;
        let name = device.trim_start_matches("/dev/").to_owned();
        self.loop_device = Some(device);

        // The kernel sends no flushes to a device without a write cache. It keeps this setting for the next user of the
        // loop device, so set it every time.
        let cache = if self.has_no_cache() { "write through" } else { "write back" };
        let setting = format!("/sys/block/{name}/queue/write_cache");
        std::fs::write(&setting, cache).map_err(doing(setting))?;
        Ok(())
    }

    fn has_no_cache(&self) -> bool {
        self.options.preset.is_some_and(|preset| preset.flush_s.is_none())
    }

    fn mount(&mut self) -> Result<(), CardError> {
        let files = self.files();
        let mut arguments = vec![OsStr::new("-t"), OsStr::new(self.options.file_system.name())];
        if !self.options.mount_options.is_empty() {
            arguments.extend([OsStr::new("-o"), OsStr::new(&self.options.mount_options)]);
        }
        arguments.extend(self.loop_device.as_deref().map(OsStr::new));
        arguments.push(files.as_os_str());
        run("mount", arguments)?;
        self.mounted = true;
        Ok(())
    }

    /// Unmounts the card. Processes that were just killed may keep it busy for a moment.
    fn unmount(&mut self) -> Result<(), CardError> {
        let deadline = Instant::now() + LET_GO;
        while self.mounted {
            match run("umount", [self.files()]) {
                Ok(_) => self.mounted = false,
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        }
        Ok(())
    }

    fn detach(&mut self) -> Result<(), CardError> {
        let Some(device) = self.loop_device.take() else { return Ok(()) };
        run("losetup", ["--detach", &device])?;

        // The kernel detaches the device later if it is still open.
        let deadline = Instant::now() + LET_GO;
        while self.is_attached_to(&device) {
            if Instant::now() > deadline {
                return Err(doing(format!("detaching {device}"))(io::ErrorKind::ResourceBusy.into()));
            }
            self.unmount_in_other_namespaces()?;
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Another card may take a loop device as soon as it is free.
    fn is_attached_to(&self, device: &str) -> bool {
        let setting = format!("/sys/block/{}/loop/backing_file", device.trim_start_matches("/dev/"));
        let Ok(file) = std::fs::read_to_string(setting) else { return false };
        Path::new(&file).iter().any(|name| Some(name) == self.dir.path().file_name())
    }

    /// A new mount namespace of any process gets a copy of the mount, which would keep the file system and its cache
    /// alive through a power cut. The kernel unmounts all copies when their mount point is removed.
    fn unmount_in_other_namespaces(&self) -> Result<(), CardError> {
        if std::fs::remove_dir(self.files()).is_ok() {
            std::fs::create_dir(self.files()).map_err(doing("the mount point"))?;
        }
        Ok(())
    }
}

impl Drop for Card {
    fn drop(&mut self) {
        if let Err(error) = self.unplug() {
            eprintln!("cannot remove the card in {}: {error}", self.dir.path().display());
        }
        // Unmounts the FUSE file system and ends its thread.
        drop(self.session.take());
    }
}
