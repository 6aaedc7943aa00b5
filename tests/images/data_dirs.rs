//! Imports the data directory of an etcd that does not run any more. The result must be what etcd shows when
//! it starts there again, however it ended.
//!
//! etcd writes its database at an interval, by default every 100 ms, but its log immediately. If it is killed
//! under load, the newest writes are only in the log.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;

use crate::changes;
use crate::content::{self, Content};
use crate::tools::{done, etcdctl, import};

/// The number of random stores.
const STORES: u64 = 2;
/// The number of clients that write when etcd is killed.
const WRITERS: u64 = 4;

/// The intervals at which etcd writes its database.
const INTERVALS: [&str; 3] = ["100ms", "20ms", "1h"];

/// Returns etcd 3.4 to 3.7, or the programs in `BRAMBLE_ETCDS`, separated by colons.
fn programs() -> Option<Vec<PathBuf>> {
    match std::env::var_os("BRAMBLE_ETCDS") {
        Some(named) => Some(std::env::split_paths(&named).collect()),
        None => tools::etcds().map(Vec::from),
    }
}

fn is_3_4(program: &Path) -> bool {
    program.to_string_lossy().contains("etcd-3.4")
}

fn leases(program: &Path) -> changes::Leases {
    if is_3_4(program) { changes::USUAL } else { changes::ANY }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_directory_equals_what_etcd_shows() {
    let Some(programs) = programs() else { return };
    let seed = Rng::first_seed();
    let stores = Rng::number("BRAMBLE_IMAGES").unwrap_or(STORES);
    let mut replayed = 0;

    for store in seed..seed + stores {
        for program in &programs {
            println!("BRAMBLE_SEED={store} BRAMBLE_IMAGES=1 BRAMBLE_ETCDS={}", program.display());
            replayed += comes_back(program, Rng::from_seed(store)).await;
        }
    }
    assert!(replayed > 0 || stores < STORES, "no entry was in a log alone: it proves nothing");
}

/// Tests one store. Returns how many entries were only in its log.
async fn comes_back(program: &Path, mut rng: Rng) -> u64 {
    let scratch = tempfile::tempdir_in(if Path::new("/dev/shm").exists() { "/dev/shm" } else { "/tmp" });
    let scratch = scratch.expect("a temporary directory");
    let dir = scratch.path().join("etcd");
    let interval = *rng.pick(&INTERVALS);
    let mut etcd = started(program, &dir, interval);
    let wire = Wire::connect(&etcd.url).await;
    let changes = rng.between(20, 150) as usize;
    changes::changes(&wire, &mut rng, leases(program), changes).await;
    end(&mut etcd, &wire, &mut rng, leases(program)).await;

    if rng.percent(30) {
        // Starts etcd again on its directory, so that its log continues behind the replayed entries.
        etcd = started(program, &dir, interval);
        let wire = Wire::connect(&etcd.url).await;
        end(&mut etcd, &wire, &mut rng, leases(program)).await;
    }
    drop(etcd);
    compare(program, scratch.path(), &dir).await
}

fn started(program: &Path, dir: &Path, interval: &str) -> Server {
    let setup =
        Setup::plain_etcd_at(program).data_dir(dir).arg(format!("--backend-batch-interval={interval}"));
    setup.arg("--backend-batch-limit=100000").start()
}

/// Stops etcd, or kills it while clients write.
async fn end(etcd: &mut Server, wire: &Wire, rng: &mut Rng, leases: changes::Leases) {
    let seeds: Vec<u64> = (0..WRITERS).map(|_| rng.next_u64()).collect();
    let clean = rng.percent(25);
    let writers: Vec<_> = seeds
        .into_iter()
        .map(|seed| {
            let wire = wire.clone();
            tokio::spawn(
                async move { changes::until_it_ends(&wire, &mut Rng::from_seed(seed), leases).await },
            )
        })
        .collect();

    tokio::time::sleep(Duration::from_millis(rng.between(0, 700) as u64)).await;
    if clean {
        etcd.terminate(Duration::from_secs(30)).expect("it stops");
    } else {
        etcd.kill()
    }

    for writer in writers {
        writer.await.expect("it ends with the server");
    }
}

/// etcd 3.4 writes a new user's password to its log, and only etcd can hash it. So the import refuses, and
/// the operator has to start and stop this etcd once, as the message says.
fn without_passwords(program: &Path, scratch: &Path, dir: &Path) {
    let output = import(dir, &scratch.join("tried"), &[]).output().expect("it runs");
    let message = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        assert!(
            message.contains("a plaintext password instead of a hash, as written by etcd before 3.5"),
            "{message}"
        );
        assert!(
            message.contains("start etcd on this directory once, stop it cleanly (SIGTERM) and import again"),
            "{message}"
        );
        started(program, dir, "100ms").terminate(Duration::from_secs(30)).expect("it stops");
    }
}

