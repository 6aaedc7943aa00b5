//! The witness's listener. A member keeps one connection open and reads its record every few seconds.
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::directory::Directory;
use crate::files::DirectoryError;
use crate::protocol::{self, Denial, Reply, Request, WitnessAction};
use crate::protocol::{FullReply, Readiness};
use crate::records::RECORDS_MAX;
use crate::reserve;
use crate::write_time::WriteTime;

/// The time for the TLS handshake, and for the first request after it.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a request for this long belongs to a member that is gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of connections.
const CONNECTIONS_MAX: usize = 4 * RECORDS_MAX;
/// The maximum number of connections that have not presented a valid secret yet. The oldest is closed to make room, so
/// that clients which connect and stay silent cannot lock members out.
const ANONYMOUS_MAX: usize = 128;
/// File descriptors that connections leave free, for records and the runtime.
const SPARE_DESCRIPTORS: u64 = 32;
/// The number of locks over which the records are spread, so that one cluster's flush rarely delays another cluster.
const LOCKS: usize = 64;

struct Server {
    write_time: Mutex<WriteTime>,
    directory: Directory,
    tls: TlsAcceptor,
    locks: [Mutex<()>; LOCKS],
    admitting: Mutex<()>,
    /// Set when a write fails. No request is answered afterwards.
    has_failed: AtomicBool,
    report: fn(&str),
}

/// Serves requests until a write fails or the path names another directory. `report` receives a line for each change of a record.
pub async fn serve(directory: Directory, listener: TcpListener, report: fn(&str)) -> DirectoryError {
    let tls = match directory.identity().and_then(|identity| identity.server_config()) {
        Ok(config) => TlsAcceptor::from(Arc::new(config)),
        Err(error) => return error,
    };
    let locks = std::array::from_fn(|_| Mutex::new(()));
    let has_failed = AtomicBool::new(false);

    let server = Arc::new(Server {
        write_time: Mutex::default(),
        directory,
        tls,
        locks,
        admitting: Mutex::new(()),
        has_failed,
        report,
    });

    let descriptors =
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(SPARE_DESCRIPTORS);
    let connections_max = descriptors.min(CONNECTIONS_MAX as u64) as usize;
    let mut connections = JoinSet::new();
    let mut anonymous: VecDeque<(AbortHandle, Arc<AtomicBool>)> = VecDeque::new();

    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => if let Ok(Some(error)) = ended {
                return error;
            },
            accepted = listener.accept(), if connections.len() < connections_max => {
                let Ok((socket, _)) = accepted else {
                    sleep(Duration::from_millis(100)).await;
                    continue;
                };
                anonymous.retain(|(task, is_known)| !task.is_finished() && !is_known.load(Ordering::Relaxed));
                if anonymous.len() >= ANONYMOUS_MAX && let Some((oldest, _)) = anonymous.pop_front() {
                    oldest.abort();
                }
                let is_known = Arc::new(AtomicBool::new(false));
                let served = server.clone().connection(socket, is_known.clone());
                anonymous.push_back((connections.spawn(async { served.await.ok() }), is_known));
            }
        }
    }
}

impl Server {
    /// Serves a connection until it breaks, or until a write fails.
    async fn connection(
        self: Arc<Self>,
        socket: TcpStream,
        is_known: Arc<AtomicBool>,
    ) -> io::Result<DirectoryError> {
        socket.set_nodelay(true)?;
        let mut stream = timeout(GREETING_TIMEOUT, self.tls.accept(socket)).await??;
        loop {
            let patience = if is_known.load(Ordering::Relaxed) { IDLE_TIMEOUT } else { GREETING_TIMEOUT };
            let response = match timeout(patience, protocol::receive(&mut stream)).await?? {
                None => Err(Denial::Unsupported),
                Some(request) => {
                    // The connection must not be closed now, or the failure of its write would go unnoticed.
                    is_known.store(true, Ordering::Relaxed);
                    let this = self.clone();
                    match spawn_blocking(move || this.execute(request)).await? {
                        Some(Ok(response)) => response,
                        Some(Err(error)) => return Ok(error),
                        None => return Err(io::Error::other("the witness is exiting")),
                    }
                }
            };

            is_known.store(response.is_ok(), Ordering::Relaxed);
            timeout(GREETING_TIMEOUT, protocol::send(&mut stream, &response)).await??;
            if response.is_err() {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
    }

    /// Returns `None` after a failed write: the record that is read then may not be durable.
    fn execute(&self, request: Request) -> Option<Result<Result<FullReply, Denial>, DirectoryError>> {
        let _admitting = matches!(request.action, WitnessAction::Admit { .. }).then(|| self.admitting.lock());
        let _record = self.locks[(request.id % LOCKS as u64) as usize].lock();
        if self.has_failed.load(Ordering::SeqCst) {
            return None;
        }

        let before = self.directory.record(request.id);
        let begun = Instant::now();
        let executed = self.directory.check_path().and_then(|()| self.directory.execute(request));
        let executed = executed.map_err(|error| self.directory.shown(error));
        self.has_failed.fetch_or(executed.is_err(), Ordering::SeqCst);

        // A repeated request is granted again without a write, and says nothing about the disk.
        if let (Ok(Ok(Reply { granted: true, .. })), Some(event)) = (&executed, event(request.action))
            && self.directory.record(request.id) != before
        {
            self.write_time.lock().record(begun, Instant::now());
            (self.report)(&format!("record {:016x}: {event}", request.id));
        }
        Some(
            executed.map(|response| {
                response.map(|reply| FullReply { reply, readiness: self.readiness(request) })
            }),
        )
    }

    fn readiness(&self, request: Request) -> Readiness {
        if request.action == WitnessAction::Forget {
            return Readiness::default();
        }
        let record = self.directory.record_path(request.id);

        let begun = Instant::now();
        let is_due = self.write_time.lock().needs_rehearsal(begun);
        if is_due && request.action == WitnessAction::Read && reserve::rehearse(&record).is_ok() {
            self.write_time.lock().record(begun, Instant::now());
        }

        Readiness {
            lacks_space: !reserve::replenish(&record),
            write_ms: self.write_time.lock().last().as_millis() as u64,
        }
    }
}

/// Describes a granted action, unless it only reads.
fn event(action: WitnessAction) -> Option<String> {
    Some(match action {
        WitnessAction::Read | WitnessAction::Vote { is_pre_vote: true, .. } => return None,
        WitnessAction::Admit { cluster, .. } => format!("created for cluster {cluster:x}"),
        WitnessAction::Vote { term, candidate, .. } => {
            format!("voted for member {candidate:x} in term {term}")
        }
        WitnessAction::Promise { term, leader, .. } => {
            format!("member {leader:x} holds the promise in term {term}")
        }
        WitnessAction::Release { floor, .. } => {
            format!("no promise is out; the floor is entry {}", floor.index)
        }
        WitnessAction::Forget => "deleted".to_owned(),
    })
}
