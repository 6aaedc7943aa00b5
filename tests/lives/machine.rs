//! A machine: its addresses, its disk, and its service's flags.
use std::collections::BTreeMap;
use std::fs::{self};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::free_port;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use rustix::process::Signal;

/// How long a request may take.
const ANSWER: Duration = Duration::from_secs(3);

pub struct Machine {
    pub name: String,
    pub client: String,
    pub peer: String,
    pub disk: PathBuf,
    pub service: Vec<String>,
    /// Whether it should run, belongs to the cluster, has a vote, and has all its data.
    pub on: bool,
    pub member: bool,
    pub votes: bool,
    pub whole: bool,
    process: Option<Daemon>,
}

/// A member's status.
pub struct Status {
    pub term: u64,
    pub leads: bool,
    /// All keys with the revisions that created them, from a linearizable read.
    pub keys: Option<BTreeMap<Vec<u8>, i64>>,
}

impl Machine {
    /// Creates a machine whose peer URL has this scheme.
    pub fn new(folder: &std::path::Path, number: usize, scheme: &str) -> Machine {
        let url = |scheme| format!("{scheme}://127.0.0.1:{}", free_port());
        Machine {
            name: format!("n{number}"),
            client: url("http"),
            peer: url(scheme),
            disk: folder.join(number.to_string()),
            service: Vec::new(),
            on: false,
            member: false,
            votes: false,
            whole: false,
            process: None,
        }
    }

    pub fn change_peer_url(&mut self) {
        let (place, _) = self.peer.rsplit_once(':').expect("a URL with a port");
        self.peer = format!("{place}:{}", free_port());
    }

    /// Returns the folder for the copy of its disk.
    pub fn copy(&self) -> PathBuf {
        self.disk.with_extension("copy")
    }

    fn log(&self) -> PathBuf {
        self.disk.with_extension("log")
    }

    /// Starts its service, with its usual flags or with these.
    pub fn start(&mut self, service: Option<Vec<String>>) {
        self.stop(Signal::KILL);
        self.service = service.unwrap_or_else(|| self.service.clone());

        let mut command = Command::new(tools::bramble());
        command
            .args(&self.service)
            .args(["--name", &self.name, "--listen-client-urls", &self.client])
            .args(["--advertise-client-urls", &self.client, "--listen-peer-urls", &self.peer])
            .args(["--initial-advertise-peer-urls", &self.peer, "--data-dir"])
            .arg(&self.disk);
        self.process = Some(Daemon::spawn(&mut command, &self.log()));
        self.on = true;
    }

    pub fn stop(&mut self, how: Signal) {
        self.on = false;
        if let Some(mut process) = self.process.take() {
            process.stop(how);
        }
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    pub fn wipe(&mut self) {
        self.whole = false;
        if self.disk.exists() {
            fs::remove_dir_all(&self.disk).expect("its disk is replaced");
        }
    }

    pub fn has_ended(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| process.exit_status().is_some())
    }

    /// Returns whether its log asks for an invitation.
    pub fn waits_for_an_invitation(&self) -> bool {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).contains("member invite`")
    }

    /// Returns the last error in its log.
    pub fn last_error(&self) -> String {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let wrong = |line: &&str| {
            line.contains("\"error\"") || line.contains("\"warn\"") || line.starts_with("bramble:")
        };
        format!("{}: {}", self.name, log.lines().rev().find(wrong).unwrap_or("nothing"))
    }

    /// Returns the member's status, or `None` if it does not answer.
    pub async fn status(&self) -> Option<Status> {
        let wire = Wire::connect_later(&self.client);
        let mut maintenance = wire.maintenance();
        let asked = tokio::time::timeout(ANSWER, maintenance.status(pb::StatusRequest {})).await;
        let status = asked.ok()?.ok()?.into_inner();
        let range = pb::RangeRequest {
            key: "w".into(),
            range_end: "x".into(),
            keys_only: true,
            ..pb::RangeRequest::default()
        };

        let mut kv = wire.kv();
        let rows = tokio::time::timeout(ANSWER, kv.range(range)).await.ok().and_then(Result::ok);
        let keys = rows.map(|rows| {
            rows.into_inner().kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.create_revision)).collect()
        });
        let leads =
            status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader);
        Some(Status { term: status.raft_term, leads, keys })
    }

    /// Puts a key. Returns whether that was acknowledged.
    pub async fn put(client: &str, key: String) -> bool {
        let put = pb::PutRequest { key: key.into(), value: "v".into(), ..pb::PutRequest::default() };
        let mut kv = Wire::connect_later(client).kv();
        tokio::time::timeout(ANSWER, kv.put(put)).await.is_ok_and(|put| put.is_ok())
    }
}
