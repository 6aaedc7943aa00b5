//! What version 0.2.0 has stored opens whole. `golden/make` has recorded it.
use std::path::Path;

use bramble_tests::cluster::Cluster;
use bramble_tests::tools;
use bramble_tests::wait::until;

const GOLDEN: &str = "/var/lib/golden";

/// Returns a machine with the archive's files in [`GOLDEN`].
fn unpacked() -> Option<Cluster> {
    let mut machine = Cluster::machines(1)?;
    let archive = tools::workspace().join("tests/members/golden/0.2.0.tar.xz");
    machine.run(0, Path::new("tar"), &format!("-C /var/lib -xf {}", archive.display())).expect("unpacked");

    let key = tools::workspace().join("tools/tests/golden/repository.key");
    machine.environment.push(format!("BRAMBLE_BACKUP_IDENTITY={}", key.display()));
    Some(machine)
}

fn keys(listing: &str) -> Vec<&str> {
    listing.split_whitespace().collect()
}

#[test]
fn a_directory_serves_its_clients_after_a_crash() {
    let Some(mut machine) = unpacked() else { return };
    let backups = format!(
        "--backup-dir={GOLDEN}/images --backup-to=file://{GOLDEN}/repository --backup-changes-every=1s"
    );
    let key = std::fs::read_to_string(tools::workspace().join("tools/tests/golden/repository.key"));
    let key = key.expect("the key");
    let recipient = key.split_whitespace().find(|word| word.starts_with("age1")).expect("its public half");
    machine.start_typed(0, &format!("--data-dir={GOLDEN}/data {backups} --backup-encrypt-to={recipient}"));

    let client = format!(
        "--endpoints=https://127.0.0.1:2379 --cacert={GOLDEN}/app/ca.crt --cert={GOLDEN}/app/client.crt \
         --key={GOLDEN}/app/client.key"
    );
    let ctl = |words: &str| machine.ctl(0, &format!("{client} {words}"));
    until("it serves", || ctl("get lamp").is_ok());

    assert_eq!(keys(&ctl("get a z --keys-only").expect("read")), ["lamp", "late", "leased", "unsaved"]);
    assert_eq!(ctl("get lamp --rev=2").expect("history"), "lamp\noff\n");
    assert!(ctl("lease list").expect("listed").contains("found 1 lease"));
    assert_eq!(ctl("role list").expect("listed"), "reader\n");
    machine.ctl(0, "--endpoints=http://127.0.0.1:2379 get lamp").expect_err("it needs a certificate");

    // The backups continue.
    ctl("put upgraded v").expect("written");
    until("the write is saved", || {
        machine.ctl(0, &format!("cat file://{GOLDEN}/repository upgraded")).is_ok()
    });
}

#[test]
fn each_backup_is_restored() {
    for (source, expected) in [
        (format!("{GOLDEN}/by-hand.image"), &["lamp", "leased"][..]),
        (format!("{GOLDEN}/images"), &["lamp", "leased"]),
        (format!("file://{GOLDEN}/repository"), &["lamp", "late", "leased"]),
    ] {
        let Some(mut machine) = unpacked() else { return };
        machine.environment.push("ETCD_DATA_DIR=/var/lib/restored".to_owned());
        machine.ctl(0, &format!("snapshot restore {source} --yes")).expect("restored");

        machine.start_typed(0, "");
        until("it serves", || machine.ctl(0, "get lamp").is_ok());
        assert_eq!(keys(&machine.ctl(0, "get a z --keys-only").expect("read")), expected, "{source}");
        assert_eq!(machine.ctl(0, "role list").expect("listed"), "reader\n", "{source}");
        machine.ctl(0, "--endpoints=http://127.0.0.1:2379 get lamp").expect_err("it needs a certificate");
    }
}
