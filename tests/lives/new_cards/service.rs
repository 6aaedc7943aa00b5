//! Does for the service of each board what systemd does with the packaged unit.
//!
//! The boards have a `systemctl` that leaves its request in `/run/jobs`, and waits for the answer. So a start blocks until
//! the member is ready, whether the owner runs it or one of the programs does.
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_tests::daemon::Signal;

use super::site::Site;

const UNIT: &str = "[Service]
Type=notify
Environment=ETCD_NAME=%m ETCD_DATA_DIR=/var/lib/bramble BRAMBLE_OPTIONS=
EnvironmentFile=-/etc/default/bramble
ExecStart=/usr/bin/bramble $BRAMBLE_OPTIONS
";
/// Does what systemd does with [`UNIT`].
const START: &str =
    "set -a; NOTIFY_SOCKET=/run/notify ETCD_NAME=$(cat /etc/machine-id) ETCD_DATA_DIR=/var/lib/bramble
    . /etc/default/bramble; exec bramble $BRAMBLE_OPTIONS";
const SYSTEMCTL: &str = r#"#!/bin/sh
job=/run/jobs/$$
mkfifo "$job.answer" && exec 3<>"$job.answer"
echo "$*" >"$job.request"
read -r code text <&3
rm "$job.answer"
[ -z "$text" ] || echo "$text"
exit "$code"
"#;
/// The tests are root already.
const SUDO: &str = r#"#!/bin/sh
case $1 in --preserve-env=*) shift ;; esac
SUDO_USER=owner exec "$@"
"#;
/// The exit status after which the service is not restarted.
const EXCLUDED: i32 = 4;
const RESTART_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum UnitState {
    Inactive,
    Activating,
    Active,
    RestartsAt(Instant),
}

/// The service on one card.
pub struct Service {
    state: UnitState,
    is_enabled: bool,
    /// The last `STATUS=` of the member.
    status: String,
    /// The last line of a member that has ended by itself, until it is ready or stopped.
    pub last_words: Option<String>,
    notifications: UnixDatagram,
    jobs: PathBuf,
    /// The `systemctl` commands that wait for the start.
    blocked: Vec<Job>,
}

/// A `systemctl` that waits for its answer.
struct Job {
    words: String,
    answer: PathBuf,
}

impl Job {
    fn finish(self, code: u8, text: &str) {
        // Opening a FIFO only for writing would block if the command has been interrupted.
        if let Ok(mut fifo) = OpenOptions::new().read(true).write(true).open(&self.answer) {
            writeln!(fifo, "{code} {text}").expect("written");
        }
    }
}

/// Puts `systemctl` and `sudo` into a directory.
pub fn install_commands(dir: &Path) {
    fs::create_dir(dir).expect("a directory");
    for (name, script) in [("systemctl", SYSTEMCTL), ("sudo", SUDO)] {
        fs::write(dir.join(name), script).expect("written");
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755)).expect("set");
    }
}

impl Service {
    /// Installs the unit on the blank card in `home`.
    pub fn install(home: &Path) -> Service {
        for dir in ["etc/default", "etc/systemd/system", "run/jobs"] {
            fs::create_dir_all(home.join(dir)).expect("a directory");
        }
        fs::write(home.join("etc/systemd/system/bramble.service"), UNIT).expect("written");
        fs::write(home.join("etc/default/bramble"), "").expect("written");

        let notifications = UnixDatagram::bind(home.join("run/notify")).expect("a socket");
        notifications.set_nonblocking(true).expect("set");
        Service {
            state: UnitState::Inactive,
            is_enabled: false,
            status: String::new(),
            last_words: None,
            notifications,
            jobs: home.join("run/jobs"),
            blocked: Vec::new(),
        }
    }

    /// Returns whether the member runs, or is about to be restarted.
    pub fn is_started(&self) -> bool {
        self.state != UnitState::Inactive
    }

    fn receive_notifications(&mut self) {
        let mut message = vec![0; 8192];
        while let Ok(length) = self.notifications.recv(&mut message) {
            for line in String::from_utf8_lossy(&message[..length]).lines() {
                if line == "READY=1" && self.state == UnitState::Activating {
                    self.state = UnitState::Active;
                    self.last_words = None;
                } else if let Some(status) = line.strip_prefix("STATUS=") {
                    status.clone_into(&mut self.status);
                }
            }
        }
    }

