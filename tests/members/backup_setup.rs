//! `bramblectl backup setup` and `backup decline` without systemd. `tests/packages` has the sandbox and the timer.
use std::fs;
use std::os::unix::fs::MetadataExt;

use bramble_tests::cluster::Cluster;
use bramble_tests::wait::until;

use crate::new_card::{lose_card, url};
use crate::service_settings::{install_service, with_service};

/// The stick is on the same device as the data, so the command asks.
const ASKING_SETUP: &str = "backup setup /var/lib/stick";
const SETUP: &str = "backup setup /var/lib/stick --yes";
const AWKWARD: &str = r#" it's "$HOME" `id` \n # 100% "#;
const WARNING: &str = "was restored without backup settings";

/// Returns a machine whose member runs. Its `/run` hides this machine's systemd.
fn board(settings: &str) -> Option<Cluster> {
    let mut machine = with_service(settings)?;
    fs::create_dir(machine.home(0).join("run")).expect("a directory");
    machine.found("init");
    Some(machine)
}

fn settings(machine: &Cluster) -> String {
    fs::read_to_string(machine.home(0).join("etc/default/bramble")).expect("read")
}

fn replace_card(machine: &mut Cluster) {
    machine.kill(0);
    fs::remove_dir_all(machine.home(0).join("lib/bramble")).expect("removed");
    fs::write(machine.home(0).join("etc/default/bramble"), "").expect("emptied");
}

/// Returns the arguments of the first printed `bramblectl` command that begins like this.
fn printed(output: &str, start: &str) -> String {
    let command = output.split("bramblectl ").find(|rest| rest.starts_with(start));
    let command = command.unwrap_or_else(|| panic!("no `{start}` in {output}"));
    command.split(['`', '\n']).next().expect("a first part").to_owned()
}

#[test]
fn nothing_changes_until_the_service_can_write() {
    let Some(mut machine) = board("") else { return };
    let lib = machine.home(0).join("lib");
    let before = settings(&machine);
    assert!(machine.ctl_output(0, "status").contains("sudo bramblectl backup setup URL"));

    let planned = machine.ctl(0, &format!("{SETUP} --dry-run")).expect("planned");
    assert!(planned.contains("same device") && planned.contains("ETCD_BACKUP_TO=file://"), "{planned}");
    let refusal = machine.ctl(0, SETUP).expect_err("a script has to give the passphrase");
    assert!(refusal.contains("set BRAMBLE_BACKUP_PASSPHRASE"), "{refusal}");

    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=plum".into()];
    let refusal = machine.ctl(0, ASKING_SETUP).expect_err("nobody has agreed");
    assert!(refusal.contains("same device") && refusal.contains("`--yes`"), "{refusal}");
    let refusal = machine.ctl(0, "backup setup /var/lib/stick/bramble --yes").expect_err("no parent");
    assert!(refusal.contains("mount its disk"), "{refusal}");
    assert!(!lib.join("stick").exists());

    fs::create_dir_all(lib.join("stick/photos")).expect("created");
    let refusal = machine.ctl(0, SETUP).expect_err("only root can write there");
    assert!(refusal.contains("access is denied") && refusal.contains("No setting was changed"), "{refusal}");
    assert_eq!(settings(&machine), before);

    let report = machine.ctl_output(0, &(printed(&refusal, "backup setup") + " --yes"));
    assert!(report.contains("a test restore of it has succeeded"), "{report}");
    assert_eq!(lib.join("stick").metadata().expect("it is there").uid(), 0);
}

#[test]
fn a_typed_passphrase_and_the_owners_settings_come_back_on_a_new_card() {
    let Some(mut machine) = board("ETCD_BACKUP_KEEP=3\n") else { return };
    let typed = format!("y\n{AWKWARD}\na typo\n{AWKWARD}\n{AWKWARD}");
    let report = machine.ctl_on_terminal(0, ASKING_SETUP, &typed).expect("set up");
    assert!(report.contains("They differ"), "{report}");

    let written = settings(&machine);
    assert_eq!(machine.home(0).join("etc/default/bramble").metadata().expect("a file").mode() & 0o777, 0o600);
    assert!(written.starts_with("ETCD_BACKUP_KEEP=3\n") && written.matches("KEEP").count() == 1, "{written}");

    until("the schedule", || machine.ctl_output(0, "status").contains("the newest in file:///var/lib/stick"));
    machine.ctl(0, ASKING_SETUP).expect("it may be repeated");
    assert_eq!(settings(&machine), written);

    replace_card(&mut machine);
    let restore = printed(&report, "snapshot restore");
    let restored = machine.ctl_on_terminal(0, &restore, &format!("{AWKWARD}\ny")).expect("restored");
    assert!(restored.contains("ETCD_BACKUP_KEEP=3") && !restored.contains("NO backups"), "{restored}");
    machine.start_typed(0, "init");
    machine.serves(&[0]);
    until("the next backups", || machine.ctl_output(0, "status").contains("with the CAs"));
}

