//! `bramble --check-liveness`, the health check of the container image.
//!
//! The check gets the container's variables, but neither the member's flags nor a certificate or a password. So the member
//! answers on an abstract Unix socket, which depends on no setting, and needs no writable file system.
use std::io::{self, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::http::routes::health::check_liveness;
use crate::node::Node;
use bramble_setup::host::container;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::time::{sleep, timeout};
use tracing::warn;

pub(super) const FLAG: &str = "--check-liveness";

/// Both are shorter than the timeout of the image's health check, so that Docker can show the reason.
const READ_WITHIN: Duration = Duration::from_secs(7);
const ANSWER_WITHIN: Duration = Duration::from_secs(8);
const ANSWER_BYTES_MAX: u64 = 4096;
/// Begins each answer of a member that is alive.
const ALIVE: &str = "alive";

/// The member's end. Outside the image, it answers nobody.
pub(super) struct LivenessSocket(Option<UnixListener>);

impl LivenessSocket {
    pub(super) fn bind() -> LivenessSocket {
        let Some(volume) = container::volume() else { return LivenessSocket(None) };
        let bound = UnixListener::bind(format!("\0{}", socket_name(&volume)));
        if let Err(error) = &bound {
            warn!(%error, "the health check cannot reach this member; does another one run in this container?");
        }
        LivenessSocket(bound.ok())
    }

    /// Answers one check after the other. There is no `node` while the member starts, which may take until its peers do.
    pub(super) async fn answer(&self, node: Option<&Node>) -> ! {
        let Some(listener) = &self.0 else { std::future::pending::<!>().await };
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                // The process may be out of file descriptors.
                sleep(Duration::from_secs(1)).await;
                continue;
            };

            let answer = match node {
                Some(node) => state_of(node).await,
                None => format!("{ALIVE}, and starting"),
            };
            // The caller may have gone.
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    }
}

async fn state_of(node: &Node) -> String {
    match timeout(READ_WITHIN, check_liveness(&node.client())).await {
        Ok(Ok(())) => ALIVE.to_owned(),
        Ok(Err(why)) => format!("the member cannot read its data: {why}"),
        Err(_) => format!("the member has not read its data within {READ_WITHIN:?}"),
    }
}

/// Asks the member of this container, and prints its answer.
pub(super) fn check() -> ExitCode {
    let Some(volume) = container::volume() else {
        eprintln!("bramble: {FLAG} works only in the container image; elsewhere, get /livez");
        return ExitCode::FAILURE;
    };

    match ask(&volume) {
        Ok(answer) if answer.starts_with(ALIVE) => {
            println!("{answer}");
            return ExitCode::SUCCESS;
        }
        Ok(answer) if answer.is_empty() => eprintln!("bramble: the member has stopped"),
        Ok(answer) => eprintln!("bramble: {answer}"),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            eprintln!("bramble: the member has not answered within {ANSWER_WITHIN:?}");
        }
        Err(error) => eprintln!("bramble: no member runs in this container: {error}"),
    }
    ExitCode::FAILURE
}

fn ask(volume: &Path) -> io::Result<String> {
    let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket_name(volume))?)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;

    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}

/// Containers may share a network, and with it the names of abstract sockets. Each has its own mount namespace.
fn socket_name(volume: &Path) -> String {
    let inode = |path: &Path| path.metadata().map_or(0, |metadata| metadata.ino());
    format!("bramble-lives-{:x}-{:x}", inode(Path::new("/proc/self/ns/mnt")), inode(volume))
}
