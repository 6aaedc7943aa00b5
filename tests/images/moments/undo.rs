//! `undo` on plain keys, and on objects as JSON. `kubernetes/slips/` has a real control plane.
use bramble_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use bramble_tests::cluster::Cluster;
use bramble_tests::http_get;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wire::Wire;
use serde_json::{Value, json};

use super::{Desk, RARELY, last_command, make_and_delete_shop, object, says};

/// Longer than any pause within an action.
const PAUSE: &str = "sleep 2.1";

pub(super) fn on(server: &Server) -> Desk {
    Desk { endpoint: server.url.clone(), ..Desk::new() }
}

impl Desk {
    /// Returns the listed actions, newest first.
    fn actions(&self) -> Vec<Value> {
        let listed: Value = serde_json::from_str(&self.run("bramblectl undo -o json")).expect("JSON");
        listed["actions"].as_array().expect("a list").clone()
    }

    /// Runs a line, and returns the command that undoes the newest action.
    pub(super) fn slip(&self, line: &str) -> String {
        self.run(line);
        self.actions()[0]["command"].as_str().expect("a command").to_owned()
    }

    pub(super) fn state(&self) -> String {
        self.run("bramblectl get '' --prefix | xargs").trim().to_owned()
    }

    #[track_caller]
    pub(super) fn refusal(&self, line: &str) -> String {
        self.try_run(line).expect_err(line)
    }
}

#[test]
fn an_undo_writes_only_its_keys_and_can_be_repeated_and_undone() {
    for setup in [Some(Setup::bramble()), Setup::plain_etcd()].into_iter().flatten() {
        let server = setup.start();
        let desk = on(&server);
        desk.run("for key in a/1 a/2 a/3 a/4 b; do bramblectl put $key old; done; bramblectl put a/1 good");
        let undo = desk.slip("printf '\\nput a/1 bad\\ndel a/2\\nput a/3 bad\\ndel a/4\\nput a/5 bad\\n\\n\\n' | bramblectl txn");
        desk.run("bramblectl del b; bramblectl put a/3 mine; bramblectl put a/4 mine; bramblectl del a/4");

        let slipped = desk.state();
        says(&desk.refusal(&undo), "add `--yes`");
        says(&desk.refusal(&format!("{undo} --dry-run")), "bring back  a/2\n");
        assert_eq!(desk.state(), slipped);

        let report = desk.refusal(&format!("{undo} --yes"));
        says(&report, "--overwrite takes those too\n  a/3\n  a/4\n");
        assert_eq!(desk.state(), "a/1 good a/2 old a/3 mine a/5 bad");
        says(&desk.refusal(&format!("{undo} --yes")), "nothing to write");

        let overwritten = desk.run(&format!("{undo} --yes --overwrite"));
        assert_eq!(desk.state(), "a/1 good a/2 old a/3 old a/4 old a/5 bad");
        desk.run(report.lines().last().expect("the command that deletes a/5"));

        let (_, rest) = overwritten.split_once("as action ").expect("its revisions");
        desk.run(&format!("bramblectl undo --yes {}", rest.lines().next().expect("a line")));
        assert_eq!(desk.state(), "a/1 good a/2 old a/3 mine a/4 old");
    }
}

