//! A store knows what it is before it serves, and no restore, lost file or downgrade makes it another or a more open one.
use std::fs;
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::real::RealDisk;
use bramble_tests::certs::Certs;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::{retry, until};

use super::one_store::{flags, founded, waits};

const PLAIN_READ: &str = "--endpoints=http://127.0.0.1:2379 --dial-timeout=1s --command-timeout=2s get k";
const PLAIN_LISTENER: &str =
    "--listen-client-urls=http://localhost:2379 --advertise-client-urls=http://localhost:2379";
const WITHOUT_THIRD: &str = "--wait-for-all-members=false";

fn recorded_incarnation(machines: &Cluster, at: usize) -> Option<u64> {
    let note = PeerNote::read(&RealDisk, &machines.home(at).join("data"), Marker::Peers);
    note.expect("PEERS is usable")?.incarnation.agreed()
}

/// Returns machines of which the first has run `init`, and has the key `k`.
fn secure(count: usize) -> Option<Cluster> {
    let mut machines = Cluster::machines(count)?;
    machines.environment = vec!["ETCD_DATA_DIR=data".into()];
    machines.found("init");
    Some(machines)
}

fn serves_only_with_tls(machines: &Cluster, at: usize) {
    assert_eq!(retry("a read with a certificate", || machines.ctl(at, "get k")), "k\nbefore\n");
    machines.ctl(at, PLAIN_READ).expect_err("nobody is served without a certificate");
}

fn refusal(machines: &mut Cluster, at: usize, line: &str) -> String {
    machines.start_typed(at, line);
    until("the refusal", || {
        assert!(machines.ctl(at, PLAIN_READ).is_err(), "it serves without TLS");
        machines.members[at].has_ended()
    });
    machines.log(at).lines().last().expect("a message").to_owned()
}

/// Returns the arguments of the command in a message that begins in this way.
fn printed(message: &str, program: &str, verb: &str) -> String {
    let is_wanted = |words: &&str| words.starts_with(verb);
    let mut commands = message.split('`').filter_map(|part| part.strip_prefix(program)?.strip_prefix(' '));
    commands.find(is_wanted).expect(message).to_owned()
}

fn save_with_etcdctl(machines: &Cluster, etcdctl: &Path) {
    let tls = "--cacert=data/fixtures/pki/ca.crt --cert=data/fixtures/pki/admin.pem --key=data/fixtures/pki/admin.pem";
    let save = format!("--endpoints=https://127.0.0.1:2379 {tls} snapshot save ../backup");
    machines.run(0, etcdctl, &save).expect("saved");
}

#[test]
fn the_incarnation_is_on_the_disk_before_the_first_answer_also_without_a_founder() {
    let Some(mut machines) = Cluster::machines(4) else { return };
    for at in [0, 1] {
        machines.start_typed(at, &format!("{} {WITHOUT_THIRD}", flags(&machines, at, &[0, 1, 2])));
    }
    machines.start_typed(3, "--data-dir=data");

    for at in [0, 1, 3] {
        retry("the first answer", || machines.ctl(at, "get k --consistency=s"));
        assert!(recorded_incarnation(&machines, at).is_some(), "machine {at}");
    }
    assert_eq!(recorded_incarnation(&machines, 0), recorded_incarnation(&machines, 1));
}

#[test]
fn an_upgraded_follower_serves_under_a_leader_that_has_not_named_the_store() {
    let (Some(released), Some(mut machines)) = (Release::LAST.server(), Cluster::machines(5)) else { return };
    machines.set_setup(&Setup::bramble_at(&released));
    for at in 0..4 {
        machines.start_typed(at, &format!("{} {WITHOUT_THIRD}", flags(&machines, at, &[0, 1, 2, 3, 4])));
    }
    retry("a write", || machines.ctl(0, "put k before"));

    // Whichever member leads, another one is upgraded before it.
    machines.set_setup(&Setup::bramble());
    for at in 0..4 {
        machines.restart(at);
        retry("the upgraded member serves", || machines.ctl(at, "put k upgraded"));
    }
    until("the store is named", || (0..4).all(|at| recorded_incarnation(&machines, at).is_some()));
}

