//! A restored member refuses every caller that its original has refused.
use std::fs;
use std::path::Path;

use bramble_tests::cluster::Cluster;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::plain_backups::RECIPIENT;
use crate::service_settings::{RESTORE, with_service};

/// Does what systemd does.
const START: &str = r#"set -a; ETCD_DATA_DIR=/var/lib/bramble; . /etc/default/bramble; exec /var/lib/bin/bramble $BRAMBLE_OPTIONS"#;
const LOCAL: &str = "--endpoints=http://127.0.0.1:2379";
const REMOTE: &str = "--endpoints=http://10.77.0.1:2379";
const TLS: &str = "--endpoints=https://10.77.0.1:2379 --cacert=/var/lib/pki/ca.crt";
const OWN_CERTIFICATES: &str = "ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
ETCD_ADVERTISE_CLIENT_URLS=https://10.77.0.1:2379
ETCD_CERT_FILE=/var/lib/pki/server.pem
ETCD_KEY_FILE=/var/lib/pki/server.pem
ETCD_TRUSTED_CA_FILE=/var/lib/pki/ca.crt
ETCD_CLIENT_CERT_ALLOWED_CN=app
";

/// A way to guard a store.
struct Guard {
    settings: &'static str,
    /// The flags of the client that is served.
    honest: String,
    /// What it does before the backup.
    setup: &'static [&'static str],
    refused: Vec<String>,
}

fn with_certificate(name: &str) -> String {
    format!("{TLS} --cert=/var/lib/pki/{name}.pem --key=/var/lib/pki/{name}.pem")
}

fn write_certificates(dir: &Path) {
    let key = || KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, key()).expect("a CA");

    fs::create_dir(dir).expect("a directory");
    fs::write(dir.join("ca.crt"), ca.pem()).expect("written");
    for name in ["server", "app", "stranger"] {
        let mut params = CertificateParams::new(["10.77.0.1".to_owned()]).expect("an address");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = key();
        let pem = params.signed_by(&key, &ca).expect("signed").pem() + &key.serialize_pem();
        fs::write(dir.join(format!("{name}.pem")), pem).expect("written");
    }
}

fn start_service(machine: &mut Cluster) {
    machine.kill(0);
    let mut service = machine.command(0, Path::new("sh"), "-c");
    machine.members[0].start_typed(service.arg(START));
}

/// Returns the machine with a new card, and its backup.
fn after_loss(guard: &Guard) -> Option<Cluster> {
    after_loss_with(guard, "")
}

/// Like [`after_loss`], with flags for the save.
fn after_loss_with(guard: &Guard, flags: &str) -> Option<Cluster> {
    let mut machine = with_service(guard.settings)?;
    write_certificates(&machine.home(0).join("lib/pki"));
    fs::write(machine.home(0).join("etc/hosts"), "").expect("a mount point");
    machine.set_hosts("10.77.0.1 pi.private\n");
    start_service(&mut machine);

    retry("the original", || machine.ctl(0, &format!("{} put lamp on", guard.honest)));
    for words in guard.setup {
        machine.ctl(0, &format!("{} {words}", guard.honest)).expect("done");
    }
    assert_refuses(&machine, guard);
    machine
        .ctl(0, &format!("{} snapshot save file:///var/lib/backups {flags}", guard.honest))
        .expect("saved");

    machine.kill(0);
    fs::remove_dir_all(machine.home(0).join("lib/bramble")).expect("removed");
    fs::write(machine.home(0).join("etc/default/bramble"), "").expect("emptied");
    Some(machine)
}

fn assert_refuses(machine: &Cluster, guard: &Guard) {
    for caller in &guard.refused {
        let read = machine.ctl(0, &format!("{caller} --command-timeout=1s get lamp"));
        assert!(read.is_err(), "{caller} is served with {}", guard.settings);
    }
}

fn survives_a_restore(guard: &Guard) {
    let Some(mut machine) = after_loss(guard) else { return };
    machine.ctl(0, RESTORE).expect("restored");
    assert_starts_guarded(&mut machine, guard);
}

fn assert_starts_guarded(machine: &mut Cluster, guard: &Guard) {
    start_service(machine);

    let read = format!("{} get lamp --print-value-only", guard.honest);
    assert_eq!(retry("the restored member", || machine.ctl(0, &read)), "on\n");
    assert_refuses(machine, guard);
}

