//! What a program that embeds a member relies on: its settings, streams that end, and a stop that leaves nothing behind.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::disk::sim::{Fault, SimDisk};
use bramble_core::engine::mem::Mem;
use bramble_server::{
    Builder, Config, Consistency, DeleteRequest, Error, EventKind, Handle, NewPassword, NotNow, Op, Refusal,
    TxnRequest,
};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::*;

#[path = "../../examples/cache.rs"]
mod cache_example;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn conflicts_and_empty_values_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let new = || builder(dir.path());
    let serving = |addr: &str| Node::builder().data_dir(dir.path()).client_addr(addr);
    let with_files = |builder: Builder| builder.flag("cert-file", "c").flag("key-file", "k");
    for (builder, cause) in [
        (new().join(" "), "invitation is empty"),
        (new().name(""), "--name"),
        (new().data_dir(""), "--data-dir"),
        (new().flag("memory-max", ""), "is empty"),
        (new().flag("name", "other"), "set the same"),
        (new().flag("log-level", "debug"), "no effect"),
        (new().config(Config::default()), "call `config` first"),
        (new().client_addr("127.0.0.1:0").in_process_only(), "contradict"),
        (new().client_addr("127.0.0.1:0"), "contradict"),
        (new().flag("listen-metrics-urls", "http://127.0.0.1:0"), "contradict"),
        (new().flag("listen-client-http-urls", "http://127.0.0.1:0"), "contradict"),
        (new().peer_addr("127.0.0.1:0"), "fixed port"),
        (new().peer_addr("0.0.0.0:7400"), "cannot connect"),
        (new().peer_addr("[::]:7400"), "cannot connect"),
        (new().flag("initial-advertise-peer-urls", "http://0.0.0.0:7400"), "cannot connect"),
        (with_files(serving("127.0.0.1:0")), "ignore the certificate"),
        (serving("127.0.0.1:0").flag("client-cert-auth", true), "would serve everybody"),
        (serving("http://127.0.0.1:0").flag("trusted-ca-file", "ca"), "would serve everybody"),
        (
            with_files(serving("https://127.0.0.1:0").client_addr("http://127.0.0.2:0"))
                .flag("trusted-ca-file", "ca"),
            "would serve everybody",
        ),
    ] {
        assert!(builder.problems().concat().contains(cause), "{cause}: {:?}", builder.problems());
        assert!(builder.build().await.expect_err(cause).to_string().contains(cause));
    }

    let slow = Config { heartbeat: Some(HOUR), ..Config::default() };
    assert!(Node::problems(&slow).concat().contains("--heartbeat-interval"));
}

#[tokio::test]
async fn a_client_port_is_opened_only_if_the_program_names_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = "http://127.0.0.1:0";
    let named = Config { listen_client: vec![url.parse().expect("a URL")], ..Config::default() };
    for (builder, ports) in [
        (Node::builder(), 0),
        (Node::builder().config(Config::default()), 0),
        (Node::builder().in_process_only().config(Config::default()), 0),
        (Node::builder().config(named.clone()).in_process_only(), 0),
        (Node::builder().config(named), 1),
        (Node::builder().client_addr("127.0.0.1:0"), 1),
        (Node::builder().client_addr("127.0.0.1:0").flag("client-cert-auth", false), 1),
        (Node::builder().flag("listen-client-urls", url).flag("advertise-client-urls", "http://a:1"), 1),
    ] {
        let node = builder.data_dir(dir.path()).flag("media", "ssd").build().await.expect("started");
        assert_eq!(node.client_addrs().len(), ports);
        node.shutdown().await;
    }
}

#[test]
fn a_setting_that_needs_bramblectl_is_refused_without_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&search_path).any(|dir| dir.join("bramblectl").exists());
    let in_folder = || builder(&dir.path().join("data")).flag("backup-dir", dir.path().join("b").display());

    for (builder, needs_it) in [
        (in_folder().flag("if-blank", "restore"), false),
        (in_folder().flag("backup-check-every", "24h"), true),
        (in_folder().flag("backup-to", format!("file://{}", dir.path().display())), true),
    ] {
        let problems = builder.problems().concat();
        assert_eq!(problems.contains("needs bramblectl"), needs_it && !is_installed, "{problems}");
    }
}

