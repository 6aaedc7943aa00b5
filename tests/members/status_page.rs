//! What the status page's data says during and after a failure.
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::rng::Rng;
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, http_get, tools};
use serde_json::Value;

use crate::patient;

/// Waits until the member's `/status.json` is as wanted, and returns it.
#[track_caller]
fn until_page(url: &str, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    retry(what, || {
        let fetched =
            http_get::fetch(url.trim_start_matches("http://"), "/status.json", Duration::from_secs(20));
        let body = fetched.map_err(|error| error.to_string())?.body;
        serde_json::from_str(&body).ok().filter(&is_wanted).ok_or(body)
    })
}

fn has(value: &Value, text: &str) -> bool {
    value.to_string().contains(text)
}

fn saving_to(setup: Setup, stick: &Path) -> Setup {
    let setup = setup.arg(format!("--backup-to=file://{}/url", stick.display()));
    setup.arg("--backup-encrypt-to=none").arg("--backup-schedule=@yearly").arg("--if-blank=new")
}

/// Returns the number of destinations for which the page shows a newest backup.
fn known_backups(page: &Value) -> usize {
    page["backup_rows"].as_array().into_iter().flatten().filter(|row| row["age_s"].is_u64()).count()
}

fn is_remembered(data_dir: &Path, kind: &str) {
    let file = data_dir.join(format!("backup-check/newest-{kind}.json"));
    retry("the member has saved what it knows", || fs::metadata(&file).map_err(|error| error.to_string()));
}

