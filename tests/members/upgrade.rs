//! Members of the last release are upgraded one after the other while clients write. Those of earlier releases are all
//! stopped, upgraded and started.
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bramble_core::codec::STATE_VERSION;
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::downgrade_request::DowngradeAction;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;
use bramble_tests::witness::Witness;

use super::change::votes;
use super::failover::{has_all, write};
use super::reachability::serves;
use super::{agree, eventually, here, put, status, votes_again};

/// One member goes back to the old version once, as operators do to compare. Another one has lost its data,
/// so that the versions send each other whole snapshots. The leader is upgraded last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_upgraded_while_clients_write() {
    let Some(older) = Release::LAST.server() else { return };
    let older = Setup::bramble_at(&older);
    let newer = Setup::bramble();
    let mut cluster = Cluster::start(&older, 3);
    let urls = cluster.all_endpoints();
    let end = Arc::new(AtomicBool::new(false));
    let lease = lease_with_key(&urls[0]).await;
    let writers: Vec<_> =
        (0..2).map(|writer| tokio::spawn(write(urls.clone(), writer, end.clone()))).collect();
    let leases = tokio::spawn(let_leases_end(urls.clone(), end.clone()));

    let leads = cluster.leader().await;
    let first = (leads + 1) % 3;
    let second = (leads + 2) % 3;
    for (setup, wipes) in [(&newer, false), (&older, false), (&newer, true)] {
        restart(&mut cluster, first, setup, wipes).await;
    }

    // The older version would hand over the leadership during the change that gives the vote back.
    votes_again(&mut cluster, &[leads, second]).await;
    restart(&mut cluster, second, &newer, false).await;

    // An older member must accept a snapshot from a newer one too.
    let id = status(&urls[second]).await.and_then(|status| status.header).expect("a status").member_id;
    let to_newer = pb::MoveLeaderRequest { target_id: id };

    // On a busy machine, there may have been an election meanwhile.
    eventually("a newer one leads", async || {
        let now = cluster.leader().await;
        Wire::connect_later(&urls[now]).maintenance().move_leader(to_newer).await.ok()
    })
    .await;
    restart(&mut cluster, leads, &older, true).await;
    restart(&mut cluster, leads, &newer, false).await;

    end.store(true, Ordering::Relaxed);
    assert!(leases.await.expect("no panic") > 0, "no lease was granted");
    for writer in writers {
        let acknowledged = writer.await.expect("no panic");
        agree(&urls).await;
        assert!(!acknowledged.is_empty(), "nothing was written meanwhile");
        has_all(&urls[0], &acknowledged).await;
    }
    assert_eq!(keys_of(lease, &urls[first]).await, ["leased"]);
}

async fn keys_of(lease: i64, url: &str) -> Vec<bytes::Bytes> {
    let asked = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    let left = Wire::connect(url).await.lease().lease_time_to_live(asked).await;
    left.expect("the lease is there").into_inner().keys
}

