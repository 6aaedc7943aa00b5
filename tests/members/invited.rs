//! A new machine joins with the command that `bramblectl member invite` prints.
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::peerpb;
use bramble_server::config::{ClientTls, PeerFiles, SelfSigned};
use bramble_server::testing::Token;
use bramble_server::testing::peer::{
    Address, Greeting, PeerError, PeerNet, PeerRequest, PeerResponse, PeerTls, Question, Timing,
    Wire as PeerWire,
};
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;
use bramble_tests::{child, tools};
use tokio::runtime::Handle;

use super::{agree, eventually, here, put, status};

/// Returns the arguments of `bramble` in that command.
pub fn invited(url: &str) -> Vec<String> {
    let output = child::command(tools::bramblectl()).args(["--endpoints", url, "member", "invite"]).output();
    let output = output.expect("it runs");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{output:?}");
    let line =
        printed.lines().find_map(|line| line.trim().strip_prefix("bramble ")).expect("a line to paste");
    line.split(' ').map(str::to_owned).collect()
}

/// Returns the log of a member that has to refuse to start.
fn ended(cluster: &mut Cluster, seat: usize) -> String {
    let server = cluster.server(seat);
    assert!(server.wait_exit(Duration::from_secs(60)).is_some_and(|status| !status.success()));
    let printed = server.log();
    cluster.kill(seat);
    printed
}

async fn joins_with_one_line(mut cluster: Cluster) {
    let first = cluster.all_endpoints()[0].clone();
    Wire::connect(&first).await.kv().put(put("k", "v")).await.expect("a write");
    let line = invited(&first);
    let (seat, _) = cluster.add_member_slot();
    cluster.start_with_command(seat, &line);

    let new = cluster.all_endpoints()[seat].clone();
    eventually("the new one has everything", async || here(&new, "k").await).await;
    eventually("it votes", async || {
        status(&new).await.filter(|status| !status.is_learner && status.leader != 0)
    })
    .await;

    // The same command also starts the member later.
    cluster.kill(seat);
    cluster.start_with_command(seat, &line);
    eventually("it is back", async || here(&new, "k").await).await;

    // It admits no other member.
    let (other, _) = cluster.add_member_slot();
    cluster.start_with_command(other, &line);
    let printed = ended(&mut cluster, other);
    assert!(printed.contains("this invitation was used"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_joins_with_one_line() {
    joins_with_one_line(Cluster::start(&Setup::bramble(), 1)).await;
}

/// Five machines start at the same moment, each with a command of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_machines_join_at_once() {
    let mut cluster = Cluster::start(&Setup::bramble(), 1);
    let first = cluster.all_endpoints()[0].clone();
    Wire::connect(&first).await.kv().put(put("k", "v")).await.expect("a write");
    let lines: Vec<_> = (0..5).map(|_| invited(&first)).collect();
    let begun = Instant::now();
    for line in &lines {
        let (seat, _) = cluster.add_member_slot();
        cluster.start_with_command(seat, line);
    }

    for url in &cluster.all_endpoints()[1..] {
        eventually("it has everything and votes", async || {
            let votes = status(url).await.is_some_and(|status| !status.is_learner && status.leader != 0);
            here(url, "k").await.filter(|_| votes)
        })
        .await;
    }
    println!("five have joined after {:?}", begun.elapsed());
    agree(&cluster.all_endpoints()).await;
}

/// Cloned machines have the same host name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_joins_that_has_the_name_of_another() {
    let mut cluster = Cluster::start(&Setup::bramble(), 1);
    let first = cluster.all_endpoints()[0].clone();
    Wire::connect(&first).await.kv().put(put("k", "v")).await.expect("a write");
    let (seat, _) = cluster.add_member_slot();
    cluster.members[seat].name = cluster.members[0].name.clone();
    cluster.start_with_command(seat, &invited(&first));
    let new = cluster.all_endpoints()[seat].clone();
    eventually("the new one has everything", async || here(&new, "k").await).await;
    let said = cluster.server(seat).log();
    assert!(said.contains("another member has the same name"), "{said}");
}

/// The machine is a member already but lacks the certificate authority, and the inviting member has restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forgotten_invitation_is_refused_with_what_to_do() {
    let mut cluster = Cluster::start_secured(&Setup::bramble(), 1);
    let first = cluster.all_endpoints()[0].clone();
    Wire::connect(&first).await.kv().put(put("k", "v")).await.expect("a write");
    let line = invited(&first);
    let (seat, url) = cluster.add_member_slot();
    let add = pb::MemberAddRequest { peer_ur_ls: vec![url], is_learner: false };
    Wire::connect(&first).await.cluster().member_add(add).await.expect("its place is known");
    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_all();
    cluster.start_with_command(seat, &line);

    let said = ended(&mut cluster, seat);
    assert!(said.contains("create a new one with `bramblectl member invite`"), "{said}");
    cluster.start_with_command(seat, &invited(&first));
    let new = cluster.all_endpoints()[seat].clone();
    eventually("the new one has everything", async || here(&new, "k").await).await;
}

