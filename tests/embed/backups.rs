//! A program saves and restores its backups without `bramblectl`.
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_server::{Builder, NewPassword, Node, Refusal, StartError, StoreChoice};
use bramble_store::{Embedded, EmbeddedError, KeyRange};
use bramble_tests::wait::eventually;
use parking_lot::Mutex;

use crate::comeback::{form_cluster, lose_everything_and_restore, member};

const PATIENCE: Duration = Duration::from_secs(120);

async fn start(builder: Builder) -> Node {
    let node = builder.build().await.expect("the node starts");
    node.ready(PATIENCE).await.expect("the node gets ready");
    node
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory").flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_lose_everything_and_come_back() {
    let dir = tempfile::tempdir().expect("a directory");
    lose_everything_and_restore(dir.path()).await.expect("they come back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_waits_beside_its_cluster_and_says_why() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = [7411, 7412, 7413];
    let backup = dir.path().join("backup");
    let mut nodes = form_cluster(dir.path(), ports).await.expect("a cluster");
    nodes[0].handle().backup(&backup).await.expect("saved");

    nodes.remove(0).shutdown().await;
    fs::remove_dir_all(dir.path().join("m0")).expect("removed");
    Node::restore(&backup, dir.path().join("m0")).await.expect("restored");

    let reasons = Arc::new(Mutex::new(Vec::new()));
    let reported = reasons.clone();
    let builder = member(dir.path(), ports, 0).on_wait(move |why| reported.lock().push(why.to_owned()));
    let mut starting = std::pin::pin!(builder.build());
    let keep = format!("`Node::choose({:?}, StoreChoice::Keep)`", dir.path().join("m0"));
    tokio::select! {
        started = &mut starting => panic!("it must wait: {started:?}"),
        () = eventually("a reason", async || reasons.lock().concat().contains(&keep).then_some(())) => {}
    }
    let reasons = reasons.lock().concat();
    assert!(reasons.contains(":7412") && !reasons.contains("bramblectl"), "{reasons}");

    drop(nodes);
    Node::choose(dir.path().join("m0"), StoreChoice::Keep).expect("recorded");
    starting.await.expect("it starts").ready(PATIENCE).await.expect("it serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_member_restores_the_newest_image_whatever_its_name_is() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let backups = dir.path().join("backups");
    let builder = || Node::builder().data_dir(&data).flag("backup-dir", backups.display());
    let restoring = || builder().flag("backup-schedule", "off").flag("if-blank", "restore");

    let node = start(builder().flag("backup-schedule", "@every 1s")).await;
    let revision = node.handle().put("scheduled", "1").await.expect("written");
    let is_saved = |name: &String| name.starts_with("bramble") && name.contains(&format!("-{revision}-"));
    eventually("a backup", async || names_in(&backups).iter().any(is_saved).then_some(())).await;
    node.shutdown().await;
    fs::write(backups.join("notes.txt"), "no image").expect("written");

    // Each round restores the store that the round before has restored. The last one replaces a file.
    let mut written = vec!["scheduled"];
    for (key, file) in [("first", "lamps.image"), ("second", "copy"), ("third", "lamps.image")] {
        let node = start(restoring()).await;
        node.handle().put(key, "1").await.expect("written");
        node.handle().backup(backups.join(file)).await.expect("saved");
        written.push(key);
        node.shutdown().await;
        fs::remove_dir_all(&data).expect("removed");

        let node = start(restoring()).await;
        for key in &written {
            assert!(node.handle().get(key).await.expect("read").is_some(), "{key} of {written:?}");
        }
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_member_asks_about_an_image_that_a_rollback_may_have_undone() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let backups = dir.path().join("backups");
    let builder = || Node::builder().data_dir(&data).flag("backup-dir", backups.display());

    let node = start(builder().flag("backup-schedule", "@every 1s")).await;
    let revision = node.handle().put("scheduled", "1").await.expect("written");
    let is_saved = |name: &String| name.starts_with("bramble") && name.contains(&format!("-{revision}-"));
    let saved = eventually("a backup", async || names_in(&backups).into_iter().find(is_saved)).await;
    node.shutdown().await;

    let node = start(builder().flag("backup-schedule", "off")).await;
    node.handle().put("by hand", "1").await.expect("written");
    node.handle().backup(backups.join("lamps.image")).await.expect("saved");
    node.shutdown().await;

    // An accepted rollback leaves the scheduled images that it has undone in this directory.
    fs::create_dir(backups.join("rolled-back")).expect("a directory");
    fs::copy(backups.join(&saved), backups.join("rolled-back").join(&saved)).expect("copied");
    fs::remove_dir_all(&data).expect("removed");

    let refusal = builder().flag("if-blank", "restore").build().await.expect_err("it asks").to_string();
    assert!(refusal.contains(&saved) && refusal.contains("lamps.image"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_member_does_not_pass_over_an_image_that_it_may_not_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let nodes = form_cluster(&dir.path().join("cluster"), [7421, 7422, 7423]).await.expect("a cluster");
    nodes[0].handle().put("k", "v").await.expect("written");
    nodes[0].handle().backup(dir.path().join("image")).await.expect("saved");
    drop(nodes);
    let image = fs::read(dir.path().join("image")).expect("read");

    for (name, bytes, cause) in [
        ("whole", &image[..], "backups of a cluster"),
        ("cut", &image[..image.len() - 1], "cannot be read"),
        ("empty", &[], "cannot be read"),
    ] {
        let data = dir.path().join(name).join("data");
        let backups = dir.path().join(name).join("backups");
        fs::create_dir_all(&backups).expect("a directory");
        fs::write(backups.join("lamps.image"), bytes).expect("written");
        let builder = || {
            let builder = Node::builder().data_dir(&data).flag("backup-dir", backups.display());
            builder.flag("backup-schedule", "off").flag("if-blank", "restore")
        };

        let refusal = builder().build().await.expect_err("no empty store").to_string();
        let advice = format!("`Node::choose({data:?}, StoreChoice::NewDespiteBackups)`");
        assert!(refusal.contains(cause) && refusal.contains(&advice), "{refusal}");

        Node::choose(&data, StoreChoice::NewDespiteBackups).expect("recorded");
        start(builder()).await.shutdown().await;
        Node::choose(&data, StoreChoice::NewDespiteBackups).expect_err("it has a store");

        fs::remove_dir_all(&data).expect("removed");
        builder().build().await.expect_err("the consent has acted once");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_times_out_names_what_it_waits_for() {
    let dir = tempfile::tempdir().expect("a directory");
    let backups = dir.path().join("unplugged/backups");

    // On a busy machine, the start may not get as far as the wait in a short time.
    for seconds in [1, 4, 16, 64] {
        let builder = Node::builder().data_dir(dir.path().join("data")).flag("backup-dir", backups.display());
        let error = builder.start_timeout(Duration::from_secs(seconds)).build().await.expect_err("it waits");
        assert!(matches!(error, StartError::TimedOut { .. }), "{error}");
        if error.to_string().contains("cannot look for its backups") {
            return;
        }
    }
    panic!("no error has named the reason");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_member_restores_from_its_backup_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let backups = dir.path().join("backups");
    let builder = || Node::builder().data_dir(&data).flag("backup-dir", backups.display());

    let first = start(Node::builder().data_dir(&data)).await;
    first.handle().put("before", "1").await.expect("written");
    first.shutdown().await;

    // The second round restores the store that the first has restored.
    for key in ["first", "second"] {
        let node = start(Node::builder().data_dir(&data)).await;
        let revision = node.handle().put(key, "1").await.expect("written");
        node.shutdown().await;

        let node = start(builder()).await;
        let is_saved = |name: &String| name.starts_with("bramble") && name.contains(&format!("-{revision}-"));
        eventually("a backup", async || names_in(&backups).iter().any(is_saved).then_some(())).await;
        node.shutdown().await;
        fs::remove_dir_all(&data).expect("removed");

        let refusal = builder().build().await.expect_err("no empty store").to_string();
        assert!(refusal.contains("`Node::restore(") && !refusal.contains("bramblectl"), "{refusal}");

        let node = start(builder().flag("if-blank", "restore").flag("backup-schedule", "off")).await;
        for key in ["before", key] {
            assert!(node.handle().get(key).await.expect("read").is_some(), "{key}");
        }
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_needs_root_and_keeps_the_users() {
    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup");
    let node = start(Node::builder().data_dir(dir.path().join("old"))).await;
    let handle = node.handle();
    let client = handle.client();
    client.user_add(handle.caller(), "root", NewPassword::None).await.expect("added");
    client.user_grant_role(handle.caller(), "root", "root").await.expect("granted");
    client.auth_enable(handle.caller()).await.expect("enabled");

    handle.backup(&backup).await.expect_err("it has no user");
    handle.as_user("root").backup(dir.path().join("missing/backup")).await.expect_err("no such directory");
    handle.as_user("root").backup(&backup).await.expect("saved");
    assert_eq!(names_in(dir.path()), ["backup", "old"]);
    node.shutdown().await;

    Node::restore(&backup, dir.path().join("old")).await.expect_err("a store is never replaced");
    Node::restore(&backup, dir.path().join("new")).await.expect("restored");
    let node = start(Node::builder().data_dir(dir.path().join("new"))).await;
    assert_eq!(node.handle().get("k").await, Err(Refusal::UserEmpty.into()));
}

#[test]
fn a_store_comes_back_from_a_whole_image_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let store = Embedded::open(path("old"), Default::default()).expect("a store");
    store.write("k", "1").expect("written");
    store.backup(path("backup")).expect("saved");

    fs::write(path("backup.bramble-part"), "left by a crash").expect("written");
    let written = store.write("k", "2").expect("written");
    assert_eq!(store.backup(path("backup")).expect("replaced"), written);
    assert_eq!(path("backup").metadata().expect("a file").mode() & 0o777, 0o600);

    for other in ["old/IDENTITY", "old/LOCK"] {
        let refusal = store.backup(path(other)).expect_err(other).to_string();
        assert!(refusal.contains("is no image"), "{refusal}");
    }
    store.close().expect("closed");

    let whole = fs::read(path("backup")).expect("read");
    for place in (0..whole.len()).step_by(16) {
        let mut damaged = whole.clone();
        damaged[place] ^= 1;
        fs::write(path("damaged"), damaged).expect("written");
        assert!(Embedded::restore(path("damaged"), path("new")).is_err(), "byte {place}");
    }
    Embedded::restore(path("backup"), path("old")).expect_err("a store is never replaced");
    assert_eq!(names_in(dir.path()), ["backup", "damaged", "old"]);

    let revision = Embedded::restore(path("backup"), path("new")).expect("restored");
    let store = Embedded::open(path("new"), Default::default()).expect("it opens");
    assert_eq!(store.read("k").expect("read").expect("restored").value, "2");
    assert_eq!(store.write("k", "3").expect("written"), revision + 1);

    let resumed = store.watch(KeyRange::all(), written + 1).next(Duration::ZERO);
    assert!(matches!(resumed, Err(EmbeddedError::Refused(Refusal::Compacted { .. }))), "{resumed:?}");
}
