//! Calls every method of every port, and every HTTP route, as every kind of caller. The methods come from the service
//! definitions, so a new one fails until it has a row here. `server/tests/auth/matrix.rs` does the same for users.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_proto::METHODS;
use bramble_tests::certs::Certs;
use bramble_tests::cluster::Cluster;
use bramble_tests::tools;
use bramble_tests::witness::Witness;
use bramble_witness::{
    Denial, LogPosition, Request, Secret, WitnessAction, WitnessDialer, WitnessError, WitnessToken,
};

/// Who calls. On the client port, each may do all that those before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Nobody,
    OtherCluster,
    Revoked,
    /// It presents a member's peer certificate.
    Member,
    Metrics,
    Data,
    Admin,
    /// `bramblectl` on a member's machine.
    Root,
}

use Caller::*;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const CALLERS: [Caller; 8] = [Nobody, OtherCluster, Revoked, Member, Metrics, Data, Admin, Root];

impl Caller {
    /// Returns whether its TLS handshake succeeds.
    fn is_accepted_at(self, port: u16) -> bool {
        if port == PEER_PORT { [Nobody, Member].contains(&self) } else { self >= Metrics }
    }
}

/// The first caller that the client port serves, for the methods of each service.
const RPCS: &[(&str, &str, Caller)] = &[
    ("etcdserverpb.KV", "Range RangeStream Put DeleteRange Txn Compact", Data),
    ("etcdserverpb.Watch", "Watch", Data),
    ("etcdserverpb.Lease", "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases", Data),
    ("etcdserverpb.Cluster", "MemberList", Metrics),
    ("etcdserverpb.Cluster", "MemberAdd MemberRemove MemberUpdate MemberPromote", Admin),
    ("etcdserverpb.Maintenance", "Status", Metrics),
    ("etcdserverpb.Maintenance", "Alarm", Data),
    ("etcdserverpb.Maintenance", "Defragment Hash HashKV Snapshot MoveLeader Downgrade", Admin),
    ("etcdserverpb.Auth", "AuthStatus Authenticate", Data),
    ("etcdserverpb.Auth", "AuthEnable AuthDisable", Admin),
    (
        "etcdserverpb.Auth",
        "UserAdd UserGet UserList UserDelete UserChangePassword UserGrantRole UserRevokeRole",
        Admin,
    ),
    (
        "etcdserverpb.Auth",
        "RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission",
        Admin,
    ),
    ("v3lockpb.Lock", "Lock Unlock", Data),
    ("v3electionpb.Election", "Campaign Proclaim Leader Observe Resign", Data),
    ("grpc.health.v1.Health", "Check Watch", Metrics),
    ("bramblepb.Diagnosis", "Facts RevisionTimes", Metrics),
    ("bramblepb.Backup", "Image", Admin),
    ("bramblepb.Witness", "Add Remove", Root),
    ("bramblepb.Certificates", "List", Admin),
    ("bramblepb.Certificates", "Issue Revoke", Root),
    ("bramblepb.Trust", "IssueWithRole Rotate", Root),
    ("bramblepb.Invitations", "Invite", Root),
];

/// The same for the HTTP routes. A route of the JSON gateway counts as its RPC.
const ROUTES: &[(&str, Caller)] = &[
    ("/", Metrics),
    ("/status.json", Metrics),
    ("/health", Metrics),
    ("/livez", Metrics),
    ("/readyz", Metrics),
    ("/version", Metrics),
    ("/metrics", Metrics),
    ("/debug/wear", Metrics),
    ("/debug/backups", Metrics),
    ("/debug/vars", Admin),
];

/// The requests on the peer port. All need a member's certificate, except that anyone may present a token.
const PEER_REQUESTS: &str = "append ballot handover image read_index renew remaining change directory hash differs \
    forward understands identify condition report hello etcd_log client_certificates try_witness stopping \
    fence_proposals follower_term open_proposals roll_call shared_settings";
