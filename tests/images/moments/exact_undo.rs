//! An undo does exactly what was listed or named, or says that it does not.
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;
use serde_json::{Value, json};

use super::undo::on;
use super::{Desk, last_command, object, says};

fn with_namespaces(desk: &Desk, names: &[&str]) {
    for name in ["kube-system"].iter().chain(names) {
        desk.put(&format!("/registry/namespaces/{name}"), object(name));
    }
}

fn owned_by(uid: &str) -> String {
    json!({ "metadata": { "uid": format!("of {uid}"), "ownerReferences": [{ "uid": uid }] } }).to_string()
}

/// Deletes keys one by one, without a pause.
fn delete_each(desk: &Desk, keys: &[&str]) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let wire = runtime.block_on(Wire::connect(&desk.endpoint));
    for key in keys {
        let request = bramble_proto::etcdserverpb::DeleteRangeRequest {
            key: key.to_string().into(),
            ..Default::default()
        };
        runtime.block_on(wire.kv().delete_range(request)).expect("deleted");
    }
}

#[test]
fn a_listed_action_stays_what_it_was_or_fails() {
    for event in ["nothing", "a restart", "a compaction"] {
        let mut desk = Desk::new();
        let setup = Setup::bramble().data_dir(&desk.path("a"));
        let mut server = setup.clone().start();
        desk.endpoint.clone_from(&server.url);
        desk.run("for key in access/guest app/1 app/2 app/3; do bramblectl put $key v; done");
        let first = desk.revision() + 1;
        delete_each(&desk, &["app/1", "access/guest", "app/2", "app/3"]);
        let listed = desk.run("bramblectl undo -o json | jq -r '.actions[] | select(.deleted == 3).action'");

        if event == "a restart" {
            drop(server);
            server = setup.start();
            desk.endpoint.clone_from(&server.url);
        }
        if event == "a compaction" {
            desk.run(&format!("bramblectl compaction {}", first + 1));
            says(&desk.refusal(&format!("bramblectl undo --yes {listed}")), "no longer names the changes");
            says(&desk.refusal(&format!("bramblectl undo --yes {first}-{}", first + 3)), "are compacted");
            assert_eq!(desk.state(), "");
            desk.run(&format!("bramblectl undo --yes {}-{}", first + 2, first + 3));
            assert_eq!(desk.state(), "app/2 v app/3 v");
        } else {
            desk.run(&format!("bramblectl undo --yes {listed}"));
            assert_eq!(desk.state(), "app/1 v app/2 v app/3 v", "{event}");
            desk.run(&format!("bramblectl undo --yes {first}-{}", first + 3));
            assert_eq!(desk.value("access/guest"), "v", "a typed range has all that is in it");
        }
    }
}

#[test]
fn a_time_from_the_list_is_before_that_slip() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    desk.run("bramblectl put mode good; sleep 2.1; bramblectl put mode bad");
    let time = desk.run("bramblectl undo | awk 'NR == 2 { print $2 }'");

    desk.run(&format!("bramblectl put mode worse; bramblectl undo mode --yes --at {time}"));
    assert_eq!(desk.value("mode"), "good");
}

#[test]
fn the_list_for_a_namespace_names_only_its_part_of_an_action() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["ann", "bob"]);
    let keys = ["/registry/secrets/ann/a", "/registry/secrets/bob/a"];
    keys.iter().for_each(|key| desk.put(key, object(key)));
    desk.run("bramblectl del /registry/secrets/ --prefix");

    desk.run("$(bramblectl undo -n ann -o json | jq -r '.actions[0].command | ltrimstr(\"sudo \")') --yes");
    assert_eq!(keys.map(|key| desk.value(key)), [object(keys[0]), String::new()]);
}

#[test]
fn a_name_brings_back_what_went_with_the_object_or_names_it() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["a", "b", "c", "d"]);
    desk.put("/registry/secrets/kube-system/other", "k8s:enc:aescbc:v1:key:x");
    let token = json!({ "kind": "Secret", "metadata": { "annotations": { "kubernetes.io/service-account.uid": "c" } } });

    // The namespace, the object and its name, the other one and its value, and whether the name selects that.
    for (home, resource, name, other, value, is_included) in [
        ("a", "services/specs", "svc/x", "services/endpoints", object("endpoints"), true),
        ("b", "configmaps", "cm/x", "secrets", owned_by("b"), true),
        ("c", "serviceaccounts", "sa/x", "secrets", token.to_string(), true),
        ("d", "configmaps", "cm/x", "secrets", "k8s:enc:aescbc:v1:key:y".to_owned(), false),
    ] {
        let [key, other] = [resource, other].map(|resource| format!("/registry/{resource}/{home}/x"));
        desk.put(&key, object(home));
        desk.put(&other, &value);
        desk.run(&format!("bramblectl del {key}; sleep 2.1; bramblectl del {other}"));

        let undone = desk.try_run(&format!("bramblectl undo {name} -n {home} --yes"));
        assert_eq!(undone.is_ok(), is_included, "{undone:?}");
        if let Err(report) = undone {
            desk.run(&format!("{} --yes", last_command(&report)));
        }
        assert_eq!([desk.value(&key), desk.value(&other)], [object(home), value]);
    }
}

