//! Seeded, honest traffic from etcd's Go client (`go/traffic`): no request fails, no connection is closed, no lease is
//! lost, and no member exceeds its memory limit. `BRAMBLE_ROUNDS` sets the length of a run.

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::small_boards::SmallBoards;
use bramble_tests::tools::{self, Release};

#[derive(Clone, Copy, Debug)]
struct Deployment {
    members: usize,
    pi: bool,
    tls: bool,
    auth: bool,
    /// Whether clients connect only to the leader.
    at_leader: bool,
}

const PLAIN_PI: Deployment = Deployment { members: 1, pi: true, tls: false, auth: false, at_leader: false };

/// Returns the generator's output if it fails; `None` if the test is skipped.
fn play(setup: Setup, deployment: Deployment, seed_offset: u64) -> Option<Result<(), String>> {
    let mut generator = child::command(tools::traffic()?);
    let rounds = Rng::number("BRAMBLE_ROUNDS").unwrap_or(1);
    let seed = Rng::number("BRAMBLE_SEED").unwrap_or(1) + seed_offset * rounds;
    generator.args([
        format!("-seed={seed}"),
        format!("-rounds={rounds}"),
        format!("-auth={}", deployment.auth),
        format!("-at-leader={}", deployment.at_leader),
    ]);

    // The members share two CPUs with other tests, which must not cause an election.
    let mut setup =
        setup.arg("--heartbeat-interval=500").arg("--election-timeout=5000").arg("--bcrypt-cost=4");
    let folder = tempfile::tempdir().expect("a temporary directory");
    if deployment.tls {
        let certs = Certs::make(folder.path());
        setup = certs.server_flags().into_iter().fold(setup.https(), Setup::arg);
        generator
            .arg("-ca")
            .arg(&certs.authority)
            .arg("-cert")
            .arg(&certs.client_cert)
            .arg("-key")
            .arg(&certs.client_key);
    }

    let mut run = |cluster: &Cluster| {
        let output =
            generator.arg("-endpoints").arg(cluster.endpoints().join(",")).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("{deployment:?}\n{text}");
        if output.status.success() {
            return Ok(());
        }

        for at in cluster.up() {
            let log = cluster.log(at);
            let refusals: Vec<_> = log.lines().filter(|line| line.contains("refusals.rs")).collect();
            println!("refusals of member {at}: {refusals:#?}");
        }
        Err(text)
    };
    if !deployment.pi {
        return Some(run(&Cluster::start(&setup, deployment.members)));
    }
    let mut boards = SmallBoards::start(setup, deployment.members);
    Some(run(&boards.cluster).map(|()| boards.assert_within_memory()))
}

fn assert_served(setup: Setup, deployment: Deployment, seed_offset: u64) {
    assert!(play(setup, deployment, seed_offset).is_none_or(|served| served.is_ok()), "{deployment:?}");
}

#[test]
fn a_pi_serves_honest_traffic() {
    assert_served(Setup::bramble(), PLAIN_PI, 0);
}

#[test]
fn three_pis_with_tls_and_auth_serve_honest_traffic() {
    assert_served(Setup::bramble(), Deployment { members: 3, tls: true, auth: true, ..PLAIN_PI }, 1);
}

#[test]
fn every_deployment_serves_honest_traffic() {
    for number in 0..16 {
        let [pi, tls, auth, has_peers] = [1, 2, 4, 8].map(|bit| number & bit != 0);
        assert_served(
            Setup::bramble(),
            Deployment { members: if has_peers { 3 } else { 1 }, pi, tls, auth, at_leader: false },
            2 + number,
        );
    }
}

/// The generator asks for no more than etcd's leader gives, and finds the faults that it was written for.
#[test]
fn etcd_serves_the_same_traffic_and_version_0_1_0_does_not() {
    if !tools::require_idle_machine() {
        return;
    }

    let Some((etcd, released)) = Setup::plain_etcd().zip(Release::THIRD.server()) else { return };
    assert_served(etcd.clone(), Deployment { pi: false, ..PLAIN_PI }, 0);
    assert_served(etcd, Deployment { members: 3, pi: false, tls: true, auth: true, at_leader: true }, 1);

    let Some(served) = play(Setup::bramble_at(&released), PLAIN_PI, 0) else { return };
    let output = served.expect_err("it refuses or disconnects honest clients");
    assert!(
        ["too many requests", "closed a connection", "too_many_data_frames"]
            .iter()
            .any(|why| output.contains(why))
    );
}
