//! Checks this machine: its storage device, resources, data directory and backups. Needs no running member.
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bramble_core::data_dir::{DataDirError, is_read_only, note};
use bramble_core::disk::Disk;
use bramble_core::disk::real::RealDisk;
use bramble_core::shell;
use bramble_core::snapshot::etcd_wal::{AdoptError, MemberError, would_adopt};
use bramble_core::snapshot::image::{ImageFileError, open_image};
use bramble_health::DeviceSetting;
use bramble_machine::media::mounts::Mount;
use bramble_machine::media::others::MINUTE_BYTES;
use bramble_machine::media::warnings::{Check, conclusive_checks, unknown_flushes};
use bramble_machine::media::{BlockDevice, Choice, Kernel, Media, Remembered, choose};
use bramble_machine::throttling::Throttling;
use bramble_machine::volume::Volume;
use bramble_machine::writers::Writers;
use bramble_machine::{clock, memory};
use bramble_setup::installation::Installation;
use bramble_setup::service::SETTINGS_FILE;
use bramble_setup::startup::Situation;
use bramble_setup::startup::evidence::markers::{check_markers, reason_to_wait};
use bramble_setup::{layout, set_up_record};

use super::fact::{Fact, Facts, Thresholds};
use super::flush_time::{self, FlushTimes};
use super::lazytime;
use super::start::{self, StartOutlook};
use crate::cli::bytes::human;
use crate::commands::status::backups::time;
use crate::context::Context;
use crate::files::saved_settings;
use crate::machine::backup_settings::LocalBackups;
use crate::machine::{LocalSetup, restart, systemd, timer};

/// The backup age thresholds, in seconds, for the `look` and `bad` verdicts when the schedule is unknown.
const BACKUP_AGE_S: Thresholds = Thresholds { look: 7.0 * 86_400.0, bad: 30.0 * 86_400.0 };
/// A member is close to rejecting writes with less than this many times its smallest reserve free.
const SPACE_RESERVES: u64 = 8;
/// The minimum and the recommended memory for a member.
const MEMORY_MIN_BYTES: u64 = 107 << 20;
const MEMORY_BYTES: u64 = 256 << 20;
/// The name of this machine in findings.
pub(super) const HERE: &str = "this machine";
/// The programs whose writes are attributed to Bramble.
const OURS: [&str; 2] = ["bramble", "bramblectl"];

/// What to check.
pub(super) struct Place {
    /// The data directory, which need not exist.
    pub(super) data_dir: PathBuf,
    pub(super) backup_dir: Option<PathBuf>,
    /// The duration of each of two measurements: sampling other programs' writes, and benchmarking the device. Zero
    /// skips both.
    pub(super) time: Duration,
    /// Whether a member runs on this machine. If so, the member reports on its own backups.
    pub(super) has_member: bool,
    pub(super) start: StartOutlook,
}

/// Runs all checks. The total duration is twice `place.time`.
pub(super) fn check(place: &Place, installation: &Installation, context: Context) -> Vec<Fact> {
    let mut all = Vec::new();
    let kernel = Kernel::default();
    let folder = existing(&place.data_dir);
    let device = kernel.device(&folder);
    let mut facts = Facts::new(HERE, &mut all);
    let kind = card(&mut facts, place, &kernel, device.as_ref());
    let is_writable = !is_read_only(&folder);
    if is_writable {
        space(&mut facts, &folder);
    } else {
        let text = DataDirError::ReadOnly { path: place.data_dir.clone() }.to_string();
        let (what, advice) =
            text.split_once(": ").unwrap_or((&text, "run `bramblectl check --data-dir DIR`"));
        facts.bad("free space", what, advice);
    }

    // While the directory's disk is not mounted, a measurement would be of another device.
    if is_writable && !place.time.is_zero() && kernel.unmounted_above(&place.data_dir).is_none() {
        writers(&mut facts, kind, device.as_ref(), place.time);
        flushes(
            &mut facts,
            kind,
            flush_time::measure(&folder, kind.settings().frame_align, place.time),
            &folder,
        );
    }

    life(&mut facts, device.as_ref());
    machine(&mut facts);
    settings(&mut facts, installation);
    data(&mut facts, &place.data_dir, &place.start, installation);

    let of_timer = of_timer(context);
    if place.backup_dir.is_some() || !place.has_member && of_timer.is_empty() {
        backups(&mut facts, place, &kernel, device.as_ref(), context);
    }
    all.extend(of_timer);
    all
}

