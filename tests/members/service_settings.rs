//! `init`, `join` and `bramblectl` use the settings of the machine's service. `tests/packages` has the real systemd.
use std::fs;

use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};

const AS_USER: &str = "--reuid=1235 --regid=1235 --clear-groups";

/// Returns a machine with the service, whose programs every user can run.
pub fn with_service(settings: &str) -> Option<Cluster> {
    let mut machine = Cluster::machines(1)?;
    install_service(&mut machine, 0, settings);
    Some(machine)
}

pub fn install_service(machines: &mut Cluster, at: usize, settings: &str) {
    let home = machines.home(at);
    for dir in ["etc/default", "etc/systemd/system", "lib/bin", "lib/backups", "lib/user"] {
        fs::create_dir_all(home.join(dir)).expect("a directory");
    }
    fs::write(home.join("etc/passwd"), "bramble:x:987:987::/var/lib/bramble:/bin/false\n").expect("written");
    fs::write(home.join("etc/default/bramble"), settings).expect("written");
    let unit = tools::workspace().join("server/package/bramble.service");
    fs::copy(unit, home.join("etc/systemd/system/bramble.service")).expect("copied");

    fs::copy(tools::bramble(), home.join("lib/bin/bramble")).expect("copied");
    fs::copy(tools::bramblectl(), home.join("lib/bin/bramblectl")).expect("copied");
    std::os::unix::fs::chown(home.join("lib/backups"), Some(987), Some(987)).expect("this is root");
    std::os::unix::fs::chown(home.join("lib/user"), Some(1235), Some(1235)).expect("this is root");
    machines.set_setup(&Setup::bramble_at("/var/lib/bin/bramble".as_ref()));
}

fn refuses(machine: &mut Cluster, line: &str, why: &str) {
    machine.start_typed(0, line);
    until(why, || machine.members[0].has_ended());
    assert!(machine.log(0).contains(why), "{}", machine.log(0));
}

fn without_sudo(machine: &Cluster, line: &str) -> String {
    let words = format!("{AS_USER} env --chdir=/var/lib/user /var/lib/bin/{line}");
    machine.run(0, "setpriv".as_ref(), &words).expect_err("it fails")
}

#[test]
fn init_uses_the_services_directory_backups_and_passphrase() {
    let settings = "ETCD_DATA_DIR=/var/lib/ssd/bramble\nETCD_IF_BLANK=refuse\nETCD_BACKUP_SCHEDULE=@daily\n\
                    ETCD_BACKUP_TO=file:///var/lib/backups\nETCD_BACKUP_ENCRYPT_TO=passphrase\n\
                    BRAMBLE_BACKUP_PASSPHRASE=\"plum anchor\"  # also on paper\n";
    let Some(mut machine) = with_service(settings) else { return };
    let data = machine.home(0).join("lib/ssd/bramble");
    machine.found("init");

    assert!(machine.log(0).contains("bramble:6: systemd appends the text"), "{}", machine.log(0));
    let saved = fs::read_to_string(data.join("fixtures/settings.json")).expect("the settings");
    assert!(!saved.contains("backup"), "the service's settings have one home: {saved}");
    retry("a backup", || machine.ctl(0, "backup check"));

    // The scheduled backup may precede the first write, and that of an empty store stops no start.
    machine.ctl(0, "snapshot save file:///var/lib/backups").expect("saved");

    machine.kill(0);
    fs::remove_dir_all(&data).expect("removed");
    refuses(&mut machine, "init", "has no data, but there are backups");

    let restore = "snapshot restore file:///var/lib/backups --data-dir /var/lib/ssd/bramble";
    let printed = machine.ctl(0, restore).expect("restored with the same file");
    assert!(
        printed.contains("sudo systemctl enable --now bramble") && printed.contains("Warning: "),
        "{printed}"
    );
}

#[test]
fn settings_that_would_leave_the_store_behind_are_refused() {
    let Some(mut machine) = with_service("") else { return };
    let file = machine.home(0).join("etc/default/bramble");
    machine.found("init");
    machine.kill(0);

    fs::write(&file, "ETCD_DATA_DIR=/var/lib/ssd\n").expect("written");
    refuses(&mut machine, "--data-dir=/var/lib/ssd", "but /var/lib/bramble holds its store");

    fs::write(&file, b"BRAMBLE_BACKUP_PASSPHRASE=gr\xfcn\n").expect("written");
    refuses(&mut machine, "init", "systemd ignores the whole file");
    let refusal = machine.ctl(0, "snapshot list").expect_err("the settings are unknown");
    assert!(refusal.contains("systemd ignores the whole file"), "{refusal}");
}

