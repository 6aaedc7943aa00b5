//! Uses every name that the guides of `bramble-server` and `bramble-store` show. It must compile with every later release.
//!
//! The gate compiles it as a module, and `outside.rs` as a program outside the workspace, without the feature `testing`.
#![allow(dead_code, reason = "it only has to compile")]
use std::time::Duration;

type Failure = Box<dyn std::error::Error>;

const PATIENCE: Duration = Duration::from_secs(60);

mod member {
    use bramble_server::{
        Compare, Config, Consistency, Error, Handle, KeyRange, LeaseId, NewPassword, Node, Op, RangeRequest,
        Refusal, TxnRequest, Update,
    };

    use super::{Failure, PATIENCE};

    async fn start_and_stop() -> Result<(), Failure> {
        bramble_server::enable_heap_trimming();
        let config = Config { name: "a".to_owned(), ..Config::default() };
        let builder = Node::builder().config(config).data_dir("a").flag("memory-max", "128MiB");
        let first = builder.client_addr("127.0.0.1:0").peer_addr("127.0.0.1:7401").build().await?;
        first.ready(PATIENCE).await?;

        let builder = Node::builder().name("b").data_dir("b").in_process_only().peer_addr("127.0.0.1:7402");
        let second = builder.join(first.handle().invite().await?).build().await?;
        second.votes(PATIENCE).await?;

        println!("{}", first.failure().await);
        second.shutdown().await;
        Ok(())
    }

    async fn waits_and_backups() -> Result<(), Failure> {
        Node::restore("backup", "a").await?;
        Node::choose("a", bramble_server::StoreChoice::Keep)?;
        let node = Node::builder().start_timeout(PATIENCE).on_wait(|why| println!("{why}")).build().await?;
        println!("{}", node.waits_for());
        node.handle().backup("backup").await?;
        Ok(())
    }

    async fn short_calls(handle: Handle) -> Result<(), Failure> {
        handle.put_with_ttl("key", "value", PATIENCE).await?;
        handle.update("key", |record| Some(record?.value.clone())).await?;
        handle.compact(handle.revision().await?).await?;

        let mut records = handle.scan(KeyRange::between("a", "b")).await?;
        println!("{:?} {}", records.next().await.transpose()?, records.revision());
        Ok(())
    }

    async fn keys(handle: Handle) -> Result<(), Failure> {
        let revision = handle.as_user("name").put("key", b"value").await?;
        let record = handle.get("key").await?.ok_or("no key")?;
        println!("{} {}", record.key_str()?, record.value_str()?);

        let lease = LeaseId(7);
        let conditions = [
            Compare::exists("key"),
            Compare::absent("key"),
            Compare::has_value("key", "value"),
            Compare::has_revision("key", revision),
            Compare::unchanged(&record),
            Compare::prefix_absent("k"),
            Compare::prefix_not_written_after("k", revision),
            Compare::has_lease("key", lease),
        ];
        let operations = [
            Op::get("key"),
            Op::put("key", "value"),
            Op::delete("key"),
            Op::get_at("key", revision),
            Op::get_prefix("k"),
            Op::delete_prefix("k"),
            Op::put_with_lease("key", "value", lease),
        ];

        let txn = conditions.into_iter().fold(TxnRequest::default(), TxnRequest::when);
        match handle.txn(operations.into_iter().fold(txn, TxnRequest::then)).await {
            Ok(reply) => println!("{}", reply.succeeded),
            Err(error) => println!("{} {}", error.is_retryable(), error.may_have_applied()),
        }
        Ok(())
    }

    async fn streams(handle: Handle) -> Result<(), Failure> {
        let list = handle.list("k", 100).await?;
        handle.list_next(&list).await?;

        println!("{:?}", handle.watch_key("key").await?.next().await.ok_or("ended")??.kv);
        handle.watch_prefix("k").await?.next().await;
        handle.watch_revisions("k", list.revision).await?.next().await;
        handle.watch_leader("scheduler").next().await;

        let mut updates = handle.watch_with_progress("k", list.revision + 1, PATIENCE).await?;
        let update: Result<Update, Error> = updates.next().await.ok_or("ended")?;
        println!(
            "{}",
            matches!(update, Err(Error::Refused(Refusal::Compacted { .. } | Refusal::Future { .. })))
        );
        Ok(())
    }

    async fn guards(handle: Handle) -> Result<(), Failure> {
        let lease = handle.acquire_lease(PATIENCE).await?;
        handle.put_with_lease("key", "value", lease.id()).await?;
        lease.release().await?;

        let lock = handle.acquire_lock("lock", PATIENCE).await?;
        handle.txn(TxnRequest::default().when(lock.fence())).await?;
        println!("{}", lock.fencing_revision());
        lock.release().await?;

        handle.acquire_leadership("scheduler", "a", PATIENCE).await?.lost().await;
        Ok(())
    }

    async fn requests(handle: Handle, password: NewPassword) -> Result<(), Failure> {
        let client = handle.client();
        for range in [KeyRange::of_key("key"), KeyRange::of_prefix("k")] {
            client.range(handle.caller(), RangeRequest::new(range), Consistency::Linearizable).await?;
        }
        client.user_add(handle.caller(), "name", password).await?;
        client.lease_grant(handle.caller(), LeaseId::NONE, 60).await?;
        client.watch(handle.caller()).await?;
        Ok(())
    }
}

mod store {
    use std::path::Path;
    use std::sync::Arc;

    use bramble_store::backend::{AnyEngine, Mem, RealDisk};
    use bramble_store::{Compare, Embedded, EmbeddedError, EmbeddedOptions, KeyRange, Op, TxnRequest};

    use super::{Failure, PATIENCE};

    fn keys() -> Result<(), Failure> {
        let store = Embedded::open("lamps", EmbeddedOptions::default())?;
        let revision = store.write("key", "value")?;
        println!("{}", store.read("key")?.ok_or("no key")?.value_str()?);
        store.txn(TxnRequest::default().when(Compare::exists("key")).then(Op::delete("key")))?;
        println!("{}", store.list("k", 100)?.revision);

        store.compact(revision)?;
        match store.maintain(PATIENCE) {
            Ok(maintained) => println!("{}", maintained.more),
            Err(EmbeddedError::Fatal(fatal)) => println!("{fatal}"),
            Err(other) => return Err(other.into()),
        }
        Ok(store.close()?)
    }

    fn short_calls_and_backups(store: Embedded) -> Result<(), Failure> {
        store.write_with_ttl("key", "value", PATIENCE)?;
        store.update("key", |record| Some(record?.value.clone()))?;
        println!("{:?}", store.scan(KeyRange::between("a", "b")).next().transpose()?);

        store.backup("backup")?;
        Embedded::restore("backup", "lamps")?;
        Ok(())
    }

    fn without_rocksdb() -> Result<Embedded, EmbeddedError> {
        let engine = |_: &Path| Ok(AnyEngine::Mem(Mem::new()));
        Embedded::open_on(Arc::new(RealDisk), Path::new("lamps"), EmbeddedOptions::default(), engine)
    }
}