/// Reports the backups of the timer, which no server knows of.
pub(super) fn of_timer(context: Context) -> Vec<Fact> {
    let mut all = Vec::new();
    if let Some(finding) = timer::finding(context) {
        Facts::new(HERE, &mut all).finding(finding);
    }
    all
}

/// Returns `dir` if it exists, else its nearest existing ancestor.
fn existing(dir: &Path) -> PathBuf {
    let found = dir.ancestors().find(|folder| folder.is_dir());
    found.map_or_else(|| PathBuf::from("."), Path::to_owned)
}

fn card(facts: &mut Facts<'_>, place: &Place, kernel: &Kernel, device: Option<&BlockDevice>) -> Media {
    let remembered = Remembered::read(&RealDisk, &place.data_dir).ok().flatten();
    let choice: Choice = choose(None, remembered.as_ref(), device);
    let mount = kernel.mount(&existing(&place.data_dir));
    let file_system = mount.as_ref().map_or("", |mount| &mount.file_system);

    match device {
        _ if mount.as_ref().is_some_and(|mount| mount.is_in_memory()) => facts.bad(
            "card",
            format!("memory ({file_system})"),
            "a reboot loses all data: choose a directory on a disk with --data-dir",
        ),
        Some(device) => facts.ok("card", format!("{}: {choice}", device.name)),
        None => facts.unknown(
            "card",
            format!("the kernel reports no block device for this {file_system} file system"),
            "in a container, put the data directory on a volume",
        ),
    }

    // The check `card` above has already reported a directory in RAM.
    let checks = conclusive_checks(choice.kind, device, mount.as_ref());
    for (check, problem) in checks.into_iter().filter(|(check, _)| *check != Check::InMemory) {
        let setting = DeviceSetting { name: check.word().to_owned(), problem };
        bramble_health::device_setting(HERE, &setting).into_iter().for_each(|found| facts.finding(found));
    }

    if let Some(why) = device.and_then(unknown_flushes) {
        let advice =
            "check with `hdparm -W` that the disk's write cache is off, or use an adapter that reports it";
        facts.unknown("flushes", why, advice);
    }

    if let Some(mount) = &mount {
        facts.ok("mount", format!("{} is {} with {}", mount.point, mount.file_system, mount.options()));
    }
    if let (Some(mount), Some(device)) = (&mount, device) {
        advise_lazytime(facts, choice.kind, mount, device);
    }
    choice.kind
}

/// A missing `lazytime` is not worth a warning. A check that passes has no advice, so the advice is its value.
fn advise_lazytime(facts: &mut Facts<'_>, kind: Media, mount: &Mount, device: &BlockDevice) {
    let name = device.partition.as_ref().map_or(&device.name, |(partition, _)| partition);
    let fstab = String::from_utf8_lossy(&fs::read("/etc/fstab").unwrap_or_default()).into_owned();
    if let Some(advice) = lazytime::advice(kind, mount, lazytime::uuid_of(name).as_deref(), &fstab) {
        facts.ok("lazytime", advice);
    }
}

fn space(facts: &mut Facts<'_>, folder: &Path) {
    let Ok(free) = RealDisk.free_bytes(folder) else { return };
    let volume = Volume::of(folder);
    let reserve = volume.reserve_bytes_min();
    let advice = format!(
        "free up disk space: a member rejects writes below {} MiB, and earlier if it has much data",
        reserve >> 20
    );

    if free < reserve {
        facts.bad("free space", human(free), &advice);
    } else if free < (SPACE_RESERVES * reserve).min(volume.bytes / 2) {
        facts.look("free space", human(free), &advice);
    } else {
        facts.ok("free space", human(free));
    }
}

