//! A board with its own mounts and `/etc/fstab`, on which disks come late and shares hang.
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use bramble_tests::daemon::Daemon;
use bramble_tests::process::{DEVICE_PROFILE, free_port};
use bramble_tests::wait::{retry, until};
use bramble_tests::{child, tools};

/// In a script or a command line, `@` stands for the board's working directory.
pub struct Board {
    /// Keeps the mount namespace alive.
    holder: Daemon,
    home: tempfile::TempDir,
    url: String,
}

/// A mount that answers nothing, like a hard NFS mount whose server is off. Dropping it ends all waits with an error.
pub struct HungShare {
    _device: File,
}

impl Board {
    pub fn new() -> Option<Board> {
        if !tools::require_root("mounting a file system") {
            return None;
        }

        let home = tempfile::tempdir().expect("a temporary directory");
        fs::write(home.path().join("fstab"), "").expect("written");
        // As under systemd, new mounts reach the namespaces of services.
        let script = r#"mount --bind fstab /etc/fstab && mount --bind . "$PWD" && mount --make-shared "$PWD" &&
            echo mounted && exec sleep infinity"#;
        let mut command = child::command("unshare");
        command.args(["--mount", "sh", "-c", script]).current_dir(home.path());

        let holder = Daemon::spawn(&mut command, &home.path().join("holder.log"));
        until("the board's mounts", || holder.log().contains("mounted"));
        Some(Board { holder, home, url: format!("http://127.0.0.1:{}", free_port()) })
    }

    /// Returns a path as it is without the board's mounts.
    pub fn on_card(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn set_fstab(&self, lines: &str) {
        fs::write(self.on_card("fstab"), self.placed(lines)).expect("written");
    }

    fn placed(&self, text: &str) -> String {
        text.replace('@', &self.home.path().to_string_lossy())
    }

    fn command(&self, script: &str) -> Command {
        let programs = [tools::bramble(), tools::bramblectl()];
        let dirs =
            programs.iter().filter_map(|program| program.parent()).map(|dir| dir.display().to_string());
        let path =
            format!("{}:{}", Vec::from_iter(dirs).join(":"), std::env::var("PATH").unwrap_or_default());

        let mut command = child::command("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.holder.pid())).env("PATH", path);
        command.args(["sh", "-ec", &self.placed(&format!("cd @; {script}"))]);
        command
    }

    /// Runs a script. Returns all its output, as an error if it fails.
    pub fn attempt(&self, script: &str) -> Result<String, String> {
        let output = self.command(script).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn sh(&self, script: &str) -> String {
        self.attempt(script).unwrap_or_else(|output| panic!("{script}: {output}"))
    }

    /// Returns the command line of the board's member.
    pub fn server(&self, flags: &str) -> String {
        format!(
            "bramble {DEVICE_PROFILE} --listen-client-urls={0} --advertise-client-urls={0} {flags}",
            self.url
        )
    }

    pub fn start(&self, flags: &str) -> Daemon {
        self.spawn(&format!("exec {}", self.server(flags)))
    }

    /// Starts the member as systemd does with `ReadWritePaths=writable`.
    pub fn start_in_sandbox(&self, writable: &str, flags: &str) -> Daemon {
        let inside = format!("mount --rbind {writable} {writable}; exec {}", self.server(flags));
        self.spawn(&format!("exec unshare --mount --propagation=slave sh -ec '{inside}'"))
    }

    pub fn spawn(&self, script: &str) -> Daemon {
        Daemon::spawn(&mut self.command(script), &self.on_card("log"))
    }

    /// Runs `bramblectl` until the member answers.
    pub fn ctl(&self, words: &str) -> String {
        let line = format!("bramblectl --endpoints={} {words}", self.url);
        retry(words, || self.attempt(&line).map_err(|output| output + &self.log())).trim().to_owned()
    }

    pub fn stock(&self) -> String {
        self.ctl("get stock --print-value-only")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.on_card("log")).unwrap_or_default()
    }

    /// Waits until the member has logged a command that contains `part`, and returns that without `sudo`.
    pub fn printed(&self, part: &str) -> String {
        retry(part, || {
            let log = self.log();
            assert!(!log.contains("ready to serve"), "{log}");

            let mut commands = log.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
            let found = commands.find(|command| command.contains(part));
            found.map(|command| command.trim_start_matches("sudo ").to_owned()).ok_or_else(|| log.clone())
        })
    }

    pub fn hang(&self, point: &str) -> Option<HungShare> {
        let Ok(device) = File::options().read(true).write(true).open("/dev/fuse") else {
            tools::skip("/dev/fuse cannot be opened", tools::PRIVILEGED);
            return None;
        };

        let options = "fd=0,rootmode=40000,user_id=0,group_id=0";
        let mut mount = self.command(&format!("mount -ic -t fuse -o {options} nas @/{point}"));
        assert!(
            mount.stdin(device.try_clone().expect("a second handle")).status().expect("it runs").success()
        );
        Some(HungShare { _device: device })
    }
}
