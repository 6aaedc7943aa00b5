//! `bramblectl status`: shows a table of the whole cluster, and the status reported by the member at each endpoint.
pub(crate) mod backups;
pub(crate) mod cluster;
pub(crate) mod stopped;
pub(crate) mod waiting;
pub(crate) mod wear;

use bramble_health::{BackupFacts, Facts};
use bramble_proto::etcdserverpb::StatusRequest;
use futures_util::future::join_all;
use serde_json::json;
use tonic::transport::Channel;

use super::local_kubernetes;
use crate::cli::bytes::human;
use crate::cli::report::{CommandResult, Failure, Output};
use crate::client::failure::RequestError;
use crate::client::session::{Session, with_password};
use crate::client::survey::{combine, facts_over};
use crate::client::{ConnectError, Connection, reason};
use crate::context::Context;
use crate::machine::timer;
use backups::Backups;
use wear::Wear;

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
pub struct StatusArguments {
    /// Also shows Raft's term and indexes, the flushes, and all bytes ever written
    #[arg(long)]
    all: bool,
}

/// How much the text says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusDetail {
    /// What an owner can act on.
    Brief,
    /// Also the figures for a diagnosis.
    All,
}

/// The status of one member.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The endpoint that was queried.
    pub endpoint: String,
    /// The member that responded.
    pub member_id: u64,
    /// The cluster id.
    pub cluster_id: u64,
    /// The API version that the member reports.
    pub version: String,
    /// Its current revision.
    pub revision: i64,
    /// The leader as known to the member; 0 if there is none.
    pub leader: u64,
    /// Whether the member is a learner (non-voting).
    pub is_learner: bool,
    /// The current Raft term.
    pub term: u64,
    /// The highest committed log index.
    pub committed_index: u64,
    /// The highest applied log index.
    pub applied_index: u64,
    /// The size of the member's database on disk, in bytes.
    pub db_bytes: i64,
    /// The size of the part of the database that is in use, in bytes.
    pub db_in_use_bytes: i64,
    /// The errors that the member reports, such as alarms.
    pub errors: Vec<String>,
    /// Write statistics for the member's storage device; `None` for etcd, which does not report them.
    pub wear: Option<Wear>,
    /// The member's scheduled backups; `None` if it has no backup schedule.
    pub backups: Option<Backups>,
}

/// Why a member's status could not be retrieved.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub(crate) enum StatusError {
    /// The member cannot be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The member refused.
    #[error("{endpoint} returned {code:?}: {text}")]
    Refused { endpoint: String, code: tonic::Code, text: String },
}

async fn open(connection: &Connection, endpoint: &str) -> Result<(Channel, Session), StatusError> {
    let channel = connection.connect(endpoint).await?;
    let session = Session::try_over(channel.clone(), endpoint, connection).await;
    let session = session.map_err(|failure| StatusError::Refused {
        endpoint: endpoint.into(),
        code: failure.code(),
        text: Failure::from(failure).text,
    })?;
    Ok((channel, session))
}

async fn fetch_over(channel: Channel, session: &Session, endpoint: &str) -> Result<Status, StatusError> {
    let refused = |status: tonic::Status| StatusError::Refused {
        endpoint: endpoint.into(),
        code: status.code(),
        text: reason(&status) + RequestError::from(status).advice(),
    };
    let asked = session.maintenance().status(session.request(StatusRequest {})).await;
    let answer = asked.map_err(refused)?.into_inner();
    let header = answer.header.unwrap_or_default();
    Ok(Status {
        endpoint: endpoint.into(),
        member_id: header.member_id,
        cluster_id: header.cluster_id,
        version: answer.version,
        revision: header.revision,
        leader: answer.leader,
        is_learner: answer.is_learner,
        term: answer.raft_term,
        committed_index: answer.raft_index,
        applied_index: answer.raft_applied_index,
        db_bytes: answer.db_size,
        db_in_use_bytes: answer.db_size_in_use,
        errors: answer.errors,
        wear: wear::fetch(channel.clone()).await,
        backups: backups::fetch(channel).await,
    })
}