#[test]
fn earlier_backups_open_with_the_earlier_passphrase() {
    let Some(mut machine) = board("") else { return };
    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=first".into()];
    let first = machine.ctl_output(0, SETUP);
    let revision = first.split("has revision ").nth(1).and_then(|rest| rest.split(',').next()).expect(&first);
    machine.ctl(0, "put k after").expect("written");

    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=second".into()];
    let second = machine.ctl_output(0, SETUP);
    assert!(second.contains("has succeeded"), "{second}");
    assert!(machine.ctl_output(0, "cat file:///var/lib/stick k").starts_with("after"));

    let moved = machine.ctl_output(0, "backup setup /var/lib/backups --yes");
    assert!(moved.contains("The earlier backups stay at file:///var/lib/stick"), "{moved}");
    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=first".into()];
    let earlier = machine.ctl_output(0, &format!("cat file:///var/lib/stick k --revision {revision}"));
    assert!(earlier.starts_with("before"), "{earlier}");
}

#[test]
fn an_empty_store_is_not_saved_beside_backups_that_it_lacks() {
    let Some(mut machine) = board("") else { return };
    machine.ctl(0, "snapshot save file:///var/lib/backups").expect("saved");
    replace_card(&mut machine);
    machine.start_typed(0, "init");
    until("the empty store", || machine.ctl(0, "get k").is_ok());

    machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=plum".into()];
    let refusal = machine.ctl(0, "backup setup /var/lib/backups --yes").expect_err("refused");
    assert!(refusal.contains("this store is empty"), "{refusal}");
    assert!(machine.ctl_output(0, SETUP).contains("has succeeded"), "a URL of its own is fine");

    machine.kill(0);
    machine.ctl(0, &printed(&refusal, "snapshot restore")).expect("restored");
    machine.start_typed(0, "init");
    machine.serves(&[0]);
}

#[test]
fn a_card_without_backup_settings_warns_until_they_are_set_up_or_declined() {
    let Some(mut machine) = board("") else { return };
    let warns = |machine: &Cluster| machine.ctl(0, "status").map(|status| status.contains(WARNING));
    assert_eq!(warns(&machine), Ok(false), "nothing was restored");
    machine.ctl(0, "snapshot save file:///var/lib/backups").expect("saved");

    for declines in [true, false] {
        replace_card(&mut machine);
        let restored = machine.ctl(0, "snapshot restore file:///var/lib/backups").expect("restored");
        machine.start_typed(0, "init");
        until("the warning", || warns(&machine) == Ok(true));

        if declines {
            machine.ctl(0, &printed(&machine.ctl_output(0, "status"), "backup decline")).expect("declined");
        } else {
            machine.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=plum".into()];
            machine.ctl(0, &(printed(&restored, "backup setup") + " --yes")).expect("set up");
        }
        until("its end", || warns(&machine) == Ok(false));
    }
}

#[test]
fn a_setup_after_backup_off_resumes_what_the_owner_had_chosen() {
    const CHOSEN: [&str; 4] = [
        "ETCD_BACKUP_SCHEDULE=\"0 3 * * *\"",
        "ETCD_IF_BLANK=\"restore\"",
        "ETCD_BACKUP_KEEP=\"3\"",
        "ETCD_BACKUP_CHECK_EVERY=\"30d\"",
    ];
    let others = "ETCD_BACKUP_TO=file:///var/lib/backups\nETCD_BACKUP_ENCRYPT_TO=passphrase\nBRAMBLE_BACKUP_PASSPHRASE=plum";
    let Some(mut machine) = board(&format!("{}\n{others}\n", CHOSEN.join("\n"))) else { return };
    let is_set = |machine: &Cluster, line: &str| settings(machine).lines().any(|own| own == line);

    // Repeating the command must not forget anything.
    machine.kill(0);
    machine.ctl(0, "backup off").expect("turned off");
    let off = machine.ctl(0, "backup off").expect("still off");
    machine.start_typed(0, "init");
    until("no schedule", || machine.ctl_output(0, "status").contains("none are scheduled"));

    let report = machine.ctl_output(0, &printed(&off, "backup setup"));
    assert!(CHOSEN.iter().all(|line| is_set(&machine, line)), "{report}\n{}", settings(&machine));
    assert!(!settings(&machine).contains("\nPAUSED"), "{}", settings(&machine));
}