const WITH_TOKEN: &str = "join";

/// A message that cannot be decoded, so that a call that is let in has no effect.
const MALFORMED: &[u8] = &[0xff];
/// An `IssueWithRoleRequest`. Other requests reach the check of the caller even if they are empty.
const WITH_ROLE: &[u8] = b"\x12\x04data";

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    NoConnection,
    Denied,
    LetIn,
}

/// A member from `bramble init`, and the files of all callers on its machine.
struct Site(Cluster);

impl Site {
    fn new() -> Option<Site> {
        let (cluster, _) = Cluster::secure(1).zip(tools::curl())?;
        for (caller, role) in [(Revoked, "admin"), (Metrics, "metrics"), (Data, "data"), (Admin, "admin")] {
            cluster.ctl(0, &format!("cert issue {caller:?} --role {role} --dir {caller:?}")).expect("issued");
        }
        cluster.ctl(0, "cert revoke Revoked").expect("revoked");

        let foreign = Certs::make(&cluster.home(0));
        let fixtures = cluster.dir(0).join("fixtures");
        for (caller, cert, key) in [
            (OtherCluster, foreign.client_cert.clone(), foreign.client_key.clone()),
            (Member, fixtures.join("cluster/cert.pem"), fixtures.join("cluster/key.pem")),
            (Root, fixtures.join("pki/admin.pem"), fixtures.join("pki/admin.pem")),
        ] {
            let dir = cluster.home(0).join(format!("{caller:?}"));
            fs::create_dir(&dir).expect("a directory");
            fs::copy(cert, dir.join("client.crt")).expect("copied");
            fs::copy(key, dir.join("client.key")).expect("copied");
        }
        Some(Site(cluster))
    }

    /// Returns the headers, body and trailers of the response; `None` if there is none.
    fn request(&self, caller: Caller, port: u16, path: &str, flags: &str) -> Option<String> {
        let files = format!("--cert {caller:?}/client.crt --key {caller:?}/client.key");
        let files = if caller == Nobody { "" } else { &files };
        let words = format!("-ski --noproxy * -m 30 {files} {flags} https://10.77.0.1:{port}{path}");

        // curl may drop a response that arrives before its request is complete.
        let attempts = if caller.is_accepted_at(port) { 20 } else { 1 };
        let curl = || self.0.run(0, Path::new("curl"), &words).unwrap_or_else(|printed| printed);
        std::iter::repeat_with(curl).take(attempts).find(|printed| printed.starts_with("HTTP/"))
    }

    fn call(&self, caller: Caller, port: u16, path: &str, message: &[u8]) -> Option<String> {
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        fs::write(self.0.home(0).join("frame"), frame).expect("written");
        self.request(caller, port, path, "--http2 -H content-type:application/grpc --data-binary @frame")
    }
}

fn outcome(response: Option<String>) -> Outcome {
    match response {
        None => Outcome::NoConnection,
        Some(text) if text.contains("grpc-status: 7") || text.contains("permission denied") => {
            Outcome::Denied
        }
        Some(_) => Outcome::LetIn,
    }
}

fn expected(caller: Caller, first_served: Caller) -> Outcome {
    if !caller.is_accepted_at(CLIENT_PORT) {
        Outcome::NoConnection
    } else if caller < first_served {
        Outcome::Denied
    } else {
        Outcome::LetIn
    }
}

fn rpcs() -> BTreeMap<String, Caller> {
    let paths = |&(service, methods, caller): &(&'static str, &'static str, Caller)| {
        methods.split(' ').map(move |method| (format!("/{service}/{method}"), caller))
    };
    RPCS.iter().flat_map(paths).collect()
}

fn source(path: &str) -> String {
    fs::read_to_string(tools::workspace().join(path)).expect("a source file")
}

