//! Clusters serve behind firewalls and on slow links, and say why when they cannot.
use std::time::Duration;

use bramble_bench::slow_link;
use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::wire::Wire;
use bramble_tests::witness::until_status_says;
use bramble_tests::{child, tools};

use super::mixed::move_leader;
use super::reasons::reasons;
use super::{eventually, put, status};

/// Waits until this member answers a write and a linearizable read.
pub async fn serves(url: &str) {
    eventually(&format!("{url} serves"), async || {
        let both = async {
            let mut kv = Wire::connect_later(url).kv();
            kv.put(put("served", url)).await.ok()?;
            kv.range(pb::RangeRequest { key: "served".into(), ..Default::default() }).await.ok()
        };
        tokio::time::timeout(Duration::from_secs(5), both).await.ok()?
    })
    .await;
}

fn refuse_peers(cluster: &Cluster, at: usize) {
    let url = &cluster.peer_urls()[at];
    cluster.networks().firewall(at, url.rsplit(':').next().expect("a port"));
}

#[tokio::test]
async fn a_leader_that_nobody_can_dial_hands_over() {
    if !tools::require_namespaces() {
        return;
    }

    let mut cluster = Cluster::start_in_networks(&Setup::bramble(), 3);
    let walled = cluster.leader().await;
    let urls = cluster.all_endpoints();
    refuse_peers(&cluster, walled);
    for at in [1, 2].map(|step| (walled + step) % 3) {
        serves(&urls[at]).await;
    }

    let reason = eventually("the member behind the firewall says why it has no leader", async || {
        reasons(cluster.server(walled), "still no leader").pop()
    })
    .await;
    let expected = format!("cannot connect to this member at {}", cluster.peer_urls()[walled]);
    assert!(reason.contains(&expected), "{reason}");
}

#[tokio::test]
async fn a_leader_that_misses_one_follower_hands_over_to_the_member_that_reaches_both() {
    if !tools::require_namespaces() {
        return;
    }
    let cluster = Cluster::start_in_networks(&Setup::bramble(), 3);
    let leader = cluster.leader().await;
    cluster.networks().drop_packets(leader, (leader + 1) % 3);
    for url in cluster.all_endpoints() {
        serves(&url).await;
    }
    assert_eq!(cluster.leader().await, (leader + 2) % 3);
}

/// A member with a slow card has longer timeouts, and so goes on reporting that it reaches the stopped one.
#[tokio::test]
async fn a_stopped_follower_does_not_move_the_leadership() {
    let mut cluster = Cluster::start(&Setup::bramble().arg("--election-timeout=2500"), 3);
    cluster.set_setup(&Setup::bramble().arg("--election-timeout=10000"));
    cluster.restart(1);
    let urls = cluster.all_endpoints();
    for url in &urls {
        serves(url).await;
    }
    let term = move_leader(&cluster, 0).await;
    // Each member must have reported that it reaches the others.
    tokio::time::sleep(Duration::from_secs(2)).await;

    cluster.kill(2);
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert_eq!(status(&urls[0]).await.expect("it answers").raft_term, term, "{}", cluster.log(0));
}

#[tokio::test]
async fn a_member_that_has_just_stopped_does_not_count_as_running() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;

    for is_clean in [true, false] {
        serves(&urls[2]).await;
        until_status_says(&urls[1], "tolerates 1");
        if is_clean {
            cluster.server(2).terminate(Duration::from_secs(60));
        } else {
            cluster.server(2).pause();
        }

        for _ in 0..5 {
            let asked =
                child::command(tools::bramblectl()).args(["status", "--endpoints", &urls[1]]).output();
            let text = String::from_utf8(asked.expect("it runs").stdout).expect("text");
            assert!(text.contains("2 of 3 voters serve") && !text.contains("which is running"), "{text}");
        }
        cluster.kill(2);
        cluster.restart(2);
    }
}

#[tokio::test]
async fn a_restart_is_not_taken_for_a_firewall() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;

    for _ in 0..3 {
        // Only a problem that has lasted for some seconds is logged.
        cluster.kill(2);
        tokio::time::sleep(Duration::from_secs(7)).await;
        cluster.restart(2);
        serves(&urls[2]).await;
        tokio::time::sleep(Duration::from_secs(1)).await;

        let logs: String = (0..3).map(|at| cluster.log(at)).collect();
        assert!(!logs.contains("which is running"), "{logs}");
    }
}

#[tokio::test]
async fn a_member_that_restarts_behind_a_firewall_is_reported() {
    if !tools::require_namespaces() {
        return;
    }
    let mut cluster = Cluster::start_in_networks(&Setup::bramble(), 3);
    move_leader(&cluster, 0).await;

    cluster.kill(2);
    refuse_peers(&cluster, 2);
    cluster.restart(2);
    until_status_says(&cluster.all_endpoints()[0], "Check the firewall of n3");
}

#[tokio::test]
async fn two_founders_serve_although_the_third_is_behind_a_firewall() {
    if !tools::require_namespaces() {
        return;
    }

    let mut cluster = Cluster::start_in_networks(&Setup::bramble(), 3);
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.wipe(at));
    refuse_peers(&cluster, 0);
    (0..3).for_each(|at| cluster.restart(at));
    for at in [1, 2] {
        serves(&cluster.all_endpoints()[at]).await;
        eventually("it is ready", async || cluster.server(at).log().contains("ready to serve").then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_is_served_with_a_round_trip_of_600_ms() {
    let mut places = Vec::new();
    for number in 1..=3 {
        let listens = free_port();
        let advertised = slow_link::port_before(listens, Duration::from_millis(600)).await;
        places.push((format!("n{number}"), listens, format!("http://127.0.0.1:{advertised}")));
    }

    let all: Vec<_> = places.iter().map(|(name, _, url)| format!("{name}={url}")).collect();
    let start = |(name, listens, url): &(String, u16, String)| {
        let setup = Setup::bramble()
            .arg(format!("--name={name}"))
            .arg(format!("--initial-cluster={}", all.join(",")));
        setup
            .arg(format!("--listen-peer-urls=http://127.0.0.1:{listens}"))
            .arg(format!("--initial-advertise-peer-urls={url}"))
            .spawn()
    };

    let members: Vec<Server> = places.iter().map(start).collect();
    for member in &members {
        eventually("it is ready", async || member.log().contains("ready to serve").then_some(())).await;
    }

    let requests = members.iter().map(async |member| {
        let mut kv = Wire::connect(&member.url).await.kv();
        for round in 0..2 {
            kv.put(put(&member.url, &round.to_string())).await.expect("a put");
            let range = pb::RangeRequest { key: member.url.clone().into(), ..Default::default() };
            assert_eq!(kv.range(range).await.expect("a read").into_inner().kvs[0].value, round.to_string());
        }
    });
    futures_util::future::join_all(requests).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_added_as_a_voter_serves_once_it_says_so() {
    let mut cluster = Cluster::start(&Setup::bramble(), 1);
    let (at, url) = cluster.add_member_slot();
    let added = pb::MemberAddRequest { peer_ur_ls: vec![url], is_learner: false };
    Wire::connect(&cluster.all_endpoints()[0]).await.cluster().member_add(added).await.expect("it is added");
    cluster.join(at);

    let url = cluster.all_endpoints()[at].clone();
    let mut kv = Wire::connect_later(&url).kv();
    let begun = std::time::Instant::now();
    while !cluster.server(at).log().contains("ready to serve") {
        assert!(begun.elapsed().as_secs() < 60, "it does not get ready");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    kv.put(put("k", "v")).await.expect("the first put is served");
    assert!(!status(&url).await.expect("it answers").is_learner);
}
