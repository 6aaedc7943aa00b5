//! Clients in other languages, with the packages that programs would use.
use bramble_tests::process::{Setup, free_port};
use bramble_tests::{child, tools};

use crate::program::Program;

#[test]
fn python_etcd3() {
    if let Some(python) = tools::python() {
        let script = tools::workspace().join("tests/clients/python/client.py");
        Program::new(&python).arg(script).same_on_both();
    }
}

/// The clients for C++, Python, Ruby and PHP send their whole target as `:authority`.
#[test]
fn grpcs_c_core_is_served_with_several_endpoints_and_on_a_socket() {
    let Some(python) = tools::python() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = format!("unix://{}", dir.path().join("socket").display());
    let port = free_port();
    let listeners = format!("--listen-client-urls=http://127.0.0.1:{port},http://127.0.0.2:{port},{socket}");
    let _server = Setup::bramble().arg(listeners).start_on((port, free_port()));

    let mut client = child::command(python);
    client.arg(tools::workspace().join("tests/clients/python/targets.py"));
    client.arg(format!("ipv4:///127.0.0.1:{port},127.0.0.2:{port}")).arg(socket);
    let output = client.output().expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn rust_etcd_client() {
    if let Some(program) = tools::rust_client() {
        Program::new(&program).same_on_both();
    }
}

#[test]
fn java_jetcd() {
    if let Some((java, folder)) = tools::java_client() {
        // For one short run, optimising the code costs more time than it saves.
        let quick = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"];
        let program = quick.iter().fold(Program::new(&java), |program, flag| program.arg(flag));
        program.arg(folder.join("*")).arg("javaclient.JavaClient").same_on_both();
    }
}
