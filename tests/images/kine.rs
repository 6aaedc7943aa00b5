//! Moves data between kine, the database of k3s, and Bramble, in both directions and with the real kine.
//!
//! ```text
//!   kine ─ its API, its files while it runs, after it was killed and after it stopped ─► bramblectl import ─► Bramble
//!   kine ◄─ state.db ◄─ bramblectl export --format kine ◄─ an image ◄─ snapshot save ◄────────────────────────┘
//! ```
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::*;
use bramble_proto::mvccpb::KeyValue;
use bramble_tests::child;
use bramble_tests::kine::Kine;
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use tempfile::TempDir;

use crate::content::assert_compacted;
use crate::tools::{done, import};

const PATIENCE: Duration = Duration::from_secs(60);
/// How far the import and the export raise revisions.
const RAISE: i64 = 1_000_000_000;
/// The times to live that the changes choose from; 0 = no lease. None ends during a test.
const TTLS_S: [i64; 5] = [0, 0, 0, 3_660, 86_400];
/// Leases with the same time to live have ids at this distance; the lowest bits are the time to live.
const NEXT_LEASE: i64 = 1 << 40;

/// A kine that listens where MicroK8s has its own.
pub(crate) struct Place {
    scratch: TempDir,
    pub(crate) program: PathBuf,
}

impl Place {
    pub(crate) fn new() -> Option<Place> {
        Some(Place { program: tools::kine()?, scratch: tempfile::tempdir().expect("a temporary directory") })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub(crate) fn socket(&self) -> String {
        format!("unix://{}", self.path("kine.sock:12379").display())
    }

    fn start(&self, database: &Path) -> Kine {
        Kine::start(&self.program, database, &self.socket(), &self.path("kine.log"))
    }

    pub(crate) async fn wire(&self) -> Wire {
        Wire::connect(&self.socket()).await
    }
}

/// Returns the keys at a revision; 0 = now.
async fn keys(wire: &Wire, revision: i64) -> (i64, Vec<KeyValue>) {
    let key = b"/".to_vec().into();
    let range_end = b"0".to_vec().into();
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let answer = wire.kv().range(request).await.expect("a revision that is kept").into_inner();
    (answer.header.expect("a header").revision, answer.kvs)
}

/// Sends a transaction as an API server does. Returns its revision, or `None` if the key has changed.
async fn change(wire: &Wire, key: &str, seen: i64, change: Request) -> Option<i64> {
    let read = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::ModRevision(seen)),
        ..Compare::default()
    };

    let request = TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(change) }],
        failure: vec![RequestOp { request: Some(Request::RequestRange(read)) }],
    };
    let answer = wire.kv().txn(request).await.expect("kine knows this transaction").into_inner();
    answer.succeeded.then(|| answer.header.expect("a header").revision)
}

pub(crate) async fn put(wire: &Wire, key: &str, seen: i64, value: Vec<u8>, ttl: i64) -> i64 {
    let lease = match ttl {
        0 => 0,
        ttl => {
            let granted = wire.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
            granted.expect("a lease").into_inner().id
        }
    };
    let put = PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() };
    change(wire, key, seen, Request::RequestPut(put)).await.expect("nobody else writes")
}

async fn delete(wire: &Wire, key: &str, seen: i64) {
    let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    change(wire, key, seen, Request::RequestDeleteRange(delete)).await.expect("nobody else writes");
}

/// Creates, updates, deletes and creates again some of 60 keys.
async fn changes(wire: &Wire, rng: &mut Rng, count: usize) {
    let (_, there) = keys(wire, 0).await;
    let mut seen = vec![0; 60];
    let name = |n: usize| format!("/registry/things/{n:02}/ä%_");
    for kv in there {
        if let Some(n) = (0..60).find(|n| kv.key == name(*n).as_bytes()) {
            seen[n] = kv.mod_revision;
        }
    }

    for _ in 0..count {
        let n = rng.below(60);
        if seen[n] != 0 && rng.percent(25) {
            delete(wire, &name(n), seen[n]).await;
            seen[n] = 0;
            continue;
        }
        let bytes = if rng.percent(3) { 300_000 } else { rng.between(1, 900) as usize };
        let value = (0..bytes).map(|_| rng.next_u64() as u8).collect();
        seen[n] = put(wire, &name(n), seen[n], value, *rng.pick(&TTLS_S)).await;
    }
}

