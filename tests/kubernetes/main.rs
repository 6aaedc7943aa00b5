//! Runs a Kubernetes API server on Bramble over TLS; `*_test.go` has the tests themselves.
mod control_plane;
mod deleted_object;
mod full_store;
mod leaders;
mod moves;
mod namespace;
mod one_key;
mod overload;
mod schema;
mod slips;
mod small_board;
mod terminal;
mod undo;
mod unused_data;

use std::path::Path;
use std::process::{Child, Command, Stdio};

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::tools;

/// A process that ends with the test.
struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Adds TLS with client certificates, and progress notifications every second.
fn secured(setup: Setup, certs: &Certs) -> Setup {
    let progress = "--watch-progress-notify-interval=1s".to_string();
    certs.server_flags().into_iter().chain([progress]).fold(setup.https(), Setup::arg)
}

/// Returns the command for the test with this name, on servers with these addresses.
fn test(program: &Path, name: &str, endpoints: &str) -> Command {
    let mut command = child::command(program);
    command
        .current_dir(tools::workspace().join("tests/kubernetes"))
        .args([&format!("-test.run=^{name}$"), "-test.v", "-test.timeout=15m"])
        .env("BRAMBLE_ENDPOINT", endpoints)
        .env("KUBE_WATCHCACHE_CONSISTENCY_CHECKER", "true")
        .stdin(Stdio::null());
    command
}

/// Adds a client certificate.
fn as_client(mut command: Command, certs: &Certs) -> Command {
    command
        .env("BRAMBLE_CA", &certs.authority)
        .env("BRAMBLE_CERT", &certs.client_cert)
        .env("BRAMBLE_KEY", &certs.client_key);
    command
}

#[test]
fn an_api_server_runs_on_it() {
    let Some(program) = tools::kubernetes() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certs = Certs::make(dir.path());
    let mut server = secured(Setup::bramble(), &certs).start();
    let mut command = as_client(test(&program, "TestAPIServer", &server.url), &certs);
    let status = command.status().expect("the test program runs");
    assert!(server.alive(), "the server ended");
    assert!(status.success(), "the API server's day failed; its output is above");
}
