//! `lock` and `elect`: hold a lock or lead an election while a command runs, or until interrupted.
use std::ffi::OsString;
use std::process::Command as Process;
use std::time::Duration;

use bramble_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, RangeRequest,
};
use bramble_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use bramble_proto::v3lockpb::LockRequest;
use bytes::Bytes;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::arguments::bytes;
use super::print::Answer;
use super::{CallFailure, Ctl};
use crate::client::failure::RequestError;
use crate::client::session::Session;

/// The number of renewals per lease TTL.
const RENEWALS: u32 = 3;

/// Holds a lock.
#[derive(Debug, clap::Args)]
pub struct Lock {
    /// Name of the lock, and a command to run while holding it; its environment has ETCD_LOCK_KEY and ETCD_LOCK_REV
    #[arg(value_name = "NAME [COMMAND]", trailing_var_arg = true)]
    words: Vec<OsString>,
    /// Lease TTL in seconds: the lock is released this long after this process dies
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

/// Campaigns in an election, or shows its leader.
#[derive(Debug, clap::Args)]
pub struct Elect {
    /// Name of the election, and the value that its leader publishes
    #[arg(value_name = "NAME [PROPOSAL]")]
    words: Vec<OsString>,
    /// Shows the leader and each change, without being a candidate
    #[arg(short, long)]
    listen: bool,
}

impl Lock {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), CallFailure> {
        let [name, command @ ..] = self.words.as_slice() else {
            return Err(CallFailure::arguments(
                "lock takes a lock name argument and an optional command to execute",
            ));
        };
        let session = ctl.session().await?;
        let lease = HeldLease::grant(&session, self.ttl).await?;
        let request = session.request(LockRequest { name: bytes(name), lease: lease.id });

        // No timeout: another client may hold the lock indefinitely.
        let locked =
            lease.while_it_lives(session.locks().lock(request)).await?.map_err(RequestError::from)?;
        let key = locked.into_inner().key;
        let held = async {
            let key = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            let found = session.with_deadline(session.kv().range(session.request(key))).await?;
            match found.kvs.first() {
                None => Err(CallFailure::new(CallFailure::ERROR, "lock lost on init")),
                Some(_) if command.is_empty() => {
                    ctl.print(&Answer::Get(found))?;
                    lease.until_interrupted().await
                }
                Some(kv) => {
                    lease.while_it_lives(run(command, &key_text(&kv.key), kv.create_revision)).await?
                }
            }
        };

        let ended = held.await;
        lease.give_back().await;
        ended
    }
}

impl Elect {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), CallFailure> {
        let session = ctl.session().await?;
        match (self.words.as_slice(), self.listen) {
            ([name], true) => listen(ctl, &session, bytes(name)).await,
            ([name, proposal], false) => campaign(ctl, &session, bytes(name), bytes(proposal)).await,
            (_, true) => Err(CallFailure::arguments("elect takes one election name argument with --listen")),
            (_, false) => Err(CallFailure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            )),
        }
    }
}

async fn listen(ctl: &Ctl<'_>, session: &Session, name: Bytes) -> Result<(), CallFailure> {
    let asked = session.elections().observe(session.request(LeaderRequest { name })).await;
    let mut leaders = asked.map_err(RequestError::from)?.into_inner();
    while let Some(leader) = leaders.message().await.map_err(RequestError::from)? {
        let kvs = leader.kv.into_iter().collect();
        ctl.print(&Answer::Get(bramble_proto::etcdserverpb::RangeResponse { kvs, ..Default::default() }))?;
    }
    Err(CallFailure::new(CallFailure::ERROR, "elect: observer lost"))
}

async fn campaign(ctl: &Ctl<'_>, session: &Session, name: Bytes, value: Bytes) -> Result<(), CallFailure> {
    let lease = HeldLease::grant(session, 60).await?;
    let request = session.request(CampaignRequest { name, lease: lease.id, value });
    let won =
        lease.while_it_lives(session.elections().campaign(request)).await?.map_err(RequestError::from)?;
    let key = won.into_inner().leader.unwrap_or_default().key;
    let request = session.request(RangeRequest { key, ..RangeRequest::default() });
    let found = session.with_deadline(session.kv().range(request)).await?;
    let ended = match ctl.print(&Answer::Get(found)) {
        Ok(()) => lease.until_interrupted().await,
        failed => failed,
    };
    lease.give_back().await;
    ended
}

