//! Clusters as their users see them: processes that are started, killed, added, removed and wiped.
mod access;
mod addresses;
mod alone;
mod authentic;
mod backup_setup;
mod board_dies;
mod cards;
mod change;
mod chart;
mod dns;
mod doctor;
mod every_member;
mod every_metric;
mod every_wait;
mod exited;
mod failover;
mod faults;
mod first_hour;
mod first_member;
mod golden;
mod guards;
mod half_dead;
mod identity;
mod imported;
mod invited;
mod ipv6;
mod k3s;
mod k3s_advice;
mod lagging;
mod large_delete;
mod late_founder;
mod listeners;
mod mdns;
mod mixed;
mod moving;
mod names;
mod new_card;
mod old_copy;
mod one_store;
mod overload;
mod packet_loss;
mod passphrase_keys;
mod pauses;
mod peer_checks;
mod plain_backups;
mod pods;
mod pressure;
mod procedures;
mod prompts;
mod reachability;
mod reasons;
mod restores;
mod rollback;
mod root_password;
mod secure;
mod service_settings;
mod settings;
mod short_trouble;
mod sick;
mod signed_manifests;
mod slow_disks;
mod small_volume;
mod stalls;
mod status_page;
mod told_to_join;
mod transport;
mod trust;
mod unwritten;
mod upgrade;
mod upgrade_check;
mod waiting;
mod waiting_cards;
mod witness;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;

/// Held by the tests that keep two CPUs busy for minutes. Together, they would make all others miss their deadlines.
fn heavy_work() -> std::sync::MutexGuard<'static, ()> {
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Returns settings with which no member loses its leadership by chance on a busy machine.
fn patient() -> Setup {
    Setup::bramble().arg("--heartbeat-interval=500").arg("--election-timeout=5000")
}

/// Returns a put of a short text.
fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

/// Checks that a `bramblectl` command failed for lack of a quorum. The exact error depends on timing.
#[track_caller]
fn assert_lacks_quorum(result: Result<String, String>) {
    let causes = ["deadline exceeded", "request timed out", "no leader", "leader changed"];
    let failure = result.expect_err("there is no quorum");
    assert!(causes.iter().any(|cause| failure.contains(cause)), "{failure}");
}

/// Returns the value that this member itself has for a key.
async fn here(url: &str, key: &str) -> Option<Vec<u8>> {
    let range = pb::RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
    let answer = Wire::connect_later(url).kv().range(range).await.ok()?.into_inner();
    answer.kvs.first().map(|kv| kv.value.to_vec())
}

/// Returns a member's status, or `None` while it does not answer.
async fn status(url: &str) -> Option<pb::StatusResponse> {
    let answer = Wire::connect_later(url).maintenance().status(pb::StatusRequest {}).await;
    answer.ok().map(tonic::Response::into_inner)
}

/// Waits until one of these members has logged that a rebuilt member votes again. The list of members shows its vote
/// earlier, and a leader that dies during that change is needed for it.
async fn votes_again(cluster: &mut Cluster, members: &[usize]) {
    let done = [
        "promoted a member to voter",
        "completed a membership change that an earlier leader started",
        // Earlier versions, for the upgrade tests.
        "has caught up and votes from now on",
        "a change of voters that another leader had begun is done",
    ];

    eventually("it votes again", async || {
        members
            .iter()
            .any(|at| done.iter().any(|text| cluster.server(*at).log().contains(text)))
            .then_some(())
    })
    .await;
}

/// Waits until all members have the same history, and returns its revision.
async fn agree(urls: &[String]) -> i64 {
    eventually("all members have the same history", async || {
        let mut hashes = Vec::new();
        for url in urls {
            let mut maintenance = Wire::connect_later(url).maintenance();
            let answer = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await.ok()?.into_inner();
            hashes.push((answer.hash, answer.hash_revision));
        }
        hashes.windows(2).all(|two| two[0] == two[1]).then(|| hashes[0].1)
    })
    .await
}
