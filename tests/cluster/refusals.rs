//! TLS handshakes that the server refuses: its log names the client and the reason, once a minute.
use std::time::{Duration, Instant};

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use serde_json::Value;

/// Returns the log lines about refused handshakes.
fn refusals(server: &Server) -> Vec<Value> {
    let lines =
        server.log().lines().filter_map(|line| serde_json::from_str(line).ok()).collect::<Vec<Value>>();
    let is_one =
        |line: &Value| line["msg"].as_str().is_some_and(|msg| msg.ends_with("handshake was refused"));
    lines.into_iter().filter(is_one).collect()
}

/// Asks for a key, and tries again for a second.
fn ask(endpoint: &str, flags: &[String]) {
    let mut asked = child::command(tools::bramblectl());
    asked.args(["--endpoints", endpoint, "--command-timeout=1s", "get", "k"]).args(flags);
    assert!(!asked.output().expect("bramblectl runs").status.success(), "{endpoint} lets it in");
}

/// Asks until there is a line with this reason, and returns all with it. On a busy machine, a client may give up before
/// the handshake.
fn because(server: &Server, reason: &str, endpoint: &str, flags: &[String]) -> Vec<Value> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        ask(endpoint, flags);
        let lines = refusals(server);
        let with: Vec<Value> = lines
            .iter()
            .filter(|line| line["reason"].as_str().is_some_and(|why| why.contains(reason)))
            .cloned()
            .collect();

        if !with.is_empty() {
            return with;
        }
        assert!(Instant::now() < deadline, "no {reason:?} in {lines:#?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_refused_handshake_is_logged_with_its_reason_once_a_minute() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certs = Certs::make(dir.path());
    let strangers = tempfile::tempdir().expect("a temporary directory");
    let others = Certs::make(strangers.path());
    let mut setup = Setup::bramble().https();
    for flag in certs.server_flags().into_iter().chain(certs.peer_flags()) {
        setup = setup.arg(flag);
    }
    let peer = format!("127.0.0.1:{}", bramble_tests::process::free_port());
    let server = setup
        .arg(format!("--listen-peer-urls=https://{peer}"))
        .arg(format!("--initial-advertise-peer-urls=https://{peer}"))
        .arg(format!("--initial-cluster=n1=https://{peer}"))
        .start();

    let authority = format!("--cacert={}", certs.authority.display());
    let lines = because(
        &server,
        "the client presented no certificate",
        &server.url,
        std::slice::from_ref(&authority),
    );
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0]["msg"].as_str().is_some_and(|msg| msg.starts_with("a client's")), "{lines:#?}");
    assert!(lines[0]["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{lines:#?}");

    let own = |certs: &Certs| {
        [
            authority.clone(),
            format!("--cert={}", certs.client_cert.display()),
            format!("--key={}", certs.client_key.display()),
        ]
    };
    let untrusted = "signed by an authority that this server does not trust";
    assert_eq!(because(&server, untrusted, &server.url, &own(&others)).len(), 1);
    let other_authority = [format!("--cacert={}", others.authority.display())];
    assert_eq!(
        because(&server, "the client does not trust the authority", &server.url, &other_authority).len(),
        1
    );
    let without_tls = server.url.replace("https://", "http://");
    assert_eq!(because(&server, "must begin with https://", &without_tls, &[]).len(), 1);

    let of_member =
        |line: &&Value| line["msg"].as_str().is_some_and(|msg| msg.starts_with("another member's"));
    let deadline = Instant::now() + Duration::from_secs(60);
    while refusals(&server).iter().filter(of_member).count() == 0 {
        assert!(Instant::now() < deadline, "{:#?}", refusals(&server));
        ask(&format!("https://{peer}"), &own(&others));
        std::thread::sleep(Duration::from_millis(50));
    }
}
