//! A real listener, real files and a real link.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::*;

const SECRET: Secret = Secret([7; 16]);
const PROMISE: WitnessAction = WitnessAction::Promise {
    term: 2,
    leader: 1,
    counter: 1,
    floor: LogPosition { term: 2, index: 9 },
    now_s: 5,
};
const RIVAL: WitnessAction = WitnessAction::Vote {
    term: 3,
    candidate: 2,
    last: LogPosition { term: 2, index: 9 },
    is_pre_vote: false,
};

struct Running {
    dir: tempfile::TempDir,
    address: String,
    token: WitnessToken,
    link: WitnessDialer,
    server: JoinHandle<DirectoryError>,
}

async fn start(dir: &Path, address: &str) -> (String, JoinHandle<DirectoryError>) {
    let listener = TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let directory = Directory::lock(dir, address).expect("a directory");
    (address.to_string(), tokio::spawn(serve(directory, listener, |_| {})))
}

impl Running {
    /// Starts a witness that has the record 1.
    async fn new() -> Running {
        let dir = tempfile::tempdir().expect("a directory");
        let (address, server) = start(dir.path(), "127.0.0.1:0").await;
        let token =
            Directory::open(dir.path()).and_then(|it| it.invite(Duration::from_secs(60))).expect("a token");
        let running = Running { dir, address, token, link: WitnessDialer::default(), server };
        assert_eq!(running.admit(1, running.token, 10).await, Ok(true));
        running
    }

    async fn send(&self, request: Request) -> Result<bool, WitnessError> {
        Ok(self.link.ask(&self.address, self.token.pin, request, Duration::from_secs(20)).await?.granted)
    }

    async fn ask(&self, action: WitnessAction) -> Result<bool, WitnessError> {
        self.send(Request { id: 1, secret: SECRET, seen: 0, action }).await
    }

    async fn admit(&self, id: u64, token: WitnessToken, incarnation: u64) -> Result<bool, WitnessError> {
        let action = WitnessAction::Admit { invitation: token.invitation, cluster: 3, incarnation };
        self.send(Request { id, secret: SECRET, seen: 0, action }).await
    }

    async fn restart(&mut self) {
        self.server.abort();
        let _ = (&mut self.server).await;
        // The connections' tasks hold the directory until they have been dropped.
        tokio::task::yield_now().await;
        self.server = start(self.dir.path(), &self.address).await.1;
    }

    fn record(&self) -> PathBuf {
        self.dir.path().join("record-0000000000000001")
    }
}

#[tokio::test]
async fn a_promise_survives_a_restart() {
    let mut witness = Running::new().await;
    assert_eq!(witness.ask(PROMISE).await, Ok(true));
    let address = witness.address.parse().expect("an address");
    assert!(matches!(Directory::lock(witness.dir.path(), address), Err(DirectoryError::Locked(_))));
    witness.restart().await;
    assert_eq!(witness.ask(RIVAL).await, Ok(false));
}

#[tokio::test]
async fn a_witness_ends_when_its_path_names_another_directory() {
    let witness = Running::new().await;
    let elsewhere = tempfile::tempdir().expect("a directory");
    fs::rename(witness.dir.path(), elsewhere.path().join("old")).expect("moved");
    fs::create_dir(witness.dir.path()).expect("another directory");

    assert!(witness.ask(PROMISE).await.is_err());
    let ended = tokio::time::timeout(Duration::from_secs(60), witness.server).await.expect("it ends");
    assert!(matches!(ended, Ok(DirectoryError::PathChanged(path)) if path == witness.dir.path()));
    assert_eq!(fs::read_dir(witness.dir.path()).expect("a directory").count(), 0);
}

#[tokio::test]
async fn a_token_admits_one_cluster_and_a_record_needs_its_secret() {
    let witness = Running::new().await;
    assert_eq!(witness.admit(2, witness.token, 10).await, Ok(true), "the same cluster retries");
    assert_eq!(witness.admit(3, witness.token, 11).await, Err(Denial::Invitation.into()));
    let expired =
        Directory::open(witness.dir.path()).and_then(|it| it.invite(Duration::ZERO)).expect("a token");
    assert_eq!(witness.admit(3, expired, 11).await, Err(Denial::Invitation.into()));

    let forged = Request { id: 1, secret: Secret([8; 16]), seen: 99, action: WitnessAction::Forget };
    assert_eq!(witness.send(forged).await, Err(Denial::NoRecord.into()));
    let other = witness.link.ask(&witness.address, [0; 32], forged, Duration::from_secs(20)).await;
    assert_eq!(other, Err(WitnessError::OtherCertificate));
    assert_eq!(witness.ask(WitnessAction::Read).await, Ok(true));
    assert_eq!(witness.ask(WitnessAction::Forget).await, Ok(true));
    assert_eq!(witness.ask(RIVAL).await, Err(Denial::NoRecord.into()));
}

