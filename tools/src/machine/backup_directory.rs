//! A directory as the destination: its disk, its mount, and its owner.
use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_core::data_dir::is_read_only;
use bramble_core::shell;
use bramble_health::BACKUPS_IN_MEMORY_ADVICE;
use bramble_machine::BackupStorage;
use bramble_machine::media::fstab::MountLine;
use bramble_setup::account::Account;
use bramble_setup::layout::SERVICE_DIR;

use super::LocalSetup;
use super::systemd::has_systemd;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::account;
use crate::files::new_store::check_mounted;

/// These file systems store no owners. Their mount options name one for all files.
const WITHOUT_OWNERS: [&str; 7] = ["vfat", "msdos", "exfat", "ntfs", "ntfs3", "fuseblk", "cifs"];

pub(crate) struct BackupDirectory {
    /// Absolute, and without links.
    path: PathBuf,
    /// `None` on the root file system.
    mount: Option<MountLine>,
    is_in_fstab: bool,
    context: Context,
}

/// What was done so that the service can write.
pub(crate) enum Preparation {
    Nothing,
    Created(PathBuf),
    /// The directory was root's.
    HandedOver(File),
}

impl BackupDirectory {
    pub(crate) fn inspect(
        given: &Path,
        setup: &LocalSetup,
        context: Context,
    ) -> Result<BackupDirectory, Failure> {
        let path = resolve(given)?;
        let is_temporary = ["/tmp", "/var/tmp"].iter().any(|dir| path.starts_with(dir));
        if is_temporary
            && has_systemd()
            && setup.unit().is_some_and(|unit| unit.directive("PrivateTmp").is_some())
        {
            return Err(Failure::new(format!(
                "{} is for temporary files, and the service has its own: choose a directory under /mnt",
                path.display()
            )));
        }

        check_mounted(&path)?;
        let table = |file| fs::read_to_string(file).unwrap_or_default();
        let directory =
            BackupDirectory::among(path, &table("/proc/self/mounts"), &table("/etc/fstab"), context);
        refuse_memory(&directory.path, setup.data_dir(context))?;
        Ok(directory)
    }

    fn among(path: PathBuf, mounts: &str, fstab: &str, context: Context) -> BackupDirectory {
        let mount = MountLine::holding(&path, mounts);
        let listed = MountLine::holding(&path, fstab);
        let is_in_fstab =
            mount.as_ref().zip(listed).is_some_and(|(mount, listed)| mount.point == listed.point);
        BackupDirectory { path, mount, is_in_fstab, context }
    }

    pub(crate) fn url(&self) -> Result<String, Failure> {
        let url = url::Url::from_file_path(&self.path);
        url.map(String::from).map_err(|()| Failure::new(format!("{} cannot be a URL", self.path.display())))
    }

    pub(crate) fn mount_point(&self) -> Option<&Path> {
        self.mount.as_ref().map(|mount| mount.point.as_path())
    }

    /// Returns what the owner should know before backups go here.
    pub(crate) fn warnings(&self, setup: &LocalSetup) -> Vec<String> {
        let path = self.path.display();
        let mut warnings = Vec::new();
        if self.is_beside_data(setup) {
            warnings.push(format!(
                "{path} is on the same device as the data, so its backups would be lost with it. If you \
                 meant a USB stick or another disk, mount that first."
            ));
        }
        if self.names().iter().any(|name| name.starts_with("bramble-") && name.ends_with(".image")) {
            warnings.push(format!(
                "{path} also has images from --backup-dir. A restore that names the directory takes those \
                 images. To restore the new backups, name the file:// URL instead."
            ));
        }
        warnings
    }

    fn is_beside_data(&self, setup: &LocalSetup) -> bool {
        let own = self.path.ancestors().find_map(disk_of);
        own.is_some() && own == disk_of(setup.data_dir(self.context))
    }