#[test]
fn backups_stay_off_until_the_next_setup() {
    const DESTINATION: &str = "ETCD_BACKUP_TO=file:///var/lib/backups\nBRAMBLE_BACKUP_PASSPHRASE=plum\n";
    const LEFT_BY_0_1_7: &str = "PAUSED_ETCD_BACKUP_SCHEDULE=\"@hourly\"\nPAUSED_ETCD_IF_BLANK=\"refuse\"\n";

    for earlier in ["", LEFT_BY_0_1_7] {
        let Some(mut machine) = board(&format!("{DESTINATION}{earlier}")) else { return };
        if earlier.is_empty() {
            until("the backup", || machine.ctl_output(0, "status").contains("with the CAs"));
            machine.kill(0);
            machine.ctl(0, "backup off").expect("turned off");
            machine.start_typed(0, "init");
        }
        until("no schedule", || machine.ctl_output(0, "status").contains("none are scheduled"));

        let off = machine.ctl(0, "backup off").expect("still off");
        machine.ctl(0, &printed(&off, "backup setup")).expect("resumed");
        until("the schedule", || {
            machine.ctl_output(0, "status").contains("the newest in file:///var/lib/backups")
        });
    }
}

#[test]
fn a_stick_under_the_overlay_of_raspi_config_is_refused() {
    const SCRIPT: &str = "set -e; cd /var/lib; mkdir lower memory stick; mount -t tmpfs none memory; mkdir memory/up memory/work
        mount -t overlay -o lowerdir=$PWD/lower,upperdir=$PWD/memory/up,workdir=$PWD/memory/work none stick
        BRAMBLE_BACKUP_PASSPHRASE=plum bin/bramblectl backup setup /var/lib/stick/bramble";
    let Some(machine) = board("") else { return };

    let before = settings(&machine);
    let output = machine.command(0, "sh".as_ref(), "-c").arg(SCRIPT).output().expect("it runs");
    let refusal = String::from_utf8_lossy(&output.stderr);
    assert!(refusal.contains("is in RAM") && refusal.contains("recurse=0"), "{output:?}");
    assert_eq!(settings(&machine), before);
}

#[test]
fn a_new_card_gets_only_the_ping_of_the_board_that_it_replaces() {
    const PING: &str = "http://127.0.0.1:9/first";
    let Some(mut boards) = Cluster::machines(2) else { return };
    let url = url(&boards);
    let passphrase = "BRAMBLE_BACKUP_PASSPHRASE=plum".to_owned();
    boards.environment = vec!["ETCD_DATA_DIR=data".into(), passphrase.clone()];
    boards.found("init");
    boards.invite(0, 1);

    // Only the first board makes backups, so the settings among them are its own.
    boards.environment.push(format!("BRAMBLE_BACKUP_PING={PING}"));
    boards.start_typed(
        0,
        &format!("--backup-schedule=@yearly --backup-encrypt-to=passphrase --backup-to={url}"),
    );
    until("the backup", || boards.ctl_output(0, &format!("snapshot list {url}")).contains("with the CAs"));

    boards.environment = vec![passphrase];
    for at in [1, 0] {
        lose_card(&mut boards, at);
        install_service(&mut boards, at, "");
        let printed = boards.ctl(at, &format!("snapshot restore {url} --yes")).expect("restored");

        let settings = fs::read_to_string(boards.home(at).join("etc/default/bramble")).expect("read");
        assert!(settings.contains("ETCD_BACKUP_TO"), "{printed}");
        assert_eq!(settings.contains(PING), at == 0, "{printed}");
        assert_eq!(printed.contains("backup setup --ping URL"), at == 1, "{printed}");
    }
}
