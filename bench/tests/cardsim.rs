//! Interrupts `cardsim run` like Ctrl-C: the program ends, the report is printed, and the card is removed.
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bramble_bench::cardsim::{Card, FileSystem};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Writes 64 KiB, prints the mount point, and then waits.
const PROGRAM: &str =
    "head -c 65536 /dev/urandom > $CARD/file && sync $CARD/file && echo $CARD && exec sleep 600";
/// Leaves time for a busy machine.
const ENDED_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn a_run_that_is_interrupted_tells_its_account_and_takes_the_card_down() {
    if is_skipped() {
        return;
    }
    let mut run = Command::new(env!("CARGO_BIN_EXE_cardsim"))
        .args(["run", "--card", "a1", "--output", "json", "--", "sh", "-c", PROGRAM])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut folder = String::new();
    BufReader::new(run.stdout.take().expect("a pipe")).read_line(&mut folder).expect("the program writes");
    let folder = Path::new(folder.trim_end());
    assert!(is_mounted(folder), "{}", folder.display());

    kill_process(Pid::from_child(&run), Signal::INT).expect("it is there");
    wait_for_end(&mut run);
    let mut said = String::new();
    run.stderr.take().expect("a pipe").read_to_string(&mut said).expect("text");
    let account: Value = said.lines().find_map(|line| serde_json::from_str(line).ok()).expect(&said);
    assert_eq!(account["source"], "model");
    assert!(account["host_bytes"].as_u64() >= Some(65_536) && account["flushes"].is_u64(), "{said}");
    assert!(!is_mounted(folder) && !folder.exists(), "{} is left", folder.display());
}

/// Skips the test if this machine cannot make a card.
pub fn is_skipped() -> bool {
    let Some(missing) = Card::missing(FileSystem::Ext4) else { return false };
    let remedy =
        "sudo apt install e2fsprogs, and run the tests as root, on the host or in a privileged container";
    crate::skip::skip(&format!("a simulated card needs {missing}"), remedy);
    true
}

fn is_mounted(folder: &Path) -> bool {
    let mounts = std::fs::read_to_string("/proc/mounts").expect("the kernel tells");
    mounts.lines().any(|line| line.split(' ').nth(1).is_some_and(|place| Path::new(place) == folder))
}

fn wait_for_end(run: &mut Child) {
    let begun = Instant::now();
    while run.try_wait().expect("it is ours").is_none() {
        assert!(begun.elapsed() < ENDED_WITHIN, "it goes on after Ctrl-C");
        std::thread::sleep(Duration::from_millis(20));
    }
}
