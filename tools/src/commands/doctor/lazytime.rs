//! Advises the mount option `lazytime` on cards.
//!
//! Each write to the log changes its file's modification time, which ext4 commits to its journal every few seconds.
use bramble_machine::media::Media;
use bramble_machine::media::mounts::Mount;
use bramble_store::shell;

const OPTION: &str = "lazytime";

/// Returns the advice for a file system on the block device `device`, given the text of `/etc/fstab`.
pub(super) fn advice(media: Media, mount: &Mount, device: &str, fstab: &str) -> Option<String> {
    let is_set = mount.options().split(',').any(|option| option == OPTION);
    if media == Media::Ssd || mount.file_system != "ext4" || is_set {
        return None;
    }

    let remount = shell::command("mount -o remount,lazytime {}", &[&mount.point]);
    let line = fstab_line(&mount.point, device, fstab);
    Some(format!(
        "off; it saves up to a quarter of an idle cluster's writes. To turn it on, run `{remount}`, and make this the \
         line for {} in /etc/fstab: {line}",
        mount.point
    ))
}

/// Returns the entry of a mount point with the option added, or a new entry.
fn fstab_line(point: &str, device: &str, fstab: &str) -> String {
    let point = point.replace(' ', "\\040");
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut entries = entries.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_ours = |fields: &Vec<&str>| {
        fields.get(1).is_some_and(|own| own.trim_end_matches('/') == point.trim_end_matches('/'))
    };

    let Some(fields) = entries.rfind(is_ours).filter(|fields| fields.len() >= 3) else {
        let check_pass = if point == "/" { 1 } else { 2 };
        return format!("/dev/{device} {point} ext4 defaults,{OPTION} 0 {check_pass}");
    };
    let options = fields.get(3).unwrap_or(&"defaults").split(',');
    let mut options: Vec<_> = options.filter(|option| !option.ends_with(OPTION)).collect();
    options.push(OPTION);
    [&fields[..3], &[options.join(",").as_str()], fields.get(4..).unwrap_or_default()].concat().join(" ")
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
            ("/other", "/dev/mmcblk0p3 /other ext4 defaults,lazytime 0 2"),
        ] {
            assert_eq!(fstab_line(point, "mmcblk0p3", fstab), line);
        }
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
            assert_eq!(advice(media, &mount, "mmcblk0p2", "").is_some(), is_advised, "{media:?}, {mounted}");
        }
    }
}