#[test]
fn the_newest_backup_stays_known_after_a_restart_while_its_destination_fails() {
    let root = tempfile::tempdir().expect("a directory");
    let stick = root.path().join("stick");
    fs::create_dir(&stick).expect("made");
    let setup = saving_to(patient(), &stick);
    let mut cluster = Cluster::start(&setup.arg(format!("--backup-dir={}/dir", stick.display())), 1);
    let url = cluster.all_endpoints().remove(0);
    until_page(&url, "both have a backup", |page| known_backups(page) == 2);
    ["folder", "url"].into_iter().for_each(|kind| is_remembered(&cluster.dir(0), kind));

    cluster.kill(0);
    fs::rename(&stick, root.path().join("away")).expect("moved");
    cluster.restart(0);
    let page = until_page(&url, "the failure", |page| has(&page["problems"], "The last backup of n1 failed"));
    assert_eq!(known_backups(&page), 2, "{page:#}");

    // The record says nothing about another destination.
    cluster.kill(0);
    cluster.set_setup(&saving_to(patient(), &root.path().join("other")));
    cluster.restart(0);
    let page = until_page(&url, "the failure", |page| has(&page["problems"], "other/url"));
    assert_eq!(known_backups(&page), 0, "{page:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_backup_stays_known_after_an_election_and_without_a_quorum() {
    let root = tempfile::tempdir().expect("a directory");
    let stick = root.path().join("stick");
    fs::create_dir(&stick).expect("made");
    let mut cluster = Cluster::start(&saving_to(Setup::bramble(), &stick), 3);
    let urls = cluster.all_endpoints();
    for url in &urls {
        until_page(url, "the backup", |page| known_backups(page) == 1);
    }

    fs::rename(&stick, root.path().join("away")).expect("moved");
    let leader = cluster.leader().await;
    let survivor = &urls[(leader + 1) % 3];
    cluster.kill(leader);
    let page = until_page(survivor, "the next leader's failure", |page| {
        has(&page["problems"], "The last backup of")
    });
    assert_eq!(known_backups(&page), 1, "{page:#}");

    cluster.kill((leader + 2) % 3);
    let page = until_page(survivor, "the lost quorum", |page| has(&page["verdict"], "No quorum"));
    assert_eq!(known_backups(&page), 1, "{page:#}");
    assert!(
        has(&page["backup_rows"], "until there is a leader") && !has(&page, "--backup-changes"),
        "{page:#}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_events_name_the_members_that_were_down() {
    let mut cluster = Cluster::start(&Setup::bramble().arg("--election-timeout=2000"), 3);
    let urls = cluster.all_endpoints();
    let leader = cluster.leader().await;
    let [first, second] = [(leader + 1) % 3, (leader + 2) % 3];
    let outage_of = |at: usize| format!("n{} became unreachable.", at + 1);
    until_page(&urls[second], "all are known", |page| has(&page["verdict"], "All 3 members are healthy"));

    cluster.kill(first);
    until_page(&urls[second], "a follower's event", |page| has(&page["events"], &outage_of(first)));
    cluster.kill(second);
    until_page(&urls[leader], "the survivor's events", |page| {
        ["The quorum was lost", &outage_of(first), &outage_of(second)]
            .iter()
            .all(|text| has(&page["events"], text))
    });

    cluster.restart(first);
    let page =
        until_page(&urls[leader], "the election", |page| has(&page["events"], "There was no leader for"));
    let events = &page["events"];
    assert!(
        has(events, "too few of the other voters answered") && !has(events, &outage_of(leader)),
        "{events:#}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_frozen_is_not_called_overloaded() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let frozen = cluster.leader().await;
    cluster.server(frozen).pause();
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.server(frozen).resume();

    let finding = format!("n{} did not run for a while", frozen + 1);
    for url in cluster.all_endpoints() {
        let page = until_page(&url, "the finding", |page| has(&page["problems"], &finding));
        assert!(has(&page["problems"], "was frozen") && !has(&page, "overloaded"), "{page:#}");
    }
}

/// Returns the arguments of the first `bramblectl` command in a text that begins with these words.
fn printed<'a>(text: &'a str, words: &str) -> &'a str {
    let mut commands =
        text.split('`').filter_map(|part| part.split_once("bramblectl ")).map(|(_, rest)| rest);
    commands.find(|command| command.starts_with(words)).unwrap_or_else(|| panic!("no `{words}` in {text}"))
}

/// Runs `bramblectl` on the machine of the first member.
fn run_on_board(cluster: &Cluster, words: &str, variables: &[(&str, &str)]) {
    let mut command = child::command(tools::bramblectl());
    command.env("ETCD_DATA_DIR", cluster.dir(0)).envs(variables.iter().copied());
    let output = command.args(["--endpoints", &cluster.all_endpoints()[0]]).args(words.split(' ')).output();
    let output = output.expect("it runs");
    assert!(output.status.success(), "{words}: {output:?}");
}

#[test]
fn a_revoked_login_is_reported_once_and_the_printed_command_replaces_it() {
    let Some(rclone) = tools::rclone() else { return };
    let root = tempfile::tempdir().expect("a directory");
    let port = free_port();
    let serve = |password: &str| {
        let mut command = child::command(&rclone);
        command.args(["serve", "webdav", "--config=/dev/null", "--user=pi", &format!("--pass={password}")]);
        command.arg(format!("--addr=127.0.0.1:{port}")).arg(root.path());
        let storage = Daemon::spawn(&mut command, &root.path().join("log"));
        until("it listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        storage
    };
    let login =
        |password| [("BRAMBLE_BACKUP_PASSWORD", password), ("BRAMBLE_BACKUP_PASSPHRASE", "plum-anchor")];

    let storage = serve("first");
    let cluster = Cluster::start(&patient(), 1);
    let url = cluster.all_endpoints().remove(0);
    run_on_board(&cluster, "config set backup-changes-every 1s", &[]);
    run_on_board(
        &cluster,
        &format!("backup setup webdav://pi@127.0.0.1:{port}/backups --yes"),
        &login("first"),
    );
    until_page(&url, "the backups", |page| has(&page["backup_rows"], "changes are saved up to now"));

    drop(storage);
    let _storage = serve("second");
    bramblectl(&url, "put lamp on").expect("written");
    let page = until_page(&url, "the refusal", |page| has(&page["problems"], "401 Unauthorized"));
    let shown = format!("{} {}", page["problems"], page["backup_rows"]);
    let status = bramblectl(&url, "status").unwrap_or_else(|text| text);
    for text in [&shown, &status] {
        assert_eq!(text.matches("401 Unauthorized").count(), 1, "{text}");
    }

    run_on_board(&cluster, printed(&status, "backup setup"), &login("second"));
    until_page(&url, "the repair", |page| {
        has(&page["backup_rows"], "changes are saved up to now") && !has(&page["problems"], "backup")
    });
}

/// Writes until the alarm is raised for the quota, and returns the advice.
async fn fill_quota(url: &str, rng: &mut Rng) -> String {
    let wire = Wire::connect(url).await;
    eventually("the alarm", async || {
        // Random, so that compression does not help.
        let value: Vec<u8> = (0..20_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let key = format!("bulk/{}", rng.next_u64());
        wire.kv()
            .put(pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() })
            .await
            .err()?;
        bramblectl(url, "status").err().filter(|status| status.contains("has reached its quota"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_commands_in_the_advice_for_a_full_quota_end_the_alarm() {
    let cluster = Cluster::start(&patient(), 1);
    let url = cluster.all_endpoints().remove(0);
    let mut rng = Rng::from_seed(1);
    run_on_board(&cluster, "config set quota-backend-bytes 2MiB", &[]);

    let status = fill_quota(&url, &mut rng).await;
    run_on_board(&cluster, printed(&status, "config set"), &[]);
    retry("the larger quota", || bramblectl(&url, "put lamp on"));

    let advice = fill_quota(&url, &mut rng).await;
    bramblectl(&url, "del --prefix bulk/").expect("deletes still work");
    let status = bramblectl(&url, "status").unwrap_or_else(|text| text);
    let revision = status.split(", revision ").nth(1).and_then(|rest| rest.lines().next()).expect(&status);
    run_on_board(&cluster, &printed(&advice, "compaction").replace("REVISION", revision), &[]);
    retry("the freed space", || bramblectl(&url, "put lamp off"));
}