#[tokio::test]
async fn a_cache_of_another_store_is_told_to_list_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path()).await;
    let handle = node.handle();
    let current = handle.put("cfg/x", "1").await.expect("written");

    handle.watch_with_progress("cfg/", current + 1, HOUR).await.expect("the next revision");
    for wanted in [current + 2, 1000, i64::MAX] {
        let refusal = handle.watch_with_progress("cfg/", wanted, HOUR).await.expect_err("the future");
        assert_eq!(refusal, Refusal::Future { wanted, current }.into());
    }
}

#[tokio::test]
async fn concurrent_updates_all_count_and_keep_the_time_to_live() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path()).await;
    let handle = node.handle();
    handle.put_with_ttl("count", [0], HOUR).await.expect("written");
    let lease = handle.get("count").await.expect("read").expect("it exists").lease;

    let updates = (0..10).map(|_| handle.update("count", |record| Some([record?.value[0] + 1])));
    futures_util::future::try_join_all(updates).await.expect("updated");
    let record = handle.get("count").await.expect("read").expect("it exists");
    assert_eq!((record.value[0], record.lease), (10, lease));

    let mut changes = handle.watch_key("bell").await.expect("a watch");
    handle.put_with_ttl("bell", "rings", Duration::from_millis(1)).await.expect("written");
    for kind in [EventKind::Put, EventKind::Delete] {
        assert_eq!(within("a change", changes.next()).await.expect("an item").expect("an event").kind, kind);
    }
}

#[tokio::test]
async fn a_scan_outlasts_a_compaction_which_may_be_repeated() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path()).await;
    let handle = node.handle();
    let keys: Vec<_> = (0..100).map(|n| format!("k/{n:02}")).collect();
    let success = keys.iter().map(|key| Op::put(key, "v")).collect();
    let written = handle.txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("written");

    let mut records = handle.scan(KeyRange::between("k/05", "k/95")).await.expect("a scan");
    assert_eq!(records.revision(), written.revision);
    handle.remove_prefix("k/").await.expect("deleted");
    let revision = handle.revision().await.expect("a revision");
    for revision in [revision, revision, revision - 1] {
        handle.compact(revision).await.expect("compacted");
    }
    handle.compact(revision + 1).await.expect_err("the future");

    for key in &keys[5..95] {
        assert_eq!(records.next().await.expect("an item").expect("a record").key, *key);
    }
    assert!(records.next().await.is_none());
}

async fn enable_authentication(client: &Client) {
    client.user_add(&anyone(), "root", NewPassword::None).await.expect("added");
    client.user_grant_role(&anyone(), "root", "root").await.expect("granted");
    client.auth_enable(&anyone()).await.expect("enabled");
}

#[derive(Clone, Copy, Debug)]
enum StreamKind {
    Changes,
    Leaders,
    Range,
    Snapshot,
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Shutdown,
    Drop,
    DiskFailure,
    Compaction,
    Authentication,
}

/// Opens a stream that begins at revision 2.
async fn open(handle: &Handle, kind: StreamKind) -> Result<BoxStream<'static, Result<(), Error>>, Error> {
    Ok(match kind {
        StreamKind::Changes => handle.watch_prefix_from("job/", 2).await?.map_ok(drop).boxed(),
        StreamKind::Leaders => handle.watch_leader("job").map_ok(drop).boxed(),
        StreamKind::Range => {
            let request = RangeRequest { revision: 2, ..get("job/a") };
            let chunks = handle.client().range_stream(handle.caller(), request, Default::default()).await?;
            stream::unfold(chunks, |mut chunks| async { Some((chunks.next().await?.map(drop), chunks)) })
                .boxed()
        }
        StreamKind::Snapshot => {
            let blobs = handle.client().image(handle.caller()).await?;
            stream::unfold(blobs, |mut blobs| async { Some((blobs.next().await?.map(drop), blobs)) }).boxed()
        }
    })
}

