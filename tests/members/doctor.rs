//! `bramblectl doctor` reports every member through one endpoint. `faults` has the faults that it must name.

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::tools;
use serde_json::Value;

use super::{eventually, patient};

/// Runs the doctor with one endpoint, and returns its facts.
pub fn doctor(endpoint: &str) -> Vec<Value> {
    let output = child::command(tools::bramblectl())
        .args(["doctor", "-o", "json", "--time=1s", "--endpoints", endpoint])
        .output()
        .expect("bramblectl runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let told: Value = serde_json::from_str(&text).unwrap_or_else(|why| panic!("{why}: {output:?}"));
    let code = ["ok", "look", "bad"].iter().position(|state| told["state"] == *state).expect("a state");
    assert_eq!(output.status.code(), i32::try_from(code).ok(), "{text}");
    told["facts"].as_array().expect("facts").clone()
}

/// Returns the value of the fact about something, if it has this state.
pub fn value(facts: &[Value], about: &str, name: &str, state: &str) -> Option<String> {
    let is_it = |fact: &&Value| {
        fact["about"].as_str().is_some_and(|it| it.starts_with(about))
            && fact["fact"] == name
            && fact["state"] == state
    };
    Some(facts.iter().find(is_it)?["value"].as_str()?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_are_checked_through_one() {
    let backups = tempfile::tempdir().expect("a temporary directory");
    let setup = patient()
        .arg("--backup-schedule=@yearly")
        .arg(format!("--backup-dir={}", backups.path().join("backups").display()));
    let cluster = Cluster::start(&setup, 3);
    let leads = cluster.leader().await;
    let asked = cluster.all_endpoints()[leads].clone();

    // Members measure the round trips soon after they have started.
    let facts = eventually("each member knows the way to each other", async || {
        let facts = doctor(&asked);
        let trips = |name: &str| {
            let trips =
                ["ok", "look", "bad"].iter().find_map(|state| value(&facts, name, "round trips", state))?;
            (trips.matches(" ms to n").count() == 2).then_some(())
        };
        ["n1 at ", "n2 at ", "n3 at "].iter().all(|name| trips(name).is_some()).then_some(facts.clone())
    })
    .await;

    let leader = value(&facts, "the cluster", "leader", "ok").expect("a leader");
    assert!(leader.starts_with(&format!("n{} in term ", leads + 1)), "{leader}");
    let quorum = value(&facts, "the cluster", "quorum", "ok").expect("a quorum");
    assert!(quorum.contains("3 of 3") && quorum.contains("tolerates 1 failure"), "{quorum}");

    for (name, state) in [("version", "ok"), ("alarms", "ok"), ("backups", "ok")] {
        assert!(value(&facts, "the cluster", name, state).is_some(), "{name}: {facts:#?}");
    }

    assert!(value(&facts, "n1 at ", "card", "ok").is_some(), "{facts:#?}");
    let beside = value(&facts, "n1 at ", "backup device", "look").expect("both are on one disk");
    assert!(beside.contains("would destroy both"), "{beside}");
}

#[test]
fn nobody_there_is_bad() {
    let port = bramble_tests::process::free_port();
    let facts = doctor(&format!("127.0.0.1:{port}"));
    let why = value(&facts, "the cluster", "endpoint", "bad").expect("a reason");
    assert!(why.contains("refused"), "{why}");
}
