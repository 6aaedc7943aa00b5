//! A member within the limits of its process: open files and threads.
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bramble_proto::etcdserverpb::PutRequest;
use bramble_tests::cgroup::Cgroup;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use bramble_tests::wire::Wire;

const PATIENCE: Duration = Duration::from_secs(30);

/// Sends a request on a new connection, which stays open. Returns the first bytes of the answer.
fn get(address: SocketAddr, path: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("set");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
    let mut first = [0; 12];
    stream.read_exact(&mut first).expect("an answer");
    (String::from_utf8_lossy(&first).into_owned(), stream)
}

fn assert_fails_with(mut server: Server, advice: &str) {
    let status = server.wait_exit(PATIENCE).expect("it ends");
    assert_eq!(status.code(), Some(1), "{status}");
    assert!(server.log().contains(advice), "{}", server.log());
}

#[tokio::test]
async fn clients_cannot_take_the_descriptors_of_storage() {
    let setup = Setup::bramble().in_memory().arg("--profile=pi").arg("--memory-max=128MiB");
    let server = setup.through(&["prlimit", "--nofile=64:512"]).start();
    let mut kv = Wire::connect(&server.url).await.kv();
    let connect = |_| {
        assert!(!server.log().contains("Too many open files"));
        get(server.address(), "/version")
    };

    let held: Vec<_> = (0..520).map(connect).collect();
    assert_eq!(held[64].0, "HTTP/1.1 200", "the soft limit was raised");
    assert_eq!(held[519].0, "HTTP/1.1 503");
    assert_eq!(get(server.address(), "/readyz").0, "HTTP/1.1 200");

    // More than a memtable holds.
    for key in 0..40 {
        let put =
            PutRequest { key: vec![key].into(), value: vec![key; 500_000].into(), ..Default::default() };
        kv.put(put).await.expect("a put");
    }
    assert!(server.log().contains("(RLIMIT_NOFILE) is 512"));
}

#[test]
fn too_few_descriptors_end_the_start_with_advice() {
    assert_fails_with(Setup::bramble().through(&["prlimit", "--nofile=64"]).spawn(), "LimitNOFILE=");
}

#[test]
fn too_few_threads_end_the_member_with_advice() {
    let limited = |threads| match Cgroup::with_threads(threads) {
        Ok(cgroup) => Some((Setup::bramble().in_memory().in_cgroup(cgroup.folder()), cgroup)),
        Err(why) => {
            tools::skip(&why.to_string(), tools::PRIVILEGED);
            None
        }
    };

    for threads in 1..16 {
        let Some((setup, _cgroup)) = limited(threads) else { return };
        assert_fails_with(setup.spawn(), "TasksMax=");
    }

    let Some((setup, cgroup)) = limited(1000) else { return };
    let server = setup.start();
    std::fs::write(cgroup.folder().join("pids.max"), "1").expect("lowered");

    // A scrape needs a thread.
    let mut scrape = TcpStream::connect(server.address()).expect("a connection");
    scrape.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
    assert_fails_with(server, "TasksMax=");
}