/// Measures other programs' writes to the device.
fn writers(facts: &mut Facts<'_>, kind: Media, device: Option<&BlockDevice>, time: Duration) {
    let written = || device.and_then(BlockDevice::written_bytes).unwrap_or(0);
    let before = Writers::look(&[std::process::id()]);
    let of_device = written();
    std::thread::sleep(time);

    let after = Writers::look(&[std::process::id()]);
    let (ours, others): (Vec<_>, Vec<_>) =
        before.until(&after).into_iter().partition(|(name, _)| OURS.contains(&name.as_str()));
    let own: u64 = ours.iter().map(|(_, bytes)| bytes).sum();
    let bytes = match device {
        Some(_) => written().saturating_sub(of_device).saturating_sub(own),
        None => others.iter().map(|(_, bytes)| bytes).sum(),
    };

    let names: Vec<&str> = others.iter().take(3).map(|(name, _)| name.as_str()).collect();
    let by = if names.is_empty() { String::new() } else { format!(", by {}", names.join(", ")) };
    let value = format!("{} in {:.0} s{by}", human(bytes), time.as_secs_f64());
    let a_minute = bytes as f64 / time.as_secs_f64() * 60.0;
    // An SSD has enough endurance and bandwidth for other programs' writes in addition to a member's.
    if kind == Media::Ssd || a_minute < MINUTE_BYTES as f64 {
        return facts.ok("other writers", value);
    }

    facts.look(
        "other writers",
        value,
        "these programs wear out the card and delay Bramble's writes: find them with `iotop -aoP`; keep journald in \
         memory (Storage=volatile), swap to zram, and limit container logs",
    );
}

fn flushes(facts: &mut Facts<'_>, kind: Media, measured: std::io::Result<FlushTimes>, folder: &Path) {
    match measured {
        Ok(times) => {
            let p50 = times.within(0.5).as_secs_f64();
            let p99 = times.within(0.99).as_secs_f64();
            let kib = kind.settings().frame_align >> 10;
            let value = format!(
                "p50 {:.1} ms, p99 {:.1} ms for {kib} KiB ({} writes)",
                p50 * 1e3,
                p99 * 1e3,
                times.count()
            );
            facts.finding(bramble_health::flush_time(HERE, p99, value));
        }
        Err(error) => facts.look(
            "flush time",
            format!("not measured in {}: {error}", folder.display()),
            "run this as the user that runs bramble, or as root",
        ),
    }
}

fn life(facts: &mut Facts<'_>, device: Option<&BlockDevice>) {
    let Some(device) = device else { return };
    match device.emmc_life() {
        Some(life) => {
            facts.finding(bramble_health::emmc_life("The eMMC of this machine", life.used_tenths()))
        }
        None if device.card_type.is_some() => {
            facts.unknown(
                "life left",
                "SD cards do not report wear",
                "`bramblectl status` shows how much the member has written",
            );
        }
        None => facts.unknown("life left", "not reported by the kernel", "try `smartctl -a`"),
    }
}

fn machine(facts: &mut Facts<'_>) {
    let root = Path::new("/");
    if let Some(machine) = memory::of_machine(root) {
        let limit = memory::limit(root).filter(|limit| *limit < machine.total);
        let ceiling = limit
            .map_or_else(String::new, |limit| format!(", of which this cgroup may use {}", human(limit)));
        let value =
            format!("{} of {} are available{ceiling}", human(machine.available), human(machine.total));
        let advice =
            "stop unneeded programs, or limit the member's memory with --profile=pi and --memory-max";
        match machine.available.min(limit.unwrap_or(u64::MAX)) {
            0..MEMORY_MIN_BYTES => facts.bad("memory", value, advice),
            MEMORY_MIN_BYTES..MEMORY_BYTES => facts.look("memory", value, advice),
            _ => facts.ok("memory", value),
        }
    }

    wall_clock(facts, SystemTime::now(), clock::is_synchronised());
    files(facts);
    let sensors = Throttling::find();
    let reasons: Vec<_> = sensors.look().since_boot().into_iter().map(str::to_owned).collect();
    facts.finding(bramble_health::throttling(HERE, &reasons, sensors.vitals().celsius));

    if sensors.is_voltage_low() == Some(false) && !sensors.remembers_undervoltage() {
        facts.unknown(
            "power supply",
            "sufficient now, but the kernel does not record earlier drops of the voltage",
            "a running member counts such drops, and `bramblectl status` reports them",
        );
    }
}

