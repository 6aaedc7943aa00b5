//! etcd's own robustness tests judge Bramble: their traffic and their checkers, with the faults of `robustness/`.
use std::path::Path;

use bramble_tests::child;
use bramble_tests::tools;

#[derive(Debug, PartialEq)]
enum Verdict {
    Correct,
    Wrong,
    Unknown,
}

#[track_caller]
fn expect(expected: Verdict, server: &Path, arguments: &str) {
    let Some(driver) = tools::robustness() else { return };
    if !tools::require_namespaces() {
        return;
    }

    let output = child::command(driver)
        .arg("-server")
        .arg(server)
        .args(arguments.split(' '))
        .output()
        .expect("it runs");
    println!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    let verdict = match output.status.code() {
        Some(0) => Verdict::Correct,
        Some(1) => Verdict::Wrong,
        _ => Verdict::Unknown,
    };
    assert_eq!(verdict, expected, "{arguments}");
}

#[test]
fn three_members_pass_while_leaders_are_paused_and_killed() {
    let arguments = "-cluster=three -traffic=kubernetes -faults=read-at-wake,wake-deposed,kill -duration=20s";
    expect(Verdict::Correct, &tools::bramble(), arguments);
}

#[test]
fn every_deployment_passes_with_every_fault() {
    expect(Verdict::Correct, &tools::bramble(), "-cluster=one,three,witness -duration=60s");
}

#[test]
fn members_with_128_mib_pass() {
    expect(
        Verdict::Correct,
        &tools::bramble(),
        "-cluster=three -duration=60s -- --profile=pi --memory-max=128MiB",
    );
}

#[test]
fn the_driver_agrees_with_etcds_wal_and_rejects_wrong_histories() {
    let Some(etcd) = tools::etcd() else { return };
    expect(Verdict::Correct, &etcd, "-cluster=three -traffic=etcd -faults=kill -duration=10s -wal -tamper");
    expect(Verdict::Wrong, &tools::bramble(), "-cluster=one -traffic=etcd -faults=rollback -duration=1s");
}