/// Returns the string literals that are paths, without their options.
fn paths_in(source: &str) -> impl Iterator<Item = String> {
    source.split("\"/").skip(1).filter_map(|rest| Some(format!("/{}", rest.split_once(['"', '?'])?.0)))
}

#[test]
fn every_rpc_serves_only_its_callers() {
    let rpcs = rpcs();
    let defined: BTreeSet<_> = METHODS.iter().map(|method| method.path).collect();
    assert_eq!(rpcs.keys().map(String::as_str).collect::<BTreeSet<_>>(), defined);

    let Some(site) = Site::new() else { return };
    for (path, first_served) in rpcs {
        for caller in CALLERS {
            let expected = expected(caller, first_served);
            let valid = if path.ends_with("/IssueWithRole") { WITH_ROLE } else { &[] };
            let message = if expected == Outcome::LetIn { MALFORMED } else { valid };
            assert_eq!(
                outcome(site.call(caller, CLIENT_PORT, &path, message)),
                expected,
                "{caller:?} calls {path}"
            );
        }
    }
}

#[test]
fn every_route_serves_only_its_callers() {
    let mut defined = BTreeSet::new();
    for file in
        fs::read_dir(tools::workspace().join("server/src/http/routes")).expect("the sources").flatten()
    {
        if file.path().extension().is_some_and(|end| end == "rs") {
            let text = fs::read_to_string(file.path()).expect("a source file");
            defined.extend(paths_in(text.split("#[cfg(test)]").next().unwrap_or_default()));
        }
    }
    defined.retain(|path| !path.starts_with("/proc/"));
    assert_eq!(ROUTES.iter().map(|(path, _)| (*path).to_owned()).collect::<BTreeSet<_>>(), defined);

    let rpcs = rpcs();
    let mut routes: Vec<_> = ROUTES.iter().map(|(path, caller)| ((*path).to_owned(), "", *caller)).collect();
    for line in source("server/src/http/gateway/routes.rs").lines().filter(|line| line.contains(" => ")) {
        let mut paths = paths_in(line);
        let Some(first_served) = paths.next().map(|rpc| rpcs[&rpc]) else { continue };
        routes.extend(paths.map(|path| (path, "-d malformed", first_served)));
    }
    assert!(
        routes.iter().any(|(path, ..)| path == "/v3/kv/range"),
        "the gateway's table has changed its form"
    );

    let Some(site) = Site::new() else { return };
    for (path, flags, first_served) in routes {
        for caller in CALLERS {
            let found = outcome(site.request(caller, CLIENT_PORT, &path, flags));
            assert_eq!(found, expected(caller, first_served), "{caller:?} requests {path}");
        }
    }
}

/// Returns a `Question` for each request that the protocol defines, with an empty greeting and an empty request.
fn peer_questions(protocol: &str) -> BTreeMap<&str, Vec<u8>> {
    let (_, fields) = protocol.split_once("oneof ask {").expect("the requests");
    let fields = fields.lines().take_while(|line| line.trim() != "}");

    let mut questions = BTreeMap::new();
    for field in fields {
        if let [_, name, "=", number] = field.split_whitespace().collect::<Vec<_>>()[..] {
            let mut question = Vec::new();
            for tag in [1, number.trim_end_matches(';').parse().expect("a field number")] {
                prost::encoding::message::encode(tag, &(), &mut question);
            }
            questions.insert(name, question);
        }
    }
    questions
}