fn wall_clock(facts: &mut Facts<'_>, now: SystemTime, synchronised: Option<bool>) {
    let now_s = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let time = humantime::format_rfc3339_seconds(now);
    let advice = "run `timedatectl set-ntp true`, or install chrony: certificates, tokens and backups depend on this clock";
    match synchronised {
        _ if now_s < clock::SET_FROM_S => {
            facts.bad("clock", format!("{time}: the clock was never set"), advice)
        }
        Some(false) => facts.look("clock", format!("{time}, not synchronised"), advice),
        Some(true) => facts.ok("clock", format!("{time}, synchronised")),
        None => {
            facts.unknown("clock", format!("{time}; synchronisation status unknown"), "run `timedatectl`")
        }
    }
}

/// Checks file descriptor usage, both system-wide and for a member running on this machine.
fn files(facts: &mut Facts<'_>) {
    let counts = fs::read_to_string("/proc/sys/fs/file-nr").unwrap_or_default();
    let counts: Vec<f64> = counts.split_whitespace().filter_map(|count| count.parse().ok()).collect();
    let [used, _, most] = counts[..] else { return };
    let system = format!("{used:.0} open system-wide");
    let of_member =
        fs::read_dir("/proc").into_iter().flatten().flatten().find_map(|entry| of_member(&entry.path()));
    let (value, part) = match of_member {
        Some((open, limit)) => {
            (format!("{open:.0} of {limit:.0} used by the local member, {system}"), open / limit)
        }
        None => (system, used / most),
    };
    let advice = "raise LimitNOFILE= in the systemd unit, or look for clients that leak connections";
    facts.measured("file descriptors", value, part, Thresholds { look: 0.8, bad: 0.95 }, advice);
}

/// Returns a process's open file count and limit, if it is a Bramble server that the current user has permission to
/// inspect.
fn of_member(process: &Path) -> Option<(f64, f64)> {
    let name = fs::read_to_string(process.join("comm")).ok()?;
    let limits = fs::read_to_string(process.join("limits")).ok().filter(|_| name.trim() == "bramble")?;
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let limit = limit.split_whitespace().next()?.parse().ok()?;
    Some((fs::read_dir(process.join("fd")).ok()?.count() as f64, limit))
}

fn data(facts: &mut Facts<'_>, dir: &Path, start: &StartOutlook, installation: &Installation) {
    if let Some(missing) = Kernel::default().missing_disk(dir, None) {
        let why = missing.to_string();
        let (what, advice) = start::split(&why);
        return facts.bad("data", format!("the member cannot serve: {what}"), advice);
    }

    match would_adopt(dir, None) {
        Ok(false)
        | Err(AdoptError::DataDir(DataDirError::Permission { .. } | DataDirError::NotADirectory { .. })) => {
            store(facts, dir, start, installation)
        }
        Err(AdoptError::DataDir(DataDirError::UnusableMarker { .. })) => {
            store(facts, dir, start, installation)
        }
        Ok(true) => facts.ok(
            "data",
            format!("{}: member/ contains data that will be imported at the next start", dir.display()),
        ),
        Err(AdoptError::Member(MemberError::InUse { .. })) => {
            facts.look(
                "data",
                format!("etcd is running on {}", dir.display()),
                "stop it before Bramble starts",
            );
        }
        Err(AdoptError::Member(MemberError::NoLog { path })) => {
            let what = format!("etcd's write-ahead log is not in {}", path.display());
            facts.look(
                "data",
                what,
                "start Bramble with the --wal-dir that etcd used; it refuses to start without the log",
            );
        }
        Err(error) => {
            let text = error.to_string();
            let (what, advice) = text.split_once(": ").unwrap_or((&text, "move member/ away"));
            facts.bad("data", what, advice);
        }
    }
}

