//! Lets a member that waits tell the other programs of its machine why.
//!
//! Its client ports give the reason too, but only if it has a certificate for them. So it also listens on an abstract Unix
//! socket that is named after its data directory. Unlike a file, the socket costs no write, and ends with the process.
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

/// Where a starting member reports its waits. Its ports, its peers, systemd and `bramblectl` all get the reason from here.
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
        let address = WaitAddress::of(dir)?;
        let stream = UnixStream::connect(address.path()).await.ok()?;

        // Any account can bind the name, and the reason contains commands for root.
        if !address.trusts(stream.peer_cred().ok()?.uid()) {
            return None;
        }

        let mut bytes = Vec::new();
        timeout(ANSWER_WITHIN, stream.take(REASON_BYTES_MAX).read_to_end(&mut bytes)).await.ok()?.ok()?;
        let reason = String::from_utf8_lossy(&bytes).replace(char::is_control, " ");
        (!reason.is_empty()).then_some(WaitingMember { reason })
    }

    /// Returns whether a member seems to wait in this data directory. It needs no runtime, and reads no answer.
    pub fn is_in(dir: &Path) -> bool {
        let address = WaitAddress::of(dir).and_then(|it| SocketAddr::from_abstract_name(it.name).ok());
        address.is_some_and(|address| std::os::unix::net::UnixStream::connect_addr(&address).is_ok())
    }
}

/// Answers for the member in `dir` while `reason` is not empty.
pub async fn answer(dir: &Path, mut reason: watch::Receiver<String>) -> ! {
    let mut socket: Option<WaitSocket> = None;
    loop {
        // The directory may be created or replaced during the wait.
        let is_waiting = !reason.borrow_and_update().is_empty();
        let path = if is_waiting { WaitAddress::of(dir).map(|address| address.path()) } else { None };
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

/// The address of the socket for a data directory.
struct WaitAddress {
    /// Every path to the directory gives the same name.
    name: String,
    /// The owner of the directory, or of its closest existing parent.
    owner: u32,
    is_dir_missing: bool,
}

impl WaitAddress {
    /// A new member creates its directory only after it has waited. Until then, the name comes from the closest existing
    /// parent and the rest of the path.
    fn of(dir: &Path) -> Option<WaitAddress> {
        let dir = std::path::absolute(dir).ok()?;
        let (existing, metadata) = dir.ancestors().find_map(|path| Some((path, path.metadata().ok()?)))?;
        let missing = dir.strip_prefix(existing).ok()?.as_os_str();

        let mut name = format!("bramble-waits-{:x}-{:x}", metadata.dev(), metadata.ino());
        if !missing.is_empty() {
            name += &format!("-{:x}", crc32fast::hash(missing.as_encoded_bytes()));
        }
        Some(WaitAddress { name, owner: metadata.uid(), is_dir_missing: !missing.is_empty() })
    }

    /// Returns the name as tokio takes it.
    fn path(&self) -> String {
        format!("\0{}", self.name)
    }

    /// The caller's own member may be about to create its directory in a shared one, such as `/tmp`.
    fn trusts(&self, user: u32) -> bool {
        user == 0 || user == self.owner || self.is_dir_missing && user == rustix::process::getuid().as_raw()
    }
}
