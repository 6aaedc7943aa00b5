//! A monitor of backups, such as Healthchecks, that counts its pings.
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The variable that takes a monitor's URL.
pub const PING: &str = "BRAMBLE_BACKUP_PING";

/// A monitor on a loopback port.
pub struct Monitor {
    /// Where it takes pings.
    pub url: String,
    pings: Arc<AtomicUsize>,
    refusals: Arc<AtomicUsize>,
}

impl Monitor {
    /// Starts a monitor that answers every ping.
    pub fn start() -> Monitor {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/ping", listener.local_addr().expect("an address"));
        let monitor = Monitor { url, pings: Arc::default(), refusals: Arc::default() };

        let pings = monitor.pings.clone();
        let refusals = monitor.refusals.clone();
        std::thread::spawn(move || {
            for mut client in listener.incoming().map_while(Result::ok) {
                if !BufReader::new(&client).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                    continue;
                }
                let status = if refusals.load(Ordering::SeqCst) > 0 {
                    refusals.fetch_sub(1, Ordering::SeqCst);
                    "502 Bad Gateway"
                } else {
                    pings.fetch_add(1, Ordering::SeqCst);
                    "200 OK"
                };
                let _ = write!(client, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            }
        });
        monitor
    }

    /// Returns the number of pings that it has accepted.
    pub fn pings(&self) -> usize {
        self.pings.load(Ordering::SeqCst)
    }

    /// Answers this many further requests with an error, as its reverse proxy does during a restart.
    pub fn refuse(&self, requests: usize) {
        self.refusals.fetch_add(requests, Ordering::SeqCst);
    }
}