#[test]
fn the_undo_of_a_deletion_only_creates_and_finishes_its_work() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    let [account, secret] = ["/registry/serviceaccounts/shop/default", "/registry/secrets/shop/login"];
    [account, secret].iter().for_each(|key| desk.put(key, object(key)));
    let undo = desk.slip("bramblectl del /registry/se --prefix") + " --yes";

    desk.put(account, object("new"));
    for _ in ["at first", "after the garbage collector"] {
        says(&desk.refusal(&undo), "those too\n  serviceaccount/default in shop");
        assert_eq!([desk.value(account), desk.value(secret)], [object("new"), object(secret)]);
        desk.run(&format!("bramblectl del {secret}"));
    }

    desk.run(&format!("{undo} --overwrite"));
    let edited = json!({ "metadata": { "uid": secret }, "data": "later" }).to_string();
    desk.put(secret, &edited);
    says(&desk.run(&format!("{undo} --overwrite")), "nothing to write");
    assert_eq!([desk.value(account), desk.value(secret)], [object(account), edited]);
}

#[test]
fn no_live_write_harms_the_rest_of_the_cluster() {
    let node =
        |uid: &str| json!({ "metadata": { "uid": uid }, "spec": { "podCIDR": "10.42.0.0/24" } }).to_string();
    let claim = |uid: &str| {
        let results = json!([{ "driver": "gpu", "pool": "pi1", "device": "0" }]);
        json!({ "metadata": { "uid": uid }, "status": { "allocation": { "devices": { "results": results } } } }).to_string()
    };
    let encrypted =
        |minute: u8| format!("k8s:enc:aescbc:v1:aescbckey-2027-01-08T10:{minute}:00Z:0123456789abcdef");
    let record = json!({ "metadata": { "namespace": "shop", "labels": { "owner": "helm", "name": "a", "status": "pending-upgrade" } } });

    // The key and its value, the value of its neighbour, and why it is not written.
    for (key, value, neighbour, reason) in [
        ("/registry/minions/a", node("a"), node("b"), "pod network 10.42.0.0/24 now belongs to node/a2"),
        ("/registry/resourceclaims/shop/a", claim("a"), claim("b"), "device gpu/pi1/0 now belongs to"),
        (
            "/registry/secrets/shop/a",
            encrypted(15),
            encrypted(40),
            "is encrypted with aescbc:v1:aescbckey-2027-01-08T10:15:00Z,",
        ),
        ("/registry/secrets/shop/record", record.to_string(), object("b"), "Helm was in the middle"),
        ("/bootstrap/0123456789ab", "CAs".to_owned(), object("b"), "k3s keeps its CAs"),
    ] {
        let server = Setup::bramble().in_memory().start();
        let desk = on(&server);
        with_namespaces(&desk, &["shop"]);
        desk.put(key, &value);
        desk.run(&format!("bramblectl snapshot save image; bramblectl del {key}"));
        desk.put(&format!("{key}2"), neighbour);

        for command in ["undo --yes".to_owned(), "snapshot restore image --live".to_owned()] {
            says(&desk.refusal(&format!("bramblectl {command} --exact-key {key} --overwrite")), reason);
            assert_eq!(desk.value(key), "");
        }
    }
}

#[test]
fn a_whole_old_version_keeps_the_status_and_a_cancelled_deletion_loses_no_edit() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    let key = "/registry/cronjobs/shop/bill";
    let version = |spec: &str, status: u8| json!({ "apiVersion": "batch/v1", "metadata": { "uid": "u" }, "spec": spec, "status": status });
    let stored = || serde_json::from_str::<Value>(&desk.value(key)).expect("JSON");
    desk.put(key, version("good", 1).to_string());
    desk.run("bramblectl snapshot save image");

    desk.put(key, version("bad", 1).to_string());
    let undo = desk.slip("true");
    for command in [format!("{undo} --yes"), "bramblectl snapshot restore image --live -n shop".to_owned()] {
        desk.put(key, version("bad", 2).to_string());
        desk.run(&format!("{command} --overwrite"));
        assert_eq!(stored(), version("good", 2));
    }

    let mut terminating = stored();
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    desk.put(key, terminating.to_string());
    terminating["spec"] = "later".into();
    desk.put(key, terminating.to_string());
    let last = desk.revision() - 1;
    for command in
        [format!("undo {last} --yes"), "snapshot restore image --live -n shop --only-missing".to_owned()]
    {
        desk.put(key, terminating.to_string());
        desk.run(&format!("bramblectl {command}"));
        assert_eq!(stored(), version("later", 2));
    }
}

