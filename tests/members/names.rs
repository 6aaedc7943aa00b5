//! `bramblectl` finds members by their names.

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::retry;

use super::eventually;
use super::invited::invited;

/// Returns the exit code, and all that the command has printed.
fn ctl(endpoint: &str, line: &str) -> (Option<i32>, String) {
    let mut command = child::command(tools::bramblectl());
    let output = command.args(["--endpoints", endpoint]).args(line.split(' ')).output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_name_stands_for_its_id() {
    // `db1` is a hexadecimal number too.
    for name in ["pi", "db1"] {
        let server = Setup::bramble().in_memory().arg(format!("--name={name}")).start();
        let members = ctl(&server.url, "member list").1;
        let id = members.split(',').next().expect("an id");
        for line in ["member update X --peer-urls=http://127.0.0.1:9", "member promote X", "move-leader X"] {
            let run = |word| ctl(&server.url, &line.replace('X', word));
            assert_eq!(run(name), run(id), "{line}");
            for unknown in ["nobody", "db2"] {
                let (code, text) = run(unknown);
                assert!(code != Some(0) && text.contains(&format!("{id}  {name}  ")), "{line}: {text}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ambiguous_name_removes_nobody() {
    let mut cluster = Cluster::start(&Setup::bramble(), 1);
    let first = cluster.all_endpoints()[0].clone();
    let members = || ctl(&first, "member list").1;
    let name = members().split(", ").nth(2).expect("a name").to_owned();
    let (seat, _) = cluster.add_member_slot();
    cluster.members[seat].name = cluster.members[0].name.clone();
    cluster.start_with_command(seat, &invited(&first));

    let has_both = || members().matches(&format!(", {name}, ")).count() == 2;
    eventually("both have the name", async || has_both().then_some(())).await;
    let (code, text) = ctl(&first, &format!("member remove {name}"));
    assert!(code == Some(128) && text.matches(&format!("  {name}  ")).count() == 2, "{text}");
    assert!(has_both());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_goes_without_tls_only_to_a_given_endpoint() {
    let cluster = Cluster::start(&Setup::bramble(), 2);
    let leader = cluster.leader().await;
    let follower = &cluster.all_endpoints()[1 - leader];
    let line = format!("--user=root:plum move-leader {}", cluster.members[1 - leader].name);

    let (code, text) = ctl(follower, &line);
    assert!(code == Some(128) && text.contains("without TLS"), "{text}");

    let advised = text.split("--endpoints=").nth(1).expect("a flag").trim();
    let (code, text) = ctl(advised, &line);
    assert_eq!(code, Some(0), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_leader_says_why_it_has_not_found_the_leader() {
    let stranger = Setup::bramble().in_memory().start();

    for (advertised, why) in
        [("http://127.0.0.1:9", "was not reached at"), (&stranger.url, "is not the leader")]
    {
        let mut cluster =
            Cluster::start(&Setup::bramble().arg(format!("--advertise-client-urls={advertised}")), 2);
        let leader = cluster.leader().await;
        let follower = cluster.all_endpoints()[1 - leader].clone();
        let line = format!("move-leader {}", cluster.members[1 - leader].name);
        let says = |why: &str| {
            let (code, text) = ctl(&follower, &line);
            if code == Some(128) && text.contains(why) { Ok(()) } else { Err(text) }
        };

        retry("the obstacle", || says(why));
        cluster.kill(leader);
        retry("the lost quorum", || says("no leader is known there"));
    }
}
