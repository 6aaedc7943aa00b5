//! Times the calls that the guide of `bramble-store` shows.
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bramble_store::{
    Compare, Embedded, EmbeddedError, KeyRange, LeaseId, Op, PutRequest, RangeRequest, TxnRequest,
};

use crate::stores::{EVENT_LEASE, LEASE_TTL_S, SLIPPED_KEY, Step, Story, Write};
use crate::timings::Timings;
use crate::{Failure, PAGE_KEYS, REPETITIONS, WRITERS};

type Read<'a> = &'a dyn Fn(&Embedded) -> Result<(), Failure>;

pub(crate) async fn measure(story: &Story, dir: &Path, timings: &mut Timings) -> Result<(), Failure> {
    let open = || Embedded::open(dir.join("embedded"), Default::default());
    let store = open()?;
    apply(&store, &story.filling)?;
    let before = store.revision();
    apply(&store, &story.slip)?;

    let store = timings.time("Embedded::close, open", async || store.close().and_then(|()| open())).await?;
    timings.time("Embedded::flush", async || store.flush()).await?;
    store.close()?;

    // Each read begins with empty caches. Otherwise only the small store would be read from memory.
    let image = dir.join("embedded.image");
    let reads: [(&str, Read); 6] = [
        ("Embedded::read_prefix", &|store| Ok(store.read_prefix("/").map(drop)?)),
        ("Embedded::scan", &|store| {
            Ok(store.scan(KeyRange::of_prefix("/")).try_for_each(|kv| kv.map(drop))?)
        }),
        ("Embedded::list, list_next", &|store| Ok(list(store)?)),
        ("Embedded::range, in pages at $BEFORE", &|store| Ok(list_at(store, before)?)),
        ("Embedded::watch, from the start", &|store| Ok(watch(store)?)),
        ("Embedded::backup", &|store| Ok(store.backup(&image).map(drop)?)),
    ];
    for (name, read) in reads {
        let store = open()?;
        timings.time(name, async || read(&store)).await?;
    }

    let store = open()?;
    timings.time("Embedded::read, write, update, txn, remove", async || small_calls(&store)).await?;
    timings.time("Embedded::restore", async || Embedded::restore(&image, dir.join("embedded-copy"))).await?;
    timings.time("Embedded::lease_revoke", async || store.lease_revoke(LeaseId(EVENT_LEASE))).await?;
    timings.time("Embedded::remove_prefix", async || store.remove_prefix("/")).await?;
    timings.time("Embedded::compact, maintain", async || compact(&store)).await?;
    Ok(store.close()?)
}

fn apply(store: &Embedded, steps: &[Step]) -> Result<(), EmbeddedError> {
    let write = |write: &Write| match write {
        Write::Put { key, value, lease } => {
            store.put_with(PutRequest { lease: LeaseId(*lease), ..PutRequest::new(key, value) }).map(drop)
        }
        Write::Delete { key } => store.remove(key).map(drop),
        Write::Grant { lease } => store.lease_grant(LeaseId(*lease), LEASE_TTL_S).map(drop),
    };

    // Threads share their flushes. They take the writes in order, as the member's clients do.
    for step in steps {
        let next = AtomicUsize::new(0);
        let take = || step.get(next.fetch_add(1, Ordering::Relaxed));
        std::thread::scope(|scope| {
            let writer = || std::iter::from_fn(take).try_for_each(write);
            let threads: Vec<_> = (0..WRITERS.min(step.len())).map(|_| scope.spawn(writer)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })?;
    }
    Ok(())
}

fn list(store: &Embedded) -> Result<(), EmbeddedError> {
    let mut page = store.list("/", PAGE_KEYS)?;
    while let Some(next) = store.list_next(&page)? {
        page = next;
    }
    Ok(())
}

fn list_at(store: &Embedded, revision: i64) -> Result<(), EmbeddedError> {
    let mut request =
        RangeRequest { revision, limit: PAGE_KEYS as i64, ..RangeRequest::new(KeyRange::of_prefix("/")) };
    loop {
        let reply = store.range(&request)?;
        if !reply.more {
            return Ok(());
        }
        request = request.next_page(&reply);
    }
}

fn watch(store: &Embedded) -> Result<(), EmbeddedError> {
    let mut watch = store.watch(KeyRange::of_prefix("/"), 2).with_prev_kv();
    while !watch.next(Duration::ZERO)?.is_empty() {}
    Ok(())
}

fn small_calls(store: &Embedded) -> Result<(), EmbeddedError> {
    for _ in 0..REPETITIONS {
        store.read(SLIPPED_KEY)?;
        store.write_with_ttl(SLIPPED_KEY, "a", Duration::from_secs(600))?;
        store.update(SLIPPED_KEY, |_| Some("b"))?;
        store.txn(
            TxnRequest::default().when(Compare::prefix_absent("/")).otherwise(Op::put(SLIPPED_KEY, "c")),
        )?;
        store.remove(SLIPPED_KEY)?;
    }
    Ok(())
}

fn compact(store: &Embedded) -> Result<(), EmbeddedError> {
    store.compact(store.revision())?;
    while store.maintain(Duration::ZERO)?.more {}
    Ok(())
}