/// Prints the status. The exit code is 1 if an endpoint does not respond or reports an error.
pub(crate) async fn run(
    arguments: &StatusArguments,
    connection: &Connection,
    output: Output,
    context: Context,
) -> CommandResult {
    let detail = if arguments.all { StatusDetail::All } else { StatusDetail::Brief };
    let connection =
        with_password(connection).map_err(|failure| Failure { code: Failure::ERROR, ..failure })?;

    let ask = async |endpoint: &String| match open(&connection, endpoint).await {
        Ok((channel, session)) => {
            // Run both requests concurrently: on a slow link, sequential round trips could exceed the session's
            // deadline.
            let (status, facts) = tokio::join!(fetch_over(channel, &session, endpoint), facts_over(&session));
            let facts = status.is_ok().then(|| (endpoint.clone(), facts));
            (status, facts)
        }
        Err(error) => (Err(error), None),
    };

    let (statuses, answers): (Vec<_>, Vec<_>) =
        join_all(connection.endpoints.iter().map(ask)).await.into_iter().unzip();
    let survey = combine(&connection, answers.into_iter().flatten().collect()).await;
    let of_kubernetes = local_kubernetes::problem_at(&connection, context).await;
    let of_timer = timer::finding(context);
    match (&survey.facts, output) {
        (Some(facts), Output::Text) => {
            println!("{}\n", cluster::text(facts, &survey.foreign, of_kubernetes.as_ref(), of_timer.as_ref()))
        }
        (None, _) if statuses.iter().any(Result::is_ok) => {
            eprintln!("Warning: the state of the cluster is unknown: {}", survey.failures.join("; "));
        }
        _ => {}
    }
    if survey.facts.is_none() {
        of_timer.iter().for_each(|found| eprintln!("Backups: {}", found.text));
    }

    let is_fine = statuses.iter().all(|status| status.as_ref().is_ok_and(|status| status.errors.is_empty()));
    for status in statuses {
        match (status, output) {
            (Ok(mut status), Output::Text) => {
                if let Some(release) =
                    survey.facts.as_ref().and_then(|facts| release_of(facts, status.member_id))
                {
                    status.version = format!("{release} (etcd API {})", status.version);
                }
                if let Some(backups) = &mut status.backups
                    && let Some(reported) =
                        survey.facts.as_ref().and_then(|facts| backups_of(facts, status.member_id))
                {
                    backups.refer_to_findings(reported);
                }
                println!("{}", status.text(detail));
            }
            (Ok(status), Output::Json) => {
                let mut json = status.json();
                let is_foreign = survey.foreign.iter().any(|(endpoint, _)| *endpoint == status.endpoint);
                let facts =
                    survey.facts.as_ref().filter(|facts| facts.cluster == status.cluster_id && !is_foreign);
                json["cluster"] =
                    facts.map(|facts| cluster::json(facts, of_kubernetes.as_ref(), of_timer.as_ref())).into();
                if let Some(problem) = &of_kubernetes
                    && problem.check.starts_with("k3s")
                {
                    json["k3s"] = json!({
                        "check": problem.check,
                        "severity": problem.severity.name(),
                        "text": problem.text,
                        "advice": problem.advice,
                    });
                }
                println!("{json}");
            }
            (Err(error), _) => eprintln!("Error: {error}"),
        }
    }
    if is_fine { Ok(None) } else { Err(Failure::silent(Failure::ERROR)) }
}

/// Returns Bramble's own version; `None` for etcd.
fn release_of(facts: &Facts, member: u64) -> Option<&str> {
    facts.observations.get(&member)?;
    Some(&facts.member(member)?.report.as_ref()?.version)
}

fn backups_of(facts: &Facts, member: u64) -> Option<&BackupFacts> {
    facts.member(member)?.report.as_ref()?.resources.backups.as_ref()
}

impl Status {
    /// Returns the status as text, one item per line.
    pub fn text(&self, detail: StatusDetail) -> String {
        let role = match self.leader {
            0 => "no leader".into(),
            leader if leader == self.member_id => "leader".into(),
            leader if self.is_learner => format!("learner with leader {leader:x}"),
            leader => format!("follower of {leader:x}"),
        };
        let size = |bytes| human(u64::try_from(bytes).unwrap_or_default());

        let mut lines = vec![
            format!(
                "{}  member {:x} of cluster {:x}, {role}",
                self.endpoint, self.member_id, self.cluster_id
            ),
            format!("  version {}, revision {}", self.version, self.revision),
        ];
        if detail == StatusDetail::All {
            lines.push(format!(
                "  raft term {}, index {} committed, {} applied",
                self.term, self.committed_index, self.applied_index
            ));
        }
        lines.push(format!("  {} on disk, {} in use", size(self.db_bytes), size(self.db_in_use_bytes)));

        lines.extend(self.wear.iter().flat_map(|wear| wear.lines(detail)).map(|line| format!("  {line}")));
        if self.wear.is_some() {
            lines.push(
                "  `bramblectl top` shows which keys are written, and `bramblectl du` which fill the store"
                    .into(),
            );
        }
        lines.extend(self.backups.iter().flat_map(Backups::lines).map(|line| format!("  {line}")));
        lines.extend(self.errors.iter().map(|error| format!("  error: {error}")));
        lines.join("\n")
    }

    /// Returns the status as JSON; ids are hexadecimal, as etcdctl writes them.
    pub fn json(&self) -> serde_json::Value {
        json!({
            "endpoint": self.endpoint,
            "member_id": format!("{:x}", self.member_id),
            "cluster_id": format!("{:x}", self.cluster_id),
            "version": self.version,
            "revision": self.revision,
            "leader": format!("{:x}", self.leader),
            "is_learner": self.is_learner,
            "raft_term": self.term,
            "raft_index": self.committed_index,
            "raft_applied_index": self.applied_index,
            "db_bytes": self.db_bytes,
            "db_in_use_bytes": self.db_in_use_bytes,
            "errors": self.errors,
            "card": self.wear.as_ref().map(Wear::json),
            "backups": self.backups.as_ref().map(Backups::json),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_roles_and_errors() {
        let status = Status {
            endpoint: "a:1".into(),
            member_id: 0x1f,
            cluster_id: 2,
            version: "3.6.11".into(),
            revision: 7,
            leader: 0x1f,
            is_learner: false,
            term: 3,
            committed_index: 9,
            applied_index: 8,
            db_bytes: 4096,
            db_in_use_bytes: 100,
            errors: vec!["memberID:31 alarm:NOSPACE ".into()],
            wear: None,
            backups: None,
        };

        let all = status.text(StatusDetail::All);
        assert!(all.contains("\n  raft term 3, index 9 committed, 8 applied\n"), "{all}");

        let text = status.text(StatusDetail::Brief);
        assert!(
            text.starts_with("a:1  member 1f of cluster 2, leader\n") && !text.contains("raft"),
            "{text}"
        );
        assert!(text.ends_with("error: memberID:31 alarm:NOSPACE "), "{text}");
        assert!(Status { leader: 0, ..status.clone() }.text(StatusDetail::Brief).contains("no leader"));
        assert_eq!(status.json()["leader"], "1f");
        let spare = Status { member_id: 0x2f, is_learner: true, ..status }.text(StatusDetail::Brief);
        assert!(spare.contains(", learner with leader 1f\n"), "{spare}");
    }
}