/// The last release writes the same state version, so its members come back without a downgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_the_last_release_are_upgraded_and_go_back() {
    let Some(released) = Release::LAST.server() else { return };
    let released = Setup::bramble_at(&released);
    let newer = Setup::bramble();
    let mut cluster = Cluster::start(&released, 3);
    let urls = cluster.all_endpoints();
    let end = Arc::new(AtomicBool::new(false));
    lease_with_key(&urls[0]).await;

    let writer = tokio::spawn(write(urls.clone(), 0, end.clone()));
    for setup in [&newer, &released] {
        for at in 0..3 {
            restart(&mut cluster, at, setup, false).await;
            for url in &urls {
                serves(url).await;
            }
        }
    }

    end.store(true, Ordering::Relaxed);
    let acknowledged = writer.await.expect("no panic");
    agree(&urls).await;
    assert!(!acknowledged.is_empty(), "nothing was written meanwhile");
    has_all(&urls[0], &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directories_of_earlier_releases_open_whole() {
    for release in Release::EARLIER {
        let Some(released) = release.server() else { return };
        let mut cluster = Cluster::start(&Setup::bramble_at(&released), 3);
        let urls = cluster.all_endpoints();
        let lease = lease_with_key(&urls[0]).await;

        let end = Arc::new(AtomicBool::new(false));
        let writer = tokio::spawn(write(urls.clone(), 0, end.clone()));
        let has_history = async || status(&urls[0]).await?.header.filter(|header| header.revision > 50);
        eventually("clients have written", has_history).await;
        end.store(true, Ordering::Relaxed);
        let acknowledged = writer.await.expect("no panic");

        // One member stops cleanly, and the others leave their logs to be replayed.
        cluster.server(0).terminate(Duration::from_secs(20)).expect("it stops");
        (0..3).for_each(|at| cluster.kill(at));
        cluster.set_setup(&Setup::bramble());
        (0..3).for_each(|at| cluster.restart(at));
        cluster.wait_all();

        agree(&urls).await;
        has_all(&urls[0], &acknowledged).await;
        assert_eq!(keys_of(lease, &urls[1]).await, ["leased"], "{}", release.commit);
        if release.commit == Release::FIRST.commit {
            let is_raised = async || speak(&mut cluster, STATE_VERSION).then_some(());
            eventually("they speak the newest version", is_raised).await;
        }
    }
}

/// The release writes the certificates, the saved settings and the witness's record.
#[test]
fn clusters_from_init_of_earlier_releases_open_whole() {
    let with_init = Release::EARLIER.into_iter().skip_while(|it| it.commit != Release::THIRD.commit);
    for release in with_init {
        let Some((old_server, old_witness)) = release.server().zip(release.witness()) else { return };
        let Some(mut cluster) = Cluster::secure_with(old_server, 2) else { return };
        let mut witness = Witness::start_program_in(old_witness, cluster.networks(), 0);
        let add_witness = witness.invite();
        until("the witness is added", || cluster.ctl(0, &add_witness).is_ok());
        let client = issue_certificate(&cluster);
        cluster.ctl(0, "put before v").expect("written");

        (0..2).for_each(|at| cluster.kill(at));
        cluster.set_setup(&Setup::bramble());
        witness.program = Witness::program();
        witness.restart();
        (0..2).for_each(|at| cluster.start_typed(at, ""));
        cluster.serves(&[0, 1]);

        restart_beside_witness(&mut cluster, 1, "upgraded");
        let keys = cluster.ctl(0, &format!("{client} get a c --keys-only")).expect("still trusted");
        assert_eq!(
            Vec::from_iter(keys.split_whitespace()),
            ["alone/upgraded", "before"],
            "{}",
            release.commit
        );
    }
}

/// Returns the flags of a new client certificate.
fn issue_certificate(cluster: &Cluster) -> String {
    let issued = cluster.ctl(0, "cert issue app").expect("a certificate");
    issued.lines().find(|line| line.starts_with("  --endpoints=")).expect("its flags").to_owned()
}

/// Restarts one of two members. The other writes `alone/KEY` meanwhile.
fn restart_beside_witness(cluster: &mut Cluster, at: usize, key: &str) {
    let is_protected = |status: String| status.contains(r#""tolerated_failures":1"#);
    until("either member may fail", || cluster.ctl(at, "status -o json").is_ok_and(is_protected));
    cluster.kill(at);
    until("the other writes alone", || cluster.ctl(1 - at, &format!("put alone/{key} v")).is_ok());
    cluster.start_typed(at, "");
    cluster.serves(&[0, 1]);
}

/// In each mix of versions, one member continues while the other is down, and a client keeps its certificate.
#[test]
fn a_cluster_from_init_with_a_witness_is_upgraded() {
    let Some((old_server, old_witness)) = Release::LAST.server().zip(Release::LAST.witness()) else { return };
    let Some(mut cluster) = Cluster::secure_with(old_server, 2) else { return };
    let mut witness = Witness::start_program_in(old_witness, cluster.networks(), 0);
    let add_witness = witness.invite();
    until("the witness is added", || cluster.ctl(0, &add_witness).is_ok());
    let client = issue_certificate(&cluster);

    cluster.set_setup(&Setup::bramble());
    restart_beside_witness(&mut cluster, 0, "old-member");
    until("the versions are reported", || {
        cluster.ctl_output(0, "doctor --time=1s").contains("different versions")
    });
    restart_beside_witness(&mut cluster, 1, "old-witness");
    witness.program = Witness::program();
    witness.restart();
    restart_beside_witness(&mut cluster, 0, "upgraded");

    let keys = cluster.ctl(0, &format!("{client} get alone/ --prefix --keys-only")).expect("still trusted");
    assert_eq!(
        Vec::from_iter(keys.split_whitespace()),
        ["alone/old-member", "alone/old-witness", "alone/upgraded"]
    );
}

/// The procedure of etcd's runbooks, with the last release as the target.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_version_takes_over_after_a_downgrade() {
    let Some(older) = Release::LAST.server() else { return };
    let older = Setup::bramble_at(&older);
    let newer = Setup::bramble();
    let mut cluster = Cluster::start(&newer, 3);
    let urls = cluster.all_endpoints();
    let end = Arc::new(AtomicBool::new(false));
    lease_with_key(&urls[0]).await;
    let writer = tokio::spawn(write(urls.clone(), 0, end.clone()));
    let leases = tokio::spawn(let_leases_end(urls.clone(), end.clone()));

    let leads = cluster.leader().await;
    let at = (leads + 1) % 3;
    let other = (leads + 2) % 3;
    downgrade(&urls[leads], DowngradeAction::Enable).await;
    for url in &urls {
        let ready = async || status(url).await.filter(|status| status.storage_version == "3.5.0");
        eventually("an earlier version can take its data", ready).await;
    }
    for at in [at, other, leads] {
        restart(&mut cluster, at, &older, false).await;
    }
    for at in [at, other, leads] {
        restart(&mut cluster, at, &newer, false).await;
    }
    downgrade(&urls[leads], DowngradeAction::Cancel).await;
    eventually("they speak the newest version", async || speak(&mut cluster, STATE_VERSION).then_some(()))
        .await;

    end.store(true, Ordering::Relaxed);
    leases.await.expect("no panic");
    let acknowledged = writer.await.expect("no panic");
    let revision = agree(&urls).await;
    println!("{revision} revisions");
    has_all(&urls[0], &acknowledged).await;
}

async fn downgrade(url: &str, action: DowngradeAction) {
    let asked = pb::DowngradeRequest { action: action.into(), version: "3.5".into() };
    Wire::connect(url).await.maintenance().downgrade(asked).await.expect("it can be");
}

/// Whether a running member has logged that all members use this protocol version.
fn speak(cluster: &mut Cluster, version: u32) -> bool {
    let line = format!("the cluster's state version is now {version}");
    cluster.up().into_iter().any(|at| cluster.server(at).log().contains(&line))
}

/// Creates leases without keys that expire all the time, since their expiry differs between the versions.
/// Returns how many there were.
async fn let_leases_end(urls: Vec<String>, end: Arc<AtomicBool>) -> usize {
    let members: Vec<_> = urls.iter().map(|url| Wire::connect_later(url)).collect();
    let mut granted = 0;
    while !end.load(Ordering::Relaxed) {
        for wire in &members {
            let short = pb::LeaseGrantRequest { id: 0, ttl: 1 };
            granted += usize::from(wire.lease().lease_grant(short).await.is_ok());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    granted
}

async fn lease_with_key(url: &str) -> i64 {
    let wire = Wire::connect(url).await;
    let granted =
        wire.lease().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await.expect("a lease");
    let lease = granted.into_inner().id;
    wire.kv().put(pb::PutRequest { lease, ..put("leased", "v") }).await.expect("its key");
    lease
}

/// Restarts a member with `setup`, without its data if `lost`, and waits until it has a vote.
async fn restart(cluster: &mut Cluster, at: usize, setup: &Setup, lost: bool) {
    let urls = cluster.all_endpoints();
    cluster.server(at).terminate(Duration::from_secs(20)).expect("it stops");
    cluster.kill(at);
    if lost {
        cluster.wipe(at);
    }
    cluster.set_setup(setup);
    cluster.restart(at);
    eventually("it has the lease's key", async || here(&urls[at], "leased").await).await;
    votes(&urls, at).await;
}

/// Returns the script of a client that writes in the background.
pub(crate) fn load_script() -> PathBuf {
    tools::workspace().join("tests/packages/node/load")
}

/// Runs the services as processes, each on a machine of its own. The owner keeps the file, and changes only the image.
#[test]
fn members_of_the_last_compose_file_are_upgraded_and_go_back() {
    let (Some(released), Some(mut machines)) = (Release::LAST.server(), Cluster::machines(3)) else { return };
    Release::LAST.unpack(&["server/package/compose.yaml"], &machines.home(0));
    let file =
        std::fs::read_to_string(machines.home(0).join("server/package/compose.yaml")).expect("the file");

    let names = ["one", "two", "three"];
    let hosts = (0..3).map(|at| format!("{} {}\n", machines.networks().host(at), names[at]));
    machines.set_hosts(&hosts.collect::<String>());
    for (member, name) in machines.members.iter_mut().zip(names) {
        let is_own =
            |block: &&str| block.starts_with("x-settings") || block.contains(&format!("  {name}:\n    <<"));
        let settings = file.split("\n\n").filter(is_own).flat_map(str::lines).map(str::trim);
        let variables = settings.filter(|line| line.starts_with(char::is_uppercase));
        member.environment = variables.map(|line| line.replacen(": ", "=", 1)).collect();
        member.environment.push("BRAMBLE_IMAGE_VOLUME=/var/lib/volume".to_owned());
    }

    machines.set_setup(&Setup::bramble_at(&released));
    for at in 0..3 {
        std::fs::create_dir(machines.home(at).join("lib/volume")).expect("a volume");
        machines.start_typed(at, "");
    }
    until("the first write", || machines.ctl(0, "put k before").is_ok());
    machines.serves(&[0, 1, 2]);

    let client = format!("{} --endpoints=one:2379,two:2379,three:2379", tools::bramblectl().display());
    let load = |machines: &Cluster, words: &str| machines.run(0, &load_script(), words).expect(words);
    load(&machines, &format!("start {client} put"));

    for setup in [Setup::bramble(), Setup::bramble_at(&released)] {
        machines.set_setup(&setup);
        for (at, name) in names.into_iter().enumerate() {
            machines.start_typed(at, "");
            let read = format!("--endpoints={name}:2379 get k");
            until(&read, || machines.ctl((at + 1) % 3, &read).is_ok_and(|text| text.contains("before")));
            machines.serves(&[0, 1, 2]);
            load(&machines, "progress");
        }
    }
    load(&machines, &format!("verify {client} get"));
}