async fn compare(program: &Path, scratch: &Path, dir: &Path) -> u64 {
    if is_3_4(program) {
        without_passwords(program, scratch, dir);
    }
    let before = contents(dir);
    let kept = scratch.join("kept");
    let raised = scratch.join("raised");
    let report = done(&mut import(dir, &kept, &["--keep-revisions", "-o", "json"]));
    let report: serde_json::Value = serde_json::from_slice(&report.stdout).expect("JSON");
    // The subfolder `member` can be named instead.
    done(&mut import(&dir.join("member"), &raised, &[]));
    assert!(contents(dir) == before, "what is imported is only read");

    let etcd = started(program, dir, "100ms");
    let theirs = Content::of(&Wire::connect(&etcd.url).await).await;
    let refused = import(dir, &scratch.join("running"), &[]).output().expect("it runs");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains("etcd is running on"), "{message}");
    drop(etcd);
    let bramble = Setup::bramble().data_dir(&kept).arg("--bcrypt-cost=4").start();
    let wire = Wire::connect(&bramble.url).await;
    Content::of(&wire).await.assert_same(&theirs, "Bramble, imported from etcd's directory");
    drop(bramble);
    let bramble = Setup::bramble().data_dir(&raised).arg("--bcrypt-cost=4").start();
    let wire = Wire::connect(&bramble.url).await;
    Content::of(&wire).await.assert_raised(&theirs);
    content::assert_compacted(&wire, theirs.revision, theirs.revision + 1_000_000_000).await;
    report["replayed"].as_u64().expect("a number")
}

/// Returns all files of a directory.
pub fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("a name").path();
        if path.is_dir() {
            found.extend(contents(&path))
        } else {
            // Skips log files that etcd only preallocated, which would take time.
            let bytes = std::fs::read(&path).expect("readable");
            let mut used = &bytes[..];
            // By blocks, because the files have 64 MB.
            while let Some(shorter) = used.strip_suffix(&[0; 4096]) {
                used = shorter;
            }
            let end = used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            found.push((path, used[..end].to_vec()));
        }
    }
    found.sort();
    found
}

/// With etcd 3.5, the users and their writes are only in the log. 3.7 writes its database at most changes of users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_in_the_log_keep_passwords_and_permissions() {
    let (Some(old), Some(new), Some(_)) = (tools::etcd_old(), tools::etcd(), tools::etcdctl_newest()) else {
        return;
    };
    users_come_back(&old, 10);
    users_come_back(&new, 0);
}

