//! An owner follows the procedures of the manual on boards with the service. The commands are taken from the pages.
mod back_to_etcd;
mod transcript;

use std::ops::Range;

use bramble_tests::daemon::Daemon;
use bramble_tests::tools;
use bramble_tests::wait::retry;
use serde_json::json;

use crate::k3s::{Boards, printed};
use transcript::Transcript;

const PASSPHRASE: &str = "plum-anchor-lantern";
const FIRST_LOGIN: Login = Login { key: "first", secret: "plum" };

#[derive(Clone, Copy)]
struct Login {
    key: &'static str,
    secret: &'static str,
}

/// A bucket on one of the machines.
struct Storage<'a> {
    boards: &'a Boards,
    machine: usize,
    _server: Daemon,
}

impl Storage<'_> {
    fn start<'a>(boards: &'a Boards, machine: usize, logins: &[Login]) -> Option<Storage<'a>> {
        let mut words = "serve s3 bucket --addr :9000 --config /dev/null --cache-dir cache".to_owned();
        words.extend(logins.iter().map(|Login { key, secret }| format!(" --auth-key {key},{secret}")));

        boards.sh(machine, "mkdir -p bucket/my-bucket");
        let server = boards.spawn(machine, &tools::rclone()?, &words);
        retry("the storage", || boards.attempt(machine, ": >/dev/tcp/127.0.0.1/9000"));
        Some(Storage { boards, machine, _server: server })
    }

    /// Runs a command with these secrets. `URL` stands for the bucket.
    fn ctl(&self, at: usize, login: Login, passphrase: &str, words: &str) -> Result<String, String> {
        let Login { key, secret } = login;
        let url = format!("'s3://my-bucket/home?endpoint=http://10.77.0.{}:9000'", self.machine + 1);
        let secrets = format!(
            "AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret} BRAMBLE_BACKUP_PASSPHRASE={passphrase}"
        );
        self.boards.attempt(at, &format!("export {secrets}; {}", words.replace("URL", &url)))
    }

    /// Schedules backups, with a file of changes every second.
    fn set_up_backups(&self) {
        self.boards.sh(0, "bramblectl config set backup-changes-every 1s");
        self.ctl(0, FIRST_LOGIN, PASSPHRASE, "bramblectl backup setup URL --yes").expect("set up");
    }

    /// Reads a key from the backups as somebody who has nothing but these secrets.
    fn read(&self, login: Login, passphrase: &str, key: &str) -> Result<String, String> {
        let words = format!("BRAMBLE_SERVICE=off BRAMBLE_BACKUP_SERVICE=off bramblectl cat URL {key}");
        self.ctl(self.machine, login, passphrase, &words)
    }
}

/// Returns machines with the package, of which the first `members` form a cluster without backups.
fn boards(machines: usize, members: usize) -> Option<Boards> {
    let boards = Boards::new(machines)?;
    let founded = boards.sh(0, ": >/etc/default/bramble; bramble init --service");
    for at in 1..members {
        boards.sh(at, printed(&founded, "bramble join"));
    }

    retry("all votes", || {
        boards.attempt(0, &format!("test $(bramblectl member list | grep -c false$) = {members}"))
    });
    Some(boards)
}

/// Returns the command with which a client reaches these boards, with the certificate in `dir`.
fn client(dir: &str, members: Range<usize>) -> String {
    let endpoints: Vec<_> = members.map(|at| format!("https://10.77.0.{}:2379", at + 1)).collect();
    format!(
        "bramblectl --endpoints={} --cacert={dir}/ca.crt --cert={dir}/client.crt --key={dir}/client.key",
        endpoints.join(",")
    )
}