#[test]
fn a_service_that_has_lost_its_directory_serves_no_open_store() {
    const AS_UNIT: &str = "--data-dir=/var/lib/bramble";
    const LOST: &str = "this service was set up by";
    let Some(mut machine) = with_service("ETCD_IF_BLANK=new\n") else { return };
    let settings = machine.home(0).join("etc/default/bramble");
    let lose_directory = |machine: &mut Cluster| {
        machine.kill(0);
        fs::remove_dir_all(machine.home(0).join("lib/bramble")).expect("removed");
    };
    // The unit runs this after each start.
    let unit = fs::read_to_string(machine.home(0).join("etc/systemd/system/bramble.service")).expect("read");
    let words = unit.lines().find_map(|line| line.strip_prefix("ExecStartPost=-+/usr/bin/bramble "));
    let finish_start =
        |machine: &Cluster| machine.run(0, &tools::bramble(), words.expect("a command")).expect("done");

    // A service that was never set up starts empty.
    for _ in 0..2 {
        machine.found(AS_UNIT);
        finish_start(&machine);
        lose_directory(&mut machine);
    }

    machine.found("init");
    machine.ctl(0, "snapshot save /var/lib/backups/image").expect("saved");
    lose_directory(&mut machine);
    refuses(&mut machine, &format!("{AS_UNIT} --if-blank=new"), LOST);
    assert!(machine.ctl_output(0, "doctor --time=0").contains(LOST));
    machine.found("--data-dir=/var/lib/another");
    machine.kill(0);

    // An earlier release has left no record, and neither does a restore.
    fs::write(&settings, "").expect("emptied");
    machine
        .ctl(0, "snapshot restore /var/lib/backups/image --data-dir /var/lib/bramble --yes")
        .expect("restored");
    machine.found(AS_UNIT);
    fs::write(&settings, "").expect("emptied");
    finish_start(&machine);
    finish_start(&machine);
    assert_eq!(fs::read_to_string(&settings).expect("read").matches("IS_SET_UP").count(), 1);
    lose_directory(&mut machine);
    refuses(&mut machine, AS_UNIT, LOST);

    machine.found("init");
    lose_directory(&mut machine);
    fs::write(&settings, "").expect("emptied");
    machine.found(AS_UNIT);
}

#[test]
fn a_join_that_fails_early_keeps_the_service_from_starting_alone() {
    let Some(mut machine) = with_service("") else { return };
    refuses(&mut machine, "join 10.77.0.9 --token b1.tls.cut", "incomplete token");
    refuses(&mut machine, "--data-dir=/var/lib/bramble", "the join has not finished");
}

#[test]
fn commands_without_sudo_say_so() {
    let Some(mut machine) = with_service("") else { return };
    let token = format!("b1.tls.{}.{}", "0".repeat(64), "0".repeat(32));
    let printed = without_sudo(&machine, &format!("bramble join 10.77.0.1:1 --token {token}"));
    let first_line = printed.lines().next().unwrap_or_default();
    assert!(first_line.contains("without sudo, the data goes to /var/lib/user/default.bramble"), "{printed}");
    assert!(!machine.home(0).join("lib/user/default.bramble").exists(), "nobody has consented");

    let flag = first_line.split('`').nth(1).expect(first_line);
    let printed = without_sudo(&machine, &format!("bramble join 10.77.0.1:1 --token {token} {flag}"));
    assert!(printed.contains("cannot join"), "{printed}");

    machine.found("init");
    machine.kill(0);
    for command in ["keep", "set-aside", "recover", "check"] {
        let printed = without_sudo(&machine, &format!("bramblectl {command} --data-dir /var/lib/bramble"));
        assert!(printed.contains("with sudo") && !printed.contains("chown"), "{printed}");
    }

    machine.run(0, "chmod".as_ref(), "600 /etc/default/bramble").expect("this is root");
    assert!(without_sudo(&machine, "bramblectl backup check").contains("with sudo"));
}