    /// Returns a note if the backups are in RAM, which only a throwaway store may choose.
    pub(crate) fn note_on_memory(&self, setup: &LocalSetup, context: Context) -> Option<String> {
        let is_throwaway = BackupStorage::of(&self.path, setup.data_dir(context)) == BackupStorage::Throwaway;
        is_throwaway.then(|| in_memory(&self.path))
    }

    /// Returns what is left for the owner to do.
    pub(crate) fn notes(&self, setup: &LocalSetup) -> Option<String> {
        let mount = self.mount.as_ref()?;
        if self.is_in_fstab || self.is_beside_data(setup) {
            return None;
        }
        Some(format!(
            "{} is not in /etc/fstab. After a reboot, backups fail until it is mounted again. To mount it \
             at each boot, add this line to that file:\n  \
             {}",
            mount.point.display(),
            fstab_line(mount, setup.account())
        ))
    }

    /// Creates the directory for the service, or gives it one that is root's and empty.
    pub(crate) fn prepare(&self, setup: &LocalSetup) -> Result<Preparation, Failure> {
        let failed = |error| Failure::new(format!("cannot prepare {}: {error}", self.path.display()));
        let _linker = account::act_for_links(&[&self.path])?;
        let is_new = !self.path.exists();
        if is_new {
            fs::DirBuilder::new().mode(0o700).create(&self.path).map_err(failed)?;
        }

        let mut options = File::options();
        options.read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW);
        let directory = options.open(&self.path).map_err(failed)?;
        let is_unused = directory.metadata().map_err(failed)?.uid() == 0 && self.names().is_empty();

        // If the file system refuses, the probe shows whether the service can write all the same.
        let is_handed_over = is_unused
            && setup.account().is_some_and(|it| fchown(&directory, Some(it.user), Some(it.group)).is_ok());
        Ok(if is_new {
            Preparation::Created(self.path.clone())
        } else if is_handed_over {
            Preparation::HandedOver(directory)
        } else {
            Preparation::Nothing
        })
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name != "lost+found").collect()
    }

    /// Returns what keeps the service from writing here, and the remedy; `None` if its rights are not the cause.
    pub(crate) fn obstacle(&self, setup: &LocalSetup) -> Option<String> {
        let account = setup.account()?;
        let unit = setup.unit()?;
        let writable: Vec<_> = unit
            .list("ReadWritePaths")
            .iter()
            .map(|path| path.trim_start_matches(['-', '+']).to_owned())
            .collect();
        let is_confined = has_systemd() && unit.directive("ProtectSystem") == Some("strict");
        if is_confined
            && !self.path.starts_with(SERVICE_DIR)
            && !writable.iter().any(|dir| self.path.starts_with(dir))
        {
            return Some(format!(
                "The service may write only under {}. Choose a directory there, or run `sudo systemctl edit bramble` \
                 and add ReadWritePaths= under [Service].",
                writable.join(", ")
            ));
        }

        let closed = self.path.ancestors().skip(1).filter(|dir| is_denied(account, "-x", dir)).last();
        if let Some((closed, mount)) = closed.zip(self.mount.as_ref())
            && !closed.starts_with(&mount.point)
            && !self.is_in_fstab
        {
            let recipe = self.recipe(mount, &unused_mount_point(), account);
            return Some(format!("The service may not enter {}. {recipe}", closed.display()));
        }

        let names = self.names();
        let of_clusters =
            names.iter().filter(|name| name.starts_with("bramble-")).map(|name| self.path.join(name));
        if !of_clusters.chain([self.path.clone()]).any(|dir| dir.is_dir() && is_denied(account, "-w", &dir)) {
            return None;
        }

        if let Some(mount) = &self.mount {
            if is_read_only(&self.path) {
                let remount = shell::command("sudo mount -o remount,rw {}", &[&mount.point]);
                return Some(format!(
                    "The disk is read-only. Unless `sudo dmesg` shows errors of that disk, run `{remount}`"
                ));
            }
            if owner_options(mount, account).is_some() && !self.is_in_fstab {
                let recipe = self.recipe(mount, &mount.point, account);
                return Some(format!(
                    "The disk's file system stores no owners, and is mounted for another account. {recipe}"
                ));
            }
            if let Some(advice) = advice_on_owner(mount, account) {
                return Some(advice);
            }
        }

        if let Some(closed) = closed {
            let chmod = shell::command("sudo chmod o+x {}", &[&closed]);
            Some(format!(
                "The service may not enter {}. To let every account pass through it: `{chmod}`",
                closed.display()
            ))
        } else if names.iter().all(|name| name.starts_with("bramble-")) {
            let owner = format!("{}:{}", account.user, account.group);
            let chown = shell::command("sudo chown -R {} {}", &[&owner, &self.path]);
            Some(format!(
                "The directory belongs to another account, such as that of a former card. Give it to the service: `{chown}`"
            ))
        } else {
            let setup = shell::command("sudo bramblectl backup setup {}", &[&self.path.join("bramble")]);
            Some(format!(
                "The directory has other files. Give the backups a directory of their own: `{setup}`"
            ))
        }
    }

    /// Returns the one command that mounts the disk for the service at `point`, now and at each boot.
    fn recipe(&self, mount: &MountLine, point: &Path, account: Account) -> String {
        let line = fstab_line(&MountLine { point: point.to_owned(), ..mount.clone() }, Some(account));
        let remount = shell::command(
            "sudo umount {} && sudo mkdir -p {} && printf '\\n%s\\n' {} | sudo tee -a /etc/fstab && sudo mount {}",
            &[&mount.point, &point, &line, &point],
        );

        let path = point.join(self.path.strip_prefix(&mount.point).unwrap_or(&self.path));
        let setup = shell::command("sudo bramblectl backup setup {}", &[&path]);
        format!(
            "This mounts the disk for the service, also after a reboot:\n  {remount}\nThen, while the member serves:\n  {setup}"
        )
    }
}