#[test]
fn a_colleague_leaves() {
    const NEW_PASSPHRASE: &str = "quince-harbour-thimble";
    const SECOND_LOGIN: Login = Login { key: "second", secret: "sloe" };
    let Some(boards) = boards(4, 3) else { return };
    let Some(storage) = Storage::start(&boards, 3, &[FIRST_LOGIN, SECOND_LOGIN]) else { return };
    storage.set_up_backups();

    // Ana has a certificate and a user. As root, she has also copied a member's credentials.
    boards.sh(0, "bramblectl cert issue apiserver --role data --dir /etc/apiserver; bramblectl put lamp on");
    boards.sh(0, "bramblectl cert issue ana --dir ana; bramblectl user add ana --no-password");
    boards.sh(
        0,
        "mkdir copied; pki=/var/lib/bramble/fixtures/pki
        cp $pki/ca.crt copied; cp $pki/admin.pem copied/client.crt; cp $pki/admin.pem copied/client.key",
    );
    let reads = |dir: &str| boards.attempt(0, &format!("{} get lamp", client(dir, 0..3))).is_ok();
    assert!(reads("ana") && reads("copied"));

    let mut page = Transcript::of(&boards, "A colleague leaves");
    page.run("cert list");
    page.run("cert revoke");
    assert!(!reads("ana") && reads("/etc/apiserver"));

    page.answer("backup setup", &[SECOND_LOGIN.key, SECOND_LOGIN.secret, ""]);
    drop(storage);
    let Some(storage) = Storage::start(&boards, 3, &[SECOND_LOGIN]) else { return };
    page.answer("backup passwd", &[NEW_PASSPHRASE, NEW_PASSPHRASE]);

    assert!(reads("copied"), "only a rotation withdraws it");
    page.answer("rotate-ca", &["y"]);
    let renew = page.take("cert renew");
    renew.run(&boards);
    page.run("--finish");
    renew.run(&boards);
    assert!(!reads("copied") && !reads("ana") && reads("/etc/apiserver"));

    page.run("user delete");
    page.finish();

    // A board on which nothing was typed saves with the new secrets.
    boards.sh(2, "bramblectl move-leader b2; bramblectl put later written");
    retry("the backup", || storage.read(SECOND_LOGIN, NEW_PASSPHRASE, "later"));
    storage.read(SECOND_LOGIN, PASSPHRASE, "later").expect_err("the old passphrase opens nothing new");
    retry("a healthy status", || boards.attempt(1, "bramblectl status"));
}

#[test]
fn the_cluster_moves_to_new_boards_with_its_clients() {
    let Some(boards) = boards(6, 3) else { return };
    let Some(storage) = Storage::start(&boards, 5, &[FIRST_LOGIN]) else { return };
    storage.set_up_backups();
    boards.sh(
        0,
        "bramblectl config set quota-backend-bytes 4GiB; bramblectl cert issue app --role data --dir app",
    );
    boards.sh(0, &format!("{} put lamp on", client("app", 0..3)));

    let mut page = Transcript::of(&boards, "Move to new boards");
    let invite = page.take("member invite");
    let join = page.take("bramble join");
    for new in 3..6 {
        let invited = invite.run(&boards);
        let token = printed(&invited, "--token ").split(' ').nth(1).expect("a token");
        join.on(new).with("TOKEN", token).run(&boards);
    }
    page.wait_for("status");

    let listed = page.run("member list");
    let moved_client = client("app", 3..6);
    assert!((4..=6).all(|host| listed.contains(&format!("https://10.77.0.{host}:2379"))), "{listed}");
    page.run("move-leader");

    let remove = page.take("member remove");
    let disable = page.take("disable");
    let mut removed = String::new();
    for old in 0..3 {
        boards.sh(0, &format!("{moved_client} put step {old}"));
        removed = remove.with("b0", &format!("b{old}")).run(&boards);
        disable.on(old).run(&boards);
    }
    page.wait_for("status");
    page.run("backup now");
    page.finish();

    // A client that was forgotten works again with the endpoints that the last removal has printed.
    boards.attempt(0, &format!("{} get lamp", client("app", 0..3))).expect_err("its endpoints are gone");
    assert!(moved_client.contains(&format!("={} ", printed(&removed, "https://"))), "{removed}");
    assert_eq!(boards.sh(0, &format!("{moved_client} get lamp")), "lamp\non\n");

    boards.sh(0, &format!("{moved_client} put later written"));
    retry("the backup", || storage.read(FIRST_LOGIN, PASSPHRASE, "later"));
    boards.sh(4, "bramblectl config | grep 'quota-backend-bytes *4GiB *the cluster$'");
}