fn store(facts: &mut Facts<'_>, dir: &Path, start: &StartOutlook, installation: &Installation) {
    if let Some(what) = note::recorded_damage(&RealDisk, dir) {
        facts.finding(bramble_health::damage(HERE, &what));
    }

    if let Err(unusable) = saved_settings::check(dir) {
        facts.bad("data", unusable.problem, unusable.remedy);
    }

    match check_markers(&RealDisk, dir).and_then(|()| Situation::of_directory(&RealDisk, dir)) {
        Ok(mut situation) => {
            situation.surroundings.has_lost_set_up = has_lost_set_up(dir, installation);
            start.report(facts, &situation)
        }
        // The service's data directory is accessible only to the service user.
        Err(DataDirError::Permission { path }) => facts.look(
            "data",
            format!("{} cannot be read by this user", path.display()),
            "run this as root, or as the user that runs bramble",
        ),
        Err(error) => {
            let (text, separator) = match reason_to_wait(&error, dir) {
                Some(reason) => (reason, ". "),
                None => (error.to_string(), ": "),
            };
            let (what, advice) =
                text.split_once(separator).unwrap_or((&text, "run `bramblectl check --data-dir DIR`"));
            facts.bad("data", what, advice);
        }
    }

    let Ok(owner) = fs::metadata(dir).map(|dir| dir.uid()) else { return };
    // ext4 creates `lost+found`, owned by root.
    let is_foreign = |entry: &fs::DirEntry| {
        entry.file_name() != "lost+found" && entry.metadata().is_ok_and(|file| file.uid() != owner)
    };
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    if let Some(foreign) = entries.find(is_foreign) {
        let chown = shell::command("chown -R --reference={} {}", &[&dir, &dir]);
        let dir = dir.display();
        let name = foreign.file_name();
        facts.look(
            "owner",
            format!("{} in {dir} belongs to another user", name.to_string_lossy()),
            format!("the server was probably run as another user, such as root: stop the member, then run `{chown}`"),
        );
    }
}

/// Returns whether the service was once set up by `init` or `join`, and the directory has lost those settings. That does
/// not count if the unit itself runs `init` or `join`, or names the peers, because the service then sets itself up again.
fn has_lost_set_up(dir: &Path, installation: &Installation) -> bool {
    let Ok(Some(service)) = installation.settings() else { return false };
    let has_command = service.unit().arguments().first().is_some_and(|word| !word.starts_with('-'));
    let sets_itself_up = has_command || service.value("initial-cluster").is_some();
    installation.uses(dir) && set_up_record::exists(service) && !layout::has_settings(dir) && !sets_itself_up
}

/// Reports whether systemd reads the service's settings as their author expects.
fn settings(facts: &mut Facts<'_>, installation: &Installation) {
    // A mistake from after the member's start would otherwise show only at the next boot.
    let can_check = installation.exists() && systemd::has_systemd() && rustix::process::geteuid().is_root();
    if can_check
        && restart::is_active()
        && let Err(failure) = restart::check_settings()
    {
        return facts.bad(
            "settings",
            failure.text,
            "fix the settings, and check them again with `sudo bramble --check-config`",
        );
    }

    match installation.settings() {
        Ok(None) => {}
        Ok(Some(settings)) if settings.warnings().is_empty() => facts.ok("settings", SETTINGS_FILE),
        Ok(Some(settings)) => {
            for warning in settings.warnings() {
                facts.look("settings", warning.text, warning.advice);
            }
        }
        Err(error) if error.needs_sudo() => {
            facts.unknown("settings", "this user may not read them", "run the doctor with sudo")
        }
        Err(error) => {
            facts.bad("settings", error.to_string(), "fix that, then run `sudo systemctl restart bramble`")
        }
    }
}

