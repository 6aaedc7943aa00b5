//! `ETCD_ROOT_PASSWORD`, and the manual's way past a lost password.
use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::Setup;
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::{child, tools};

const PASSWORD: &str = "sesame-42";
const NO_LOGIN: &str = "user name is empty";
const FAULT: &str = "serves clients without a password";

fn open() -> Setup {
    Setup::bramble().arg("--bcrypt-cost=4")
}

fn guarded() -> Setup {
    open().env("ETCD_ROOT_PASSWORD", PASSWORD)
}

/// Returns all output, as an error if the command fails.
fn ctl(url: &str, words: &str) -> Result<String, String> {
    let mut command = child::command(tools::bramblectl());
    command.args(["--endpoints", url, "--command-timeout=60s", "--dial-timeout=60s"]).args(words.split(' '));

    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_needs(url: &str, password: &str) {
    let anonymous = ctl(url, "get lamp");
    assert!(anonymous.as_ref().is_err_and(|why| why.contains(NO_LOGIN)), "{anonymous:?}");

    let status = ctl(url, &format!("--user=root:{password} status")).unwrap_or_else(|text| text);
    assert!(!status.contains(FAULT), "{status}");
    retry("root writes", || ctl(url, &format!("--user=root:{password} put lamp on")));
}

/// Reads without a login and without a quorum, and returns why that fails.
async fn refusal(url: &str) -> String {
    let range = pb::RangeRequest { key: "lamp".into(), serializable: true, ..Default::default() };
    let answer = Wire::connect_later(url).kv().range(range).await;
    answer.expect_err("nobody is served without a login").message().to_owned()
}

/// Keeps reading from before the member listens.
async fn is_refused_until_it_asks_for_a_login(url: &str) {
    eventually(NO_LOGIN, async || refusal(url).await.contains(NO_LOGIN).then_some(())).await;
}

#[tokio::test]
async fn members_that_start_together_or_lose_their_data_serve_nobody_without_a_login() {
    let mut cluster = Cluster::start(&guarded().arg("--log-level=debug"), 0);
    for _ in 0..3 {
        cluster.add_member_slot();
    }
    let urls = cluster.all_endpoints();

    (0..3).for_each(|at| cluster.restart(at));
    futures_util::future::join_all(urls.iter().map(|url| is_refused_until_it_asks_for_a_login(url))).await;
    cluster.wait_all();
    for (at, url) in urls.iter().enumerate() {
        assert_needs(url, PASSWORD);
        assert!(!cluster.log(at).contains(PASSWORD) && !cluster.log(at).contains("unknown environment"));
    }

    cluster.wipe(2);
    cluster.restart(2);
    is_refused_until_it_asks_for_a_login(&urls[2]).await;
}

/// Runs a command with the timeouts that a user gets, until it fails for this reason. Returns all its output.
fn fails_because(reason: &str, url: &str, words: &str) -> String {
    retry(words, || {
        let mut command = child::command(tools::bramblectl());
        let output = command.args(["--endpoints", url]).args(words.split(' ')).output().expect("it runs");

        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if !output.status.success() && text.contains(reason) { Ok(text) } else { Err(text) }
    })
}

#[tokio::test]
async fn without_a_quorum_commands_say_why_nobody_can_log_in() {
    const NO_QUORUM: &str = "a login needs a quorum";
    const REPORTS: [&str; 2] = ["status", "doctor --time=1s"];

    let mut cluster = Cluster::start(&guarded(), 3);
    let url = cluster.all_endpoints()[0].clone();
    assert_needs(&url, PASSWORD);
    let wrong_password = ctl(&url, "--user=root:other status").expect_err("it is refused");
    assert!(!wrong_password.contains(NO_QUORUM), "{wrong_password}");

    let dir = tempfile::tempdir().expect("a directory");
    let mut command = child::command(tools::bramblectl());
    let page =
        Daemon::spawn(command.args(["--endpoints", &url, "page", "--port=0"]), &dir.path().join("log"));
    let page_url = retry("the page", || {
        let log = page.log();
        log.split(' ')
            .find(|word| word.starts_with("http://localhost:"))
            .map(str::to_owned)
            .ok_or_else(|| log.clone())
    });

    (1..3).for_each(|at| cluster.kill(at));
    for words in ["get lamp", "watch lamp"].into_iter().chain(REPORTS) {
        let printed = fails_because(NO_QUORUM, &url, &format!("--user=root:{PASSWORD} {words}"));
        assert!(!printed.contains("Unauthenticated") && !printed.contains("stopped"), "{words}: {printed}");
    }
    for words in REPORTS {
        fails_because("log in with --user", &url, words);
    }

    retry("the page's login form", || {
        let form = format!(r#"{{"name":"root","password":"{PASSWORD}"}}"#);
        let mut curl = child::command("curl");
        let output =
            curl.args(["-sd", &form, &format!("{page_url}v3/auth/authenticate")]).output().expect("it runs");

        let answer = String::from_utf8_lossy(&output.stdout).into_owned();
        if answer.contains(NO_QUORUM) { Ok(()) } else { Err(answer) }
    });
}

#[tokio::test]
async fn without_a_quorum_a_new_store_waits_and_says_why() {
    let mut cluster = Cluster::start(&open(), 3);
    let urls = cluster.all_endpoints();
    (0..3).for_each(|at| cluster.kill(at));

    cluster.set_setup(&guarded());
    cluster.restart(0);
    until("the reason", || cluster.log(0).contains("has not enabled authentication yet"));
    refusal(&urls[0]).await;
    assert!(cluster.server(0).terminate(Duration::from_secs(60)).is_some(), "it stops while it waits");

    (0..2).for_each(|at| cluster.restart(at));
    is_refused_until_it_asks_for_a_login(&urls[0]).await;
    assert_needs(&urls[1], PASSWORD);
}

#[test]
fn the_password_closes_every_open_store_and_changes_no_closed_one() {
    const ADD: &str = "user add root:earlier";
    const GRANT: &str = "user grant-role root root";

    // The first four rows are also what a kill leaves after each step.
    let histories: [(&[&str], &str); 8] = [
        (&[], PASSWORD),
        (&[ADD], PASSWORD),
        (&[ADD, GRANT], PASSWORD),
        (&[ADD, GRANT, "auth enable"], "earlier"),
        (&["put lamp on", "user add guest:guest"], PASSWORD),
        (&["user add root --no-password"], PASSWORD),
        (&[ADD, GRANT, "auth enable", "--user=root:earlier auth disable"], PASSWORD),
        (&["put lamp on", "del lamp"], PASSWORD),
    ];

    for (history, password) in histories {
        let mut earlier = open().start();
        for words in history {
            ctl(&earlier.url, words).expect(words);
        }
        earlier.kill();

        let server = guarded().data_dir(&earlier.data_dir).start_on(earlier.ports);
        assert_needs(&server.url, password);
        if password == "earlier" {
            until("the warning", || server.log().contains("root has another password"));
        }
    }
}

#[tokio::test]
async fn a_full_store_and_a_restored_one_are_closed_too() {
    let folder = tempfile::tempdir().expect("a folder");
    let image = folder.path().join("open.image").display().to_string();
    let mut earlier = open().start();
    ctl(&earlier.url, "put lamp on").expect("written");
    ctl(&earlier.url, &format!("snapshot save {image}")).expect("saved");

    let no_space = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        alarm: pb::AlarmType::Nospace.into(),
        member_id: 7,
    };
    Wire::connect(&earlier.url).await.maintenance().alarm(no_space).await.expect("raised");
    earlier.kill();

    let setup = guarded().data_dir(&earlier.data_dir);
    let mut full = setup.clone().start_on(earlier.ports);
    assert!(refusal(&full.url).await.contains(NO_LOGIN));
    full.kill();

    let restore = format!("snapshot restore {image} --yes --data-dir {}", earlier.data_dir.display());
    ctl(&earlier.url, &restore).expect("restored");
    assert_needs(&setup.start_on(earlier.ports).url, PASSWORD);
}

#[test]
fn authentication_is_disabled_only_without_the_setting() {
    let disable = format!("--user=root:{PASSWORD} auth disable");
    let mut server = guarded().start();
    let refusal = ctl(&server.url, &disable).expect_err("it is refused");
    assert!(refusal.contains("without ETCD_ROOT_PASSWORD"), "{refusal}");
    assert_needs(&server.url, PASSWORD);
    server.kill();

    let server = open().data_dir(&server.data_dir).start_on(server.ports);
    ctl(&server.url, &disable).expect("disabled");
    ctl(&server.url, "get lamp").expect("the store is open");
}

#[test]
fn the_first_scheduled_backup_has_authentication() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().display();
    // With the default cost, hashing takes longer than a backup.
    let setup = Setup::bramble().env("ETCD_ROOT_PASSWORD", PASSWORD).arg("--backup-schedule=@daily");
    let server = setup.arg(format!("--backup-dir={path}/backups")).start();

    let restore = format!("snapshot restore {path}/backups --keep-revisions --data-dir {path}/copy");
    let report = retry("a backup", || ctl(&server.url, &restore));
    assert!(report.contains("authentication is enabled"), "{report}");
}

