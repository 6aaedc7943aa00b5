//! The store behind an API server moves from etcd or kine to Bramble and back, while the API server and its
//! clients run.
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::kine::Kine;
use bramble_tests::process::{Kind, Server, Setup, free_port};
use bramble_tests::tools;

use crate::{KilledOnDrop, as_client, secured, test};

/// How long a server may take to stop.
const STOPS_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn an_api_server_moves_from_etcd_to_it_and_back() {
    let (Some(program), Some(etcd), Some(_)) = (tools::kubernetes(), Setup::plain_etcd(), tools::etcdutl())
    else {
        return;
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certs = Certs::make(dir.path());
    let server = secured(etcd, &certs).data_dir(&dir.path().join("etcd")).start();
    let command = as_client(test(&program, "TestMove", &server.url), &certs);
    let mut server = Some(server);
    let mut moves = Vec::new();

    attend(command, || {
        let from = server.take().expect("one serves");
        let to = match from.kind {
            Kind::Etcd => to_bramble(from, dir.path(), &certs),
            Kind::Bramble => to_etcd(from, dir.path(), &certs),
        };
        moves.push(to.kind);
        server = Some(to);
    });
    assert_eq!(moves, [Kind::Bramble, Kind::Etcd]);
}

/// The way of k3s with SQLite, and its way back.
#[test]
fn an_api_server_moves_from_kine_to_it_and_back() {
    let (Some(program), Some(kine)) = (tools::kubernetes(), tools::kine()) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name);
    let ports = (free_port(), free_port());
    let address = format!("127.0.0.1:{}", ports.0);
    let started = |database: &Path| Kine::start(&kine, database, &address, &path("kine.log"));
    let mut command = test(&program, "TestMove", &format!("http://{address}"));
    command.envs(["BRAMBLE_CA", "BRAMBLE_CERT", "BRAMBLE_KEY"].map(|name| (name, "")));

    let mut of_k3s = Some(started(&path("state.db")));
    let mut bramble = None::<Server>;
    let mut moves = 0;
    attend(command, || {
        moves += 1;
        if let Some(kine) = of_k3s.take() {
            kine.stop();
            let from = path("state.db");
            let to = path("bramble");
            done(child::command(tools::bramblectl()).arg("import").arg(from).arg("--data-dir").arg(&to));
            bramble = Some(Setup::bramble().data_dir(&to).start_on(ports));
        } else {
            let image = path("back.image");
            let database = path("back.db");
            let mut server = bramble.take().expect("one serves");
            let save = ["--endpoints", &server.url, "snapshot", "save"];
            done(child::command(tools::bramblectl()).args(save).arg(&image));
            server.terminate(STOPS_WITHIN).expect("Bramble stops");
            let mut export = child::command(tools::bramblectl());
            done(export.arg("export").arg(image).args(["--format", "kine", "--to"]).arg(&database));
            of_k3s = Some(started(&database));
        }
    });
    assert_eq!(moves, 2);
}

/// Runs `TestMove`, and calls `moves` each time it asks for a move.
pub fn attend(mut command: Command, mut moves: impl FnMut()) {
    let client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut client = KilledOnDrop(client.expect("the test program runs"));
    let mut input = client.0.stdin.take().expect("it was asked for");
    let output = BufReader::new(client.0.stdout.take().expect("it was asked for"));
    for line in output.lines() {
        let line = line.expect("text");
        println!("{line}");
        if line == "MOVE" {
            moves();
            writeln!(input, "moved").expect("the program waits for this line");
        }
    }
    let status = client.0.wait().expect("our own child");
    assert!(status.success(), "the API server's move failed; its output is above");
}

/// Imports etcd's data directory and starts Bramble on it.
fn to_bramble(mut etcd: Server, dir: &Path, certs: &Certs) -> Server {
    etcd.terminate(STOPS_WITHIN).expect("etcd stops");
    let data = dir.join("bramble");
    done(child::command(tools::bramblectl()).arg("import").arg(&etcd.data_dir).arg("--data-dir").arg(&data));
    secured(Setup::bramble(), certs).data_dir(&data).start_on(etcd.ports)
}

/// Exports Bramble's data as an etcd snapshot and starts etcd on them.
fn to_etcd(mut bramble: Server, dir: &Path, certs: &Certs) -> Server {
    let file = dir.join("back.db");
    let data = dir.join("etcd-again");
    let mut save = child::command(tools::bramblectl());
    save.args(["--endpoints", &bramble.url, "--cacert"]).arg(&certs.authority);
    save.arg("--cert").arg(&certs.client_cert).arg("--key").arg(&certs.client_key);
    done(save.args(["snapshot", "save", "--format", "etcd"]).arg(&file));
    bramble.terminate(STOPS_WITHIN).expect("Bramble stops");

    let peer = format!("http://127.0.0.1:{}", bramble.ports.1);
    let mut restore = child::command(tools::etcdutl().expect("it was there"));
    restore.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(&data);
    restore.args(["--name", "n1", "--initial-cluster", &format!("n1={peer}")]);
    restore.args(["--initial-advertise-peer-urls", &peer]);
    done(restore.args(["--bump-revision", "1000000000", "--mark-compacted"]));
    secured(Setup::plain_etcd().expect("it was there"), certs).data_dir(&data).start_on(bramble.ports)
}

fn done(command: &mut Command) {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
}