/// The key, its value, the revisions of its creation and of its last change, and the time to live of its lease: what both
/// servers know. kine has no versions, and gives a lease its time to live as its id.
type Known<'a> = (&'a [u8], &'a [u8], i64, i64, i64);

fn known(keys: &[KeyValue]) -> Vec<Known<'_>> {
    let known = |kv: &KeyValue| (kv.create_revision, kv.mod_revision, kv.lease % NEXT_LEASE);
    let known = keys.iter().map(|kv| (kv, known(kv)));
    known.map(|(kv, (create, modified, ttl))| (&kv.key[..], &kv.value[..], create, modified, ttl)).collect()
}

/// Checks a server that was made from kine's data: its keys, and the leases that they are attached to.
async fn compare(server: &Server, expected: &[KeyValue], what: &str) -> i64 {
    let wire = Wire::connect(&server.url).await;
    let (revision, found) = keys(&wire, 0).await;
    assert!(expected.len() > 20, "{what}: {} keys prove little", expected.len());
    assert!(known(&found) == known(expected), "{what}: {} keys, expected {}", found.len(), expected.len());

    for kv in found.iter().filter(|kv| kv.lease != 0) {
        let request = LeaseTimeToLiveRequest { id: kv.lease, keys: true };
        let lease = wire.lease().lease_time_to_live(request).await.expect("a lease").into_inner();
        assert_eq!(lease.granted_ttl, kv.lease % NEXT_LEASE, "{what}");
        assert!(
            lease.ttl > 0 && lease.keys.contains(&kv.key) && lease.keys.len() <= 1_000,
            "{what}: {lease:?}"
        );
    }
    revision
}

pub(crate) fn imported(from: &Path, into: &Path, arguments: &[&str]) -> Server {
    done(&mut import(from, into, arguments));
    Setup::bramble().data_dir(into).start()
}

/// Returns the files of a folder and their content.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let files = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("a name").path());
    let mut files: Vec<_> =
        files.map(|path| (path.clone(), std::fs::read(path).expect("readable"))).collect();
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_that_kine_has_arrives_however_it_is_read() {
    let Some(place) = Place::new() else { return };
    let mut rng = Rng::from_seed(Rng::first_seed());
    let folder = place.path("db");
    std::fs::create_dir(&folder).expect("a directory");

    let database = folder.join("state.db");
    let kine = place.start(&database);
    let wire = place.wire().await;
    changes(&wire, &mut rng, 300).await;

    let (revision, _) = keys(&wire, 0).await;
    wire.kv()
        .compact(CompactionRequest { revision: revision - 100, physical: false })
        .await
        .expect("compacted");
    changes(&wire, &mut rng, 100).await;

    // More events than one lease takes.
    for n in 0..1_100 {
        put(&wire, &format!("/registry/events/{n}"), 0, b"an event".to_vec(), 7_200).await;
    }
    let (revision, expected) = keys(&wire, 0).await;

    let socket = place.socket();
    let live = imported(socket.as_ref(), &place.path("live"), &[]);
    assert_eq!(compare(&live, &expected, "from the API").await, revision + RAISE);
    assert_compacted(&Wire::connect(&live.url).await, revision, revision + RAISE).await;
    let by_path = imported(&place.path("kine.sock:12379"), &place.path("by-path"), &["--keep-revisions"]);
    assert_eq!(compare(&by_path, &expected, "from the socket's path").await, revision);

    let output = done(&mut import(&database, &place.path("running"), &[]));
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(message.contains("is in use, so the import will miss later changes"), "{message}");
    let running = Setup::bramble().data_dir(&place.path("running")).start();
    compare(&running, &expected, "from its file while it runs").await;

    drop(kine);
    let copy = place.path("copy");
    std::fs::create_dir(&copy).expect("a directory");
    for name in ["state.db", "state.db-wal"] {
        std::fs::copy(folder.join(name), copy.join(name)).expect("killed, it leaves its log");
    }
    let before = files(&copy);
    compare(&imported(&copy.join("state.db"), &place.path("copied"), &[]), &expected, "a copy").await;
    assert!(files(&copy) == before, "a copy is only read");
    compare(&imported(&database, &place.path("killed"), &[]), &expected, "after it was killed").await;

    // kine may end while it still reads, and then SQLite leaves its log. The next start and stop clears it away.
    let begun = Instant::now();
    while files(&folder).len() > 1 {
        assert!(begun.elapsed() < PATIENCE, "stopped, it leaves its log");
        let kine = place.start(&database);
        keys(&place.wire().await, 0).await;
        kine.stop();
    }
    let before = files(&folder);
    let stopped = imported(&folder, &place.path("stopped"), &["--keep-revisions"]);
    compare(&stopped, &expected, "from the folder of k3s").await;
    assert!(files(&folder) == before, "what is imported is only read");
    history(&place, &database, &stopped).await;
}

