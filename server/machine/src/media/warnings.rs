//! Warns at startup about device or mount settings that are unsafe or slow.
//!
//! There is no warning for `data=writeback`. After a power cut, that option can expose old blocks in unsynced files,
//! but Bramble syncs everything that it relies on. The option is therefore harmless, although it has no benefit.
use super::mounts::Mount;
use super::{BlockDevice, Media};
use bramble_core::shell;

const OVERLAY_IN_MEMORY: &str = "the data directory is on an overlay that keeps all changes in RAM: a reboot loses the \
    data; save a snapshot, and restore it on a writable partition, or after turning the overlay off in raspi-config";

/// A device or mount setting that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Whether flushes reach the device.
    Barriers,
    /// Whether data is written only once, rather than also to a journal or with new metadata.
    Journal,
    /// Whether the partition is aligned, so that no frame of the log straddles two of the device's pages.
    Alignment,
    /// Whether the directory is on a file system in RAM. It is listed only if that is so.
    InMemory,
}

impl Check {
    /// Returns the name used in metrics.
    pub fn word(self) -> &'static str {
        match self {
            Check::Barriers => "barriers",
            Check::Journal => "journal",
            Check::Alignment => "alignment",
            Check::InMemory => "in_memory",
        }
    }
}

/// Runs the checks that are possible on this machine and returns their results. Each failed check includes a message
/// that states the problem, the reason and the remedy.
pub fn checks(
    media: Media,
    device: Option<&BlockDevice>,
    mount: Option<&Mount>,
) -> Vec<(Check, Option<String>)> {
    let of_mount = mount.map(|mount| {
        if mount.is_overlay_in_ram() {
            vec![(Check::Barriers, Some(OVERLAY_IN_MEMORY.to_owned()))]
        } else if mount.is_in_memory() {
            vec![(Check::InMemory, Some(in_memory(mount)))]
        } else if mount.file_system == "overlay" {
            Vec::new()
        } else {
            vec![
                (Check::Barriers, without_barriers(mount, device)),
                (Check::Journal, journaled_data(mount).or_else(|| copy_on_write(mount))),
            ]
        }
    });

    let partition = device.filter(|device| device.partition.is_some());
    let alignment = partition.map(|device| (Check::Alignment, misaligned(media, device)));
    of_mount.into_iter().flatten().chain(alignment).collect()
}

/// Like [`checks`], without those that pass only because nothing is known: see [`unknown_flushes`].
pub fn conclusive_checks(
    media: Media,
    device: Option<&BlockDevice>,
    mount: Option<&Mount>,
) -> Vec<(Check, Option<String>)> {
    let mut all = checks(media, device, mount);
    if device.and_then(unknown_flushes).is_some() {
        all.retain(|(check, problem)| *check != Check::Barriers || problem.is_some());
    }
    all
}

/// Says why it is unknown whether a flush makes data durable on this device; `None` if the kernel knows.
pub fn unknown_flushes(device: &BlockDevice) -> Option<String> {
    // Many USB bridges do not report the disk's cache. Linux then assumes that there is none.
    let name = &device.name;
    (device.usb && !device.cached).then(|| {
        format!(
            "unknown: the kernel sends no flushes to {name}, because its USB adapter reports no write cache. If the \
             disk has one, a power cut can lose acknowledged writes"
        )
    })
}

/// Returns one line per problem: what is wrong, why, and what to do.
pub fn warnings(media: Media, device: Option<&BlockDevice>, mount: Option<&Mount>) -> Vec<String> {
    checks(media, device, mount).into_iter().filter_map(|(_, problem)| problem).collect()
}

fn in_memory(mount: &Mount) -> String {
    format!(
        "the data directory is in RAM ({}): a reboot loses the data; save a snapshot, and restore it into a directory on \
         a disk",
        mount.file_system
    )
}

fn without_barriers(mount: &Mount, device: Option<&BlockDevice>) -> Option<String> {
    // A device without a write cache needs no flushes, so disabling barriers is harmless.
    if device.is_some_and(|device| !device.cached) {
        return None;
    }

    let Mount { point, file_system, .. } = mount;
    mount.without_barriers().map(|option| {
        let on = mount_option(option, "barrier=1");
        let remount = shell::command("mount -o remount,{} {}", &[&on, point]);
        format!(
            "{point} ({file_system}) is mounted with {option}: flushes do not reach the device, and a power cut can \
             lose acknowledged writes; run `{remount}`, and change it in /etc/fstab"
        )
    })
}

/// Returns the option that reverses `option`.
fn mount_option<'a>(option: &str, otherwise: &'a str) -> &'a str {
    match option {
        "nobarrier" => "barrier",
        "fsync_mode=nobarrier" => "fsync_mode=posix",
        _ => otherwise,
    }
}

fn journaled_data(mount: &Mount) -> Option<String> {
    let Mount { point, file_system, .. } = mount;
    mount.journals_data().map(|option| {
        format!(
            "{point} ({file_system}) is mounted with {option}: every byte is written twice, and direct I/O \
             is disabled; remove {option} from /etc/fstab (or run `tune2fs -o ^journal_data DEVICE`) and \
             reboot"
        )
    })
}

