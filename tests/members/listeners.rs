//! What listeners serve besides their usual protocol and transport.

use bramble_tests::certs::Certs;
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

/// k0s's etcd listens on such a socket, with the name `localhost:2379`.
#[test]
fn an_etcd_is_imported_through_a_socket_with_tls() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certs = Certs::make(dir.path());
    let port = free_port();
    let tcp = format!("http://127.0.0.1:{port}");
    let socket = |name: &str| format!("unixs://{}", dir.path().join(name).display());
    let rows = [("localhost:2379", true), ("etcd.sock", true), ("other.test:2379", false)];

    let listeners = format!("--listen-client-urls={tcp},{}", rows.map(|(name, _)| socket(name)).join(","));
    let _etcd =
        certs.server_flags().into_iter().fold(etcd.arg(listeners), Setup::arg).start_on((port, free_port()));
    let ctl = || child::command(tools::bramblectl());
    assert!(ctl().args(["--endpoints", &tcp, "put", "lamp", "on"]).status().expect("it runs").success());

    for (name, is_in_certificate) in rows {
        let mut import = ctl();
        import.args(["import", &socket(name), "-o", "json"]);
        import.arg("--data-dir").arg(dir.path().join(format!("copy-of-{name}")));
        import.arg("--cacert").arg(&certs.authority);
        import.arg("--cert").arg(&certs.client_cert).arg("--key").arg(&certs.client_key);

        let output = import.output().expect("it runs");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), is_in_certificate, "{name}: {printed}");
        assert!(
            printed.contains(if is_in_certificate { r#""keys":1,"# } else { "certificate" }),
            "{printed}"
        );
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
