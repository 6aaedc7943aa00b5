//! Describes the block device that holds a directory, using the information in `/sys`.
//!
//! ```text
//! dev/block/179:2 ─► …/mmc0:aaaa/block/mmcblk0/mmcblk0p2    the partition: start
//!                                          └── mmcblk0      the device: stat, removable, queue/…, device/type
//! dev/block/253:0 ─► …/virtual/block/dm-0/slaves/mmcblk0p2  the partition under a mapped device
//! ```
//! Overlays, tmpfs and network file systems have no block device, and a container may be unable to see the device. In
//! these cases no information is available.
use std::fs;
use std::path::{Path, PathBuf};

/// The kernel counts in sectors of this size for every device.
const SECTOR_BYTES: u64 = 512;
/// The maximum number of nested device mappings to follow.
const DEPTH_MAX: usize = 8;

/// The kind of device, as reported by the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    /// An SD card in the board's built-in slot. The kernel does not know the card's performance.
    Sd,
    /// eMMC.
    Mmc,
    /// NVMe, or a disk without moving parts that is neither removable nor connected by USB.
    Ssd,
}

/// A block device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockDevice {
    /// The name, such as `mmcblk0`.
    pub name: String,
    /// Recognizes the device after a reboot: the id of the card or disk if available, otherwise its name and size. Many USB
    /// bridges report the same id, so only the name tells two attached devices apart.
    pub identity: String,
    /// The partition that holds the directory, and its start offset in bytes; `None` if there are no partitions.
    pub partition: Option<(String, u64)>,
    /// The type of a card: `SD` or `MMC`.
    pub card_type: Option<String>,
    /// Whether the device is rotational. The kernel also reports virtual disks as rotational.
    pub rotational: bool,
    /// It is removable.
    pub removable: bool,
    /// Whether the device is connected by USB.
    pub usb: bool,
    /// Whether the device has a volatile write cache.
    pub cached: bool,
    pub(super) stat: PathBuf,
}

impl BlockDevice {
    /// Finds the device with the given major and minor number; `sys` is the path of `/sys`.
    pub fn find(sys: &Path, (major, minor): (u32, u32)) -> Option<BlockDevice> {
        let link = sys.join(format!("dev/block/{major}:{minor}"));
        let mut folder = fs::canonicalize(link).ok()?;
        for _ in 0..DEPTH_MAX {
            match below(&folder) {
                Some(lower) => folder = lower,
                None => break,
            }
        }

        let partition = text(&folder, "partition").and_then(|_| {
            let start = text(&folder, "start")?.parse::<u64>().ok()?;
            Some((name(&folder)?, start * SECTOR_BYTES))
        });
        if partition.is_some() {
            folder.pop();
        }

        let is_set = |file: &str| text(&folder, file).as_deref() == Some("1");
        Some(BlockDevice {
            name: name(&folder)?,
            identity: identity(&folder)?,
            partition,
            card_type: text(&folder, "device/type").filter(|kind| kind == "SD" || kind == "MMC"),
            rotational: is_set("queue/rotational"),
            removable: is_set("removable"),
            usb: folder.components().any(|part| part.as_os_str().to_string_lossy().starts_with("usb")),
            cached: text(&folder, "queue/write_cache").as_deref() == Some("write back"),
            stat: folder.join("stat"),
        })
    }

    /// Returns the kind of device, as reported by the kernel.
    pub fn hint(&self) -> Option<Hint> {
        match self.card_type.as_deref() {
            Some("SD") => Some(Hint::Sd),
            Some(_) => Some(Hint::Mmc),
            None if self.name.starts_with("nvme") => Some(Hint::Ssd),
            // A USB disk may be an SD card in a card reader.
            None if self.name.starts_with("sd") && !(self.rotational || self.removable || self.usb) => {
                Some(Hint::Ssd)
            }
            None => None,
        }
    }

    /// Returns the wear that an eMMC reports.
    pub fn emmc_life(&self) -> Option<EmmcLife> {
        EmmcLife::read(self.stat.parent()?)
    }

    /// Returns the bytes that all programs have written to the whole device since boot.
    pub fn written_bytes(&self) -> Option<u64> {
        let stat = fs::read_to_string(&self.stat).ok()?;
        let sectors: u64 = stat.split_ascii_whitespace().nth(6)?.parse().ok()?;
        Some(sectors * SECTOR_BYTES)
    }
}

/// The wear reported by an eMMC (5.0 and later); 0 means not reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EmmcLife {
    /// Wear of the first memory type (SLC), in tenths of its lifetime, rounded up; 11 means end of life.
    pub life_a: u8,
    /// Wear of the second memory type (MLC), on the same scale.
    pub life_b: u8,
    /// 1 = good, 2 = 80 % of the spare blocks are used, 3 = 90 %.
    pub pre_eol: u8,
}

impl EmmcLife {
    /// Returns the higher wear of the two memory types, in tenths of the lifetime. Returns 11 (end of life) if the
    /// spare blocks are nearly exhausted.
    pub fn used_tenths(&self) -> u8 {
        if self.pre_eol >= 3 { 11 } else { self.life_a.max(self.life_b) }
    }

    /// Reads a device's registers from its directory in `/sys`.
    pub fn read(folder: &Path) -> Option<EmmcLife> {
        let register = |text: &str| u8::from_str_radix(text.strip_prefix("0x")?, 16).ok();
        let life = text(folder, "device/life_time")?;
        let pre_eol = text(folder, "device/pre_eol_info")?;
        let (a, b) = life.split_once(' ')?;
        Some(EmmcLife { life_a: register(a)?, life_b: register(b)?, pre_eol: register(&pre_eol)? })
    }
}

