//! What listeners serve besides their usual protocol and transport.

use bramble_tests::child;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::tools;

use super::dns::all_serve;

/// Returns the body and the status code of a GET request.
fn curl(words: &[&str]) -> String {
    let mut curl = child::command(tools::curl().expect("curl"));
    let output =
        curl.args(["-sSk", "--noproxy", "*", "-m", "20", "-w", " %{http_code}"]).args(words).output();
    let output = output.expect("curl runs");
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn one_address_serves_clients_with_and_without_tls() {
    let Some(_) = tools::curl() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = dir.path().join("socket").display().to_string();
    let port = free_port();
    let tcp = ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{port}"));
    let _server = Setup::bramble()
        .arg(format!("--listen-client-urls={},unixs://{socket},unix://{socket}", tcp.join(",")))
        .arg("--auto-tls")
        .arg("--host-whitelist=127.0.0.1")
        .start_on((port, free_port()));

    for url in tcp.map(|url| url + "/version") {
        for answer in [curl(&[&url]), curl(&["--unix-socket", &socket, &url])] {
            assert!(answer.contains("etcdserver"), "{url}: {answer}");
        }
        // The list of hosts protects connections without TLS only.
        let answer = curl(&["-H", "Host: other.test", &url]);
        assert!(answer.ends_with(if url.starts_with("https") { "200" } else { "421" }), "{url}: {answer}");
    }
}

#[test]
fn the_peer_port_tells_the_version() {
    let Some(_) = tools::curl() else { return };
    for scheme in ["http", "https"] {
        let url = format!("{scheme}://127.0.0.1:{}", free_port());
        let _server = Setup::bramble()
            .arg(format!("--listen-peer-urls={url}"))
            .arg(format!("--initial-advertise-peer-urls={url}"))
            .arg(format!("--initial-cluster=n1={url}"))
            .start();
        for protocol in ["--http1.1", "--http2-prior-knowledge"] {
            let answer = curl(&[protocol, &format!("{url}/version")]);
            assert!(answer.starts_with(r#"{"etcdserver":"#) && answer.ends_with("200"), "{url}: {answer}");
        }
        assert!(curl(&[&format!("{url}/metrics")]).ends_with("404"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_meet_over_unix_sockets() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let urls = [("unix", "a"), ("unixs", "b")]
        .map(|(scheme, name)| format!("{scheme}://{}", dir.path().join(name).display()));
    let mut members = [0, 1].map(|at| {
        Setup::bramble()
            .arg(format!("--name=n{at}"))
            .arg(format!("--listen-peer-urls={}", urls[at]))
            .arg(format!("--initial-advertise-peer-urls={}", urls[at]))
            .arg(format!("--initial-cluster=n0={},n1={}", urls[0], urls[1]))
            .arg("--peer-auto-tls")
            .spawn()
    });
    all_serve(&members).await;
    assert!(members[0].terminate(std::time::Duration::from_secs(30)).is_some());
}