/// Imports the users of a killed etcd, with more than `replayed` entries that are only in its log.
fn users_come_back(program: &Path, replayed: u64) {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path().join("etcd");
    let mut etcd = started(program, &dir, "1h");
    for command in [
        "put tea/cup full",
        "role add guest",
        "role grant-permission guest readwrite --prefix tea/",
        "user add alice:wonderland",
        "user grant-role alice guest",
        "user add root:king",
        "user grant-role root root",
        "auth enable",
        "--user root:king user passwd root --interactive=false",
        "--user alice:wonderland put tea/pot warm",
        "--user root:queen put garden/rose red",
        "--user root:queen role revoke-permission guest --prefix tea/",
        "--user root:queen role grant-permission guest read --prefix tea/",
    ] {
        let mut command = etcdctl(&etcd, &command.split(' ').collect::<Vec<_>>());
        if command.get_args().any(|word| word == "passwd") {
            command = typed(command, &scratch.path().join("typed"), "queen\n");
        }
        done(&mut command);
    }

    let denied = etcdctl(&etcd, &["--user", "alice:wonderland", "put", "tea/pot", "cold"]).output();
    assert!(!denied.expect("it runs").status.success());
    etcd.kill();
    let new = scratch.path().join("bramble");
    let report = done(&mut import(&dir, &new, &["-o", "json"]));
    let report: serde_json::Value = serde_json::from_slice(&report.stdout).expect("JSON");
    assert!(report["replayed"].as_u64() > Some(replayed) && report["auth_enabled"] == true, "{report}");

    let etcd = started(program, &dir, "100ms");
    let bramble = Setup::bramble().data_dir(&new).start();
    for words in [
        "--user alice:wonderland get --prefix tea/",
        "--user alice:wonderland put tea/pot cold",
        "--user alice:wonderland get garden/rose",
        "--user alice:looking-glass get tea/pot",
        "--user root:king get garden/rose",
        "--user root:queen get garden/rose",
        "--user root:queen role get guest",
        "--user root:queen user list",
    ] {
        let ask = |server: &Server| {
            let output = etcdctl(server, &words.split(' ').collect::<Vec<_>>()).output().expect("it runs");
            (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
        };
        assert_eq!(ask(&bramble), ask(&etcd), "{words}");
    }
}

/// Returns the command with this text as its standard input.
fn typed(mut command: Command, file: &Path, text: &str) -> Command {
    std::fs::write(file, text).expect("written");
    command.stdin(std::fs::File::open(file).expect("just written"));
    command
}

/// A log that lost its content, and a missing log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_without_its_log_is_refused() {
    let Some(program) = tools::etcd() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path().join("etcd");
    let mut etcd = started(&program, &dir, "100ms");
    let wire = Wire::connect(&etcd.url).await;
    changes::changes(&wire, &mut Rng::from_seed(1), changes::ANY, 50).await;

    let revision = Content::of(&wire).await.revision;
    etcd.terminate(Duration::from_secs(30)).expect("it stops");
    let report = |text: &str| {
        let output = import(&dir, &scratch.path().join("new"), &[]).output().expect("it runs");
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && message.contains(text), "{message} instead of {text}");
    };

    let log =
        std::fs::read_dir(dir.join("member/wal")).expect("a log").map(|file| file.expect("a name").path());
    let log: Vec<PathBuf> = log.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
    let whole = std::fs::read(&log[0]).expect("readable");
    std::fs::write(&log[0], &whole[..4096]).expect("written");
    report("but the log ends at entry");

    let mut flipped = whole.clone();
    flipped[2000] ^= 1;
    std::fs::write(&log[0], &flipped).expect("written");
    report("is damaged at byte");
    std::fs::remove_file(&log[0]).expect("removed");
    report("there is no etcd WAL in");

    // After a clean stop, the database is complete without the log.
    let alone = scratch.path().join("alone");
    let arguments = ["--skip-hash-check", "--keep-revisions", "-o", "json"];
    let report = done(&mut import(&dir.join("member/snap/db"), &alone, &arguments));
    let report: serde_json::Value = serde_json::from_slice(&report.stdout).expect("JSON");
    assert_eq!((report["revision"].as_i64(), report["replayed"].as_u64()), (Some(revision), Some(0)));
}