#[test]
fn a_password_file_is_used_or_stops_the_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("secret");
    let setup = guarded().env("ETCD_ROOT_PASSWORD_FILE", file.display().to_string());
    let is_refused = |why: &str| {
        let mut server = setup.clone().spawn();
        until("the refusal", || server.log().contains(why) && !server.alive());
        assert!(!server.log().contains(PASSWORD) && !server.data_dir.exists());
    };

    is_refused("No such file");
    for (content, why) in [("\n".to_owned(), "is empty"), (PASSWORD.repeat(9), "1 to 72 bytes")] {
        fs::write(&file, content).expect("written");
        is_refused(why);
    }

    fs::write(&file, "first\nsecond\n").expect("written");
    is_refused("one line");

    fs::write(&file, "\u{feff}'from#file'\r\n").expect("written");
    assert_needs(&setup.start().url, "'from#file'");
}

#[test]
fn an_empty_password_stops_the_start() {
    for (variable, value) in
        [("ETCD_ROOT_PASSWORD", ""), ("ETCD_ROOT_PASSWORD", " "), ("ETCD_ROOT_PASSWORD_FILE", "")]
    {
        let mut server = open().env(variable, value).spawn();
        until("the refusal", || server.log().contains(&format!("{variable} is empty")) && !server.alive());
        assert!(!server.data_dir.exists());
    }
}