fn backups(
    facts: &mut Facts<'_>,
    place: &Place,
    kernel: &Kernel,
    device: Option<&BlockDevice>,
    context: Context,
) {
    let setup = LocalSetup::of_dir(place.data_dir.clone(), context);
    if let Some(service) = LocalBackups::of(&setup, context).filter(LocalBackups::has_schedule)
        && place.backup_dir.is_none()
    {
        let value = format!("scheduled in the settings of {}", service.source);
        return facts.unknown(
            "backups",
            value,
            "`bramblectl backup check` tests a restore of the newest backup",
        );
    }

    let Some(dir) = &place.backup_dir else {
        return facts.look(
            "backups",
            "no backup directory is configured",
            format!("pass it with --backup-dir; to schedule backups, {}", setup.how_to_schedule()),
        );
    };

    let images = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let made = |path: PathBuf| Some((fs::metadata(&path).ok()?.modified().ok()?, path));
    let newest =
        images.filter(|path| path.extension().is_some_and(|kind| kind == "image")).filter_map(made).max();
    let Some((at, path)) = newest else {
        let advice = "run `bramblectl snapshot save FILE`, or start the member with --backup-dir";
        return facts.bad("backups", format!("none in {}", dir.display()), advice);
    };

    let age_s = at.elapsed().unwrap_or_default().as_secs();
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    match read_whole_image(&path) {
        Ok(revision) => facts.measured(
            "backups",
            format!("{name}, {} old, revision {revision}, complete", time(age_s)),
            age_s as f64,
            BACKUP_AGE_S,
            "check the member's log to see why there is no newer backup",
        ),
        Err(error) => {
            facts.bad("backups", error.to_string(), "take a new backup: `bramblectl snapshot save FILE`")
        }
    }

    if kernel.device(dir).zip(device).is_some_and(|(of_backups, of_data)| of_backups.name == of_data.name) {
        let advice =
            "copy the backups to another machine, or set --backup-dir to a directory on another device";
        facts.look("backup device", "same device as the data directory: a device failure loses both", advice);
    }
}

/// Returns the revision of an image whose checksums are all right.
fn read_whole_image(path: &Path) -> Result<i64, ImageFileError> {
    let image = open_image(path)?;
    image.verify().map_err(|source| ImageFileError::Image { path: path.to_owned(), source })?;
    Ok(image.head().revision)
}

#[cfg(test)]
mod tests {
    use super::super::fact::Verdict;
    use super::*;

    fn states(add: impl FnOnce(&mut Facts<'_>)) -> Vec<(&'static str, Verdict)> {
        let mut all = Vec::new();
        add(&mut Facts::new("here", &mut all));
        all.into_iter().map(|fact| (fact.name, fact.state)).collect()
    }

    #[test]
    fn a_clock_that_was_never_set_is_worse_than_one_that_drifts() {
        let now = SystemTime::UNIX_EPOCH;
        let s = Duration::from_secs;
        let state = |now, synchronised| states(|facts| wall_clock(facts, now, synchronised))[0].1;
        assert_eq!(state(now + s(77), Some(true)), Verdict::Bad);
        let today = now + s(clock::SET_FROM_S + 1);
        assert_eq!(
            [Some(true), Some(false), None].map(|told| state(today, told)),
            [Verdict::Ok, Verdict::Look, Verdict::Ok]
        );
    }

    #[test]
    fn slow_flushes_are_told_by_their_last_percent() {
        let state = |ms: u64| {
            let dir = tempfile::tempdir().expect("a directory");
            let times = FlushTimes::of([vec![1; 98], vec![ms; 2]].concat());
            states(|facts| flushes(facts, Media::SdA1, Ok(times), dir.path()))[0].1
        };
        assert_eq!([400, 600, 1500].map(state), [Verdict::Ok, Verdict::Look, Verdict::Bad]);
    }

    #[test]
    fn backups_are_missed_found_and_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let place = |backup_dir: Option<&Path>| Place {
            data_dir: dir.path().join("data"),
            backup_dir: backup_dir.map(Path::to_owned),
            time: Duration::ZERO,
            has_member: false,
            start: StartOutlook::Unasked,
        };

        let state = |place| {
            states(|facts| backups(facts, &place, &Kernel::at("/nowhere"), None, Context::without_service()))
        };
        assert_eq!(state(place(None)), [("backups", Verdict::Look)]);
        assert_eq!(state(place(Some(dir.path()))), [("backups", Verdict::Bad)]);
        fs::write(dir.path().join("bramble-1.image"), "cut off").expect("written");
        assert_eq!(state(place(Some(dir.path()))), [("backups", Verdict::Bad)]);
    }
}
