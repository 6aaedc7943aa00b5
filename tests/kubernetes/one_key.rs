//! Finds one key in the backups of an etcd, and restores it. The objects are JSON in kube-apiserver's layout;
//! `deleted_object.rs` has a real API server.
use bramble_tests::certs::Certs;
use bramble_tests::etcd::Etcd;
use bramble_tests::isolated::isolated;
use bramble_tests::process::Setup;
use bramble_tests::{child, tools};
use serde_json::{Value, json};

use crate::terminal::{RECIPIENT, Terminal, compact};

const SAVE: &str = "bramblectl $ETCD snapshot save $URL";
const RESTORE: &str = "bramblectl $ETCD snapshot restore $URL --live";

fn start() -> Option<(Etcd, Terminal)> {
    let etcd = Etcd::start(1)?;
    let terminal = Terminal::of(&etcd)?;
    Some((etcd, terminal))
}

fn value(etcd: &Etcd, key: &str) -> String {
    etcd.ask(&["get", key, "--print-value-only"]).trim_end().to_owned()
}

fn put_object(etcd: &Etcd, key: &str, object: &Value) {
    etcd.ask(&["put", &format!("/registry/{key}"), &object.to_string()]);
}

fn object(uid: &str) -> Value {
    json!({ "metadata": { "uid": uid } })
}

fn owned_by(owner: &str) -> Value {
    json!({ "metadata": { "uid": format!("of {owner}"), "ownerReferences": [{ "name": owner, "uid": owner }] } })
}

fn terminating(uid: &str) -> Value {
    json!({ "metadata": { "uid": uid, "deletionTimestamp": "2026-01-01T00:00:00Z" } })
}

