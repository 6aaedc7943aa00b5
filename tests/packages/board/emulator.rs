//! An arm64 board under QEMU: Debian with systemd, 1 GB of memory, an SD card, and no network beyond two forwarded ports.
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bramble_tests::daemon::Daemon;
use bramble_tests::process::free_port;
use bramble_tests::wait::retry_for;
use tempfile::TempDir;

use crate::succeeds;

/// How long anything may take under emulation.
const WITHIN: Duration = Duration::from_secs(900);
const CARD_BYTES: u64 = 4 << 30;
/// Ends the output of a command that has succeeded.
const SUCCESS: &str = "exit status 0\n";

/// The CPU and the kernel of a board.
pub struct Model {
    pub cpu: &'static str,
    /// The end of the name of Debian's kernel.
    pub kernel: &'static str,
    pub page_bytes: usize,
}

/// The system disk and the card, which outlast a boot.
pub struct Disks {
    debian: PathBuf,
    folder: TempDir,
}

impl Disks {
    /// Copies `debian` onto a system disk, with `files` in root's home directory.
    pub fn new(debian: &Path, files: &[PathBuf]) -> Disks {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().join("root");
        succeeds(Command::new("cp").arg("-a").args([debian, &root]));
        succeeds(Command::new("cp").args(files).arg(root.join("root")));
        succeeds(
            Command::new("/sbin/mkfs.ext4").arg("-d").args([&root, &folder.path().join("system")]).arg("3G"),
        );

        let disks = Disks { debian: debian.to_owned(), folder };
        disks.insert_blank_card();
        disks
    }

    pub fn insert_blank_card(&self) {
        let card = self.folder.path().join("card");
        File::create(&card).and_then(|file| file.set_len(CARD_BYTES)).expect("a sparse file");
        succeeds(Command::new("/sbin/mkfs.ext4").args(["-E", "lazy_itable_init=0"]).arg(card));
    }

    fn boot_file(&self, kind: &str, model: &Model) -> PathBuf {
        let files = fs::read_dir(self.debian.join("boot")).expect("Debian has kernels");
        let is_wanted = |name: &str| name.starts_with(kind) && name.ends_with(model.kernel);
        files.flatten().find(|file| is_wanted(&file.file_name().to_string_lossy())).expect("a kernel").path()
    }
}

/// A running board. Dropping it cuts the power: what the board's kernel has not written is lost.
pub struct Board {
    _qemu: Daemon,
    shell_port: u16,
    /// Leads to the board's port 2379.
    pub client_port: u16,
}

impl Board {
    pub fn boot(model: &Model, disks: &Disks) -> Board {
        let shell_port = free_port();
        let client_port = free_port();
        let forwards =
            format!("hostfwd=tcp:127.0.0.1:{shell_port}-:2222,hostfwd=tcp:127.0.0.1:{client_port}-:2379");

        let mut qemu = Command::new("qemu-system-aarch64");
        qemu.current_dir(disks.folder.path());
        qemu.args(["-nodefaults", "-display", "none", "-serial", "stdio"]);
        qemu.args(["-machine", "virt", "-cpu", model.cpu, "-smp", "2", "-m", "1G"]);
        qemu.arg("-kernel").arg(disks.boot_file("vmlinuz", model));
        qemu.arg("-initrd").arg(disks.boot_file("initrd", model));
        qemu.args([
            "-append",
            "root=/dev/vda rw console=ttyAMA0 quiet systemd.default_device_timeout_sec=900",
        ]);
        qemu.args(["-drive", "file=system,format=raw,if=virtio"]);
        qemu.args(["-drive", "file=card,format=raw,if=none,id=card"]);
        qemu.args(["-device", "sdhci-pci", "-device", "sd-card,drive=card"]);
        qemu.args(["-netdev", &format!("user,id=net,restrict=on,{forwards}")]);
        qemu.args(["-device", "virtio-net-pci,netdev=net,romfile="]);

        let console = disks.folder.path().join("console");
        let board = Board { _qemu: Daemon::spawn(&mut qemu, &console), shell_port, client_port };
        board.until("test -b /dev/mmcblk0");
        board
    }

    /// Runs a script as root, which must succeed, and returns what it prints.
    pub fn sh(&self, script: &str) -> String {
        let output = self.run(script).unwrap_or_else(|error| error.to_string());
        eprintln!("$ {script}\n{output}");

        let Some(printed) = output.strip_suffix(SUCCESS) else {
            let journal = self.run("journalctl --no-pager --lines=40 --output=cat");
            panic!("{script}\n{}", journal.unwrap_or_default());
        };
        printed.trim().to_owned()
    }

    /// Waits until a script succeeds.
    pub fn until(&self, script: &str) {
        retry_for(WITHIN, script, || {
            let output = self.run(script).map_err(|error| error.to_string())?;
            if output.ends_with(SUCCESS) { Ok(()) } else { Err(output) }
        });
    }

    fn run(&self, script: &str) -> io::Result<String> {
        let mut shell = TcpStream::connect(("127.0.0.1", self.shell_port))?;
        shell.set_read_timeout(Some(WITHIN))?;
        shell
            .write_all(format!("(set -e\n{script}\n) </dev/null; echo exit status $?; exit\n").as_bytes())?;

        let mut output = String::new();
        shell.read_to_string(&mut output)?;
        Ok(output)
    }
}
