//! The private socket on which the service serves a Kubernetes that `bramblectl migrate` has moved.

/// Only root and the service may enter it. systemd removes it when the service stops.
pub const DIRECTORY: &str = "/run/bramble";
/// The socket.
pub const PATH: &str = "/run/bramble/bramble.sock";
/// Its URL.
pub const ENDPOINT: &str = "unix:///run/bramble/bramble.sock";

/// Returns whether a list of URLs has the socket.
pub fn is_among(urls: &str) -> bool {
    urls.split(',').any(|url| url.trim() == ENDPOINT)
}
