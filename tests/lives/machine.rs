//! A member, the flags of its service, and what the test expects of it.
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::cluster::Member;
use bramble_tests::process::DEVICE_PROFILE;
use bramble_tests::tools;
use bramble_tests::wire::Wire;

/// How long a request may take.
const ANSWER: Duration = Duration::from_secs(3);

pub struct Machine {
    pub member: Member,
    pub service: Vec<String>,
    pub is_in_cluster: bool,
    pub votes: bool,
    pub has_all_data: bool,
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
    pub fn new(folder: &Path, number: usize, scheme: &'static str) -> Machine {
        let home = folder.join(number.to_string());
        let member = Member::new(format!("n{number}"), home, Ipv4Addr::LOCALHOST.into(), scheme);
        Machine { member, service: Vec::new(), is_in_cluster: false, votes: false, has_all_data: false }
    }

    /// Returns the folder for the copy of its disk.
    pub fn copy(&self) -> PathBuf {
        self.member.dir().with_extension("copy")
    }

    /// Starts its service, with its usual flags or with these.
    pub fn start(&mut self, service: Option<Vec<String>>) {
        self.service = service.unwrap_or_else(|| self.service.clone());
        let url = self.member.client_url();

        let mut command = child::command(tools::bramble());
        command.args(&self.service).args(self.member.peer_flags()).arg(DEVICE_PROFILE);
        command
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"])
            .arg(self.member.dir());
        self.member.start_typed(&mut command);
    }

    pub fn wipe(&mut self) {
        self.has_all_data = false;
        if self.member.dir().exists() {
            fs::remove_dir_all(self.member.dir()).expect("its disk is replaced");
        }
    }

    pub fn has_ended_by_itself(&mut self) -> bool {
        self.member.is_up() && self.member.has_ended()
    }

    pub fn waits_for_an_invitation(&self) -> bool {
        self.member.log().contains("member invite`")
    }

    /// Returns the last error in its log.
    pub fn last_error(&self) -> String {
        let log = self.member.log();
        let wrong = |line: &&str| {
            line.contains("\"error\"") || line.contains("\"warn\"") || line.starts_with("bramble:")
        };
        format!("{}: {}", self.member.name, log.lines().rev().find(wrong).unwrap_or("nothing"))
    }

    /// Returns the member's status, or `None` if it does not answer.
    pub async fn status(&self) -> Option<Status> {
        let wire = Wire::connect_later(&self.member.client_url());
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
