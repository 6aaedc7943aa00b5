//! `lease`: grant, revoke, timetolive, list, keep-alive.
use std::ffi::OsString;
use std::time::Duration;

use bramble_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::arguments::{signed, text};
use super::print::Answer;
use super::{CallFailure, Ctl};
use crate::client::failure::RequestError;
use crate::client::session::Session;

/// The number of renewals per lease TTL.
const RENEWALS: u32 = 3;
/// The pause before a broken stream is reopened.
const PAUSE: Duration = Duration::from_millis(500);
/// The error that the server returns for an unknown lease. etcdctl prints it when a lease cannot be renewed.
const NO_LEASE: &str = "etcdserver: requested lease not found";

/// Manages leases.
#[derive(Debug, clap::Args)]
pub struct Lease {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Debug, clap::Subcommand)]
enum LeaseCommand {
    /// Creates a lease
    Grant {
        /// TTL in seconds
        #[arg(value_name = "TTL", allow_negative_numbers = true)]
        words: Vec<OsString>,
    },
    /// Revokes a lease and deletes its keys
    Revoke {
        /// The lease (hexadecimal)
        #[arg(value_name = "LEASE")]
        words: Vec<OsString>,
    },
    /// Shows the remaining time of a lease
    Timetolive {
        /// The lease (hexadecimal)
        #[arg(value_name = "LEASE")]
        words: Vec<OsString>,
        /// Also shows the keys of the lease
        #[arg(long)]
        keys: bool,
    },
    /// Lists all leases
    List,
    /// Renews a lease until interrupted
    KeepAlive {
        /// The lease (hexadecimal)
        #[arg(value_name = "LEASE")]
        words: Vec<OsString>,
        /// Renews the lease once
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), CallFailure> {
        match &self.command {
            LeaseCommand::Grant { words } => grant(ctl, words).await,
            LeaseCommand::Revoke { words } => revoke(ctl, words).await,
            LeaseCommand::Timetolive { words, keys } => time_to_live(ctl, words, *keys).await,
            LeaseCommand::List => list(ctl).await,
            LeaseCommand::KeepAlive { words, once } => {
                let id = lease(words, "lease keep-alive command needs lease ID as argument")?;
                if *once { renew(ctl, id).await } else { keep_alive(ctl, id).await }
            }
        }
    }
}

async fn grant(ctl: &Ctl<'_>, words: &[OsString]) -> Result<(), CallFailure> {
    let [word] = words else {
        return Err(CallFailure::arguments("lease grant command needs TTL argument"));
    };
    let ttl = signed(&text(word), 10).map_err(|why| CallFailure::arguments(format!("bad TTL ({why})")))?;
    let failed = |error: CallFailure| error.inside("failed to grant lease");
    let session = ctl.session().await.map_err(failed)?;
    let request = session.request(LeaseGrantRequest { ttl, id: 0 });
    let response = session.with_deadline(session.lease().lease_grant(request)).await;
    let response = response.map_err(|error| failed(error.into()))?;
    ctl.print(&Answer::Grant(response))
}

async fn revoke(ctl: &Ctl<'_>, words: &[OsString]) -> Result<(), CallFailure> {
    let id = lease(words, "lease revoke command needs 1 argument")?;
    let failed = |error: CallFailure| error.inside("failed to revoke lease");
    let session = ctl.session().await.map_err(failed)?;
    let request = session.request(LeaseRevokeRequest { id });
    let response = session.with_deadline(session.lease().lease_revoke(request)).await;
    let response = response.map_err(|error| failed(error.into()))?;
    ctl.print(&Answer::Revoke { lease: id, response })
}

async fn time_to_live(ctl: &Ctl<'_>, words: &[OsString], keys: bool) -> Result<(), CallFailure> {
    let id = lease(words, "lease timetolive command needs lease ID as argument")?;
    let session = ctl.session().await?;
    let request = session.request(LeaseTimeToLiveRequest { id, keys });
    let response = session.with_deadline(session.lease().lease_time_to_live(request)).await.map_err(lost)?;
    let keys = keys.then(|| response.keys.clone());
    ctl.print(&Answer::TimeToLive { response, keys })
}

async fn list(ctl: &Ctl<'_>) -> Result<(), CallFailure> {
    let session = ctl.session().await?;
    let request = session.request(LeaseLeasesRequest {});
    let response = session.with_deadline(session.lease().lease_leases(request)).await.map_err(lost)?;
    ctl.print(&Answer::Leases(response))
}

async fn renew(ctl: &Ctl<'_>, id: i64) -> Result<(), CallFailure> {
    let mut renewals = Renewals::of(ctl.session().await?, id).await.map_err(lost)?;
    match renewals.next().await.map_err(lost)? {
        Some(response) => ctl.print(&Answer::KeepAlive(response)),
        None => Err(CallFailure::new(CallFailure::CONNECTION, NO_LEASE)),
    }
}

async fn keep_alive(ctl: &Ctl<'_>, id: i64) -> Result<(), CallFailure> {
    let mut renewals = Renewals::of(ctl.session().await?, id).await.map_err(lost)?;
    loop {
        match renewals.next().await {
            Ok(Some(response)) => {
                let seconds = u64::try_from(response.ttl).unwrap_or(0);
                ctl.print(&Answer::KeepAlive(response))?;
                sleep(Duration::from_secs(seconds) / RENEWALS).await;
            }
            Ok(None) if ctl.printer.is_simple() => {
                return ctl.say(&format!("lease {id:016x} expired or revoked."));
            }
            Ok(None) => return Ok(()),
            Err(error) if error.is_retryable() || error == RequestError::Deadline => {
                sleep(PAUSE).await;
                renewals = Renewals::of(ctl.session().await?, id).await.map_err(lost)?;
            }
            Err(error) => return Err(lost(error)),
        }
    }
}

/// A stream that renews one lease.
struct Renewals {
    session: Session,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
    id: i64,
    asked: bool,
}

impl Renewals {
    /// Opens the stream and sends the first request, because some servers do not respond until they receive one.
    async fn of(session: Session, id: i64) -> Result<Renewals, RequestError> {
        let (requests, sent) = mpsc::channel(1);
        requests
            .try_send(LeaseKeepAliveRequest { id })
            .expect("the new channel has capacity for one request");
        let request = session.request(ReceiverStream::new(sent));
        let answers = session.with_deadline(session.lease().lease_keep_alive(request)).await?;
        Ok(Renewals { session, requests, answers, id, asked: true })
    }

    /// Renews the lease; returns `None` if it does not exist.
    async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, RequestError> {
        if !self.asked && self.requests.send(LeaseKeepAliveRequest { id: self.id }).await.is_err() {
            return Err(RequestError::ended());
        }
        self.asked = false;
        let answer = async { self.answers.message().await.map(tonic::Response::new) };
        let response = self.session.with_deadline(answer).await?.ok_or_else(RequestError::ended)?;
        Ok(Some(response).filter(|response| response.ttl > 0))
    }
}

fn lease(words: &[OsString], number: &str) -> Result<i64, CallFailure> {
    let [word] = words else { return Err(CallFailure::arguments(number)) };
    let wrong = |why| CallFailure::arguments(format!("bad lease ID arg ({why}), expecting ID in Hex"));
    signed(&text(word), 16).map_err(wrong)
}

/// For these commands etcdctl reports every failure as a connection failure.
fn lost(error: RequestError) -> CallFailure {
    CallFailure::new(CallFailure::CONNECTION, error)
}
