//! Deleting a key writes its name again, so a disk that is full of names needs more than the fixed reserve.
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;

use crate::data_dir::Mount;

const PUT_BYTES: usize = 256 << 10;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Puts random bytes, of which `key_bytes` are in the key, until the member refuses. Returns how many it has taken.
async fn fill(wire: &Wire, key_bytes: usize) -> usize {
    let mut rng = Rng::from_seed(1);
    let mut total = 0;
    loop {
        let mut key: Vec<u8> = (0..PUT_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let value = key.split_off(key_bytes);
        match wire
            .kv()
            .put(pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() })
            .await
        {
            Ok(_) => total += PUT_BYTES,
            Err(status) if status.message() == NO_SPACE => return total,
            Err(status) => assert!(status.message().contains("timed out"), "{status}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_full_of_keys_has_room_to_delete_them() {
    // Of the 260 MiB, the log takes 32 and the room for rewriting another 64.
    for (key_bytes, mib_min) in [(PUT_BYTES, 8), (16, 100)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let Some(_mount) = Mount::tmpfs(dir.path(), "size=260m") else { return };
        let setup = Setup::bramble().data_dir(&dir.path().join("data"));
        let mut server = setup.clone().start();
        let wire = Wire::connect(&server.url).await;
        let mib = fill(&wire, key_bytes).await >> 20;
        println!("{mib} MiB fit with keys of {key_bytes} bytes");
        assert!(mib >= mib_min, "only {mib} MiB fit with keys of {key_bytes} bytes");

        let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
        let deleted =
            eventually("the deletion", async || wire.kv().delete_range(all.clone()).await.ok()).await;
        let revision = deleted.into_inner().header.expect("a header").revision;
        wire.kv().compact(pb::CompactionRequest { revision, physical: true }).await.expect("compacted");
        wire.maintenance().defragment(pb::DefragmentRequest {}).await.expect("defragmented");

        let put = pb::PutRequest { key: "lamp".into(), ..Default::default() };
        eventually("a write", async || wire.kv().put(put.clone()).await.ok()).await;
        server.terminate(Duration::from_secs(60)).expect("it stops");
        drop(setup.start());
    }
}