fn own_certificates() -> Guard {
    let refused = vec![LOCAL.to_owned(), TLS.to_owned(), with_certificate("stranger")];
    Guard { settings: OWN_CERTIFICATES, honest: with_certificate("app"), setup: &[], refused }
}

#[test]
fn deleting_the_roster_of_an_encrypted_backup_removes_no_guard() {
    let guard = own_certificates();
    let Some(mut machine) = after_loss_with(&guard, &format!("--encrypt-to={RECIPIENT}")) else { return };
    machine.run(0, Path::new("find"), "/var/lib/backups -name roster-* -delete").expect("deleted");
    let key = tools::workspace().join("tools/tests/golden/repository.key");
    fs::copy(key, machine.home(0).join("lib/key")).expect("copied");

    let printed = machine.ctl(0, &format!("{RESTORE} --identity /var/lib/key")).expect("restored");
    assert!(printed.contains("The list from the time of the backup is used"), "{printed}");
    assert_starts_guarded(&mut machine, &guard);
}

#[test]
fn each_kind_of_guard_comes_back_with_its_listener() {
    let guard = |settings, honest: &str, refused: &[&str]| Guard {
        settings,
        honest: honest.to_owned(),
        setup: &[],
        refused: refused.iter().map(|flags| (*flags).to_owned()).collect(),
    };
    let as_root = "--cacert=/var/lib/bramble/fixtures/pki/ca.crt --cert=/var/lib/bramble/fixtures/pki/admin.pem \
                   --key=/var/lib/bramble/fixtures/pki/admin.pem --insecure-skip-tls-verify";

    let guards = [
        guard(
            "ETCD_LISTEN_CLIENT_URLS=unix:///var/lib/socket\nETCD_ADVERTISE_CLIENT_URLS=unix:///var/lib/socket\n",
            "--endpoints=unix:///var/lib/socket",
            &[LOCAL, REMOTE],
        ),
        guard(
            "ETCD_LISTEN_CLIENT_URLS=http://10.77.0.1:2379\nETCD_ADVERTISE_CLIENT_URLS=http://pi.private:2379\n",
            REMOTE,
            &[LOCAL],
        ),
        // A proxy answers at the advertised address.
        guard(
            "ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379\nETCD_ADVERTISE_CLIENT_URLS=http://10.77.0.1:2379\n",
            LOCAL,
            &[REMOTE],
        ),
        own_certificates(),
        guard(
            "BRAMBLE_OPTIONS='init --listen-client-urls=https://10.77.0.1:2379'\n",
            &format!("--endpoints=https://10.77.0.1:2379 {as_root}"),
            &[LOCAL, REMOTE, &format!("--endpoints=https://127.0.0.1:2379 {as_root}")],
        ),
        Guard {
            setup: &["user add root:secret", "user grant-role root root", "auth enable"],
            ..guard("ETCD_BCRYPT_COST=4\n", &format!("{LOCAL} --user=root:secret"), &[LOCAL, REMOTE])
        },
    ];

    std::thread::scope(|scope| {
        for guard in &guards {
            scope.spawn(|| survives_a_restore(guard));
        }
    });
}

#[test]
fn without_its_guards_a_restored_member_does_not_start() {
    let Some(mut machine) = after_loss(&own_certificates()) else { return };
    let refuses = |machine: &mut Cluster, why: &str| {
        until(why, || machine.members[0].has_ended());
        assert!(machine.log(0).contains(why), "{}", machine.log(0));
    };

    machine.ctl(0, &format!("{RESTORE} --data-dir other")).expect("restored");
    machine.start_typed(0, "--data-dir=other");
    refuses(&mut machine, "--trusted-ca-file=/var/lib/pki/ca.crt");

    let server_only = "--listen-client-urls=https://0.0.0.0:2379 --advertise-client-urls=https://10.77.0.1:2379 \
                       --cert-file=/var/lib/pki/server.pem --key-file=/var/lib/pki/server.pem";
    machine.start_typed(0, &format!("--data-dir=other {server_only}"));
    refuses(&mut machine, "checked its clients with --trusted-ca-file");

    fs::remove_file(machine.home(0).join("lib/pki/ca.crt")).expect("removed");
    let printed = machine.ctl(0, RESTORE).expect("restored");
    assert!(printed.contains("until you have put back /var/lib/pki/ca.crt"), "{printed}");
    start_service(&mut machine);
    refuses(&mut machine, "/var/lib/pki/ca.crt");
}