#[test]
fn a_downgrade_leaves_the_identity_alone() {
    let (Some(etcdctl), Some(machines)) = (tools::etcdctl_newest(), founded(2)) else { return };
    let incarnation_in_backup = || {
        let file = machines.home(0).join("image");
        let _ = fs::remove_file(&file);
        machines.ctl(0, "snapshot save image").expect("saved");
        bramble_core::snapshot::image::open_image(&file).expect("an image").incarnation()
    };
    let before = recorded_incarnation(&machines, 0);

    machines.ctl(0, "downgrade enable 3.6").expect("enabled");
    let status = || machines.run(0, &etcdctl, "endpoint status -w json").unwrap_or_default();
    until("it is ready", || status().contains(r#""storageVersion":"3.6"#));
    assert_eq!(incarnation_in_backup(), before);

    machines.ctl(0, "downgrade cancel").expect("cancelled");
    assert_eq!(incarnation_in_backup(), before);
    assert_eq!(recorded_incarnation(&machines, 1), before);
}

/// Restores the backup of a store with TLS beside a blank member that has these flags, and waits for its backups.
fn restore_beside_waiting_member(flags: &str) -> Option<Cluster> {
    let mut machines = secure(1)?;
    machines.ctl(0, "snapshot save ../backup").expect("saved");
    machines.kill(0);
    fs::remove_dir_all(machines.home(0).join("data")).expect("wiped");

    machines.environment.extend(["AWS_ACCESS_KEY_ID=none".into(), "AWS_SECRET_ACCESS_KEY=none".into()]);
    let backups = "--backup-to=s3://bucket/home?endpoint=http://127.0.0.1:9 --backup-schedule=off";
    machines.start_typed(0, &format!("{backups} {flags}"));
    until("it looks for backups", || machines.log(0).contains("looks for its backups"));
    machines.ctl(0, "snapshot restore ../backup --data-dir data --yes").expect("restored");
    Some(machines)
}

#[test]
fn a_restore_beside_a_waiting_member_is_served_with_tls() {
    let Some(mut machines) = restore_beside_waiting_member("") else { return };
    serves_only_with_tls(&machines, 0);
    machines.restart(0);
    serves_only_with_tls(&machines, 0);
}

#[test]
fn a_listener_that_was_chosen_before_the_restore_is_no_consent_to_drop_tls() {
    let Some(mut machines) = restore_beside_waiting_member(PLAIN_LISTENER) else { return };
    waits(&machines, 0, "has no TLS");
    machines.ctl(0, PLAIN_READ).expect_err("nobody is served");

    machines.start_typed(0, "");
    serves_only_with_tls(&machines, 0);
}

#[test]
fn a_restore_asks_before_it_removes_the_login() {
    let Some(mut machines) = Cluster::machines(1) else { return };
    machines.found("--data-dir=data --bcrypt-cost=4");
    for command in
        ["snapshot save open", "user add root:plum", "auth enable", "--user=root:plum snapshot save closed"]
    {
        machines.ctl(0, command).expect(command);
    }
    machines.kill(0);

    machines.ctl(0, "snapshot restore closed --data-dir data").expect("the login stays");
    let refusal = machines.ctl(0, "snapshot restore open --data-dir data").expect_err("nobody has consented");
    assert!(refusal.contains("needs a login") && refusal.contains("--yes"), "{refusal}");

    machines.ctl(0, "snapshot restore open --data-dir data --yes").expect("restored");
    machines.restart(0);
    machines.serves(&[0]);
}

#[test]
fn the_only_member_that_has_lost_its_fixtures_gets_new_certificates() {
    let Some(mut machines) = secure(1) else { return };
    machines.kill(0);
    fs::remove_dir_all(machines.home(0).join("data/fixtures")).expect("lost");

    let message = refusal(&mut machines, 0, "");
    machines.start_typed(0, &printed(&message, "bramble", "init"));
    serves_only_with_tls(&machines, 0);
}

#[test]
fn one_of_several_members_that_has_lost_its_fixtures_joins_again() {
    let Some(mut machines) = secure(3) else { return };
    [1, 2].into_iter().for_each(|at| machines.invite(0, at));
    until("three voters", || machines.ctl_output(0, "status").contains("tolerates 1 failure"));
    machines.kill(2);
    fs::remove_dir_all(machines.home(2).join("data/fixtures")).expect("lost");

    let message = refusal(&mut machines, 2, "");
    machines.ctl(2, &printed(&message, "bramblectl", "set-aside")).expect("set aside");
    machines.invite(0, 2);
    serves_only_with_tls(&machines, 2);
}

#[test]
fn a_store_with_the_operators_certificates_opens_only_if_the_operator_says_so() {
    let Some(mut machines) = Cluster::machines(1) else { return };
    let certs = Certs::make(&machines.home(0));
    let guarded = format!(
        "--data-dir=data --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 {}",
        certs.server_flags().join(" ")
    );
    machines.start_typed(0, &guarded);
    until("it serves", || machines.log(0).contains("ready to serve"));

    let message = refusal(&mut machines, 0, "--data-dir=data");
    assert!(message.contains("has served only clients with a certificate"), "{message}");

    let (without_authority, _) = guarded.split_once(" --trusted-ca-file").expect("the last flags");
    let message = refusal(&mut machines, 0, without_authority);
    assert!(message.contains("without --trusted-ca-file"), "{message}");

    for line in [&format!("--data-dir=data {PLAIN_LISTENER}"), "--data-dir=data"] {
        machines.start_typed(0, line);
        retry("a read without TLS", || machines.ctl(0, PLAIN_READ));
    }
}

#[test]
fn a_snapshot_of_etcdctl_restores_like_an_image() {
    let (Some(etcdctl), Some(mut machines)) = (tools::etcdctl_newest(), secure(3)) else { return };
    [1, 2].into_iter().for_each(|at| machines.invite(0, at));
    until("three voters", || machines.ctl_output(0, "status").contains("tolerates 1 failure"));
    save_with_etcdctl(&machines, &etcdctl);

    // Beside its cluster, the card serves no second store.
    machines.kill(2);
    fs::remove_dir_all(machines.home(2).join("data")).expect("wiped");
    machines.ctl(2, "snapshot restore ../backup --data-dir data").expect("restored");
    machines.start_typed(2, "");
    waits(&machines, 2, "member invite");
    machines.ctl(2, PLAIN_READ).expect_err("nobody is served");

    // In its place, the card requires certificates.
    [0, 1].into_iter().for_each(|at| machines.kill(at));
    machines.ctl(2, "keep --data-dir data --yes").expect("kept");
    serves_only_with_tls(&machines, 2);
}

#[test]
fn etcd_restores_such_a_snapshot_and_its_own_snapshots_do_not_carry_the_identity() {
    let programs = (tools::etcdctl_newest(), tools::etcdutl(), Setup::plain_etcd(), secure(2));
    let (Some(etcdctl), Some(etcdutl), Some(etcd), Some(mut machines)) = programs else { return };
    save_with_etcdctl(&machines, &etcdctl);
    machines.environment.clear();

    machines.run(1, &etcdutl, "snapshot restore ../backup --data-dir of-etcd").expect("restored");
    machines.set_setup(&etcd);
    machines.start_typed(1, "--data-dir=of-etcd");
    assert_eq!(retry("etcd serves", || machines.ctl(1, PLAIN_READ)), "k\nbefore\n");
    machines.run(1, &etcdctl, "snapshot save of-etcd.db").expect("saved");
    machines.kill(1);

    machines.ctl(1, "snapshot restore of-etcd.db --data-dir data").expect("restored");
    machines.set_setup(&Setup::bramble());
    machines.start_typed(1, "--data-dir=data");
    assert_eq!(retry("it is as open as that etcd", || machines.ctl(1, PLAIN_READ)), "k\nbefore\n");
}

#[test]
fn a_restored_member_without_its_flags_waits_until_the_owner_asks_for_a_drill() {
    for is_new_card in [false, true] {
        let Some(mut machines) = founded(3) else { return };
        (0..3).for_each(|at| machines.kill(at));
        if is_new_card {
            fs::remove_dir_all(machines.home(2).join("data")).expect("wiped");
        }
        let report = machines.ctl(2, "snapshot restore ../backup --data-dir data --yes").expect("restored");

        machines.start_typed(2, "--data-dir=data");
        waits(&machines, 2, "has no peer listener");
        machines.ctl(2, PLAIN_READ).expect_err("nobody is served");

        let drill = printed(&machines.log(2), "bramblectl", "keep");
        assert_eq!(printed(&report, "bramblectl", "keep --drill"), drill);
        machines.ctl(2, &drill).expect("it is a drill");
        assert_eq!(retry("the drill serves", || machines.ctl(2, PLAIN_READ)), "k\nbefore\n");
    }
}
