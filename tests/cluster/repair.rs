//! Damage in a data directory, from the server's message through the repair to the server that runs again.
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use bramble_tests::wire::Wire;

/// How long a server may take to end, or to find damage.
const PATIENCE: Duration = Duration::from_secs(60);
/// The number that a repair adds to the revision if data are lost.
const LEAP: i64 = 1_000_000_000;

fn put(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

/// Returns 4 KB that do not compress, the value of the key that is written after this revision.
fn noise(revision: i64) -> Vec<u8> {
    let mut rng = bramble_tests::rng::Rng::from_seed(revision as u64);
    (0..500).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// Writes keys until the revision is `revision`, which must be even.
async fn fill(server: &Server, revision: i64) {
    let wire = Wire::connect(&server.url).await;
    let mut kv = wire.kv();
    loop {
        let header = kv.put(put("x".into(), vec![])).await.expect("answered").into_inner().header;
        let n = header.expect("a header").revision;
        if n >= revision {
            return;
        }
        kv.put(put(format!("key/{n:06}"), noise(n))).await.expect("answered");
    }
}

/// Returns the number of keys and the revision.
async fn keys(server: &Server) -> (i64, i64) {
    let wire = Wire::connect(&server.url).await;
    let all = pb::RangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        count_only: true,
        ..Default::default()
    };
    let found = wire.kv().range(all).await.expect("answered").into_inner();
    (found.count, found.header.expect("a header").revision)
}

/// Flips a bit in the value of the key that was written after `revision`, in the first file of `dir` that has
/// it.
fn flip(dir: &Path, revision: i64) -> PathBuf {
    let value = &noise(revision)[..16];
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(dir).expect("a directory").flatten().map(|e| e.path()).collect();
    files.sort();

    for path in files.into_iter().filter(|path| path.is_file()) {
        let mut bytes = std::fs::read(&path).expect("a file");
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value) {
            bytes[at] ^= 4;
            std::fs::write(&path, bytes).expect("a file");
            return path;
        }
    }
    panic!("revision {revision} is nowhere in {}", dir.display());
}

/// Runs `bramblectl repair` and returns exit code, output and errors.
pub fn repair(data: &Path, arguments: &[&str]) -> (i32, String, String) {
    let output = child::command(tools::bramblectl())
        .args(["repair", "--data-dir"])
        .arg(data)
        .args(arguments)
        .output()
        .expect("bramblectl runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let printed = text(&output.stdout);
    let errors = text(&output.stderr);
    println!("bramblectl repair {arguments:?}\n{printed}{errors}");
    (output.status.code().expect("it ends by itself"), printed, errors)
}

/// Checks that the server's log names the repair command and the damaged file.
fn names_the_repair(server: &Server, data: &Path, file: &str) {
    let log = server.log();
    let command = format!("bramblectl repair --data-dir {}", data.display());
    assert!(log.contains(&command) && log.contains(file), "{file}, {command}:\n{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rot_in_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let setup = Setup::bramble().data_dir(&data);
    let mut server = setup.clone().start();
    fill(&server, 200).await;
    let (code, _, errors) = repair(&data, &["--accept-loss"]);
    assert_eq!(code, 1);
    assert!(errors.contains("in use by another process"), "{errors}");
    server.terminate(PATIENCE).expect("it stops");
    assert_eq!(repair(&data, &[]).0, 0);

    let file = flip(&data.join("log"), 100);
    let mut refused = setup.clone().spawn();
    assert!(refused.wait_exit(PATIENCE).is_some_and(|status| !status.success()), "{}", refused.log());
    names_the_repair(&refused, &data, file.file_name().expect("a name").to_str().expect("text"));
    let (code, printed, _) = repair(&data, &[]);
    assert_eq!(code, 3);
    assert!(printed.contains("--accept-loss") && printed.contains("would be lost"), "{printed}");
    let (code, printed, _) = repair(&data, &["--accept-loss", "-o", "json"]);
    assert_eq!(code, 0);
    assert!(printed.contains("\"saved_revision\":100"), "{printed}");

    let server = setup.start();
    // Each key takes two puts, so 49 keys date from before revision 100.
    let (count, revision) = keys(&server).await;
    assert_eq!(count, 49);
    assert!(revision >= 100 + LEAP, "{revision}");
    fill(&server, revision + 10).await;
    let old = pb::RangeRequest { key: "x".into(), revision: 100, ..Default::default() };
    let old = Wire::connect(&server.url).await.kv().range(old).await.expect_err("another history");
    assert!(old.message().contains("compacted"), "{old:?}");
}

/// The background check finds damage in a table before anybody reads the row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rot_in_a_table() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let setup = Setup::bramble().data_dir(&data);
    let mut server = setup.clone().start();
    fill(&server, 200).await;

    // Flushes the engine.
    Wire::connect(&server.url)
        .await
        .maintenance()
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("answered");

    server.terminate(PATIENCE).expect("it stops");
    let file = flip(&data.join("engine"), 100);
    let mut server = setup.clone().arg("--scrub-interval=100ms").spawn();
    assert!(server.wait_exit(PATIENCE).is_some_and(|status| !status.success()), "{}", server.log());

    names_the_repair(&server, &data, file.file_name().expect("a name").to_str().expect("text"));
    let (code, printed, _) = repair(&data, &["--accept-loss"]);
    assert_eq!(code, 0);

    // The log still has all entries.
    assert!(printed.contains("nothing is lost") && printed.contains("revision 200,"), "{printed}");
    assert_eq!(keys(&setup.start()).await, (99, 200));
}
