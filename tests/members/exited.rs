//! On a board whose member has exited, `status` gives the cause, and the commands that it prints work.
use std::fs;
use std::path::Path;

use bramble_tests::cluster::Cluster;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};

use crate::service_settings::install_service;

const SERVICE: usize = 2;
const SETTINGS: &str = "etc/default/bramble";
/// The stand-in for `systemctl` shows no property, so this answers for it.
const FAILED_UNIT: &str = "#!/bin/sh\nprintf 'Result=exit-code\\nStatusText=the disk is full\\n'\n";

/// Three boards from `bramble init`, of which the last runs the service. A script stands in for `systemctl`.
struct Boards(Cluster);

impl Boards {
    fn new() -> Option<Boards> {
        let mut machines = Cluster::machines(3)?;
        machines.found("init");
        machines.invite(0, 1);

        install_service(&mut machines, SERVICE, "");
        let home = machines.home(SERVICE);
        fs::create_dir(home.join("run")).expect("a directory");
        let systemctl = tools::workspace().join("tests/members/k3s/systemctl");
        fs::copy(systemctl, home.join("lib/bin/systemctl")).expect("copied");

        let boards = Boards(machines);
        boards.status_says("It has no data yet");
        boards.sh(SERVICE, &format!("sudo bramble {} --service", boards.0.invitation(0))).expect("joined");
        boards.serves();
        Some(boards)
    }

