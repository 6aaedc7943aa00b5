//! The status, the page and the doctor report Kubernetes' data while no API server uses it, and at no other time.
use std::time::Duration;

use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::{retry_for, until};
use bramble_tests::{child, http_get, tools};

const KUBE_SYSTEM: &str = "/registry/namespaces/kube-system";
const IDENTITY: &str = "/registry/leases/kube-system/apiserver-a";

fn ctl(server: &Server, words: &[&str]) -> String {
    let output = child::command(tools::bramblectl())
        .args(["--command-timeout=60s", "--endpoints", &server.url])
        .args(words)
        .output();
    String::from_utf8_lossy(&output.expect("bramblectl runs").stdout).into_owned()
}

fn start_with(keys: &[&str]) -> Server {
    let server = Setup::bramble().start();
    for key in keys {
        assert_eq!(ctl(&server, &["put", key, "x"]), "OK\n");
    }
    server
}

/// Counts the reports that have the finding.
fn reports(server: &Server) -> usize {
    let page = http_get::page(server.url.trim_start_matches("http://"), "/status.json");
    let texts = [ctl(server, &["status"]), ctl(server, &["doctor"]), page];
    texts.iter().filter(|text| text.contains("holds a Kubernetes cluster")).count()
}

#[test]
fn only_data_without_an_api_server_is_reported() {
    let other_data = start_with(&["lamp"]);
    let registered = start_with(&[KUBE_SYSTEM, "/registry/masterleases/10.0.0.1"]);
    let renewing = start_with(&[KUBE_SYSTEM, IDENTITY]);
    let unused = start_with(&[KUBE_SYSTEM, IDENTITY]);
    assert_eq!(reports(&unused), 0, "an API server may still be starting");

    retry_for(Duration::from_secs(600), "the finding", || {
        ctl(&renewing, &["put", IDENTITY, "x"]);
        ctl(&unused, &["put", "/of/another/client", "x"]);
        (reports(&unused) == 3).then_some(()).ok_or_else(String::new)
    });
    assert_eq!([&other_data, &registered, &renewing].map(reports), [0; 3]);

    ctl(&unused, &["put", IDENTITY, "x"]);
    until("the finding ends", || reports(&unused) == 0);
}
