//! `bramblectl` with a destination or a variable that it would not honour, and with a password in a file.
use std::fs;
use std::path::Path;

use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::retry;
use bramble_tests::{child, tools};

/// Runs `bramblectl` in `dir`. Returns its output, or its error.
fn run(server: &Server, dir: &Path, line: &str, variables: &[(&str, &str)]) -> Result<String, String> {
    let mut command = child::command(tools::bramblectl());
    command.current_dir(dir).envs(variables.iter().copied());
    command.arg("--endpoints").arg(&server.url).args(line.split(' '));

    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn is_empty(dir: &Path) -> bool {
    dir.read_dir().expect("a directory").next().is_none()
}

#[test]
fn a_backup_for_another_machine_does_not_become_a_local_file() {
    let server = Setup::bramble().start();
    let dir = tempfile::tempdir().expect("a directory");
    let both = format!("file://{0}/a,file://{0}/b", dir.path().display());

    for (target, advice) in [
        ("owner@nas:backups", "sftp://owner@nas/PATH"),
        ("nas:/srv/backups", "write sftp://nas/srv/backups"),
        ("s3:bucket", "write s3://bucket"),
        (both.as_str(), "name only one"),
    ] {
        let error = run(&server, dir.path(), &format!("snapshot save {target}"), &[]).expect_err(target);
        assert!(error.contains(advice) && is_empty(dir.path()), "{error}");
    }

    for name in ["./owner@nas:backups", "etcd-03:00.db"] {
        run(&server, dir.path(), &format!("snapshot save {name}"), &[]).expect(name);
        assert!(dir.path().join(name).is_file());
    }

    let error =
        run(&server, dir.path(), "export etcd-03:00.db --to owner@nas:keys", &[]).expect_err("remote");
    assert!(error.contains("one local file"), "{error}");
}

#[test]
fn a_passphrase_under_a_wrong_name_stops_a_backup_but_no_read() {
    let server = Setup::bramble().start();
    let dir = tempfile::tempdir().expect("a directory");
    let save = format!("snapshot save file://{}/backups", dir.path().display());

    for name in ["ETCD_BACKUP_PASSPHRASE", "BRAMBLE_BACKUP_PASPHRASE", "BRAMBLE_PASSPHRASE"] {
        let variables = [(name, "plum")];
        let error = run(&server, dir.path(), &save, &variables).expect_err(name);
        assert!(error.contains("did you mean BRAMBLE_BACKUP_PASSPHRASE?"), "{error}");
        assert!(!error.contains("plum") && is_empty(dir.path()), "{error}");

        run(&server, dir.path(), "get lamp", &variables).expect(name);
    }
}

#[test]
fn the_password_of_a_user_may_be_in_a_file() {
    let server = Setup::bramble().env("ETCD_ROOT_PASSWORD", "plum").arg("--bcrypt-cost=4").start();
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("password"), "plum\n").expect("written");
    let get = |flags: &str, file: &str| {
        let variables = [("ETCDCTL_PASSWORD_FILE", file), ("ETCDCTL_PASSWORD", "stale")];
        run(&server, dir.path(), &format!("get lamp {flags}"), &variables)
    };

    retry("a login", || get("--user=root", "password"));
    get("--user=root --password=plum", "missing").expect("a typed password takes precedence");

    let error = get("--user=root", "missing").expect_err("no file");
    assert!(error.contains("ETCDCTL_PASSWORD_FILE"), "{error}");
}
