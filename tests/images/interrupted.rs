//! After an interruption of a long command everything is as it was before, and the command says so.
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use rustix::process::{Pid, Signal, kill_process};

use crate::changes;
use crate::tools::done;

/// The exit code is that of etcdctl.
const INTERRUPTED: i32 = 5;
/// A command may finish before the signal arrives, so the test tries this often.
const TRIES: usize = 20;
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns all files below a directory, except for lock files.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.path() {
            path if path.is_dir() => found.extend(files(&path)),
            path if path.ends_with("LOCK") => {}
            path => found.push(path),
        }
    }
    found.sort();
    found
}

/// Runs the command until a signal interrupts its work, and checks that `place` is as before.
fn interrupt(command: &mut Command, place: &Path, signal: Signal) {
    for _ in 0..TRIES {
        let before = files(place);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it runs");
        let deadline = Instant::now() + PATIENCE;
        while files(place) == before && child.try_wait().expect("our own child").is_none() {
            assert!(Instant::now() < deadline, "{command:?} does nothing");
            std::thread::sleep(Duration::from_millis(1));
        }

        let pid = Pid::from_raw(child.id() as i32).expect("a process");
        // The process may have ended by itself.
        let _ = kill_process(pid, signal);
        let output = child.wait_with_output().expect("it ends");
        let message = String::from_utf8_lossy(&output.stderr);

        if output.status.code() == Some(INTERRUPTED) {
            // Slow work reports its progress before.
            assert!(message.lines().any(|line| line.starts_with("Error: interrupted: ")), "{message}");
            assert_eq!(files(place), before, "{command:?}");
            return;
        }
        assert!(output.status.success(), "{command:?}: {output:?}");
        std::fs::remove_dir_all(place).and_then(|()| std::fs::create_dir(place)).expect("emptied");
    }
    panic!("{command:?} was done before it could be interrupted, {TRIES} times");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_work_leaves_nothing_behind() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let server = Setup::bramble().in_memory().start();
    let wire = Wire::connect(&server.url).await;
    changes::records(&wire, &mut Rng::from_seed(9), 100_000).await;

    let image = scratch.path().join("big.image");
    let snapshot = scratch.path().join("big.db");
    let bramblectl = || child::command(tools::bramblectl());
    let save = || {
        let mut command = bramblectl();
        command.args(["--endpoints", &server.url, "snapshot", "save"]);
        command
    };

    done(save().arg(&image));
    done(save().args(["--format", "etcd"]).arg(&snapshot));
    let place = scratch.path().join("place");
    std::fs::create_dir(&place).expect("made");

    let data = place.join("data");
    let import = |source: &Path| {
        let mut command = bramblectl();
        command.arg("import").arg(source).arg("--data-dir").arg(&data);
        command
    };
    let restore = || {
        let mut command = bramblectl();
        command.args(["snapshot", "restore"]).arg(&image).arg("--data-dir").arg(&data);
        command
    };

    interrupt(&mut restore(), &place, Signal::INT);
    interrupt(&mut import(&snapshot), &place, Signal::TERM);
    interrupt(&mut import(Path::new(&server.url)), &place, Signal::INT);
    let mut verify = bramblectl();
    verify.args(["snapshot", "verify", "--level", "restore"]).arg(&image).arg("--scratch-dir").arg(&place);
    interrupt(&mut verify, &place, Signal::TERM);

    let mut export = bramblectl();
    export.arg("export").arg(&image).args(["--format", "etcd", "--scratch-dir"]).arg(&place);
    interrupt(export.arg("--to").arg(place.join("out.db")), &place, Signal::INT);
    interrupt(save().arg(place.join("again.image")), &place, Signal::INT);
}