/// Checks that a server with kine's revisions also has kine's past.
async fn history(place: &Place, database: &Path, server: &Server) {
    let _kine = place.start(database);
    let theirs = place.wire().await;
    let ours = Wire::connect(&server.url).await;
    let (newest, _) = keys(&theirs, 0).await;
    let mut looks = 0;

    for revision in (newest - 1_250..newest).step_by(50) {
        let (_, expected) = keys(&theirs, revision).await;
        let (_, found) = keys(&ours, revision).await;
        assert!(known(&found) == known(&expected), "at revision {revision}");
        looks += 1;
    }
    assert!(looks > 20, "{looks}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kine_goes_on_with_an_export() {
    let Some(place) = Place::new() else { return };
    let mut rng = Rng::from_seed(Rng::first_seed());
    let bramble = Setup::bramble().in_memory().start();
    let wire = Wire::connect(&bramble.url).await;
    changes(&wire, &mut rng, 400).await;

    // kine has one key in each revision, Bramble may have several.
    let twins = ["/twins/a", "/twins/b"].map(|key| PutRequest {
        key: key.into(),
        value: "born together".into(),
        ..PutRequest::default()
    });
    let success = twins.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).into();
    wire.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("written");

    let compaction = PutRequest { key: "compact_rev_key".into(), value: "7".into(), ..PutRequest::default() };
    wire.kv().put(compaction).await.expect("written");
    let (revision, mut expected) = keys(&wire, 0).await;
    for kv in expected.iter_mut().filter(|kv| kv.lease != 0) {
        let request = LeaseTimeToLiveRequest { id: kv.lease, keys: false };
        kv.lease = wire.lease().lease_time_to_live(request).await.expect("a lease").into_inner().granted_ttl;
    }

    let image = place.path("one.image");
    let database = place.path("state.db");
    let save = ["--endpoints", &bramble.url, "snapshot", "save"];
    done(child::command(tools::bramblectl()).args(save).arg(&image));
    let mut export = child::command(tools::bramblectl());
    export.arg("export").arg(&image).args(["--format", "kine", "--to"]).arg(&database);
    done(&mut export);
    let refused = export.output().expect("it runs");
    let message = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && message.contains("already exists"), "{message}");

    let kine = place.start(&database);
    let wire = place.wire().await;
    let (newest, found) = keys(&wire, 0).await;
    assert!(newest > revision, "revisions never go back: {newest} after {revision}");
    let same = |kv: &KeyValue| (kv.key.clone(), kv.value.clone(), kv.lease);
    // kine adds a key for its health.
    let found_keys = found.iter().filter(|kv| kv.key != "/registry/health").map(same);
    assert!(found_keys.eq(expected.iter().map(same)), "{} keys, expected {}", found.len(), expected.len());
    let moved = found.iter().filter(|kv| kv.mod_revision > revision && kv.mod_revision < newest).count();
    assert_eq!(moved, 1, "one of the twins has a revision of its own");
    assert_compacted(&wire, revision, revision + 1 + RAISE).await;
    let request = RangeRequest { key: "compact_rev_key".into(), ..RangeRequest::default() };
    let noted = wire.kv().range(request).await.expect("an answer").into_inner().kvs;
    assert!(noted.len() == 1 && noted[0].value == "7" && noted[0].version == 1, "{noted:?}");

    // It serves, updates, deletes, compacts, and starts again.
    changes(&wire, &mut rng, 200).await;
    let (newest, expected) = keys(&wire, 0).await;
    wire.kv().compact(CompactionRequest { revision: newest - 10, physical: false }).await.expect("compacted");
    kine.stop();
    let _kine = place.start(&database);
    let (_, found) = keys(&place.wire().await, 0).await;
    assert!(known(&found) == known(&expected), "after a restart");
}