async fn errors_of(kind: StreamKind, ending: Ending) -> Vec<Error> {
    let disk = SimDisk::new(1);
    let node = builder(Path::new("/data"))
        .storage(Arc::new(disk.clone()), Mem::new())
        .build()
        .await
        .expect("started");
    node.ready(PATIENCE).await.expect("ready");
    let handle = node.handle();
    for value in [b"1", b"2", b"3"] {
        handle.put("job/a", value).await.expect("written");
    }

    match ending {
        Ending::Compaction => drop(handle.client().compact(&anyone(), 4, false).await.expect("compacted")),
        Ending::Authentication => enable_authentication(handle.client()).await,
        Ending::Shutdown | Ending::Drop | Ending::DiskFailure => {}
    }

    let items = match open(&handle, kind).await {
        Ok(items) => items,
        Err(refusal) => return vec![refusal],
    };

    match ending {
        Ending::Shutdown => node.shutdown().await,
        Ending::Drop => drop(node),
        Ending::DiskFailure => {
            while handle.put("k", "v").await.is_ok() {
                disk.fail_at_call(disk.calls() + 1, Fault::Io);
            }
            node.failure().await;
        }
        Ending::Compaction | Ending::Authentication => {}
    }

    let items: Vec<_> = within(&format!("{kind:?} after {ending:?}"), items.take(10).collect()).await;
    items.into_iter().filter_map(Result::err).collect()
}

#[tokio::test]
async fn every_stream_ends_with_one_error_that_names_the_cause() {
    use StreamKind::{Changes, Leaders, Range, Snapshot};
    let all = &[Changes, Leaders, Range, Snapshot][..];
    for (ending, kinds, cause) in [
        (Ending::Shutdown, all, Error::from(NotNow::Stopped)),
        (Ending::Drop, all, NotNow::Stopped.into()),
        (Ending::DiskFailure, all, NotNow::Failed.into()),
        (Ending::Authentication, all, Refusal::UserEmpty.into()),
        // The others need no history.
        (Ending::Compaction, &[Changes, Range], Refusal::Compacted { wanted: 2, compacted: 4 }.into()),
    ] {
        assert!(!cause.is_retryable());
        for kind in kinds {
            assert_eq!(
                errors_of(*kind, ending).await,
                std::slice::from_ref(&cause),
                "{kind:?} after {ending:?}"
            );
        }
    }
}

#[tokio::test]
async fn guards_outlive_auth_enable_and_new_ones_need_a_permission() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path()).await;
    let early = node.handle().acquire_lock("door", Duration::from_secs(4)).await.expect("locked");
    enable_authentication(&node.client()).await;

    assert!(tokio::time::timeout(early.lease().ttl() * 3 / 2, early.lost()).await.is_err());
    let refused = node.handle().as_user("nobody").acquire_lock("door", HOUR).await.expect_err("no role");
    assert_eq!(refused, Error::from(Refusal::PermissionDenied).into());

    early.release().await.expect("released");
    let leader = node.handle().as_user("root").acquire_leadership("door", b"a", HOUR).await.expect("elected");
    leader.set_value(b"b").await.expect("proclaimed");
}

#[tokio::test]
async fn a_stopped_node_has_released_its_guards_ports_and_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let sockets = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.58:0").expect("a port"));
    let [client, peer] = sockets.map(|socket| socket.local_addr().expect("bound").to_string());
    let mut held = Vec::new();

    for round in 0..5 {
        let member = Node::builder().data_dir(dir.path()).flag("media", "ssd");
        let member = member.client_addr(&client).peer_addr(&peer).flag("peer-mdns", false);
        let node = member.build().await.expect("nothing is in use");
        node.ready(PATIENCE).await.expect("ready");
        let handle = node.handle();
        assert_eq!(handle.get_prefix("").await, Ok(Vec::new()), "round {round}");

        held.push(handle.acquire_lock("held", HOUR).await.expect("locked"));
        drop(handle.acquire_lock("dropped", HOUR).await.expect("locked"));
        if round % 2 == 0 {
            node.shutdown().await
        } else {
            drop(node)
        }
        assert!(held[round].lease().is_lost());
    }
}