#[test]
fn the_manual_replaces_a_lost_password() {
    let Some(mut machines) = tools::openssl().and_then(|_| Cluster::machines(2)) else { return };
    let page = fs::read_to_string(tools::workspace().join("server/docs/security.md")).expect("the page");
    let page = page.replace("\\\n", "");
    let (_, section) = page.split_once("### A lost root password").expect("the heading");
    let blocks: Vec<_> = section.split("```sh\n").skip(1).filter_map(|rest| rest.lines().next()).collect();
    let [certify, flags, change] = blocks[..] else { panic!("the page has other blocks") };

    machines.environment.extend(["ETCD_ROOT_PASSWORD=lost", "ETCD_BCRYPT_COST=4"].map(str::to_owned));
    machines.start_typed(0, "");
    machines.start_typed(1, "init");
    for at in 0..2 {
        retry("a write", || machines.ctl(at, "--user=root:lost put lamp kept"));
    }

    machines.run(0, Path::new("env"), certify).expect("a certificate");
    machines.start_typed(0, flags);
    until("the restart", || machines.log(0).contains("ready to serve"));
    machines
        .ctl_on_terminal(0, change.trim_start_matches("bramblectl "), "found\nfound")
        .expect("a new password");
    machines.start_typed(0, "");

    machines.ctl_on_terminal(1, "user passwd root", "found\nfound").expect("a new password");
    for at in 0..2 {
        assert!(retry("a read", || machines.ctl(at, "--user=root:found get lamp")).contains("kept"));
        assert!(machines.ctl(at, "--user=root:lost get lamp").is_err());
    }
}