fn copy_on_write(mount: &Mount) -> Option<String> {
    let Mount { point, file_system, .. } = mount;
    matches!(file_system.as_str(), "btrfs" | "zfs" | "bcachefs").then(|| {
        format!(
            "{point} ({file_system}) is a copy-on-write file system: each flush also writes its metadata, \
             which multiplies the wear; move the data directory to ext4, or the log to a --log-partition"
        )
    })
}

fn misaligned(media: Media, device: &BlockDevice) -> Option<String> {
    let (partition, start) = device.partition.as_ref()?;
    // A page is a multiple of the frame size, so an aligned frame lies within one.
    let frame = u64::from(media.settings().frame_align);
    if start.is_multiple_of(frame) {
        return None;
    }

    let name = &device.name;
    let kind = media.word();
    let frame_kib = frame >> 10;
    let kib = media.settings().partition_align >> 10;
    Some(format!(
        "partition {partition} begins at byte {start}, which is not a multiple of {frame_kib} KiB: on this device \
         ({kind}), Raft log frames then straddle pages, which adds to the wear; save a backup, recreate the partition \
         at a multiple of {kib} KiB with `parted /dev/{name} unit KiB mkpart`, and restore the backup"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::device::{Hint, tests::hinting};
    use super::*;

    fn mounted(options: &str) -> Mount {
        let line = format!("27 1 179:2 / /data rw - ext4 /dev/root {options}");
        Mount::find(&line, (179, 2)).expect("it is there")
    }

    fn on(start: u64, cached: bool) -> BlockDevice {
        BlockDevice { partition: Some(("mmcblk0p2".into(), start)), cached, ..hinting(Hint::Sd) }
    }

    #[test]
    fn a_sound_device_is_not_warned_of() {
        let said = warnings(Media::SdBasic, Some(&on(64 << 20, true)), Some(&mounted("rw,noatime")));
        assert_eq!(said, Vec::<String>::new());
        assert_eq!(warnings(Media::SdBasic, None, None), Vec::<String>::new());
    }

    #[test]
    fn a_partition_is_misaligned_only_if_frames_would_straddle_pages() {
        const UBUNTU: u64 = 513 << 20;
        for media in Media::ALL {
            let said = |start| warnings(media, Some(&on(start, false)), None).concat();
            assert_eq!([said(1 << 20), said(UBUNTU)], ["", ""], "{media:?}");
            assert_eq!(said(UBUNTU + 4096).is_empty(), media != Media::SdBasic, "{media:?}");

            let old_dos = said(63 * 512);
            assert!(old_dos.contains("mmcblk0p2 begins at byte 32256"), "{old_dos}");
            assert!(old_dos.contains("parted /dev/mmcblk0"), "{old_dos}");
        }
    }

    #[test]
    fn flushes_are_not_confirmed_for_a_usb_disk_that_gets_none() {
        for (usb, cached, is_known) in [(true, false, false), (true, true, true), (false, false, true)] {
            let device = BlockDevice { usb, ..on(4 << 20, cached) };
            let found = conclusive_checks(Media::Ssd, Some(&device), Some(&mounted("rw")));
            assert_eq!(found.contains(&(Check::Barriers, None)), is_known, "{device:?}");
            assert_eq!(unknown_flushes(&device).is_none(), is_known, "{device:?}");
        }
    }

    #[test]
    fn barriers_are_missed_where_there_is_a_cache_or_nobody_knows() {
        let cases = [("rw,nobarrier", "remount,barrier "), ("rw,barrier=0", "remount,barrier=1 ")];
        for (options, advice) in cases {
            let mount = mounted(options);
            for device in [None, Some(on(4 << 20, true))] {
                let said = warnings(Media::SdA1, device.as_ref(), Some(&mount));
                assert!(
                    said.len() == 1 && said[0].contains(advice) && said[0].contains("power cut"),
                    "{said:?}"
                );
            }
            assert!(warnings(Media::SdA1, Some(&on(4 << 20, false)), Some(&mount)).is_empty());
        }
    }

    #[test]
    fn data_in_the_journal_is_warned_of_and_writeback_is_not() {
        let said = warnings(Media::Ssd, None, Some(&mounted("rw,data=journal")));
        assert!(said.len() == 1 && said[0].contains("twice"), "{said:?}");
        assert!(warnings(Media::Ssd, None, Some(&mounted("rw,data=writeback"))).is_empty());
    }

    #[test]
    fn overlays_and_subvolumes_are_resolved() {
        let root = tempfile::tempdir().expect("a directory");
        let at = root.path().canonicalize().expect("it exists");
        for name in ["proc/self", "overlay", "ram", "pool"] {
            std::fs::create_dir_all(at.join(name)).expect("created");
        }
        let mounts = "1 0 0:9001 / @/overlay rw - overlay root rw,upperdir=@/ram\n\
                      2 0 0:9002 / @/ram rw - tmpfs none rw\n\
                      3 0 0:9003 / @/pool rw - btrfs /dev/none rw\n";
        std::fs::write(at.join("proc/self/mountinfo"), mounts.replace('@', &at.to_string_lossy()))
            .expect("written");

        let warned = |name| {
            warnings(Media::Ssd, None, crate::media::Kernel::at(&at).mount(&at.join(name)).as_ref()).concat()
        };
        assert!(warned("overlay").contains("a reboot loses"));
        assert!(warned("ram").contains("in RAM (tmpfs)"));
        assert!(warned("pool").contains("copy-on-write"));
    }
}