#[tokio::test]
async fn a_record_that_was_copied_back_or_damaged_does_not_vote() {
    type PutBack = fn(&Path, &[u8]) -> std::io::Result<()>;
    let cases: [(PutBack, _); 3] = [
        (|path, old| fs::write(path, old), Denial::Stale),
        (|path, old| fs::remove_file(path).and_then(|()| fs::write(path, old)), Denial::Stale),
        (
            |path, _| fs::write(path, fs::read_to_string(path)?.replace("\"holder\":1", "\"holder\":2")),
            Denial::Damaged,
        ),
    ];

    for (put_back, denial) in cases {
        let witness = Running::new().await;
        let old = fs::read(witness.record()).expect("a record");
        // Inodes are reused, and creation times have the resolution of the kernel's tick.
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(witness.ask(PROMISE).await, Ok(true));
        put_back(&witness.record(), &old).expect("written");
        assert_eq!(witness.ask(RIVAL).await, Err(denial.into()));
    }
}

#[tokio::test]
async fn a_rollback_that_one_member_notices_stops_votes_for_the_other() {
    let mut witness = Running::new().await;
    let later = Request { id: 1, secret: SECRET, seen: 1, action: WitnessAction::Read };
    assert_eq!(witness.send(later).await, Err(Denial::Stale.into()));
    witness.restart().await;
    assert_eq!(witness.ask(RIVAL).await, Err(Denial::Stale.into()));
}

#[tokio::test]
async fn a_failed_write_is_not_answered_and_ends_the_witness() {
    let witness = Running::new().await;
    let spare = witness.record().with_extension("spare-0");
    fs::remove_file(&spare).expect("removed");
    fs::create_dir_all(spare.join("full")).expect("an obstacle");
    assert!(matches!(witness.ask(PROMISE).await, Err(WitnessError::Unreachable(_))));
    assert!(matches!(witness.server.await, Ok(DirectoryError::Io { .. })));
}

#[tokio::test]
async fn silent_connections_are_closed_to_make_room() {
    let mut witness = Running::new().await;
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(TcpStream::connect(&witness.address).await.expect("a connection"));
    }
    witness.link = WitnessDialer::default();
    assert_eq!(witness.ask(PROMISE).await, Ok(true));

    // Connections are accepted in order, so the oldest one has made room by now.
    let closed = silent.swap_remove(0).into_std().expect("a socket").peek(&mut [0]);
    assert!(closed.is_ok(), "the oldest connection is still open");
}

#[test]
fn the_formats_are_pinned() {
    let request = serde_json::to_string(&Request { id: 1, secret: SECRET, seen: 4, action: PROMISE });
    let expected = r#"{"id":1,"secret":[7,7,7,7,7,7,7,7,7,7,7,7,7,7,7,7],"seen":4,"action":{"promise":{"term":2,"leader":1,"counter":1,"floor":{"term":2,"index":9},"now_s":5}}}"#;
    assert_eq!(request.expect("JSON"), expected);
    let expected = r#"{"Ok":{"granted":true,"record":{"generation":1,"term":2,"voted_for":1,"counter":1,"floor":{"term":2,"index":9},"promise":{"term":2,"holder":1,"since_s":5},"is_stale":false}}}"#;
    assert_eq!(serde_json::to_string(&WitnessRecord::default().after(0, PROMISE).1).expect("JSON"), expected);
}

#[tokio::test]
async fn without_space_it_says_so_and_refuses_changes() {
    let witness = Running::new().await;
    assert!(!witness.link.readiness().lacks_space);
    let spares = [0, 1, 2, 3].map(|number| witness.record().with_extension(format!("spare-{number}")));
    for spare in &spares {
        fs::remove_file(spare)
            .and_then(|()| std::os::unix::fs::symlink("/dev/full", spare))
            .expect("replaced");
    }

    assert_eq!(witness.ask(PROMISE).await, Ok(false));
    assert!(witness.link.readiness().lacks_space);

    spares.iter().try_for_each(fs::remove_file).expect("removed");
    assert_eq!(witness.ask(PROMISE).await, Ok(true));
    assert!(!witness.link.readiness().lacks_space);
}
