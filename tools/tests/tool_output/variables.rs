//! Tests how `bramblectl` reads environment variables.

use crate::child;

/// Runs a command that needs no server, and returns its exit code and errors.
fn with(variables: &[(&str, &str)], command: &str) -> (Option<i32>, String) {
    let mut run = child::command(env!("CARGO_BIN_EXE_bramblectl"));
    let output = run.envs(variables.iter().copied()).args(command.split(' ')).output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn variables_as_people_write_them() {
    for (name, value) in [
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "yes"),
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "1"),
        ("ETCDCTL_INSECURE_TRANSPORT", "1"),
        ("ETCDCTL_INSECURE_TRANSPORT", "No"),
        ("ETCDCTL_HEX", "on\r"),
        ("ETCDCTL_COMMAND_TIMEOUT", "5"),
        ("ETCDCTL_DIAL_TIMEOUT", "2 sec"),
        ("ETCDCTL_KEEPALIVE_TIME", "10S"),
        ("ETCDCTL_WRITE_OUT", "JSON"),
    ] {
        assert_eq!(with(&[(name, value)], "version"), (Some(0), String::new()), "{name}={value}");
    }
}

#[test]
fn wrong_variables_are_named() {
    for (name, value, form) in [
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "maybe", "true or false"),
        ("ETCDCTL_INSECURE_TRANSPORT", "maybe", "true or false"),
        ("ETCDCTL_HEX", "maybe", "true or false"),
        ("ETCDCTL_COMMAND_TIMEOUT", "soon", "a number with a unit, such as 5s, 300ms or 1m30s"),
        ("ETCDCTL_DIAL_TIMEOUT", "soon", "a number with a unit"),
        ("ETCDCTL_KEEPALIVE_TIME", "soon", "a number with a unit"),
        ("ETCDCTL_KEEPALIVE_TIMEOUT", "soon", "a number with a unit"),
        ("ETCDCTL_WRITE_OUT", "tabel", "simple, fields, json, protobuf, table"),
    ] {
        for (command, code) in [("version", 2), ("get k", if form.contains("json") { 4 } else { 1 })] {
            let (found, errors) = with(&[(name, value)], command);
            let expected = format!("Error: {name}={value}: expected {form}");
            assert!(found == Some(code) && errors.starts_with(&expected), "{command}: {found:?} {errors}");
        }
    }
    let (_, errors) = with(&[("ETCDCTL_CERT", "a.pem"), ("ETCDCTL_KEY", "")], "get k");
    assert!(errors.starts_with("Error: ETCDCTL_CERT is set, but --key is not"), "{errors}");
}