pub const BACKUPS: &str = "ETCD_BACKUP_SCHEDULE=@daily\nETCD_BACKUP_TO=file:///var/lib/backups\nETCD_BACKUP_ENCRYPT_TO=passphrase\n\
                       BRAMBLE_BACKUP_PASSPHRASE=plum\n";
pub const RESTORE: &str = "snapshot restore file:///var/lib/backups";

/// Returns a machine whose card has died, and whose owner has the passphrase in the environment.
pub fn with_new_card() -> Option<Cluster> {
    let mut machine = with_service(BACKUPS)?;
    machine.found("init");
    retry("a backup", || machine.ctl(0, "backup check"));
    until("its CAs", || machine.ctl_output(0, "snapshot list").contains("with the CAs"));
    machine.ctl(0, "snapshot save file:///var/lib/backups").expect("saved");

    machine.kill(0);
    fs::remove_dir_all(machine.home(0).join("lib/bramble")).expect("removed");
    fs::write(machine.home(0).join("etc/default/bramble"), "").expect("emptied");
    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=plum".into()];
    Some(machine)
}

#[test]
fn a_single_board_asks_and_a_drill_keeps_no_backup_settings() {
    let Some(mut machine) = with_new_card() else { return };
    let has_settings = |machine: &Cluster| {
        fs::read_to_string(machine.home(0).join("etc/default/bramble"))
            .expect("read")
            .contains("ETCD_BACKUP_TO")
    };

    let question = machine.ctl_on_terminal(0, RESTORE, "n").expect_err("declined");
    assert!(question.contains("with the backup of 20") && question.contains("add --new-ca"), "{question}");
    assert!(!has_settings(&machine));

    machine.ctl_on_terminal(0, RESTORE, "y").expect("restored");
    assert!(has_settings(&machine));
    machine.ctl(0, &format!("{RESTORE} --new-ca")).expect("restored");
    assert!(!has_settings(&machine));

    machine.found("init");
    assert!(
        machine.ctl(0, "connect k3s --dry-run").is_err_and(|printed| printed.contains("a separate copy of"))
    );
}

#[test]
fn a_restore_says_how_to_replace_the_empty_store_of_the_service() {
    let Some(mut machine) = with_new_card() else { return };
    machine.start_typed(0, "init");
    retry("the member", || machine.ctl(0, "get lamp"));

    for is_running in [true, false] {
        let printed = machine.ctl(0, RESTORE).expect_err("refused");
        assert!(
            printed.contains("repeat this command with --data-dir /var/lib/bramble"),
            "{is_running}: {printed}"
        );
        machine.kill(0);
    }
    assert!(!machine.home(0).join("default.etcd").exists());

    let printed = machine.ctl(0, &format!("{RESTORE} --data-dir /var/lib/bramble")).expect("restored");
    assert!(printed.contains("ETCD_BACKUP_TO"), "{printed}");
}

#[test]
fn only_the_store_that_made_the_backup_is_replaced_without_a_question() {
    let Some(mut machine) = with_new_card() else { return };
    let restore = format!("{RESTORE} --data-dir /var/lib/bramble");
    let start_once = |machine: &mut Cluster| {
        machine.start_typed(0, "init");
        retry("the member", || machine.ctl(0, "get lamp"));
    };
    let assert_asks = |machine: &mut Cluster| {
        machine.kill(0);
        let settings = || fs::read_to_string(machine.home(0).join("etc/default/bramble")).expect("read");
        let before = settings();
        let question = machine.ctl_on_terminal(0, &restore, "n").expect_err("declined");
        assert!(question.contains("takes the cluster's place") && question.contains("[y/N]"), "{question}");
        assert_eq!(settings(), before);
    };

    start_once(&mut machine);
    assert_asks(&mut machine);

    // The drill that the question names.
    machine.ctl(0, &format!("{restore} --new-ca")).expect("restored");
    start_once(&mut machine);
    until("the status names the backup", || machine.ctl_output(0, "status").contains("serves a copy of"));
    assert_asks(&mut machine);

    start_once(&mut machine);
    machine.ctl(0, "snapshot save own.image").expect("saved");
    machine.kill(0);
    let own = "snapshot restore own.image --data-dir /var/lib/bramble";
    let printed = machine.ctl_on_terminal(0, own, "n").expect("restored");
    assert!(!printed.contains("[y/N]"), "{printed}");
}