/// Refuses a directory whose backups would not outlast a reboot.
pub(crate) fn refuse_memory(dir: &Path, data_dir: &Path) -> Result<(), Failure> {
    match BackupStorage::of(dir, data_dir) {
        BackupStorage::InMemory => {
            Err(Failure::new(format!("{} {BACKUPS_IN_MEMORY_ADVICE}", in_memory(dir))))
        }
        BackupStorage::Lasting | BackupStorage::Throwaway => Ok(()),
    }
}

fn in_memory(dir: &Path) -> String {
    format!("{} is in RAM, so a reboot loses its backups.", dir.display())
}

/// Asks the kernel, which also knows the access control lists. `right` is an option of `test`.
fn is_denied(account: Account, right: &str, path: &Path) -> bool {
    let mut test = Command::new("test");
    test.arg(right).arg(path).uid(account.user).gid(account.group).current_dir("/");
    test.status().is_ok_and(|status| !status.success())
}

fn unused_mount_point() -> PathBuf {
    let mut point = PathBuf::from("/mnt/stick");
    let mut number = 1;
    while point.exists() {
        number += 1;
        point = format!("/mnt/stick{number}").into();
    }
    point
}

impl Preparation {
    /// Takes back the preparation. If that fails, only an empty directory remains.
    pub(crate) fn undo(self) {
        match self {
            Preparation::Nothing => {}
            Preparation::Created(path) => drop(fs::remove_dir(path)),
            Preparation::HandedOver(directory) => drop(fchown(directory, Some(0), Some(0))),
        }
    }
}

/// The parent must exist, because it may be on a disk that is not mounted.
fn resolve(given: &Path) -> Result<PathBuf, Failure> {
    let path = std::path::absolute(given)?;
    let _linker = account::act_for_links(&[&path])?;
    if let Ok(real) = path.canonicalize() {
        return Ok(real);
    }

    let parent = path.parent().unwrap_or(&path);
    let real = parent.canonicalize().map_err(|error| {
        Failure::new(format!(
            "cannot use {}: {error}; mount its disk, or create the directory",
            parent.display()
        ))
    })?;
    Ok(real.join(path.file_name().unwrap_or_default()))
}

