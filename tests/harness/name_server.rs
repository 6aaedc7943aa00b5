//! A DNS server for one test, which can be slow, stale or failing. Create it inside a network namespace: it takes
//! port 53.
use std::collections::HashMap;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::process::Setup;

const ADDRESS: &str = "127.0.0.53";
const HEADER_BYTES: usize = 12;
/// The record types A, AAAA and SRV.
const IPV4: u8 = 1;
const IPV6: u8 = 28;
const SRV: u8 = 33;
const NO_SUCH_NAME: u8 = 3;

/// The server. It ends when it is dropped.
pub struct NameServer {
    zone: Arc<Mutex<Zone>>,
    files: tempfile::TempDir,
}

#[derive(Default)]
struct Zone {
    names: HashMap<String, Vec<IpAddr>>,
    /// The data of SRV records.
    services: HashMap<String, Vec<Vec<u8>>>,
    delay: Duration,
}

impl NameServer {
    /// Starts a server that knows no name and answers after `delay`.
    pub fn start(delay: Duration) -> NameServer {
        let socket = UdpSocket::bind((ADDRESS, 53)).expect("port 53 is free in a new namespace");
        socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
        let zone = Arc::new(Mutex::new(Zone { delay, ..Zone::default() }));
        let served = Arc::downgrade(&zone);
        std::thread::spawn(move || {
            let socket = Arc::new(socket);
            let mut query = [0; 512];
            while let Some(zone) = served.upgrade() {
                let Ok((length, from)) = socket.recv_from(&mut query) else { continue };
                let zone = zone.lock().expect("not poisoned");
                let socket = socket.clone();
                let delay = zone.delay;
                let answer = zone.answer(&query[..length]);
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    socket.send_to(&answer, from).ok();
                });
            }
        });

        let files = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(files.path().join("resolv.conf"), format!("nameserver {ADDRESS}\n")).expect("a file");
        NameServer { zone, files }
    }

    /// Sets the addresses of a name.
    pub fn set(&self, name: &str, addresses: &[&str]) {
        let addresses = addresses.iter().map(|address| address.parse().expect("an IP address"));
        self.zone().names.insert(name.to_owned(), addresses.collect());
    }

    /// Adds an SRV record.
    pub fn add_service(&self, name: &str, host: &str, port: u16) {
        // Priority and weight come first.
        let mut record = [[0; 2], [0; 2], port.to_be_bytes()].concat();
        for label in host.split('.').chain([""]) {
            record.push(label.len() as u8);
            record.extend(label.bytes());
        }
        self.zone().services.entry(name.to_owned()).or_default().push(record);
    }

    /// Forgets all names.
    pub fn clear(&self) {
        self.zone().names.clear();
        self.zone().services.clear();
    }

    /// Returns settings with which `program` resolves names here, in a mount namespace of its own.
    pub fn setup(&self, program: &Path) -> Setup {
        let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
        let resolv = self.files.path().join("resolv.conf");
        let program = program.display().to_string();
        let words = ["--mount", "sh", "-c", script, &resolv.display().to_string(), &program];
        Setup::bramble_at(Path::new("unshare")).begin_with(&words.map(str::to_owned))
    }

    fn zone(&self) -> MutexGuard<'_, Zone> {
        self.zone.lock().expect("not poisoned")
    }
}

impl Zone {
    fn answer(&self, query: &[u8]) -> Vec<u8> {
        let mut labels = Vec::new();
        let mut at = HEADER_BYTES;
        while query[at] != 0 {
            let end = at + 1 + usize::from(query[at]);
            labels.push(String::from_utf8_lossy(&query[at + 1..end]));
            at = end;
        }

        let kind = query[at + 2];
        let known = self.names.get(&labels.join("."));
        let record = |address: &IpAddr| match (address, kind) {
            (IpAddr::V4(address), IPV4) => Some(address.octets().to_vec()),
            (IpAddr::V6(address), IPV6) => Some(address.octets().to_vec()),
            _ => None,
        };

        let mut records: Vec<Vec<u8>> = known.into_iter().flatten().filter_map(record).collect();
        let services = self.services.get(&labels.join("."));
        records.extend(services.filter(|_| kind == SRV).into_iter().flatten().cloned());
        let code = if known.is_some() || services.is_some() { 0 } else { NO_SUCH_NAME };
        let mut answer =
            vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, records.len() as u8, 0, 0, 0, 0];
        answer.extend(&query[HEADER_BYTES..at + 5]);
        for record in records {
            // A pointer to the name in the question, type, class, a TTL of 0, and the length.
            answer.extend([0xc0, HEADER_BYTES as u8, 0, kind, 0, 1, 0, 0, 0, 0, 0, record.len() as u8]);
            answer.extend(record);
        }
        answer
    }
}