fn key_text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Runs the command and returns its exit code.
async fn run(command: &[OsString], key: &str, revision: i64) -> Result<(), CallFailure> {
    let (program, arguments) = command.split_first().expect("there is a command");
    let mut process = Process::new(program);
    process.args(arguments).env("ETCD_LOCK_KEY", key).env("ETCD_LOCK_REV", revision.to_string());

    // Runs on a separate thread, so that lease renewal continues while the command runs.
    let ended = tokio::task::spawn_blocking(move || process.status()).await;
    let cannot = |error: std::io::Error| {
        CallFailure::new(CallFailure::ERROR, format!("cannot run {}: {error}", program.to_string_lossy()))
    };
    match ended.map_err(std::io::Error::other).and_then(|status| status).map_err(cannot)? {
        status if status.success() => Ok(()),
        status => Err(CallFailure::silent(status.code().and_then(|code| code.try_into().ok()).unwrap_or(1))),
    }
}

/// A lease that a background task renews.
struct HeldLease {
    session: Session,
    id: i64,
    renewing: tokio::task::JoinHandle<()>,
}

impl HeldLease {
    async fn grant(session: &Session, ttl: i64) -> Result<HeldLease, CallFailure> {
        let request = session.request(LeaseGrantRequest { ttl, id: 0 });
        let granted = session.with_deadline(session.lease().lease_grant(request)).await?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl).unwrap_or(1));
        let renewing = tokio::spawn(renew(session.clone(), granted.id, ttl));
        Ok(HeldLease { session: session.clone(), id: granted.id, renewing })
    }

    /// Waits for `work` to complete, but fails as soon as the lease is lost.
    async fn while_it_lives<T>(&self, work: impl Future<Output = T>) -> Result<T, CallFailure> {
        tokio::select! {
            done = work => Ok(done),
            () = self.lost() => Err(CallFailure::new(CallFailure::ERROR, "session expired")),
        }
    }

    async fn lost(&self) {
        while !self.renewing.is_finished() {
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn until_interrupted(&self) -> Result<(), CallFailure> {
        let cannot =
            |error| CallFailure::new(CallFailure::ERROR, format!("cannot wait for signals: {error}"));
        let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
        self.while_it_lives(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        })
        .await
    }

    /// Revokes the lease, which releases the lock or leadership. If the request fails, the lease expires by itself.
    async fn give_back(self) {
        self.renewing.abort();
        let request = self.session.request(LeaseRevokeRequest { id: self.id });
        let _ = self.session.with_deadline(self.session.lease().lease_revoke(request)).await;
    }
}

/// Renews the lease. Stops when the lease expires or no renewal has been confirmed for a full TTL; from then on,
/// another client may hold the lock.
async fn renew(session: Session, id: i64, ttl: Duration) {
    let pause = ttl / RENEWALS;
    let mut expires = Instant::now() + ttl;
    while Instant::now() < expires {
        let (requests, sent) = mpsc::channel(1);
        let request = session.request(ReceiverStream::new(sent));
        // Send before receiving: some servers do not open the stream until the first request arrives.
        if requests.send(LeaseKeepAliveRequest { id }).await.is_ok()
            && let Ok(Ok(answers)) = timeout_at(expires, session.lease().lease_keep_alive(request)).await
        {
            let mut answers = answers.into_inner();
            while let Ok(Ok(Some(answer))) = timeout_at(expires, answers.message()).await {
                if answer.ttl <= 0 {
                    return;
                }
                expires = Instant::now() + ttl;
                sleep(pause).await;
                if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
                    break;
                }
            }
        }
        sleep(pause.min(Duration::from_millis(500))).await;
    }
}
