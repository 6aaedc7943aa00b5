//! A process without free file descriptors keeps running, and accepts connections again when there are some.
//! This test is alone in its file, since the limit applies to the whole process.
mod common;

use common::{ask, listening, serve};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpSocket, TcpStream};

#[tokio::test]
async fn the_accept_loop_outlives_a_full_file_table() {
    let served = serve(&listening("http://127.0.0.1:0"));
    // The socket exists before the table is full, so the server cannot take its descriptor first.
    let client = TcpSocket::new_v4().expect("a socket");
    let open = std::fs::read_dir("/proc/self/fd").expect("proc").count() as u64;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(open + 20);
    setrlimit(Resource::Nofile, limit).expect("lowered");

    let mut held = Vec::new();
    loop {
        match TcpStream::connect(served.addrs[0]).await {
            Ok(stream) => held.push(stream),
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(24), "{error}");
                break;
            }
        }
    }

    assert!(held.len() >= 10);
    let waiting = client.connect(served.addrs[0]).await.expect("in the system's queue");
    held.clear();
    assert!(ask(waiting, "/hello").await.ends_with("http says hello"));
    served.stop().await;
}