/// Returns the underlying device of a mapped device, if there is exactly one.
fn below(folder: &Path) -> Option<PathBuf> {
    let mut slaves = fs::read_dir(folder.join("slaves")).ok()?.flatten();
    match (slaves.next(), slaves.next()) {
        (Some(only), None) => fs::canonicalize(only.path()).ok(),
        _ => None,
    }
}

fn name(folder: &Path) -> Option<String> {
    Some(folder.file_name()?.to_string_lossy().into_owned())
}

fn identity(folder: &Path) -> Option<String> {
    let of_its_own = ["device/cid", "wwid", "device/wwid"].into_iter().find_map(|file| text(folder, file));
    match of_its_own {
        Some(id) => Some(id),
        None => Some(format!("{} {}", name(folder)?, text(folder, "size").unwrap_or_default())),
    }
}

/// Returns the contents of a small file, with white space collapsed to single spaces.
fn text(folder: &Path, file: &str) -> Option<String> {
    let text = fs::read_to_string(folder.join(file)).ok()?;
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    Some(words.join(" ")).filter(|text| !text.is_empty())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Returns a device of this kind.
    pub(in crate::media) fn hinting(hint: Hint) -> BlockDevice {
        let (name, card_type) = match hint {
            Hint::Sd => ("mmcblk0", Some("SD")),
            Hint::Mmc => ("mmcblk0", Some("MMC")),
            Hint::Ssd => ("nvme0n1", None),
        };
        let card_type = card_type.map(str::to_owned);
        BlockDevice {
            name: name.into(),
            identity: format!("id of {name}"),
            card_type,
            ..BlockDevice::default()
        }
    }

    /// Writes a copy of `/sys` with these files: path and text.
    fn kernel(files: &[(&str, &str)], number: &str, folder: &str) -> tempfile::TempDir {
        let sys = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = sys.path().join(path);
            fs::create_dir_all(path.parent().expect("it is in a folder")).expect("made");
            fs::write(path, format!("{text}\n")).expect("written");
        }
        fs::create_dir_all(sys.path().join("dev/block")).expect("made");
        symlink(sys.path().join(folder), sys.path().join("dev/block").join(number)).expect("linked");
        sys
    }

    const DISK: &str = "devices/soc/mmc0/mmc0:aaaa/block/mmcblk0";

    fn card() -> tempfile::TempDir {
        let at = |file: &str| format!("{DISK}/{file}");
        let files = [
            (at("device/type"), "SD"),
            (at("device/cid"), "1b534d4542"),
            (at("queue/rotational"), "0"),
            (at("queue/write_cache"), "write through"),
            (at("removable"), "0"),
            (at("stat"), "1 0 8 0 2 0 4000 0 0 0 0"),
            (at("mmcblk0p2/partition"), "2"),
            (at("mmcblk0p2/start"), "532480"),
        ];
        let files: Vec<_> = files.iter().map(|(path, text)| (path.as_str(), *text)).collect();
        kernel(&files, "179:2", &at("mmcblk0p2"))
    }

    #[test]
    fn a_card_is_found_from_its_partition() {
        let sys = card();
        let found = BlockDevice::find(sys.path(), (179, 2)).expect("found");
        assert_eq!((found.name.as_str(), found.identity.as_str()), ("mmcblk0", "1b534d4542"));
        assert_eq!(found.partition, Some(("mmcblk0p2".into(), 532_480 * 512)));
        assert_eq!((found.hint(), found.cached), (Some(Hint::Sd), false));
        assert_eq!(found.written_bytes(), Some(4000 * 512));
        assert_eq!(BlockDevice::find(sys.path(), (0, 27)), None);
    }

    #[test]
    fn a_mapping_is_followed_to_the_one_device_it_lies_on() {
        let sys = card();
        let mapping = sys.path().join("devices/virtual/block/dm-0");
        fs::create_dir_all(mapping.join("slaves")).expect("made");
        symlink(sys.path().join(DISK).join("mmcblk0p2"), mapping.join("slaves/mmcblk0p2")).expect("linked");
        symlink(&mapping, sys.path().join("dev/block/253:0")).expect("linked");
        let found = BlockDevice::find(sys.path(), (253, 0));
        assert_eq!(found, BlockDevice::find(sys.path(), (179, 2)));
    }

    #[test]
    fn an_ssd_is_known_unless_it_may_be_a_card_in_a_reader() {
        let hint = |folder: &str, files: &[(&str, &str)]| {
            let name = folder.rsplit('/').next().expect("a name");
            let files: Vec<_> =
                files.iter().map(|(file, text)| (format!("{folder}/{file}"), *text)).collect();
            let files: Vec<_> = files.iter().map(|(path, text)| (path.as_str(), *text)).collect();
            let sys = kernel(&files, "8:0", folder);
            BlockDevice::find(sys.path(), (8, 0)).unwrap_or_else(|| panic!("{name} is there")).hint()
        };

        let still = [("queue/rotational", "0"), ("removable", "0"), ("size", "8")];
        assert_eq!(hint("devices/pci/ata1/block/sda", &still), Some(Hint::Ssd));
        assert_eq!(hint("devices/pci/nvme0/nvme0n1", &still), Some(Hint::Ssd));
        assert_eq!(hint("devices/pci/usb1/1-1/block/sda", &still), None);
        assert_eq!(hint("devices/virtio/block/vda", &still), None);
        assert_eq!(hint("devices/pci/ata1/block/sda", &[("queue/rotational", "1"), ("size", "8")]), None);
        assert_eq!(hint("devices/pci/ata1/block/sda", &[("removable", "1"), ("size", "8")]), None);
        assert_eq!(hint("devices/soc/mmc1/block/mmcblk1", &[("device/type", "MMC")]), Some(Hint::Mmc));
    }
}
