//! Makes a member that cannot serve for a long time look stopped to gRPC clients.
//!
//! Clients balance over their live connections, so a member that answers with errors fails a share of all requests, while
//! a stopped one fails none. A connection counts as live once the server has sent its HTTP/2 settings. So this member
//! closes its connections, and answers HTTP/2's preface with an HTTP/1.1 error, which `bramblectl` prints.
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::unavailable::STARTING;

pub(super) struct ServiceState {
    /// Why the member is out of service; empty while it serves.
    reason: watch::Receiver<String>,
    /// A member that is starting does not serve even without a reason.
    is_starting: bool,
    stop: CancellationToken,
    /// Ends the connections that are open now.
    current: Mutex<CancellationToken>,
}

impl ServiceState {
    pub(super) fn new(reason: watch::Receiver<String>, stop: CancellationToken) -> ServiceState {
        ServiceState { reason, is_starting: false, current: Mutex::new(stop.child_token()), stop }
    }

    /// Returns the state of the listeners that answer before the member serves.
    pub(super) fn starting(reason: watch::Receiver<String>, stop: CancellationToken) -> ServiceState {
        ServiceState { is_starting: true, ..ServiceState::new(reason, stop) }
    }

    /// Returns what ends a new connection: the member stops, or goes out of service.
    pub(super) fn connection_end(&self) -> CancellationToken {
        self.current.lock().clone()
    }

    /// Returns the answer to HTTP/2's preface; `None` while the member serves.
    pub(super) fn refusal(&self) -> Option<String> {
        let reason = self.reason.borrow();
        let why = match reason.as_str() {
            "" if self.is_starting => STARTING,
            "" => return None,
            why => why,
        };
        Some(format!("HTTP/1.1 503 Service Unavailable\r\nServer: bramble\r\n\r\n{why}"))
    }

    /// Closes all connections whenever the member goes out of service.
    pub(super) async fn follow(&self) {
        let mut reason = self.reason.clone();
        while reason.wait_for(String::is_empty).await.is_ok()
            && reason.wait_for(|why| !why.is_empty()).await.is_ok()
        {
            std::mem::replace(&mut *self.current.lock(), self.stop.child_token()).cancel();
        }
    }
}