    /// Runs a line as root.
    fn sh(&self, at: usize, line: &str) -> Result<String, String> {
        let programs = tools::bramblectl().with_file_name("");
        let shell = format!(r#"PATH=/var/lib/bin:{}:/usr/bin:/bin; sudo() {{ "$@"; }}"#, programs.display());
        fs::write(self.0.home(at).join("script"), format!("{shell}\n{line}")).expect("written");
        self.0.run(at, "bash".as_ref(), "script")
    }

    fn serves(&self) {
        retry("the service serves", || {
            self.sh(SERVICE, "bramblectl put l v && bramblectl get k | grep before")
        });
    }

    fn stop(&self) {
        self.sh(SERVICE, "systemctl stop bramble").expect("stopped");
    }

    fn status_says(&self, phrase: &str) -> String {
        retry(phrase, || match self.sh(SERVICE, "bramblectl status") {
            Err(printed) if printed.contains(phrase) => Ok(printed),
            other => Err(format!("{other:?}")),
        })
    }
}

impl Drop for Boards {
    fn drop(&mut self) {
        let _ = self.sh(SERVICE, "systemctl stop bramble");
    }
}

/// Returns the commands between backticks.
fn commands_in(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

/// Changes a value that later writes prove to have been flushed.
fn damage_log(dir: &Path, value: &str) {
    for file in fs::read_dir(dir.join("log")).expect("a log").flatten() {
        let mut bytes = fs::read(file.path()).expect("a segment");
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value.as_bytes()) {
            bytes[at] ^= 1;
            return fs::write(file.path(), bytes).expect("written");
        }
    }
    panic!("{value} is not in the log");
}

#[test]
fn a_service_that_does_not_run_says_why_and_what_starts_it() {
    let Some(boards) = Boards::new() else { return };
    let home = boards.0.home(SERVICE);
    boards.stop();

    let printed = boards.status_says("It was stopped");
    let start = printed.lines().find_map(|line| line.strip_prefix("Start the server: ")).expect(&printed);
    let json = boards.sh(SERVICE, "bramblectl status -o json").expect_err("it does not run");
    assert!(json.contains(r#""stopped":"stopped""#), "{json}");

    let as_user = "setpriv --reuid=1235 --regid=1235 --clear-groups env --chdir=/ bramblectl status";
    let refusal = boards.sh(SERVICE, as_user).expect_err("it does not run");
    assert!(refusal.contains("`sudo bramblectl status`"), "{refusal}");

    let systemctl = home.join("lib/bin/systemctl");
    let stand_in = fs::read(&systemctl).expect("a script");
    fs::write(&systemctl, FAILED_UNIT).expect("written");
    boards.status_says("It has exited with this error: the disk is full");
    fs::write(&systemctl, stand_in).expect("written");

    boards.sh(SERVICE, start).expect("started");
    boards.serves();

    let settings = fs::read_to_string(home.join(SETTINGS)).expect("the settings");
    fs::write(home.join(SETTINGS), format!("{settings}ETCD_QUOTA_BACKEND_BYTES=plenty\n")).expect("written");
    boards.sh(SERVICE, "systemctl restart bramble").expect_err("the setting is invalid");
    let printed = boards.status_says("ETCD_QUOTA_BACKEND_BYTES");
    fs::write(home.join(SETTINGS), settings).expect("written");
    boards.sh(SERVICE, commands_in(&printed).last().expect(&printed)).expect("restarted");
    boards.serves();

    retry("the removal", || boards.0.ctl(0, "member remove b2"));
    let printed = boards.status_says("was removed from its cluster, according to b0 and b1");
    let refusal = boards.sh(SERVICE, "bramblectl rebuild").expect_err("a removal is no damage");
    assert!(refusal.contains("was removed"), "{refusal}");
    retry("the addition", || boards.sh(0, commands_in(&printed)[0]));

    // The member exits once, after it has learned that its data is stale, and systemd would restart it.
    retry("the service serves", || {
        boards.sh(SERVICE, "systemctl start bramble && bramblectl get k | grep before")
    });
}

#[test]
fn a_damaged_card_in_a_healthy_cluster_takes_one_command() {
    let Some(mut boards) = Boards::new() else { return };
    let dir = boards.0.home(SERVICE).join("lib/bramble");
    boards.sh(SERVICE, "bramblectl put lamp bright-and-warm && bramblectl put l v").expect("written");
    boards.stop();
    damage_log(&dir, "bright-and-warm");

    let logged = boards.sh(SERVICE, "systemctl start bramble").expect_err("the log is damaged");
    let status = boards.status_says("Its data is damaged. b0 and b1 have all the data");
    let report = boards.sh(SERVICE, "bramblectl repair --data-dir /var/lib/bramble").expect_err("damaged");
    assert!(
        report.contains(": damaged\nb0 and b1 have all the data") && !report.contains("--accept-loss"),
        "{report}"
    );

    let command = "sudo bramblectl rebuild --data-dir /var/lib/bramble";
    for advice in [logged.lines().last().expect("a log"), &status, &report] {
        assert_eq!(commands_in(advice), [command], "{advice}");
    }

    boards.0.kill(1);
    boards.status_says("it is not certain that they have all the data");
    boards.sh(SERVICE, command).expect_err("the others have no quorum");
    assert!(dir.join("log").exists());

    boards.0.set_setup(&bramble_tests::process::Setup::bramble());
    boards.0.restart(1);
    boards.status_says("b0 and b1 have all the data");
    boards.sh(SERVICE, command).expect("rebuilt");
    boards.serves();
    assert_eq!(boards.sh(SERVICE, "bramblectl get lamp").as_deref(), Ok("lamp\nbright-and-warm\n"));
    assert!(dir.join("aside-1/log").exists());

    // A member that serves around its damage is stopped for the time of the command.
    retry("a second rebuild", || boards.sh(SERVICE, "bramblectl rebuild"));
    boards.serves();
    assert!(dir.join("aside-2/log").exists());
}

#[test]
fn a_member_that_was_started_by_hand_is_rebuilt_with_its_old_flags() {
    for scheme in ["http", "https"] {
        let Some(mut machines) = Cluster::invited(3, scheme, "--data-dir=data") else { return };
        machines.environment = vec!["ETCD_DATA_DIR=data".into()];
        let status = |machines: &Cluster| machines.ctl_output(2, "status");
        machines.kill(2);
        until("no fault is known", || status(&machines).contains("does not run. No damage is recorded"));

        // After a reboot, another process may have the member's ID.
        fs::write(machines.home(2).join("data/LOCK"), format!("pid {}\n", std::process::id()))
            .expect("written");
        fs::write(machines.home(2).join("data/IDENTITY"), "damaged").expect("written");
        until("the advice", || status(&machines).contains("b0 and b1 have all the data"));
        let advice = status(&machines);
        let words = commands_in(&advice)[0].strip_prefix("bramblectl ").expect(&advice);

        let printed = machines.ctl(2, words).expect("rebuilt");
        assert!(printed.contains("Start this member with its old flags"), "{printed}");
        machines.environment.clear();
        machines.restart(2);
        machines.serves(&[2]);
    }
}

#[test]
fn a_member_that_has_exited_before_it_had_data_is_named() {
    let Some(mut machine) = Cluster::machines(1) else { return };
    machine.environment = vec!["ETCD_DATA_DIR=data".into()];
    fs::create_dir(machine.home(0).join("data")).expect("a directory");

    let status = machine.ctl_output(0, "status");
    assert!(status.contains("does not run. It has no data yet"), "{status}");
}

#[test]
fn the_only_member_is_never_rebuilt() {
    let Some(mut machine) = Cluster::machines(1) else { return };
    machine.environment = vec!["ETCD_DATA_DIR=data".into()];
    machine.found("");
    machine.ctl(0, "put l v").expect("written");
    machine.kill(0);
    damage_log(&machine.home(0).join("data"), "before");
    machine.restart(0);
    until("it exits", || machine.members[0].has_ended());

    let status = machine.ctl_output(0, "status");
    assert!(status.contains("Its data is damaged") && !status.contains("rebuild"), "{status}");
    let words = commands_in(&status)[0].strip_prefix("bramblectl ").expect(&status);
    assert!(machine.ctl_output(0, words).contains("--accept-loss"));

    let refusal = machine.ctl(0, "rebuild").expect_err("it has the only copy");
    assert!(refusal.contains("knows no other member"), "{refusal}");
}