#[test]
fn a_range_takes_back_an_edit_with_the_deletion_or_says_that_it_remains() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    let key = "/registry/jobs/shop/bill";
    let version = |spec: &str, status: &str| {
        json!({ "apiVersion": "batch/v1", "metadata": { "uid": "u" }, "spec": spec, "status": status })
            .to_string()
    };
    desk.put(key, version("good", "running"));
    let edit = desk.revision() + 1;
    for status in ["running", "finished"] {
        desk.put(key, version("bad", status));
    }
    desk.run(&format!("bramblectl del {key}"));
    let deletion = desk.revision();

    desk.run(&format!("bramblectl undo {edit}-{deletion} --yes"));
    assert_eq!(desk.value(key), version("good", "finished"));

    desk.put(key, version("bad", "finished"));
    let undo = format!(
        "PATH=/nonexistent {} undo {edit}-{deletion} --yes",
        bramble_tests::tools::bramblectl().display()
    );
    says(&desk.refusal(&undo), "kubectl patch jobs.v1.batch/bill");
}

#[test]
fn a_time_neither_edits_nor_revives_what_an_operator_has_created_since() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    desk.put("/registry/configmaps/shop/a", object("a"));
    let time = desk.run("sleep 1.1; date +%T");

    let owned = |data: &str| {
        let metadata = json!({ "uid": "s", "ownerReferences": [{ "uid": "shop" }], "managedFields": [{ "manager": "operator" }] });
        json!({ "metadata": metadata, "data": data }).to_string()
    };
    for name in ["filled", "temporary"] {
        ["", "password"]
            .iter()
            .for_each(|data| desk.put(&format!("/registry/secrets/shop/{name}"), owned(data)));
    }
    desk.run("bramblectl del /registry/secrets/shop/temporary; bramblectl del /registry/configmaps/shop/a");

    says(&desk.run(&format!("bramblectl undo -n shop --yes --at {time}")), "1 key written");
    assert_eq!(desk.value("/registry/secrets/shop/filled"), owned("password"));
}

#[test]
fn a_deletion_whose_end_is_compacted_is_no_success() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    desk.put("/registry/secrets/shop/a", object("a"));
    let terminating = json!({ "metadata": { "uid": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    desk.put("/registry/namespaces/shop", terminating.to_string());
    desk.run("bramblectl snapshot save $URL; bramblectl del /registry/secrets/shop/a; bramblectl put other 1; bramblectl put other 2");
    desk.run(&format!("bramblectl compaction {}", desk.revision()));

    let report = desk.refusal("bramblectl undo ns/shop --from $URL --yes");
    says(&report, "in no backup\n  secret/a in shop");
    desk.run(last_command(&report));
    assert_eq!(desk.value("/registry/secrets/shop/a"), object("a"));
}

#[test]
fn an_encrypted_object_may_come_back_terminating_and_the_undo_says_so() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    let key = "/registry/secrets/shop/a";
    for (key, state) in [("/registry/secrets/shop/other", "whole"), (key, "whole"), (key, "terminating")] {
        desk.put(key, format!("k8s:enc:aescbc:v1:key:{state}"));
    }

    let report = desk.refusal(&format!("bramblectl del {key}; bramblectl undo secret/a -n shop --yes"));
    desk.run(&format!("{} --yes", last_command(&report)));
    assert_eq!(desk.value(key), "k8s:enc:aescbc:v1:key:whole");
}

#[test]
fn history_has_the_edit_that_is_not_saved_yet() {
    let mut desk = Desk::new();
    let _server = desk.start("a", super::RARELY);
    desk.run("bramblectl put lamp good; bramblectl snapshot save $URL; bramblectl put lamp bad");

    for source in ["$URL", ""] {
        says(
            &desk.run(&format!("bramblectl history {source} lamp")),
            "version 1, 4 bytes\n3\tversion 2, 3 bytes\n",
        );
    }
}

#[test]
fn renewals_of_leases_take_no_memory() {
    let server = Setup::bramble().in_memory().start();
    let desk = on(&server);
    with_namespaces(&desk, &["shop"]);
    desk.put("/registry/configmaps/shop/a", object("a"));
    desk.run("bramblectl del /registry/configmaps/shop/a");

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let wire = runtime.block_on(Wire::connect(&server.url));
    let renewal = |turn: usize, number: usize| {
        let value =
            json!({ "kind": "Lease", "metadata": { "uid": "u".repeat(2000) }, "spec": turn }).to_string();
        let key = format!("/registry/leases/kube-system/{number}").into();
        RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key,
                value: value.into(),
                ..PutRequest::default()
            })),
        }
    };
    for turn in 0..300 {
        let request = TxnRequest {
            success: (0..100).map(|number| renewal(turn, number)).collect(),
            ..TxnRequest::default()
        };
        runtime.block_on(wire.kv().txn(request)).expect("written");
    }

    // The renewals have 60 MB, and as much again for their previous versions.
    let limits = "ulimit -d 50000; ulimit -f 5000";
    says(&desk.run(&format!("{limits}; bramblectl undo cm/a -n shop --dry-run")), "bring back");
}