#[test]
fn an_action_leaves_out_what_has_happened_between_its_changes() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    make_and_delete_shop(&desk);
    desk.run("bramblectl undo namespace/shop --yes");
    desk.put("/registry/clusterrolebindings/admin", object("admin"));

    let terminating = json!({ "metadata": { "uid": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    let undo = desk.slip(&format!("bramblectl put /registry/namespaces/shop '{terminating}'"));
    desk.run(
        "bramblectl del /registry/clusterrolebindings/admin; bramblectl del /registry/secrets/shop/password",
    );
    let grown = desk.actions()[1]["command"].as_str().expect("a command").to_owned();
    says(
        &desk.run(&format!("{grown} --dry-run")),
        "namespace/shop\nbring back              secret/password in shop\nnothing",
    );

    // The listed command still works after the controllers have gone on.
    says(&desk.run(&format!("{undo} --yes")), "cancel the deletion of  namespace/shop");
    assert_eq!(desk.value("/registry/namespaces/shop"), object("shop"));
    assert_eq!(desk.value("/registry/secrets/shop/password"), object("new"));
    assert_eq!(desk.value("/registry/clusterrolebindings/admin"), "");
}

#[test]
fn without_a_question_an_undo_reads_the_cluster_once() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    make_and_delete_shop(&desk);
    let reads = || -> u64 {
        let metrics = http_get::page(server.address(), "/metrics");
        let count = metrics.lines().find_map(|line| line.strip_prefix("etcd_mvcc_range_total "));
        count.expect("the counter").parse().expect("a number")
    };
    let reads_with = |flag: &str| {
        let before = reads();
        desk.run(&format!("bramblectl undo namespace/shop {flag}"));
        reads() - before
    };

    assert_eq!(reads_with("--dry-run"), reads_with("--yes"));
}

#[test]
fn an_object_goes_back_by_its_name_or_to_a_time() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    let web = |image: &str, generation: u8| {
        json!({ "metadata": { "generation": generation }, "spec": image }).to_string()
    };
    for name in ["kube-system", "shop", "blog"] {
        desk.put(&format!("/registry/namespaces/{name}"), object(name));
        desk.put(&format!("/registry/deployments/{name}/web"), web("first", 1));
    }
    let moment = desk.run("sleep 1; date +%T; sleep 1").trim().to_owned();
    for (generation, image) in [(2, "second"), (3, "bad")] {
        for name in ["shop", "blog"] {
            desk.put(&format!("/registry/deployments/{name}/web"), web(image, generation));
        }
    }

    says(&desk.refusal("bramblectl undo deploy/web --yes"), "\n  deployment/web in blog\n");
    says(&desk.refusal("bramblectl undo secret/web -n shop --yes"), "no edit or deletion of secret/web");
    desk.run("bramblectl undo deploy web -n shop --yes");
    let repeated = desk.refusal("bramblectl undo deploy web -n shop --yes");
    assert_eq!(desk.value("/registry/deployments/shop/web"), web("second", 4));
    says(&desk.run(&format!("{} --dry-run", last_command(&repeated))), "revert  deployment/web in shop");

    desk.run(&format!("bramblectl undo -n shop --at {moment} --yes"));
    assert_eq!(desk.value("/registry/deployments/shop/web"), web("first", 5));
    assert_eq!(desk.value("/registry/deployments/blog/web"), web("bad", 3));

    desk.run(&format!("bramblectl compaction {}", desk.revision()));
    says(
        &desk.refusal(&format!("bramblectl undo deploy/web -n blog --at {moment} --yes")),
        "the history begins at",
    );
}

#[test]
fn a_version_that_is_compacted_comes_from_the_backups_or_is_refused() {
    for ships_changes in [true, false] {
        let mut desk = Desk::new();
        let server = if ships_changes { desk.start("a", "200ms") } else { Setup::bramble().start() };
        desk.endpoint.clone_from(&server.url);
        desk.run("bramblectl put lamp older; bramblectl put door older; bramblectl snapshot save $URL");
        desk.run("for value in good bad; do bramblectl put lamp $value; done; bramblectl put door good; bramblectl del door");
        desk.put("last", "1");
        if ships_changes {
            desk.until_saved(&server);
        }
        desk.run(&format!("bramblectl compaction {}", desk.revision()));

        for key in ["lamp", "door"] {
            says(&desk.refusal(&format!("bramblectl undo {key} --yes")), "name them with --from");
            let undone = desk.try_run(&format!("bramblectl undo {key} --yes --from $URL"));
            if ships_changes {
                assert!(undone.is_ok() && desk.value(key) == "good", "{undone:?}");
                continue;
            }

            let refusal = undone.expect_err("no backup has the version");
            says(&refusal, "the version from before is compacted");
            assert_ne!(desk.value(key), "older");
            desk.run(last_command(&refusal));
            assert_eq!(desk.value(key), "older");
        }
    }
}

#[test]
fn objects_are_recognized_in_the_changes_after_an_empty_backup() {
    let mut desk = Desk::new();
    let server = desk.start("a", "200ms");
    make_and_delete_shop(&desk);
    desk.until_saved(&server);
    desk.run(&format!("bramblectl compaction {}", desk.revision()));

    says(&desk.run("bramblectl undo --from $URL"), "deleted namespace shop, with 1 object");
    says(&desk.run("bramblectl undo ns/shop --from $URL --yes"), "2 keys written");
}