#[test]
fn the_example_keeps_its_cache_equal_to_the_store() {
    cache_example::main().expect("it runs");
}

#[tokio::test]
async fn a_list_stays_at_its_revision_and_a_large_revision_stays_whole() {
    let dir = tempfile::tempdir().expect("a directory");
    let builder = builder(dir.path()).flag("profile", "pi").flag("memory-max", "128MiB");
    let node = builder.build().await.expect("it starts");
    node.ready(PATIENCE).await.expect("ready");
    let store = node.handle();

    let lease = store.acquire_lease(HOUR).await.expect("granted");
    for number in 0..100 {
        let key = format!("k/{number:060000}");
        store.put_with_lease(&key, "v", lease.id()).await.expect("written");
    }

    let first = store.list("k/", 20).await.expect("listed");
    assert_eq!(store.remove_prefix("k/").await, Ok(100));
    store.put("k/new", "v").await.expect("written");

    let second = store.list_next(&first).await.expect("listed").expect("a second page");
    assert_eq!((first.kvs.len(), second.kvs.len(), second.revision), (20, 20, first.revision));
    assert!(second.more && first.kvs[19].key < second.kvs[0].key);

    let revisions = store.watch_revisions("k/", first.revision + 1).await.expect("a watch");
    let sizes: Vec<_> = revisions.map_ok(|it| it.events.len()).take(2).try_collect().await.expect("events");
    assert_eq!(sizes, [100, 1]);
    node.shutdown().await;
}

#[tokio::test]
async fn the_client_takes_the_range_of_all_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = builder(dir.path()).build().await.expect("it starts");
    node.ready(PATIENCE).await.expect("ready");
    let store = node.handle();

    for range in [KeyRange::all(), KeyRange::of_prefix("")] {
        store.put("\0", "lowest").await.expect("written");
        store.put("k", "v").await.expect("written");
        let read =
            store.client().range(store.caller(), RangeRequest::new(range.clone()), Consistency::Linearizable);
        assert_eq!(read.await.expect("read").body.count, 2);
        let deleted = store.client().delete(store.caller(), DeleteRequest { range, prev_kv: false }).await;
        assert_eq!(deleted.expect("deleted").body.deleted, 2);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_start_waits_for_a_disk_that_is_not_mounted() {
    let root = tempfile::tempdir().expect("a directory");
    let point = root.path().canonicalize().expect("it exists").join("ssd");
    let mounts = root.path().join("proc/self/mountinfo");
    for dir in ["ssd", "etc", "proc/self"] {
        std::fs::create_dir_all(root.path().join(dir)).expect("created");
    }
    std::fs::write(root.path().join("etc/fstab"), format!("UUID=1 {} ext4", point.display()))
        .expect("written");
    std::fs::write(&mounts, "").expect("written");

    let data_dir = point.join("data");
    let member = builder(&data_dir).kernel(bramble_machine::media::Kernel::at(root.path()));
    let (reports, mut reported) = tokio::sync::mpsc::unbounded_channel();
    let starting =
        member.on_wait(move |why| drop(reports.send(why.to_owned()))).start_timeout(PATIENCE).build();

    let mount = async {
        let why = reported.recv().await.expect("it waits");
        assert!(why.contains("is not mounted") && !data_dir.exists(), "{why}");
        std::fs::write(&mounts, format!("2 1 8:1 / {} rw - ext4 /dev/sda1 rw", point.display()))
            .expect("written");
    };
    let (node, ()) = tokio::join!(starting, mount);
    node.expect("it starts").shutdown().await;
}
