//! Real members ship their changes, and every reader uses them. `faulty_storage/chains.rs` has the storage's faults.
mod exact_undo;
mod times;
mod troubles;
mod undo;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bramble_proto::etcdserverpb::{CompactionRequest, PutRequest};
use bramble_tests::cluster::Cluster;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::{retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::{child, http_get};
use serde_json::{Value, json};
use tempfile::TempDir;

const PASSPHRASE: &str = "made up for this test";
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than any test, so that only a stop or a compaction ships.
const RARELY: &str = "1h";

/// An operator's directory. In its shell, `$URL` has the backups and `bramblectl` talks to `endpoint`.
struct Desk {
    dir: TempDir,
    endpoint: String,
    /// `NAME:PASSWORD`.
    user: Option<&'static str>,
    is_encrypted: bool,
}

impl Desk {
    fn new() -> Desk {
        let dir = tempfile::tempdir().expect("a directory");
        Desk { dir, endpoint: String::new(), user: None, is_encrypted: false }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn url(&self) -> String {
        format!("file://{}", self.path("there").display())
    }

    fn setup(&self, every: &str) -> Setup {
        let setup = Setup::bramble().arg("--backup-schedule=@yearly").arg("--backup-keep=1");
        let setup =
            setup.arg(format!("--backup-to={}", self.url())).arg(format!("--backup-changes-every={every}"));
        if self.is_encrypted {
            setup.arg("--backup-encrypt-to=passphrase").env("BRAMBLE_BACKUP_PASSPHRASE", PASSPHRASE)
        } else {
            setup
        }
    }

    /// Starts a member, and waits for the backup that its changes follow.
    fn start(&mut self, data_dir: &str, every: &str) -> Server {
        let server = self.setup(every).data_dir(&self.path(data_dir)).start();
        self.endpoint.clone_from(&server.url);
        until("a chain has begun", || status(&server)["revision"].is_i64());
        server
    }

    /// Returns both outputs of a command line.
    fn try_run(&self, line: &str) -> Result<String, String> {
        let programs = tools::bramblectl().with_file_name("");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut shell = child::command("bash");
        shell.args(["-ec", &format!("exec 2>&1; {line}")]).current_dir(&self.dir);
        shell
            .env("PATH", path)
            .env("URL", self.url())
            .env("TZ", "XYZ-5:30")
            .env("ETCDCTL_ENDPOINTS", &self.endpoint);
        shell.env("ETCDCTL_COMMAND_TIMEOUT", "60s").env("ETCDCTL_DIAL_TIMEOUT", "20s");
        shell.envs(self.user.map(|user| ("ETCDCTL_USER", user)));
        if self.is_encrypted {
            shell.env("BRAMBLE_BACKUP_PASSPHRASE", PASSPHRASE);
        }

        let output = shell.output().expect("bash runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        match self.try_run(line) {
            Ok(text) => text,
            Err(text) => panic!("{line}: {text}"),
        }
    }

    fn put(&self, key: &str, value: impl AsRef<[u8]>) {
        fs::write(self.path("value"), value).expect("written");
        self.run(&format!("bramblectl put {key} <value"));
    }

    fn value(&self, key: &str) -> String {
        self.run(&format!("bramblectl get {key} --print-value-only")).trim_end().to_owned()
    }

    fn revision(&self) -> i64 {
        let answer: Value = serde_json::from_str(&self.run("bramblectl get none -w json")).expect("JSON");
        answer["header"]["revision"].as_i64().expect("a revision")
    }

    fn until_saved(&self, server: &Server) {
        let revision = self.revision();
        until("all is saved", || {
            let status = status(server);
            status["revision"] == revision && status["up_to_date"] == true
        });
    }

    fn files(&self) -> String {
        self.run("find there -type f | sort")
    }
}

fn status(server: &Server) -> Value {
    let report: Value =
        serde_json::from_str(&http_get::page(server.address(), "/debug/backups")).expect("JSON");
    report["remote"]["changes"].clone()
}

#[track_caller]
fn says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}

/// Returns the last command that a text advises.
#[track_caller]
fn last_command(text: &str) -> &str {
    let is_command = |line: &&str| {
        line.starts_with("  ") && (line.contains("snapshot restore") || line.contains(" undo "))
    };
    let command = text.lines().rfind(is_command);
    command.unwrap_or_else(|| panic!("no command in {text}")).trim().trim_start_matches("sudo ")
}

/// Returns the last command that a text advises, without the question that an undo asks.
#[track_caller]
fn confirmed(text: &str) -> String {
    format!("{} --yes", last_command(text))
}

fn object(uid: &str) -> String {
    json!({ "kind": "Thing", "metadata": { "uid": uid } }).to_string()
}

/// Makes a namespace, changes its Secret, and deletes it as Kubernetes does.
fn make_and_delete_shop(desk: &Desk) {
    let terminating = json!({ "metadata": { "uid": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    desk.put("/registry/namespaces/kube-system", object("system"));
    desk.put("/registry/namespaces/shop", object("shop"));
    desk.put("/registry/secrets/shop/password", object("old"));
    desk.put("/registry/events/shop/noise", object("noise"));
    desk.put("/registry/secrets/shop/password", object("new"));
    desk.put("/registry/namespaces/shop", terminating.to_string());
    desk.run("bramblectl del /registry/secrets/shop/password; bramblectl del /registry/namespaces/shop");
}

#[test]
fn every_reader_reaches_any_moment_and_an_idle_store_sends_nothing() {
    let mut desk = Desk { is_encrypted: true, ..Desk::new() };
    let server = desk.start("a", "200ms");
    desk.put("lamp", "first");
    desk.until_saved(&server);
    let moment = desk.run("sleep 1; date +%T; sleep 1").trim().to_owned();
    desk.put("lamp", "second");
    desk.until_saved(&server);

    let files = desk.files();
    let earlier = desk.run(&format!("bramblectl cat $URL lamp --at {moment}"));
    says(&earlier, &format!("T{moment}+05:30\nfirst"));
    assert_eq!(desk.run("bramblectl cat $URL lamp --revision 2"), "first");
    says(&desk.run("bramblectl cat $URL lamp --at 2100-01-01T00:00Z"), "earlier\nsecond");
    says(
        &desk.try_run("bramblectl cat $URL lamp --at 'yesterday 0:00'").expect_err("too early"),
        "no backup that old",
    );
    says(
        &desk
            .try_run(&format!("bramblectl snapshot diff $URL $URL --since {moment}"))
            .expect_err("they differ"),
        "~ lamp",
    );
    says(&desk.run("bramblectl history $URL lamp"), "2\tversion 1, 5 bytes\n3\tversion 2");
    says(&desk.run("bramblectl backup check $URL"), "revision 3, 1 key");
    says(
        &desk.run("unset BRAMBLE_BACKUP_PASSPHRASE; bramblectl backup check $URL --key-optional"),
        "revision 3",
    );
    says(&desk.run("bramblectl snapshot list $URL"), "(revision 3)");
    let restored = desk.run("bramblectl snapshot restore $URL --data-dir b");
    for part in [": the state of 20", "+05:30 (", "revision 3, 1 key, encrypted"] {
        says(&restored, part);
    }
    says(&desk.run("bramblectl snapshot fetch $URL fetched"), "+05:30, revision 3");
    retry("the status says it", || {
        let text = desk.try_run("bramblectl status").unwrap_or_else(|text| text);
        if text.contains("changes are saved up to now") { Ok(()) } else { Err(text) }
    });
    assert_eq!(desk.files(), files);
    desk.run("! grep -rqa second there");

    // A file that is renamed or missing is a gap, which no reader skips.
    desk.run("cd there/*/changes; last=$(ls *.000002.*); mv $last ${last/.000002.3./.000002.4.}");
    for reader in ["cat $URL lamp", "backup check $URL"] {
        says(
            &desk.try_run(&format!("bramblectl {reader}")).expect_err("it is forged"),
            "reach only revision 2",
        );
    }
    says(&desk.run("bramblectl cat $URL lamp --accept-loss"), "first");
    desk.run("rm there/*/changes/*.000001.*");
    says(&desk.try_run("bramblectl cat $URL lamp").expect_err("it is missing"), "--revision 1");
}

#[test]
fn a_slip_is_listed_and_undone_before_and_after_it_is_shipped() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", RARELY);
    make_and_delete_shop(&desk);
    let lose_shop =
        "bramblectl del /registry/secrets/shop/password; bramblectl del /registry/namespaces/shop";

    let listed = desk.run("bramblectl changes $URL --since '15m ago' --namespace shop");
    assert_eq!(status(&server)["files"], 0);
    for part in ["terminate", "password", "1 of events", "deleted namespace shop, with 1 object"] {
        says(&listed, part);
    }
    assert!(!listed.contains("noise") && !listed.contains("kube-system"), "{listed}");

    let restore = "bramblectl snapshot restore $URL --live --namespace shop";
    for command in [&confirmed(&listed), restore] {
        says(&desk.run(command), "2 keys written");
        assert_eq!(desk.value("/registry/secrets/shop/password"), object("new"), "{command}");
        says(&desk.run(&format!("{} --dry-run", last_command(&listed))), "nothing to write");
        assert!(!desk.run("bramblectl changes $URL").contains("MASS DELETION"));
        desk.run(lose_shop);
    }

    // The stop ships the rest. After the next start, only the backup before the newest has the namespace.
    let revision = desk.revision();
    desk.run("bramblectl put last 1");
    server.terminate(PATIENCE).expect("it stops");
    let restored = desk.run("bramblectl snapshot restore $URL --data-dir copy --keep-revisions");
    says(&restored, &format!("revision {}", revision + 1));
    says(&restored, "deleted namespace shop");

    let mut server = desk.start("a", RARELY);
    desk.run(&format!("bramblectl compaction {}", revision + 1));
    server.terminate(PATIENCE).expect("it stops");
    let _server = desk.start("a", RARELY);
    let restored = desk.run("bramblectl snapshot restore $URL --live --namespace shop");
    says(&restored, "an earlier one is used");
    says(&restored, ": the state ");
    assert_eq!(desk.value("/registry/secrets/shop/password"), object("new"));

    desk.run("for key in $(seq 12); do bramblectl put app/$key 1; done; bramblectl del app/ --prefix");
    let listed: Value =
        serde_json::from_str(&desk.run("bramblectl changes $URL --prefix app/ -w json")).expect("JSON");
    assert_eq!(listed["changes"].as_array().map(Vec::len), Some(24), "{listed}");
    let undo = listed["mass_deletions"][0]["command"].as_str().expect("a command");
    says(&desk.run(&format!("{undo} --yes")), "12 keys written");
}

#[test]
fn a_stop_warns_only_if_it_cannot_ship() {
    for (breakage, warns) in [("true", false), ("mv there away; touch there", true)] {
        let mut desk = Desk::new();
        desk.start("a", RARELY).terminate(PATIENCE).expect("it stops");
        desk.run(breakage);

        let mut server = desk.setup(RARELY).data_dir(&desk.path("a")).start();
        until("a chain has begun", || warns || status(&server)["revision"].is_i64());
        desk.endpoint.clone_from(&server.url);
        desk.put("lamp", "on");
        server.terminate(PATIENCE).expect("it stops");
        assert_eq!(server.log().contains("were not shipped"), warns, "{breakage}: {}", server.log());
    }
}

#[test]
fn a_chain_that_cannot_continue_is_reported_and_replaced_by_a_backup() {
    let mut desk = Desk::new();
    let server = desk.start("a", RARELY);
    let gaps = || server.log().matches("changes were not shipped").count();

    // The member pauses between two collections, and a burst fits into that pause.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut kv = runtime.block_on(Wire::connect(&server.url)).kv();
    until("a compaction overtakes the member", || {
        runtime.block_on(async {
            let mut revision = 0;
            for _ in 0..3 {
                let put = kv.put(PutRequest { key: "a".into(), ..PutRequest::default() }).await;
                revision = put.expect("a put").into_inner().header.expect("a header").revision;
            }
            kv.compact(CompactionRequest { revision, physical: false }).await.expect("a compaction");
        });
        gaps() > 0
    });

    // The backup may begin within a burst, whose rest then waits for the next file.
    retry("a backup closes the gap", || {
        let gap = status(&server)["gap"].to_string();
        if gap.contains("a compaction has removed them; a later backup has the resulting state") {
            Ok(())
        } else {
            Err(gap)
        }
    });

    // Changes that were collected in time are shipped as soon as the store has compacted them.
    desk.run(&format!(
        "bramblectl put after it; bramblectl put a 4; sleep 1; bramblectl compaction {}",
        desk.revision() + 2
    ));
    desk.until_saved(&server);
    assert_eq!(desk.run("bramblectl cat $URL after"), "it");

    let before = gaps();
    desk.run(
        "for key in $(seq 9); do head -c 1000000 /dev/zero | bramblectl put large/$key; sleep 0.1; done",
    );
    until("steady writes are shipped early", || {
        desk.try_run("bramblectl cat $URL large/5 >/dev/null").is_ok()
    });
    assert_eq!(gaps(), before);
}

#[test]
fn a_destination_that_was_away_or_emptied_gets_all_changes() {
    let mut desk = Desk::new();
    let server = desk.start("a", "200ms");
    desk.run("cd there/*; mv changes away; touch changes");
    desk.put("during", "the outage");
    until("the failure is shown", || status(&server)["error"].is_string());
    assert_eq!(status(&server)["up_to_date"], false);

    desk.run("cd there/*; mv changes file; mv away changes");
    desk.until_saved(&server);
    assert_eq!(desk.run("bramblectl cat $URL during"), "the outage");

    desk.run("rm there/*/*.json");
    desk.put("after", "the loss");
    desk.until_saved(&server);
    assert_eq!(desk.run("bramblectl cat $URL after"), "the loss");
}

#[test]
fn an_old_copy_of_the_card_is_older_than_the_changes() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", "200ms");
    desk.put("lamp", "old");
    server.pause();
    desk.run("cp -a a copy");
    server.resume();
    desk.put("lamp", "new");
    server.terminate(PATIENCE).expect("it stops");

    let server = desk.setup("200ms").data_dir(&desk.path("copy")).spawn();
    until("the member waits", || server.log().contains("To serve this store without them"));
    desk.run("bramblectl keep --data-dir copy");
    until("it has saved", || desk.run("ls there/*/*.json").lines().count() > 1);
    says(&desk.try_run("bramblectl cat $URL lamp").expect_err("it asks"), "with changes up to revision 3");
}

#[test]
fn every_revision_comes_back_across_an_election() {
    let mut desk = Desk::new();
    let mut cluster = Cluster::start(&desk.setup("200ms"), 3);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut saved = Vec::new();

    for round in 0..2 {
        let leader = runtime.block_on(cluster.leader());
        desk.endpoint.clone_from(&cluster.server(leader).url);
        desk.until_saved(cluster.server(leader));
        for value in [format!("{round}a"), format!("{round}b")] {
            desk.put("lamp", &value);
            saved.push((desk.revision(), value));
        }
        desk.until_saved(cluster.server(leader));
        cluster.kill(leader);
    }

    for (revision, value) in saved {
        assert_eq!(desk.run(&format!("bramblectl cat $URL lamp --revision {revision}")), value);
    }
}

#[test]
fn version_0_1_6_restores_lists_and_prunes_a_repository_with_changes() {
    let Some(released) = Release::NINTH.bramblectl() else { return };
    let mut desk = Desk::new();
    for value in ["first", "second"] {
        let mut server = desk.start("a", RARELY);
        desk.put("lamp", value);
        server.terminate(PATIENCE).expect("it stops");
    }

    let old = released.display();
    assert_eq!(desk.run(&format!("{old} snapshot list $URL")).lines().count(), 2);
    says(&desk.run(&format!("{old} snapshot restore $URL --data-dir b")), "revision 2");
    says(&desk.run(&format!("{old} snapshot prune $URL --keep 1")), "1 backup");

    desk.run("bramblectl snapshot prune $URL --keep 1");
    assert_eq!(desk.files().matches("/changes/").count(), 2, "a marker and a file");
    assert_eq!(desk.run("bramblectl cat $URL lamp"), "second");
}

#[test]
fn the_changes_of_version_0_1_7_are_restored() {
    troubles::restores_the_changes_of(Release::TENTH);
}

#[test]
fn a_rolling_upgrade_and_the_way_back_lose_nothing_beside_a_lossy_link() {
    let Some(released) = Release::LAST.server().filter(|_| tools::require_namespaces()) else { return };
    let mut desk = Desk::new();
    let older = Setup::bramble_at(&released)
        .arg("--backup-schedule=@yearly")
        .arg(format!("--backup-to={}", desk.url()));
    let newer = desk.setup("1s");
    let mut cluster = Cluster::start_in_networks(&older, 3);
    cluster.networks().lose_packets(2, 15);

    let mut written = Vec::new();
    for (version, setup) in [("newer", &newer), ("older", &older)] {
        cluster.set_setup(setup);
        for at in 0..3 {
            // While a healthy member is down, the quorum needs the lossy one.
            cluster.server(at).terminate(PATIENCE).expect("it stops");
            cluster.kill(at);
            desk.endpoint = cluster.all_endpoints().remove(usize::from(at == 0));
            let key = format!("{version}-{at}");
            retry("a write", || desk.try_run(&format!("bramblectl put {key} v")));
            written.push(key);

            cluster.restart(at);
            cluster.wait_all();
        }

        // The next backup is a year away, so only shipped changes can bring this write there.
        if version == "newer" {
            retry("a chain", || desk.try_run("bramblectl cat $URL newer-2"));
            retry("a write", || desk.try_run("bramblectl put lamp on"));
            retry("its shipping", || desk.try_run("bramblectl cat $URL lamp"));
        }
    }

    for endpoint in cluster.all_endpoints() {
        desk.endpoint = endpoint;
        let keys = retry("a read", || desk.try_run("bramblectl get n p --keys-only"));
        assert_eq!(Vec::from_iter(keys.split_whitespace()), written);
    }
    assert_eq!(desk.run("bramblectl cat $URL lamp"), "on");
}

/// Returns a Deployment as kube-apiserver stores it.
fn deployment(image: &str, rollout: &str, replicas: u8) -> Vec<u8> {
    let field = |number: u8, parts: &[&[u8]]| {
        [&[number << 3 | 2, parts.concat().len() as u8][..], &parts.concat()].concat()
    };
    let annotation =
        field(12, &[&field(1, &[b"deployment.kubernetes.io/revision"]), &field(2, &[rollout.as_bytes()])]);
    let metadata = field(1, &[&field(1, &[b"web"]), &annotation]);
    let object = field(2, &[&metadata, &field(2, &[image.as_bytes()]), &field(3, &[&[2 << 3, replicas]])]);
    [&b"k8s\0"[..], &field(1, &[&field(1, &[b"apps/v1"]), &field(2, &[b"Deployment"])]), &object].concat()
}

#[test]
fn the_commands_of_history_undo_an_edit_and_bring_back_a_whole_namespace() {
    let server = Setup::bramble().in_memory().start();
    let desk = Desk { endpoint: server.url.clone(), ..Desk::new() };
    make_and_delete_shop(&desk);
    desk.run("bramblectl snapshot save $URL; bramblectl snapshot save image");

    for source in ["$URL", "image"] {
        desk.run("bramblectl del /registry/secrets/shop/password; bramblectl del /registry/namespaces/shop");
        desk.run(&confirmed(&desk.run(&format!("bramblectl history {source} /registry/namespaces/shop"))));
        assert_eq!(desk.value("/registry/secrets/shop/password"), object("new"), "{source}");
    }

    let custom = |image: &str, ready: u8| {
        json!({ "metadata": { "uid": "w" }, "spec": image, "status": ready }).to_string().into_bytes()
    };
    let rollout = [("good", "1", 1), ("bad", "1", 1), ("bad", "2", 2), ("bad", "2", 3)];
    for (key, versions) in [
        (
            "/registry/deployments/shop/web",
            rollout.map(|(image, number, ready)| deployment(image, number, ready)),
        ),
        ("/registry/widgets/shop/web", rollout.map(|(image, _, ready)| custom(image, ready))),
    ] {
        versions.iter().for_each(|value| desk.put(key, value));
        desk.run("bramblectl snapshot save $URL");
        desk.run(&confirmed(&desk.run(&format!("bramblectl history $URL {key}"))));
        says(&desk.value(key), "good");
    }
}

#[test]
fn without_shipped_changes_the_list_comes_from_whole_backups() {
    let server = Setup::bramble().in_memory().start();
    let desk = Desk { endpoint: server.url.clone(), ..Desk::new() };
    desk.put("/registry/namespaces/kube-system", object("system"));
    desk.put("/registry/namespaces/shop", object("shop"));
    desk.put("/registry/secrets/shop/password", object("secret"));
    desk.run("for key in $(seq 10); do bramblectl put app/$key 1; done; bramblectl snapshot save $URL");
    desk.run("sleep 1; bramblectl del app/ --prefix; bramblectl put a 1; bramblectl put a 2; bramblectl compaction 17");
    desk.run("bramblectl snapshot save $URL");

    let listed = desk.run("bramblectl changes $URL");
    says(&listed, "Only a backup shows 11 changes");

    // The newest state has the slip too, so a restore of it leads to an earlier one.
    desk.run("bramblectl del /registry/secrets/shop/password; bramblectl snapshot save $URL");
    for (selection, finding, lost) in [
        ("-n shop", "the newest saved state equals the store", "password"),
        ("--prefix a --only-missing", "the newest saved state equals the store", "app/10"),
        ("--prefix app/ || true", "selects no key", "app/10"),
    ] {
        let report = desk.run(&format!("bramblectl snapshot restore $URL --live {selection}"));
        says(&report, finding);

        let changes = report.lines().find(|line| line.contains(" --since ")).expect("a command");
        says(&desk.run(changes), lost);
        let earlier = desk.run(last_command(&report));
        says(&earlier, lost);
        assert!(!earlier.contains(" --since "), "{earlier}");
    }

    // No undo is exact, so the list leads to the backup before the deletion.
    let compared = desk.run(last_command(&listed));
    assert!(compared.contains("+ app/10\n") && compared.contains("nothing was written"), "{compared}");
}
