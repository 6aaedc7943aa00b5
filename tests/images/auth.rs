//! Users log in with their old passwords after each move of the data.
use std::path::Path;

use bramble_tests::process::{Server, Setup};

use crate::restored;
use crate::tools::{Tools, done, etcdctl};

/// Checks what the user alice may and may not do.
fn assert_alice(server: &Server) {
    let alice = ["--user", "alice:wonderland"];
    let run =
        |arguments: &[&str]| etcdctl(server, &[&alice[..], arguments].concat()).output().expect("it runs");
    let read = run(&["get", "tea/cup"]);
    assert!(read.status.success() && read.stdout == b"tea/cup\nfull\n", "{read:?}");
    assert_refused(&run(&["put", "tea/cup", "empty"]), "permission denied");
    let wrong =
        etcdctl(server, &["--user", "alice:looking-glass", "get", "tea/cup"]).output().expect("it runs");
    assert_refused(&wrong, "authentication failed");
    done(&mut etcdctl(server, &["--user", "root:queen", "put", "tea/pot", "warm"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_keep_passwords_and_permissions() {
    let Some(tools) = Tools::found() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let bramble = Setup::bramble().in_memory().arg("--bcrypt-cost=4").start();
    for command in [
        "put tea/cup full",
        "role add guest",
        "role grant-permission guest read --prefix tea/",
        "user add alice:wonderland",
        "user grant-role alice guest",
        "user add root:queen",
        "user grant-role root root",
        "auth enable",
    ] {
        done(&mut etcdctl(&bramble, &command.split(' ').collect::<Vec<_>>()));
    }

    assert_alice(&bramble);
    let save = |server: &Server, file: &Path| {
        let refused = etcdctl(server, &["--user", "alice:wonderland", "snapshot", "save"]).arg(file).output();
        assert_refused(&refused.expect("it runs"), "etcdserver: ");
        done(etcdctl(server, &["--user", "root:queen", "snapshot", "save"]).arg(file));
    };
    let file = scratch.path().join("ours.db");
    save(&bramble, &file);

    let etcd = restored(&tools, &scratch, &file);
    assert_alice(&etcd);
    let file = scratch.path().join("theirs.db");
    save(&etcd, &file);

    let dir = scratch.path().join("bramble");
    tools.import(&file, &dir, &[]);
    assert_alice(&Setup::bramble().data_dir(&dir).start());
}

fn assert_refused(output: &std::process::Output, reason: &str) {
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
        "{output:?}"
    );
}
