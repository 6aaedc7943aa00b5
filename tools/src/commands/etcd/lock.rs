//! `lock` and `elect`: hold a lock or lead an election while a command runs, or until interrupted.
use std::ffi::OsString;
use std::io;
use std::pin::pin;

use bramble_proto::mvccpb::KeyValue;
use bytes::Bytes;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Ctl;
use super::arguments::bytes;
use super::held_lease::{HeldLease, Loss};
use super::job::Job;
use super::print::Answer;
use super::queue::{Queue, revision_of};
use crate::cli::report::Failure;
use crate::client::long_session::LongSession;

/// The TTL of a candidate's lease in seconds, as in etcdctl.
const ELECTION_TTL: i64 = 60;

/// Holds a lock.
#[derive(Debug, clap::Args)]
pub struct Lock {
    /// Name of the lock
    name: Option<OsString>,
    /// A command to run while holding the lock; its environment has ETCD_LOCK_KEY and ETCD_LOCK_REV
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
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
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), Failure> {
        let Some(name) = &self.name else {
            return Err(Failure::arguments(
                "lock takes a lock name argument and an optional command to execute",
            ));
        };
        Contender { name: bytes(name), value: Bytes::new(), ttl: self.ttl, command: &self.command }
            .run(ctl)
            .await
    }
}

impl Elect {
    pub(super) async fn run(&self, ctl: &Ctl<'_>) -> Result<(), Failure> {
        match (self.words.as_slice(), self.listen) {
            ([name], true) => {
                let mut queue = Queue::new(LongSession::open(ctl.connection).await?, &bytes(name));
                queue.observe(|leader| ctl.print(&Answer::Get(leader))).await
            }
            ([name, proposal], false) => {
                Contender { name: bytes(name), value: bytes(proposal), ttl: ELECTION_TTL, command: &[] }
                    .run(ctl)
                    .await
            }
            (_, true) => Err(Failure::arguments("elect takes one election name argument with --listen")),
            (_, false) => Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            )),
        }
    }
}

/// Somebody who wants a lock or the leadership.
struct Contender<'a> {
    name: Bytes,
    value: Bytes,
    ttl: i64,
    /// If it is empty, the winner prints its key and waits for a signal.
    command: &'a [OsString],
}

impl Contender<'_> {
    async fn run(&self, ctl: &Ctl<'_>) -> Result<(), Failure> {
        let mut session = LongSession::open(ctl.connection).await?;
        let lease = HeldLease::grant(&mut session, self.ttl).await?;
        let ended = self.win_and_hold(ctl, &mut session, &lease).await;

        // The time suffices for a second member if the first does not respond.
        lease.revoke(&mut session, 2 * ctl.connection.command_timeout).await;
        ended
    }

    async fn win_and_hold(
        &self,
        ctl: &Ctl<'_>,
        session: &mut LongSession,
        lease: &HeldLease,
    ) -> Result<(), Failure> {
        let cannot_wait =
            |error| Failure::with_code(Failure::ERROR, format!("cannot wait for signals: {error}"));
        let mut signals = Signals::catch().map_err(cannot_wait)?;
        let mut queue = Queue::new(session.clone(), &self.name);
        let mut lease_lost = pin!(lease.keep_alive(session));

        // No timeout: another client may hold the lock indefinitely.
        let won = tokio::select! {
            biased;
            loss = &mut lease_lost => return Err(loss.into()),
            _ = signals.next() => return Err(Failure::with_code(Failure::ERROR, "context canceled")),
            won = queue.win(lease.id, self.value.clone()) => won?,
        };

        let own = won.kvs[0].clone();
        let revision = revision_of(&won);
        let lost = async {
            tokio::select! {
                loss = lease_lost => loss,
                deleted = queue.until_deleted(&own, revision) => deleted.map_or_else(Loss::Refused, |()| Loss::Gone),
            }
        };

        if let [program, arguments @ ..] = self.command {
            return supervise(start(program, arguments, &own)?, lease, lost, signals).await;
        }

        ctl.print(&Answer::Get(won))?;
        tokio::select! {
            loss = lost => Err(loss.into()),
            _ = signals.next() => Ok(()),
        }
    }
}

fn start(program: &OsString, arguments: &[OsString], lock: &KeyValue) -> Result<Job, Failure> {
    Job::start(program, arguments, lock).map_err(|error| {
        Failure::with_code(Failure::ERROR, format!("cannot run {}: {error}", program.to_string_lossy()))
    })
}

/// Waits for the end of the command, or stops it when the lock is lost. A signal does not release the lock under a
/// command that still runs.
async fn supervise(
    mut job: Job,
    lease: &HeldLease,
    lost: impl Future<Output = Loss>,
    mut signals: Signals,
) -> Result<(), Failure> {
    let mut lost = pin!(lost);
    let loss = loop {
        tokio::select! {
            biased;
            ended = job.ended() => return ended,
            loss = &mut lost => break loss,
            // The terminal sends SIGINT to the command itself.
            kind = signals.next() => if kind == SignalKind::terminate() {
                job.terminate();
            },
        }
    };

    let left = job.stop(lease.kill_time(&loss)).await;
    let outcome = if left.is_empty() {
        "the command was stopped".to_owned()
    } else {
        let pids: Vec<String> = left.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
        format!("the command still runs, as another user: stop the processes {}", pids.join(" "))
    };

    Err(Failure::from(loss).reworded(|why| format!("{why}: the lock is lost, and {outcome}")))
}

/// SIGINT and SIGTERM.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn catch() -> io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        }
    }
}