/// The command names the certificate that the existing member presents; the new machine gets the cluster's
/// authority and a certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_joins_members_that_speak_tls() {
    joins_securely(Cluster::start_secured(&Setup::bramble(), 1)).await;
}

/// The same where each member signs its own certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_joins_members_without_an_authority() {
    joins_securely(Cluster::start_secured(&Setup::bramble().arg("--peer-auto-tls"), 1)).await;
}

async fn joins_securely(mut cluster: Cluster) {
    let mut line = invited(&cluster.all_endpoints()[0]);
    assert!(line[1].starts_with("https://"), "{line:?}");
    let right = line[3].clone();
    // This is not the certificate of the member that listens there.
    line[3] = right.replacen(&right[3..5], if &right[3..5] == "00" { "11" } else { "00" }, 1);
    let (seat, _) = cluster.add_member_slot();
    cluster.start_with_command(seat, &line);
    let printed = ended(&mut cluster, seat);
    assert!(printed.contains("does not match the pinned fingerprint"), "{printed}");
    joins_with_one_line(cluster).await;
}

/// Without the cluster's certificate, a client may only present an invitation; with another cluster's
/// certificate, not even that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_an_authority_refuse_all_others() {
    let cluster = Cluster::start_secured(&Setup::bramble(), 1);
    let line = invited(&cluster.all_endpoints()[0]);
    let token: Token = line[3].parse().expect("a token");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str| dir.path().join(name);
    let authority = Some(file("authority.pem"));
    let own = SelfSigned { hosts: vec!["localhost".into()], years: 1, authority: authority.clone() };

    let server = ClientTls {
        cert_file: file("cert.pem"),
        key_file: file("key.pem"),
        trusted_ca_file: authority,
        client_auth: true,
        self_signed: Some(own),
        ..ClientTls::default()
    };

    let client = (server.cert_file.clone(), server.key_file.clone());
    let tls = PeerTls::open(&PeerFiles { server, client, allowed_names: Vec::new() }).expect("certificates");
    let second = Duration::from_secs(1);
    let timing = Timing { ping: second, silence: 10 * second };
    let net = PeerWire::new(Handle::current(), Vec::new(), Some(tls), timing, 1 << 20);
    let ask = async |pin, id| {
        let to = Address { id, urls: cluster.peer_urls(), pin };
        let ask = Some(PeerRequest::ReadIndex(peerpb::ReadIndex::default()));
        net.ask(&to, Question { greeting: Some(Greeting::default()), ask }, 10 * second).await
    };

    let stranger = ask(token.pin, 1).await.expect("an answer").say;
    let Some(PeerResponse::Declined(declined)) = stranger else { panic!("{stranger:?}") };
    assert!(declined.text.contains("no certificate of this cluster"), "{declined:?}");
    let other = ask(None, 2).await.expect_err("another cluster's member");
    assert!(matches!(other, PeerError::Unreachable(_)), "{other}");
}