#[test]
fn a_setting_is_changed_everywhere() {
    let Some(boards) = boards(3, 3) else { return };
    let mut page = Transcript::of(&boards, "Change a setting everywhere");
    page.run("config set");
    page.run("config");
    for at in 0..3 {
        boards.sh(at, r#"bramblectl du -o json | grep '"quota_bytes":4294967296'"#);
    }

    let large_write = "head -c 2000000 /dev/zero | tr '\\0' x | bramblectl put large";
    boards.refuses(0, large_write, "too large");
    boards.refuses(0, "bramblectl config set max-request-bytes 4194304", "ETCD_MAX_REQUEST_BYTES");

    let steps = ["tee", "--check-config", "restart"].map(|words| page.take(words));
    let status = page.take("status");
    page.finish();
    for at in 0..3 {
        for step in &steps {
            step.on(at).run(&boards);
        }
        status.on(at).wait_for(&boards);
    }

    for at in 0..3 {
        boards.sh(at, large_write);
    }
}

/// Writes an object of the namespace `shop` as an API server stores it in JSON.
fn write_object(boards: &Boards, kind: &str, name: &str, manager: &str, spec: &serde_json::Value) {
    let now = boards.sh(0, "date -u +%FT%TZ");
    let fields = json!([{ "manager": manager, "time": now.trim(), "fieldsV1": { "f:spec": {} } }]);
    let metadata = json!({ "name": name, "namespace": "shop", "uid": name, "managedFields": fields });
    let version = if kind == "Deployment" { "apps/v1" } else { "v1" };
    let object = json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec });
    boards.sh(0, &format!("bramblectl put /registry/{}s/shop/{name} '{object}'", kind.to_lowercase()));
}

#[test]
fn the_owner_finds_out_what_changed() {
    let Some(boards) = boards(2, 1) else { return };
    let Some(storage) = Storage::start(&boards, 1, &[FIRST_LOGIN]) else { return };
    let pod =
        |image| json!({ "template": { "spec": { "containers": [{ "name": "web", "image": image }] } } });

    for name in ["kube-system", "shop"] {
        let namespace = json!({ "kind": "Namespace", "metadata": { "name": name, "uid": name } });
        boards.sh(0, &format!("bramblectl put /registry/namespaces/{name} '{namespace}'"));
    }
    boards.sh(0, "bramblectl put lamp off; bramblectl put lamp on");
    write_object(&boards, "Deployment", "web", "kubectl-create", &pod("nginx:1.27"));
    storage.set_up_backups();
    write_object(&boards, "Deployment", "web", "kubectl-set", &pod("nginx:1.72"));
    write_object(&boards, "ConfigMap", "prices", "kubectl-create", &json!({}));
    retry("the backup", || storage.read(FIRST_LOGIN, PASSPHRASE, "/registry/configmaps/shop/prices"));

    // An API server compacts the history after some minutes, and the backups must then give the same answers.
    let revision = r#"bramblectl get a -w json | sed 's/.*"revision":\([0-9]*\).*/\1/'"#;
    let before = boards.sh(0, revision);
    for preparation in [String::new(), format!("bramblectl compaction {before}")] {
        boards.sh(0, &preparation);

        let mut page = Transcript::of(&boards, "Find out what changed");
        page.run("undo");
        page.run("history deploy/web");
        page.run("changes");
        let versions = page.run("history lamp");
        assert!(versions.contains(r#""off""#) && versions.contains(r#""on""#), "{versions}");
        page.finish();
    }
    assert_eq!(boards.sh(0, revision), before);
}