    fn take_jobs(&self) -> Vec<Job> {
        let mut jobs = Vec::new();
        for entry in fs::read_dir(&self.jobs).expect("a directory").flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|end| end == "request")
                && let Ok(words) = fs::read_to_string(&path)
                && words.ends_with('\n')
            {
                fs::remove_file(&path).expect("removed");
                jobs.push(Job { words, answer: path.with_extension("answer") });
            }
        }
        jobs
    }

    fn fail_blocked_jobs(&mut self, text: &str) {
        self.blocked.drain(..).for_each(|job| job.finish(1, text));
    }
}

impl Site {
    /// Takes the next steps of each board's service manager.
    pub fn supervise(&mut self) {
        for at in 0..self.boards.len() {
            self.boards[at].service.receive_notifications();
            self.restart_if_ended(at);
            for job in self.boards[at].service.take_jobs() {
                self.begin_job(at, job);
            }

            let service = &mut self.boards[at].service;
            if service.state == UnitState::Active {
                service.blocked.drain(..).for_each(|job| job.finish(0, ""));
            }
        }
    }

    fn restart_if_ended(&mut self, at: usize) {
        let member = &mut self.machines.members[at];
        let service = &mut self.boards[at].service;

        match service.state {
            UnitState::RestartsAt(time) if time <= Instant::now() => self.spawn_member(at),
            UnitState::Activating | UnitState::Active if member.has_ended() => {
                service.last_words = member.log().lines().next_back().map(str::to_owned);
                service.fail_blocked_jobs("Job for bramble.service failed.");
                service.state = match member.exit_code() {
                    Some(EXCLUDED) => UnitState::Inactive,
                    _ => UnitState::RestartsAt(Instant::now() + RESTART_AFTER),
                };
            }
            _ => {}
        }
    }

    fn begin_job(&mut self, at: usize, job: Job) {
        let has = |flag: &str| job.words.split_whitespace().any(|word| word == flag);
        let verb = job.words.split_whitespace().find(|word| !word.starts_with('-')).unwrap_or_default();
        let service = &mut self.boards[at].service;
        service.is_enabled |= verb == "enable";

        match verb {
            "start" => {}
            "enable" if has("--now") => {}
            "restart" => self.stop_service(at),
            "try-restart" if service.is_started() => self.stop_service(at),
            "enable" | "try-restart" | "daemon-reload" | "reset-failed" => return job.finish(0, ""),
            "stop" => {
                self.stop_service(at);
                return job.finish(0, "");
            }
            "is-enabled" if service.is_enabled => return job.finish(0, "enabled"),
            "is-enabled" => return job.finish(1, "disabled"),
            "is-active" => {
                return match service.state {
                    UnitState::Active => job.finish(0, "active"),
                    UnitState::Inactive => job.finish(3, "inactive"),
                    UnitState::Activating | UnitState::RestartsAt(_) => job.finish(3, "activating"),
                };
            }
            "status" => return job.finish(0, &format!("Status: {}", service.status)),
            _ => panic!("the boards' systemctl cannot do this: {}", job.words),
        }

        if !self.boards[at].service.is_started() {
            self.spawn_member(at);
        }
        if has("--no-block") { job.finish(0, "") } else { self.boards[at].service.blocked.push(job) }
    }

    fn spawn_member(&mut self, at: usize) {
        let mut command = self.command(at);
        self.machines.members[at].start_typed(command.args(["sh", "-c", START]));

        let service = &mut self.boards[at].service;
        service.state = UnitState::Activating;
        service.status.clear();
    }

    fn stop_service(&mut self, at: usize) {
        self.end_service(at, Signal::TERM);
    }

    fn end_service(&mut self, at: usize, signal: Signal) {
        if self.machines.members[at].is_up() {
            self.machines.members[at].stop(signal);
            self.note(&format!("board {at} had logged:\n{}", self.problems_in_log(at)));
        }

        let service = &mut self.boards[at].service;
        service.receive_notifications();
        service.fail_blocked_jobs("Job for bramble.service canceled.");
        service.state = UnitState::Inactive;
        service.last_words = None;
    }

    pub fn cut_power(&mut self, at: usize) {
        self.end_service(at, Signal::KILL);
    }

    pub fn boot(&mut self, at: usize) {
        if self.boards[at].service.is_enabled {
            self.spawn_member(at);
        }
    }
}
