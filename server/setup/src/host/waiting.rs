//! Lets a member that waits tell the other programs of its machine why.
//!
//! Its client ports cannot do that, because it may have no certificate yet. So it listens on an abstract Unix socket that
//! is named after its data directory. Unlike a file, the socket costs no write, and ends with the process.
use std::fs::Metadata;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const REASON_BYTES_MAX: u64 = 16 << 10;

/// Where a starting member reports its waits.
#[derive(Clone, Debug, Default)]
pub struct WaitReports {
    /// Why it waits; empty if it does not.
    pub reason: watch::Sender<String>,
    /// Whether it has no data, and has waited for the other founders of its cluster. Whoever starts them one after the
    /// other must go on to the next.
    pub awaits_founders: watch::Sender<bool>,
}

/// A member that runs, and has not opened its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingMember {
    /// Why it waits, and what ends the wait.
    pub reason: String,
}

impl WaitingMember {
    /// Asks the member that waits in this data directory, if there is one.
    pub async fn of(dir: &Path) -> Option<WaitingMember> {
        let metadata = dir.metadata().ok()?;
        let stream = UnixStream::connect(socket_path(&metadata)).await.ok()?;

        // Any account can bind the name, and the reason contains commands for root.
        let user = stream.peer_cred().ok()?.uid();
        if user != 0 && user != metadata.uid() {
            return None;
        }

        let mut bytes = Vec::new();
        timeout(ANSWER_WITHIN, stream.take(REASON_BYTES_MAX).read_to_end(&mut bytes)).await.ok()?.ok()?;
        let reason = String::from_utf8_lossy(&bytes).replace(char::is_control, " ");
        (!reason.is_empty()).then_some(WaitingMember { reason })
    }

    /// Returns whether a member seems to wait in this data directory. It needs no runtime, and reads no answer.
    pub fn is_in(dir: &Path) -> bool {
        let connect = || {
            let address = SocketAddr::from_abstract_name(socket_name(&dir.metadata()?))?;
            std::os::unix::net::UnixStream::connect_addr(&address)
        };
        connect().is_ok()
    }
}

/// Answers for the member in `dir` while `reason` is not empty.
pub async fn answer(dir: &Path, mut reason: watch::Receiver<String>) -> ! {
    let mut socket: Option<WaitSocket> = None;
    loop {
        // The directory may be created or replaced during the wait.
        let is_waiting = !reason.borrow_and_update().is_empty();
        let path = if is_waiting { dir.metadata().ok().as_ref().map(socket_path) } else { None };
        if path.as_ref() != socket.as_ref().map(|socket| &socket.path) {
            socket = path.and_then(WaitSocket::bind);
        }

        tokio::select! {
            biased;
            Ok(()) = reason.changed() => {}
            Some(stream) = accept(socket.as_ref()) => {
                // The caller may have gone.
                let _ = tell(stream, &reason.borrow());
            }
            else => std::future::pending::<!>().await,
        }
    }
}

struct WaitSocket {
    path: String,
    listener: UnixListener,
}

impl WaitSocket {
    fn bind(path: String) -> Option<WaitSocket> {
        Some(WaitSocket { listener: UnixListener::bind(&path).ok()?, path })
    }
}

async fn accept(socket: Option<&WaitSocket>) -> Option<UnixStream> {
    let (stream, _) = socket?.listener.accept().await.ok()?;
    Some(stream)
}

/// Never blocks: the reason fits into the buffer of a new connection.
fn tell(stream: UnixStream, reason: &str) -> io::Result<()> {
    stream.into_std()?.write_all(reason.as_bytes())
}

/// Every path to the directory gives the same name.
fn socket_name(dir: &Metadata) -> String {
    format!("bramble-waits-{:x}-{:x}", dir.dev(), dir.ino())
}

/// Returns the name as tokio takes it.
fn socket_path(dir: &Metadata) -> String {
    format!("\0{}", socket_name(dir))
}
