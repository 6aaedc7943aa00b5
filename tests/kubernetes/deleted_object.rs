//! Follows the manual with a real API server on etcd: gets a deleted ConfigMap back, and then restores the whole etcd.
use bramble_tests::etcd::Etcd;
use bramble_tests::tools;
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::terminal::{Printed, RECIPIENT, Terminal, compact};

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

/// Returns the first command in the manual's section on deleted objects that has this word, with the test's URL and key.
fn from_manual(word: &str) -> String {
    let manual =
        std::fs::read_to_string(tools::workspace().join("tools/docs/etcd-backups.md")).expect("the manual");
    let (_, section) = manual.split_once("## Get a deleted object back").expect("the section");

    let mut commands = section.lines().filter_map(|line| line.strip_prefix("sudo "));
    let command = commands.find(|line| line.contains(word)).expect("the command");
    command.replace("s3://my-bucket/etcd", "$URL").replace("age1…", RECIPIENT)
}

fn create(plane: &mut ControlPlane, name: &str) -> Value {
    let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "of": name } });
    plane.apply(&format!("{MAPS}/{name}"), &map)
}

fn delete(plane: &mut ControlPlane, name: &str) {
    plane.until("it is deleted", |plane| plane.call(&format!("{MAPS}/{name}"), &["-X", "DELETE"]));
}

/// Waits until the API server's cache, which a watch keeps up to date, has exactly this ConfigMap. Returns the list's
/// revision.
fn has_only(plane: &mut ControlPlane, expected: &Value) -> i64 {
    let list = plane.until("the ConfigMap is the only one", |plane| {
        let list = plane.call(&format!("{MAPS}?resourceVersion=0"), &[])?;
        let items = list["items"].as_array()?;
        (items.len() == 1 && items[0]["metadata"]["uid"] == expected["metadata"]["uid"]).then_some(list)
    });

    let read = plane.until("it is read from etcd", |plane| plane.call(&format!("{MAPS}/app"), &[]));
    assert_eq!(read["metadata"]["uid"], expected["metadata"]["uid"]);
    assert_eq!(read["data"], json!({ "of": "app" }));
    list["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).expect("a revision")
}

/// Replaces the data of all members, by the commands that a save has printed.
fn restore_etcd(etcd: &mut Etcd, terminal: &Terminal, saved: &Printed) {
    let members = etcd.cluster.members.len();
    let steps = terminal.run(&saved.command().replace("KEY_FILE", "key.txt"));
    let commands = steps.commands();
    assert_eq!(commands.len(), members, "{steps:?}");

    (0..members).for_each(|at| etcd.cluster.wipe(at));
    for (at, command) in commands.iter().enumerate() {
        terminal.run(&command.replace(" DIR", &format!(" {}", etcd.cluster.dir(at).display())));
    }

    (0..members).for_each(|at| etcd.cluster.restart(at));
    etcd.cluster.wait_all();
}

#[test]
fn a_deleted_config_map_comes_back_from_encrypted_backups_and_then_the_whole_etcd() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let Some(mut etcd) = Etcd::start(3) else { return };
    let Some(mut terminal) = Terminal::new() else { return };

    // The manual's commands have no connection flags. `one_key.rs` runs them on a kubeadm node.
    let endpoints = etcd.endpoints().join(",");
    let authority = etcd.certs.authority.display().to_string();
    let cert = etcd.certs.client_cert.display().to_string();
    let key = etcd.certs.client_key.display().to_string();
    let flags = format!("--etcd-cafile={authority} --etcd-certfile={cert} --etcd-keyfile={key}");
    let plane = &mut ControlPlane::api_server(&program, &endpoints, &flags);
    terminal.variables.extend([
        ("ETCDCTL_ENDPOINTS", endpoints),
        ("ETCDCTL_CACERT", authority),
        ("ETCDCTL_CERT", cert),
        ("ETCDCTL_KEY", key),
    ]);

    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } });
    plane.apply("/api/v1/namespaces/shop", &namespace);
    let app = create(plane, "app");
    create(plane, "app-old");
    let save = from_manual("snapshot save");
    terminal.run(&save);

    delete(plane, "app");
    delete(plane, "app-old");
    compact(&etcd);
    terminal.run(&save);

    let found = terminal.run(&from_manual("history"));
    found.says("Searching backup 2 of 2");
    terminal.run(found.command()).says("1 key written");
    has_only(plane, &app);

    // The API server runs on, so only the revision bump can make it drop what it has cached since the backup.
    let saved = terminal.run(&save);
    delete(plane, "app");
    create(plane, "later");
    restore_etcd(&mut etcd, &terminal, &saved);
    assert!(has_only(plane, &app) > 1_000_000_000);
    create(plane, "afterwards");
}