/// Identifies the device that holds a path. The partitions of one card fail together.
fn disk_of(path: &Path) -> Option<PathBuf> {
    let device = path.metadata().ok()?.dev();
    let link =
        PathBuf::from(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let disk = if link.join("partition").exists() { link.join("..") } else { link };
    Some(disk.canonicalize().unwrap_or(disk))
}

fn owner_options(mount: &MountLine, account: Account) -> Option<String> {
    WITHOUT_OWNERS
        .contains(&mount.file_system.as_str())
        .then(|| format!("uid={},gid={}", account.user, account.group))
}

fn advice_on_owner(mount: &MountLine, account: Account) -> Option<String> {
    let options = owner_options(mount, account)?;
    let remount = shell::command(
        "sudo umount {} && sudo mount -o {} {} {}",
        &[&mount.point, &options, &mount.source, &mount.point],
    );
    Some(format!(
        "The disk's file system stores no owners, so it must be mounted for the service: `{remount}`. In \
         /etc/fstab, add the options {options}."
    ))
}

/// With `nofail`, the board also boots without the disk.
fn fstab_line(mount: &MountLine, account: Option<Account>) -> String {
    let mut links = fs::read_dir("/dev/disk/by-uuid").into_iter().flatten().flatten();
    let link =
        links.find(|link| link.path().canonicalize().is_ok_and(|device| device == Path::new(&mount.source)));
    let source =
        link.map_or(mount.source.clone(), |link| format!("UUID={}", link.file_name().to_string_lossy()));

    let owner = account.and_then(|account| owner_options(mount, account));
    let options = owner.map_or("nofail".to_owned(), |owner| format!("nofail,{owner}"));
    let file_system = if mount.file_system == "fuseblk" { "auto" } else { &mount.file_system };
    let point = mount.point.display().to_string();
    format!("{} {} {file_system} {options} 0 0", source.replace(' ', "\\040"), point.replace(' ', "\\040"))
}

#[cfg(test)]
mod tests {
    use bramble_setup::service::ServiceSettings;

    use super::*;

    const MOUNTS: &str = "/dev/mmcblk0p2 / ext4 rw 0 0\n/dev/sdz1 /mnt/my\\040stick vfat rw,fmask=0022 0 0\n";

    #[test]
    fn a_disk_that_was_mounted_by_hand_is_told_from_one_in_fstab() {
        let fstab = "# UUID=0 /mnt ext4 defaults\nUUID=1 / ext4 defaults\nUUID=2 /mnt/disk ext4 nofail 0 0\n";
        let among = |path: &str, mounts: &str| {
            BackupDirectory::among(path.into(), mounts, fstab, Context::without_service())
        };

        assert!(among("/mnt/disk/bramble", "/dev/sdz2 /mnt/disk ext4 rw 0 0").is_in_fstab);
        assert!(!among("/mnt/my stick", MOUNTS).is_in_fstab);
        assert_eq!(among("/mnt/disk2", MOUNTS).mount, None);
    }

    #[test]
    fn fat_gets_its_owner_from_the_mount_options() {
        let root = tempfile::tempdir().expect("a directory");
        let drop_ins = root.path().join("etc/systemd/system/bramble.service.d");
        fs::create_dir_all(&drop_ins).expect("created");
        fs::write(drop_ins.join("user.conf"), "[Service]\nUser=65534\n").expect("written");
        let account = ServiceSettings::read_under(root.path()).expect("read").account().expect("nobody");

        let mount = MountLine::holding("/mnt/my stick/bramble".as_ref(), MOUNTS).expect("a mount");
        let options = format!("uid=65534,gid={}", account.group);
        assert_eq!(
            fstab_line(&mount, Some(account)),
            format!("/dev/sdz1 /mnt/my\\040stick vfat nofail,{options} 0 0")
        );
        assert!(advice_on_owner(&mount, account).expect("advice").contains("/dev/sdz1 '/mnt/my stick'`"));
    }
}
