//! Times the calls that the guide of `bramble-server` shows.
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_bench::versus::free_ports;
use bramble_server::{
    Builder, Compare, Consistency, Error, Handle, KeyRange, LeaseId, Node, Op, RangeRequest, TxnRequest,
};
use futures_util::future::LocalBoxFuture;

use crate::stores::{EVENT_LEASE, SLIPPED_KEY};
use crate::timings::Timings;
use crate::{Failure, PAGE_KEYS, REPETITIONS};

const PATIENCE: Duration = Duration::from_secs(600);

type Read<'a> = &'a dyn Fn(Handle) -> LocalBoxFuture<'static, Result<(), Failure>>;

/// Runs on the store in `dir`/member. `before` is the last revision before its slip.
pub(crate) async fn measure(dir: &Path, before: i64, timings: &mut Timings) -> Result<(), Failure> {
    let ports = free_ports(2)?;
    let builder = |name: &str, port: u16| {
        let builder = Node::builder().name(name).data_dir(dir.join(name)).flag("media", "ssd");
        builder.start_timeout(PATIENCE).peer_addr(format!("127.0.0.1:{port}"))
    };
    let first = || builder("member", ports[0]);
    timings.time("Node::builder, ready", async || start(first()).await).await?.shutdown().await;

    // Each read begins with empty caches. Otherwise only the small store would be read from memory.
    let image = dir.join("member.image");
    let reads: [(&str, Read); 6] = [
        ("Handle::get_prefix", &|store| Box::pin(async move { Ok(store.get_prefix("/").await.map(drop)?) })),
        ("Handle::scan", &|store| Box::pin(scan(store))),
        ("Handle::list, list_next", &|store| Box::pin(list(store))),
        ("Client::range, in pages at $BEFORE", &|store| Box::pin(list_at(store, before))),
        ("Handle::watch_with_progress, from the start", &|store| Box::pin(watch(store))),
        ("Handle::backup", &|store| Box::pin(backup(store, image.clone()))),
    ];
    for (name, read) in reads {
        let node = start(first()).await?;
        timings.time(name, async || read(node.handle()).await).await?;
        node.shutdown().await;
    }

    let node = start(first()).await?;
    let store = node.handle();
    timings.time("Handle::get, put, update, txn, remove", async || small_calls(&store).await).await?;
    timings.time("Handle::acquire_lease, _lock, _leadership", async || guards(&store).await).await?;
    timings.time("Node::restore", async || Node::restore(&image, dir.join("member-copy")).await).await?;

    let joining = builder("second", ports[1]).join(store.invite().await?);
    let second = timings.time("Builder::join, ready", async || start(joining).await).await?;
    let revoke = async || store.client().lease_revoke(store.caller(), LeaseId(EVENT_LEASE)).await;
    timings.time("Client::lease_revoke", revoke).await?;
    timings.time("Handle::remove_prefix", async || store.remove_prefix("/").await).await?;
    timings.time("Handle::compact", async || store.compact(store.revision().await?).await).await?;

    let stop = async || Ok::<_, Error>(tokio::join!(second.shutdown(), node.shutdown()));
    timings.time("Node::shutdown", stop).await.map(drop)
}

async fn start(builder: Builder) -> Result<Node, Failure> {
    let node = builder.build().await?;
    node.ready(PATIENCE).await?;
    Ok(node)
}

async fn scan(store: Handle) -> Result<(), Failure> {
    let mut records = store.scan(KeyRange::of_prefix("/")).await?;
    while records.next().await.transpose()?.is_some() {}
    Ok(())
}

async fn list(store: Handle) -> Result<(), Failure> {
    let mut page = store.list("/", PAGE_KEYS).await?;
    while let Some(next) = store.list_next(&page).await? {
        page = next;
    }
    Ok(())
}

async fn list_at(store: Handle, revision: i64) -> Result<(), Failure> {
    let mut request =
        RangeRequest { revision, limit: PAGE_KEYS as i64, ..RangeRequest::new(KeyRange::of_prefix("/")) };
    loop {
        let reply =
            store.client().range(store.caller(), request.clone(), Consistency::Linearizable).await?.body;
        if !reply.more {
            return Ok(());
        }
        request = request.next_page(&reply);
    }
}

async fn watch(store: Handle) -> Result<(), Failure> {
    let last = store.revision().await?;
    let mut updates = store.watch_with_progress("/", 2, Duration::from_secs(1)).await?;
    while updates.next().await.ok_or("the watch has ended")??.revision() < last {}
    Ok(())
}

async fn backup(store: Handle, file: PathBuf) -> Result<(), Failure> {
    Ok(store.backup(file).await.map(drop)?)
}

async fn small_calls(store: &Handle) -> Result<(), Error> {
    for _ in 0..REPETITIONS {
        store.get(SLIPPED_KEY).await?;
        store.put_with_ttl(SLIPPED_KEY, "a", PATIENCE).await?;
        store.update(SLIPPED_KEY, |_| Some("b")).await?;
        let txn =
            TxnRequest::default().when(Compare::prefix_absent("/")).otherwise(Op::put(SLIPPED_KEY, "c"));
        store.txn(txn).await?;
        store.remove(SLIPPED_KEY).await?;
    }
    Ok(())
}

async fn guards(store: &Handle) -> Result<(), Failure> {
    for _ in 0..REPETITIONS {
        store.acquire_lease(PATIENCE).await?.release().await?;
        store.acquire_lock("lock", PATIENCE).await?.release().await?;
        store.acquire_leadership("election", "a", PATIENCE).await?.release().await?;
    }
    Ok(())
}