#[test]
fn the_peer_port_serves_only_members_and_tokens() {
    let protocol = source("proto/proto/bramble/peer.proto");
    let methods: Vec<_> =
        protocol.split("  rpc ").skip(1).filter_map(|rest| rest.split('(').next()).collect();
    assert_eq!(methods, ["Ask", "Talk"]);
    let questions = peer_questions(&protocol);
    let rows: BTreeSet<_> = PEER_REQUESTS.split_whitespace().chain([WITH_TOKEN]).collect();
    assert_eq!(rows, questions.keys().copied().collect());

    let Some(site) = Site::new() else { return };
    for (name, question) in &questions {
        let answer = site.call(Nobody, PEER_PORT, "/peerpb.Peer/Ask", question).expect("an answer");
        let refusal =
            if *name == WITH_TOKEN { "this invitation was used" } else { "no certificate of this cluster" };
        assert!(answer.contains(refusal), "{name}: {answer}");
        assert_eq!(
            outcome(site.call(Nobody, PEER_PORT, "/peerpb.Peer/Talk", question)),
            Outcome::Denied,
            "{name}"
        );

        for caller in CALLERS.into_iter().filter(|caller| !caller.is_accepted_at(PEER_PORT)) {
            for method in &methods {
                let answer = site.call(caller, PEER_PORT, &format!("/peerpb.Peer/{method}"), question);
                assert_eq!(answer, None, "{caller:?} sends {name}");
            }
        }
    }

    let members =
        site.call(Member, PEER_PORT, "/peerpb.Peer/Ask", &questions["identify"]).expect("an answer");
    assert!(members.contains("https://10.77.0.1:2380"), "{members}");
    let too_large = site.call(Nobody, PEER_PORT, "/peerpb.Peer/Ask", &[0; 20 << 10]).expect("an answer");
    assert!(too_large.contains("grpc-status: 11"), "{too_large}");

    assert!(site.request(Nobody, PEER_PORT, "/version", "").is_some_and(|page| page.contains("etcdserver")));
    for (path, _) in ROUTES.iter().filter(|(path, _)| *path != "/version") {
        assert!(site.request(Nobody, PEER_PORT, path, "").is_some_and(|page| page.contains("404")), "{path}");
    }
    site.0.serves(&[0]);
}

/// Returns how the witness refuses an action without the cluster's secret, or without an unused token.
fn witness_denial(action: WitnessAction) -> Denial {
    match action {
        WitnessAction::Admit { .. } => Denial::Invitation,
        WitnessAction::Read
        | WitnessAction::Vote { .. }
        | WitnessAction::Promise { .. }
        | WitnessAction::Release { .. }
        | WitnessAction::Forget => Denial::NoRecord,
    }
}

#[tokio::test]
async fn the_witness_serves_only_the_cluster_that_it_has_admitted() {
    let witness = Witness::start();
    let WitnessToken { pin, invitation } =
        witness.invite().rsplit(' ').next().and_then(|token| token.parse().ok()).expect("a token");
    let ask = async |secret, action| {
        let is_of_second_cluster = secret != 1 && matches!(action, WitnessAction::Admit { .. });
        let id = if is_of_second_cluster { 8 } else { 7 };
        let request = Request { id, secret: Secret([secret; 16]), seen: 0, action };
        WitnessDialer::default()
            .ask(&witness.address.to_string(), pin, request, Duration::from_secs(30))
            .await
    };

    let admit = WitnessAction::Admit { invitation, cluster: 1, incarnation: 1 };
    let admitted = ask(1, admit).await.expect("admitted").record;

    let floor = LogPosition { term: 9, index: 9 };
    for action in [
        WitnessAction::Admit { invitation, cluster: 2, incarnation: 2 },
        WitnessAction::Admit { invitation: Secret([2; 16]), cluster: 1, incarnation: 1 },
        WitnessAction::Read,
        WitnessAction::Vote { term: 9, candidate: 1, last: floor, is_pre_vote: false },
        WitnessAction::Promise { term: 9, leader: 1, counter: 1, floor, now_s: 0 },
        WitnessAction::Release { term: 9, leader: 1, counter: 1, floor },
        WitnessAction::Forget,
    ] {
        let answer = ask(2, action).await;
        assert!(
            matches!(answer, Err(WitnessError::Denied(why)) if why == witness_denial(action)),
            "{action:?}: {answer:?}"
        );
    }
    assert_eq!(ask(1, WitnessAction::Read).await.expect("its record").record, admitted);
}
