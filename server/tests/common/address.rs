//! Addresses for listeners whose port must be known before they start.
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns a new port on a loopback address that only this process uses, below the ports that the kernel assigns.
pub fn unused() -> SocketAddr {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(7400);
    let host = Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 0).to_bits() + std::process::id());
    SocketAddr::from((host, NEXT_PORT.fetch_add(1, Ordering::Relaxed)))
}
