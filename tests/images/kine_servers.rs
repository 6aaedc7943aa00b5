//! Imports from a real kine whose data is in PostgreSQL or MariaDB, which accept only text as the bounds of a range.
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};

use bramble_proto::etcdserverpb::RangeRequest;
use bramble_tests::child;
use bramble_tests::kine::Kine;
use bramble_tests::tools;
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::kine::{Place, imported, put};

/// Neither server runs as root.
const NOBODY: u32 = 65_534;

/// A database server that listens on a socket in its directory.
struct DatabaseServer {
    process: Child,
    dir: TempDir,
}

impl Drop for DatabaseServer {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}

impl DatabaseServer {
    /// Runs two command lines, in which `DIR` stands for the directory, and waits for the file `socket`.
    fn start(create: &str, serve: &str, socket: &str) -> DatabaseServer {
        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("set");

        let command = |line: &str| {
            let line = line.replace("DIR", &dir.path().to_string_lossy());
            let mut words = line.split_whitespace();
            let mut command = child::command(words.next().expect("a program"));
            command.args(words).current_dir(dir.path()).process_group(0);
            if tools::is_root() {
                command.uid(NOBODY).gid(NOBODY);
            }
            command
        };

        let created = command(create).output().expect("it runs");
        assert!(created.status.success(), "{created:?}");
        let process = command(serve).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        until(socket, || dir.path().join(socket).exists());
        DatabaseServer { process, dir }
    }
}

/// Each key is a prefix of the next one, so that a page ends between two such keys wherever it ends.
fn keys(others: &[&str]) -> BTreeSet<String> {
    let chain = (1..=300).map(|length| format!("/registry/pods/a{}", "!".repeat(length)));
    chain.chain(others.iter().map(|key| (*key).to_owned())).collect()
}

async fn assert_all_are_imported(place: &Place, endpoint: &str, keys: BTreeSet<String>) {
    let _kine = Kine::start_on(&place.program, endpoint, &place.socket(), &place.path("kine.log"));
    let wire = place.wire().await;
    for key in &keys {
        put(&wire, key, 0, key.clone().into_bytes(), 0).await;
    }

    let server = imported(Path::new(&place.socket()), &place.path("bramble"), &[]);
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let found = Wire::connect(&server.url).await.kv().range(all).await.expect("listed").into_inner().kvs;
    let whole = found.iter().filter(|kv| kv.key == kv.value);
    assert_eq!(whole.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect::<BTreeSet<_>>(), keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_in_postgresql_are_imported() {
    let (Some(place), Some(programs)) = (Place::new(), tools::postgresql()) else { return };
    let programs = programs.display();
    let server = DatabaseServer::start(
        &format!(
            "{programs}/initdb --no-sync --auth=trust --username=k3s --encoding=UTF8 --locale=C.UTF-8 DIR/data"
        ),
        &format!("{programs}/postgres -D DIR/data -k DIR -c listen_addresses= -c fsync=off"),
        ".s.PGSQL.5432",
    );
    until("PostgreSQL is ready", || {
        fs::read_to_string(server.dir.path().join("data/postmaster.pid"))
            .is_ok_and(|state| state.contains("ready"))
    });

    let endpoint = format!("postgres://k3s@/kubernetes?sslmode=disable&host={}", server.dir.path().display());
    assert_all_are_imported(&place, &endpoint, keys(&["!low", "high", "über", "\u{1f353}"])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_in_mariadb_are_imported() {
    let (Some(place), Some(program)) = (Place::new(), tools::mariadb()) else { return };
    let server = DatabaseServer::start(
        "mariadb-install-db --no-defaults --datadir=DIR/data --auth-root-authentication-method=normal",
        &format!(
            "{} --no-defaults --datadir=DIR/data --socket=DIR/socket --skip-networking --character-set-server=utf8mb4",
            program.display()
        ),
        "socket",
    );

    let endpoint = format!("mysql://root@unix({}/socket)/kubernetes", server.dir.path().display());
    assert_all_are_imported(&place, &endpoint, keys(&["!low", "high", "~highest"])).await;
}