#[test]
fn one_of_two_deleted_objects_comes_back_with_its_dependents() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    desk.put("/registry/namespaces/kube-system", object("system"));
    let terminating =
        |uid: &str| json!({ "metadata": { "uid": uid, "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    for name in ["a", "b"] {
        desk.put(&format!("/registry/minions/{name}"), object(name));
        desk.put(
            &format!("/registry/csinodes/{name}"),
            json!({ "metadata": { "ownerReferences": [{ "uid": name }] } }).to_string(),
        );
    }

    let [a, b] = ["a", "b"].map(terminating);
    desk.run(&format!("printf '\\nput /registry/minions/a %s\\nput /registry/minions/b %s\\n\\n\\n' '{:?}' '{:?}' | bramblectl txn", a.to_string(), b.to_string()));
    desk.run("for key in {csinodes,minions}/{a,b}; do bramblectl del /registry/$key; done");
    let report = desk.refusal("bramblectl undo node/a --yes");
    says(&report, "bring back  csinode/a\nbring back  node/a\nThis writes 2 keys");
    says(&report, "deleted by the same action\n  csinode/b\n  node/b\n");
    says(&desk.run(&format!("{} --yes", last_command(&report))), "2 keys written");
}

#[test]
fn the_objects_of_a_second_cluster_need_its_prefix() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    for key in ["/registry/namespaces/kube-system", "/other/namespaces/kube-system", "/other/minions/a"] {
        desk.put(key, object(key));
    }
    desk.run("bramblectl del /other/minions/a");

    says(&desk.run("bramblectl undo"), "add --prefix=/other/");
    for target in ["node/a", "/other/minions/a"] {
        says(&desk.refusal(&format!("bramblectl undo {target} --yes")), "add --prefix=/other/");
    }
    says(&desk.run("bramblectl undo node/a --prefix=/other --yes"), "1 key written");
}

#[test]
fn a_member_that_has_lagged_does_not_date_changes() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let leader = runtime.block_on(cluster.leader());
    let laggard = (leader + 1) % 3;
    let endpoints = cluster.all_endpoints();
    let mut desk = Desk { endpoint: endpoints[leader].clone(), ..Desk::new() };

    desk.put("lamp", "first");
    cluster.kill(laggard);
    let moment = desk.run(
        "bramblectl put lamp good >/dev/null; sleep 1; date +%T; sleep 1; bramblectl put lamp bad >/dev/null",
    );
    cluster.restart(laggard);
    cluster.wait_all();

    // After an election, nobody knows the times.
    desk.endpoint.clone_from(&endpoints[laggard]);
    let undone = desk.try_run(&format!("bramblectl undo lamp --yes --at {moment}"));
    if let Err(refusal) = &undone {
        says(refusal, "is not known whether");
    }
    assert_eq!(desk.value("lamp"), if undone.is_ok() { "good" } else { "bad" });
}

#[test]
fn changes_from_before_a_crash_do_not_become_one_action() {
    let mut desk = Desk::new();
    let setup = Setup::bramble().data_dir(&desk.path("a"));
    let server = setup.clone().start();
    desk.endpoint.clone_from(&server.url);
    desk.run(&format!(
        "bramblectl put a/1 v; bramblectl put a/2 v; bramblectl del a/1; {PAUSE}; bramblectl del a/2"
    ));
    drop(server);

    let server = setup.start();
    desk.endpoint.clone_from(&server.url);
    let undo = desk.slip("true");
    desk.run(&format!("{undo} --yes"));
    assert_eq!(desk.state(), "a/2 v");
}

#[test]
fn backups_that_are_unreadable_or_foreign_are_not_used() {
    let mut desk = Desk::new();
    let _owner = desk.start("a", RARELY);
    let other = Setup::bramble().arg("--name=other").arg("--initial-cluster-token=other").start();
    desk.endpoint.clone_from(&other.url);

    for place in ["$URL", "file:///nonexistent/backups"] {
        desk.run("bramblectl put lamp good; bramblectl put lamp bad-$RANDOM$RANDOM");
        says(&desk.run(&format!("bramblectl undo lamp --yes --from {place}")), "The backups were not used");
        assert_eq!(desk.value("lamp"), "good");
    }
}