#[test]
fn history_goes_back_to_the_last_version_and_its_command_restores_only_that_key() {
    let Some((etcd, terminal)) = start() else { return };
    let save = format!("{SAVE} --encrypt-to {RECIPIENT}");
    for version in ["first", "last"] {
        etcd.ask(&["put", "my app", version]);
        etcd.ask(&["put", "my app-old", version]);
        terminal.run(&save);
    }
    etcd.ask(&["del", "my app", "--prefix"]);
    compact(&etcd);
    terminal.run(&save);

    let history = "bramblectl $ETCD history $URL --identity key.txt";
    let found = terminal.run(&format!("{history} 'my app'"));
    assert_eq!(found.stdout, "2\tversion 1, 5 bytes\n4\tversion 2, 4 bytes\n");
    found.says("Searching backup 2 of 3");
    found.says("(revision 5). To restore it");
    assert!(!found.stderr.contains("3 of 3"), "{found:?}");

    terminal.run(&format!("{} --dry-run", found.command())).says("+ my app\n");
    assert_eq!(value(&etcd, "my app"), "");
    terminal.run(found.command());
    assert_eq!([value(&etcd, "my app"), value(&etcd, "my app-old")], ["last", ""]);
    terminal.run(found.command()).says("1 unchanged");

    let earlier = terminal.run(&format!("{history} 'my app' --revision 3"));
    terminal.run(earlier.command());
    assert_eq!(value(&etcd, "my app"), "first");

    terminal.run(&format!("{history} 'my app' -o json")).says(r#""revision":5}"#);
    terminal.fail(&format!("{history} my")).says("not found in any revision of 3 backups");
    let without_key = terminal.fail("bramblectl history $URL my");
    without_key.says("--identity");
    assert!(!without_key.stderr.contains("2 of 3"), "{without_key:?}");
}

#[test]
fn history_finds_a_version_that_was_deleted_before_any_backup() {
    let Some((etcd, mut terminal)) = start() else { return };
    terminal.variables.push(("BRAMBLE_BACKUP_PASSPHRASE", "sesame".into()));
    let key = "/registry/configmaps/shop/app";
    for name in ["kube-system", "shop"] {
        put_object(&etcd, &format!("namespaces/{name}"), &object(name));
    }

    put_object(&etcd, "configmaps/shop/app", &object("app"));
    put_object(&etcd, "configmaps/shop/app", &terminating("app"));
    etcd.ask(&["del", key]);
    for _ in 0..2 {
        terminal.run(&format!("{SAVE} --encrypt-to passphrase"));
        compact(&etcd);
    }

    terminal.fail(&format!("{RESTORE} --exact-key {key} --at now")).says("the backup has no key");
    terminal.run(&format!("{RESTORE} --exact-key {key}")).says("as it was before its deletion");
    assert_eq!(value(&etcd, key), object("app").to_string());

    etcd.ask(&["del", key]);
    let found = terminal.run(&format!("bramblectl $ETCD history $URL {key}"));
    terminal.run(&format!("{} --yes", found.command()));
    assert_eq!(value(&etcd, key), object("app").to_string());
}

#[test]
fn history_suggests_the_keys_that_kubernetes_really_uses() {
    let Some((etcd, terminal)) = start() else { return };
    let cases = [
        ("services/shop/web", "services/specs/shop/web"),
        ("ingresses/shop/door", "ingress/shop/door"),
        ("widgets/shop/blue", "example.com/widgets/shop/blue"),
        ("nodes/pi1", "minions/pi1"),
    ];
    for (_, stored) in cases {
        put_object(&etcd, stored, &object(stored));
    }
    put_object(&etcd, "services/specs/workshop/web", &object("other"));
    terminal.run(&format!("{SAVE}; bramblectl $ETCD snapshot save a.db; etcdctl $ETCD del --prefix /"));
    compact(&etcd);
    terminal.run(SAVE);

    for source in ["$URL", "a.db"] {
        for (typed, stored) in cases {
            let error = terminal.fail(&format!("bramblectl history {source} /registry/{typed}")).stderr;
            assert!(error.ends_with(&format!("one of them:\n  /registry/{stored}\n")), "{error}");
        }
    }
}

#[test]
fn history_leads_to_the_versions_before_a_bad_edit() {
    let Some((etcd, terminal)) = start() else { return };
    for version in ["oldest", "good", "mistake", "mistake"] {
        etcd.ask(&["put", "app", version]);
        compact(&etcd);
        terminal.run(SAVE);
    }

    let history = "bramblectl $ETCD history $URL app";
    let found = terminal.run(history);
    terminal.run(&format!("{} --yes", found.command()));
    assert_eq!(value(&etcd, "app"), "good");

    let (_, older) = found.stderr.split_once("repeat this command with").expect("the flags");
    terminal.run(&format!("{history} --values {older}")).says("oldest");
}

#[test]
fn history_leads_to_the_version_before_an_edit_that_precedes_the_first_backup() {
    let Some((etcd, terminal)) = start() else { return };
    for version in ["good", "mistake"] {
        etcd.ask(&["put", "app", version]);
    }
    terminal.run(SAVE);

    let found = terminal.run("bramblectl $ETCD history $URL app");
    let (_, command) = found.stderr.split_once("The version before it").expect("the advice");
    terminal.run(&format!("{} --yes", command.lines().nth(1).expect("a command")));
    assert_eq!(value(&etcd, "app"), "good");
}

#[test]
fn history_restores_a_namespace_with_its_objects_from_the_snapshots_of_k3s() {
    let Some((etcd, terminal)) = start() else { return };
    for key in ["namespaces/kube-system", "namespaces/shop", "configmaps/shop/app"] {
        put_object(&etcd, key, &object(key));
    }
    terminal.run(
        "mkdir folder; etcdctl $ETCD snapshot save folder/on-demand-pi1-1798600000; touch -d 2026-01-01 folder/*
         etcdctl $ETCD del /registry/configmaps/shop/app; etcdctl $ETCD del /registry/namespaces/shop
         etcdctl $ETCD snapshot save folder/etcd-snapshot-pi1-1798700000",
    );

    let found = terminal.run("bramblectl $ETCD history folder /registry/namespaces/shop");
    terminal.run(&format!("{} --yes", found.command()));
    assert_eq!(value(&etcd, "/registry/configmaps/shop/app"), object("configmaps/shop/app").to_string());
}

#[test]
fn history_reads_a_shared_piece_once_and_needs_no_temporary_file() {
    let Some((_etcd, terminal)) = start() else { return };
    terminal
        .run("for key in a b c d; do head -c 750000 /dev/urandom | base64 | etcdctl $ETCD put $key; done");
    terminal.run(&format!("for value in 1 2 3 4; do etcdctl $ETCD put e $value; {SAVE}; done"));

    // A shell's counters include those of the children that it has waited for.
    let searched = terminal
        .run("! TMPDIR=/nonexistent bramblectl history $URL none; sed -n 's/^rchar: //p' /proc/$$/io");
    searched.says("not found in any revision of 4 backups");
    let read_bytes: u64 = searched.stdout.trim().parse().expect("a number");
    assert!((3_000_000..4_500_000).contains(&read_bytes), "{read_bytes}");
}

#[test]
fn history_skips_a_damaged_backup_and_never_says_that_it_lacks_the_key() {
    let Some((etcd, terminal)) = start() else { return };
    etcd.ask(&["put", "app", "old"]);
    terminal.run(
        "mkdir folder; etcdctl $ETCD snapshot save folder/20260101.db; touch -d 2026-01-01 folder/20260101.db; \
         head -c 9000 folder/20260101.db >folder/20260102.db; etcdctl $ETCD del app",
    );

    let found = terminal.run("bramblectl $ETCD history folder app");
    found.says("Warning: skipping this backup");
    terminal.fail("bramblectl cat folder app").says("20260102.db is damaged");
    terminal.run(&format!("{} --yes", found.command()));
    assert_eq!(value(&etcd, "app"), "old");
    terminal.fail("bramblectl history folder other").says("1 of 2 backups could not be searched");
}

#[test]
fn history_does_not_fall_back_to_an_unencrypted_backup() {
    let Some((etcd, terminal)) = start() else { return };
    etcd.ask(&["put", "app", "plain"]);
    terminal.run(SAVE);
    etcd.ask(&["del", "app"]);
    compact(&etcd);
    terminal.run(&format!("{SAVE} --encrypt-to {RECIPIENT}"));

    terminal
        .fail("bramblectl history $URL app --identity key.txt")
        .says("unencrypted backups are not searched");
    terminal.fail("bramblectl history $URL app --revision 2").says("Only the encrypted backups count");
    terminal.run("bramblectl history $URL app --unencrypted").says("version 1");
}

#[test]
fn one_object_gets_the_checks_of_a_namespace() {
    let Some((etcd, terminal)) = start() else { return };
    let service = json!({ "spec": { "clusterIP": "10.96.0.7" } });
    for (key, saved) in [
        ("namespaces/kube-system", object("system")),
        ("namespaces/shop", object("shop")),
        ("namespaces/gone", object("gone")),
        ("configmaps/gone/app", object("homeless")),
        ("configmaps/shop/app", object("app")),
        ("configmaps/shop/app-old", object("app-old")),
        ("configmaps/shop/ending", terminating("ending")),
        ("deployments/shop/web", object("web")),
        ("replicasets/shop/web-1", owned_by("web")),
        ("services/specs/shop/web", service.clone()),
        ("apiextensions.k8s.io/customresourcedefinitions/widgets.example.com", object("crd")),
        ("example.com/widgets/blue", object("blue")),
    ] {
        put_object(&etcd, key, &saved);
    }
    etcd.ask(&["put", "/registry/secrets/shop/password", "k8s:enc:aescbc:v1:retired:x"]);
    terminal.run(SAVE);

    etcd.ask(&["del", "/registry/", "--prefix"]);
    put_object(&etcd, "namespaces/kube-system", &object("system"));
    put_object(&etcd, "namespaces/shop", &terminating("shop"));
    put_object(&etcd, "services/specs/other/web", &service);
    let restore = |key: &str| format!("{RESTORE} --exact-key /registry/{key}");
    let listed = || etcd.ask(&["get", "/registry/", "--prefix", "--keys-only"]);
    terminal.fail(&restore("configmaps/shop/app")).says("namespace shop is terminating");

    put_object(&etcd, "namespaces/shop", &object("shop"));
    let before = listed();
    for (key, reason) in [
        ("configmaps/gone/app", "namespace gone is not in the cluster"),
        ("configmaps/shop/ending", "was already being deleted"),
        ("replicasets/shop/web-1", "the owner is missing"),
        ("services/specs/shop/web", "now belongs to service/web in other"),
        ("example.com/widgets/blue", "no CRD widgets.example.com"),
        ("secrets/shop/password", "aescbc:v1:retired"),
        ("configmaps/shop/ap", "the backup has no key"),
    ] {
        terminal.fail(&restore(key)).says(reason);
    }
    assert_eq!(listed(), before);

    for key in [
        "configmaps/shop/app",
        "deployments/shop/web",
        "replicasets/shop/web-1",
        "secrets/shop/password --force",
    ] {
        terminal.run(&restore(key)).says("1 key written");
    }
    assert_eq!(value(&etcd, "/registry/configmaps/shop/app-old"), "");

    put_object(&etcd, "deployments/shop/web", &object("new"));
    put_object(&etcd, "replicasets/shop/web-2", &owned_by("new"));
    terminal.fail(&restore("deployments/shop/web --overwrite")).says("has a volume or dependents");
    etcd.ask(&["del", "/registry/replicasets/shop/web-2"]);
    terminal.run(&restore("deployments/shop/web --overwrite"));
    assert_eq!(value(&etcd, "/registry/deployments/shop/web"), object("web").to_string());
}

#[test]
fn a_selection_that_restores_nothing_fails() {
    let Some((etcd, terminal)) = start() else { return };
    for key in ["namespaces/kube-system", "namespaces/shop", "configmaps/shop/app", "configmaps/shop/app-old"]
    {
        put_object(&etcd, key, &object(key));
    }
    let granted = etcd.ask(&["lease", "grant", "600"]);
    etcd.ask(&["put", "leader", "me", "--lease", granted.split(' ').nth(1).expect("its ID")]);
    terminal.run(SAVE);
    etcd.ask(&["del", "/registry/configmaps/", "--prefix"]);

    for selection in ["--prefix /registry/configmap/", "--namespace shop --prefix /registry/secrets/"] {
        terminal.fail(&format!("{RESTORE} {selection}")).says("selects no key");
    }
    etcd.ask(&["lease", "revoke", granted.split(' ').nth(1).expect("its ID")]);
    terminal.fail(&format!("{RESTORE} --exact-key leader")).says("its lease has ended");
    terminal.run(&format!("{RESTORE} --prefix /registry/configmaps/shop/app")).says("2 keys written");

    for flags in
        ["--exact-key a --data-dir d --keep-revisions", "--live --prefix a --rev 2", "--data-dir d --force"]
    {
        terminal.run_through(
            child::command("bash"),
            &format!("bramblectl $ETCD snapshot restore $URL {flags}"),
            2,
        );
    }
}

#[test]
fn a_time_may_have_an_offset_or_be_an_age() {
    let Some((_etcd, terminal)) = start() else { return };
    terminal.run("mkdir folder");
    for (number, date) in
        ["2025-06-01T12:00Z", "2025-06-01T13:00Z", "3 hours ago", "1 hour ago"].iter().enumerate()
    {
        let file = format!("folder/$(date -ud '{date}' +%Y%m%dT%H%M%SZ).db");
        terminal.run(&format!("etcdctl $ETCD put number {number}; etcdctl $ETCD snapshot save {file}"));
    }

    let cat = |time: &str| format!("bramblectl cat folder number --at '{time}'");
    for (time, number) in [
        ("2025-06-01T12:59", "0"),
        ("2025-06-01T13:00:00Z", "1"),
        ("2025-06-01T14:59+02:00", "0"),
        ("2025-06-01 18:30:00 +0530", "1"),
        ("2025-06-01T08:00-05", "1"),
        ("2h ago", "2"),
        ("2h", "2"),
        ("30 minutes ago", "3"),
        ("2 days ago", "1"),
    ] {
        assert_eq!(terminal.run(&cat(time)).stdout, number, "{time}");
    }
    for time in ["2 ago", "2", "2025-06-01T14-30", "2025-06-01T14:00+2:00", "2025-06-0é+01"] {
        terminal.run_through(child::command("bash"), &cat(time), 2).says("2h ago");
    }
}

/// The node is a network namespace, and a mount namespace with empty system directories.
#[test]
fn on_a_kubeadm_node_root_needs_no_connection_flags() {
    let (Some(setup), Some(terminal)) = (Setup::plain_etcd(), Terminal::new()) else { return };
    let program = tools::bramblectl();

    isolated(async move || {
        let certs = Certs::make(terminal.dir());
        let on_node = |line: &str, code| {
            let script = format!(
                "for dir in /etc /run /var/lib; do mount -t tmpfs tmpfs $dir; done
                 pki=/etc/kubernetes/pki/etcd
                 install -D -m 644 ca.pem $pki/ca.crt
                 install -m 644 client.pem $pki/healthcheck-client.crt
                 install -m 600 client-key.pem $pki/healthcheck-client.key
                 touch /run/bramblectl
                 mount --bind {} /run/bramblectl
                 unset BRAMBLE_SERVICE
                 {line}",
                program.display()
            );
            let mut shell = child::command("unshare");
            shell.args(["--mount", "bash"]);
            terminal.run_through(shell, &script, code)
        };

        let plain = setup.clone().start_on((2379, 2380));
        assert_eq!(on_node("bramblectl put app 0", 0).stderr, "", "a plain server needs no certificates");
        drop(plain);

        let _etcd = certs.server_flags().into_iter().fold(setup.https(), Setup::arg).start_on((2379, 2380));
        on_node("bramblectl put app 1; bramblectl snapshot save $URL; bramblectl del app", 0)
            .says("Using kubeadm's certificates in /etc/kubernetes/pki/etcd");
        on_node(&format!("{} --yes", on_node("bramblectl history $URL app", 0).command()), 0);
        assert_eq!(on_node("bramblectl get app", 0).stdout, "app\n1\n");

        on_node("cd /; setpriv --reuid 65534 /run/bramblectl get app", 1).says("run the command with sudo");
        let upload = "bramblectl snapshot save - >/run/snapshot; chmod 644 /run/snapshot; chmod 1777 /run; cd /run
                      HOME=/run setpriv --reuid 65534 ./bramblectl snapshot save file:///run/copy --from snapshot";
        on_node(upload, 0);

        let flags = "--cacert ca.pem --cert client.pem --key client-key.pem";
        assert_eq!(on_node(&format!("bramblectl {flags} get app"), 0).stderr, "");
    });
}
