//! Advises the mount option `lazytime` on cards.
//!
//! Each write to the log changes its file's modification time, which ext4 commits to its journal every few seconds.
use bramble_core::shell;
use bramble_machine::media::Media;
use bramble_machine::media::mounts::Mount;

const OPTION: &str = "lazytime";

/// Returns the UUID of the file system on a block device.
pub(super) fn uuid_of(device: &str) -> Option<String> {
    let mut links = std::fs::read_dir("/dev/disk/by-uuid").ok()?.flatten();
    let link = links.find(|link| link.path().read_link().is_ok_and(|target| target.ends_with(device)))?;
    link.file_name().into_string().ok()
}

/// Returns the advice for a file system, given the text of `/etc/fstab`.
pub(super) fn advice(media: Media, mount: &Mount, uuid: Option<&str>, fstab: &str) -> Option<String> {
    let is_set = mount.options().split(',').any(|option| option == OPTION);
    if media == Media::Ssd || mount.file_system != "ext4" || is_set {
        return None;
    }

    let remount = shell::command("mount -o remount,lazytime {}", &[&mount.point]);
    let lasting = match fstab_line(&mount.point, uuid, fstab) {
        Some(line) => format!("make this the line for {} in /etc/fstab: {line}", mount.point),
        None => "add the option wherever it is mounted at boot".to_owned(),
    };
    Some(format!(
        "off; it saves up to a quarter of an idle cluster's writes. To turn it on, run `{remount}`, and {lasting}"
    ))
}

/// Returns the entry of a mount point with the option added, or a new entry. A new entry names the UUID, because a device's
/// name may change, and has `nofail`, so that an unplugged disk does not stop the boot.
fn fstab_line(point: &str, uuid: Option<&str>, fstab: &str) -> Option<String> {
    let point = point.replace(' ', "\\040");
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut entries = entries.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_ours = |fields: &Vec<&str>| {
        fields.get(1).is_some_and(|own| own.trim_end_matches('/') == point.trim_end_matches('/'))
    };

    let Some(fields) = entries.rfind(is_ours).filter(|fields| fields.len() >= 3) else {
        let rest = if point == "/" { " 0 1" } else { ",nofail 0 2" };
        return Some(format!("UUID={} {point} ext4 defaults,{OPTION}{rest}", uuid?));
    };
    let options = fields.get(3).unwrap_or(&"defaults").split(',');
    let mut options: Vec<_> = options.filter(|option| !option.ends_with(OPTION)).collect();
    options.push(OPTION);
    Some(
        [&fields[..3], &[options.join(",").as_str()], fields.get(4..).unwrap_or_default()].concat().join(" "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_keeps_what_the_owner_has_written() {
        let fstab = "proc /proc proc defaults 0 0\n# /dev/old / ext4 ro 0 1\n\
                     PARTUUID=6c586e13-02\t/    ext4  defaults,noatime  0  1\r\n\
                     LABEL=a /my\\040data/ auto nolazytime,nofail\n/dev/sda1 /short ext4\n";
        for (point, line) in [
            ("/", "PARTUUID=6c586e13-02 / ext4 defaults,noatime,lazytime 0 1"),
            ("/my data", "LABEL=a /my\\040data/ auto nofail,lazytime"),
            ("/short", "/dev/sda1 /short ext4 defaults,lazytime"),
            ("/other", "UUID=0a1b /other ext4 defaults,lazytime,nofail 0 2"),
        ] {
            assert_eq!(fstab_line(point, Some("0a1b"), fstab).as_deref(), Some(line));
        }
        assert_eq!(fstab_line("/other", None, fstab), None);
    }

    #[test]
    fn only_ext4_on_a_card_without_the_option_gets_the_advice() {
        for (media, mounted, is_advised) in [
            (Media::SdA1, "ext4 /dev/root rw", true),
            (Media::SdA1, "ext4 /dev/root rw,lazytime", false),
            (Media::SdBasic, "xfs /dev/root rw", false),
            (Media::Ssd, "ext4 /dev/root rw", false),
        ] {
            let mount =
                Mount::find(&format!("27 1 179:2 / / rw - {mounted}"), (179, 2)).expect("it is there");
            assert_eq!(advice(media, &mount, None, "").is_some(), is_advised, "{media:?}, {mounted}");
        }
    }
}