#[test]
fn a_key_comes_back_with_its_lease_or_fails_the_command() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    for restore in ["undo --yes $slip", "snapshot restore image --live --prefix a/"] {
        for (revoke, is_back) in [("true", true), ("bramblectl lease revoke $lease", false)] {
            let result = desk.try_run(&format!(
                "lease=$(bramblectl lease grant 9999 | cut -d' ' -f2); bramblectl put a/plain v; bramblectl put a/leased v --lease $lease
                 rm -f image; bramblectl snapshot save image; slip=$(bramblectl del a/ --prefix -w json | jq .header.revision)
                 {revoke}; bramblectl {restore}; bramblectl lease timetolive $lease --keys | grep a/leased"
            ));
            assert_eq!(result.is_ok(), is_back, "{restore}: {result:?}");
            assert_eq!(desk.value("a/plain"), "v");
            assert!(is_back || result.is_err_and(|text| text.contains("its lease has ended")));
        }
    }
}

#[test]
fn every_live_write_leaves_derived_objects_alone_and_cancels_a_deletion() {
    let server = Setup::bramble().start();
    let desk = on(&server);
    let slice = |generation: u8| {
        json!({ "metadata": { "generation": generation, "ownerReferences": [{ "uid": "shop" }] }, "endpoints": generation }).to_string()
    };
    let held =
        json!({ "metadata": { "uid": "claim", "deletionTimestamp": "2026-01-01T00:00:00Z" } }).to_string();
    let (slice_key, claim_key) =
        ("/registry/endpointslices/shop/web", "/registry/persistentvolumeclaims/shop/data");
    for name in ["kube-system", "shop"] {
        desk.put(&format!("/registry/namespaces/{name}"), object(name));
    }
    desk.put(slice_key, slice(1));
    desk.put(claim_key, object("claim"));
    desk.run("bramblectl snapshot save image");
    desk.put(slice_key, slice(2));

    for command in [
        "undo pvc/data -n shop --yes".to_owned(),
        format!("snapshot restore image --live --exact-key {claim_key}"),
        "snapshot restore image --live --namespace shop".to_owned(),
        "snapshot restore image --live --namespace shop --overwrite".to_owned(),
        "snapshot restore image --live --prefix /registry/ --overwrite".to_owned(),
        "snapshot restore image --live --prefix '' --overwrite".to_owned(),
    ] {
        desk.put(claim_key, &held);
        desk.run(&format!("bramblectl {command}"));
        assert_eq!([desk.value(claim_key), desk.value(slice_key)], [object("claim"), slice(2)], "{command}");
    }
    says(
        &desk.refusal(&format!(
            "bramblectl snapshot restore image --live --exact-key {slice_key} --overwrite"
        )),
        "derives it",
    );
}

#[test]
fn any_bytes_in_a_key_stay_text() {
    let mut desk = Desk::new();
    let server = desk.start("a", RARELY);
    desk.put("/registry/namespaces/kube-system", object("system"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let wire = runtime.block_on(Wire::connect(&server.url));

    let names: [Vec<u8>; 5] =
        [b"\x1b[2J".into(), b"-x".into(), vec![b'n'; 70_000], b"\xff'$(false)".into(), "a\u{202e}b".into()];
    for name in names {
        let key = [b"/registry/namespaces/", &name[..]].concat();
        let put =
            PutRequest { key: key.clone().into(), value: object("uid").into(), ..PutRequest::default() };
        runtime.block_on(wire.kv().put(put)).expect("written");
        let delete = DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
        runtime.block_on(wire.kv().delete_range(delete)).expect("deleted");

        let undo = desk.slip("true");
        let printed = desk.run(&format!("bramblectl undo; bramblectl changes $URL; {undo} --yes"));
        assert!(!printed.contains(['\x1b', '\u{fffd}', '\u{202e}']), "{printed}");
        says(&printed, "1 key written");
    }
    assert!(desk.run("bramblectl undo").lines().all(|line| line.chars().count() < 160));
}
