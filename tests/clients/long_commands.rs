//! Long commands outlive their member and their login, and copy a source that is being written.
use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};

use bramble_proto::etcdserverpb::PutRequest;
use bramble_tests::daemon::Signal;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::Setup;
use bramble_tests::wait::until;
use bramble_tests::{child, many_keys, tools};

use crate::background::{Folder, ask_survivors, exit_code, outlast_logins, printed, with_short_logins};
use crate::etcd_names::Renamed;

/// What happens to the first member, which the commands use.
#[derive(Clone, Copy)]
enum Fault {
    Killed,
    /// It keeps its connections, and answers nothing.
    Suspended,
}

impl Fault {
    fn strike(self, etcd: &mut Etcd) {
        match self {
            Fault::Killed => etcd.cluster.kill(0),
            Fault::Suspended => etcd.cluster.server(0).pause(),
        }
    }
}

#[test]
fn holders_and_watchers_outlive_a_killed_etcd() {
    holders_and_watchers_outlive(Setup::plain_etcd(), Fault::Killed);
}

#[test]
fn holders_and_watchers_outlive_a_suspended_etcd() {
    holders_and_watchers_outlive(Setup::plain_etcd(), Fault::Suspended);
}

#[test]
fn holders_and_watchers_outlive_a_killed_bramble() {
    holders_and_watchers_outlive(Some(Setup::bramble()), Fault::Killed);
}

fn holders_and_watchers_outlive(setup: Option<Setup>, fault: Fault) {
    let Some(mut etcd) = with_short_logins(setup) else { return };
    let folder = Folder::new();
    let start = |name: &str, words: &[&str]| folder.start(name, etcd.bramblectl(words));
    let keys = |prefix: &str| etcd.ask(&["get", prefix, "--prefix", "--keys-only"]).matches(prefix).count();

    let job = "echo started; while [ -e holder.log -a ! -e end ]; do sleep 0.2; done; touch left";
    let mut holder = start("holder", &["lock", "--ttl=20", "job", "sh", "-c", job]);
    let mut leader = start("leader", &["elect", "post", "first"]);
    printed(&mut holder, "started", 1);
    printed(&mut leader, "first", 1);

    let mut waiter = start("waiter", &["lock", "--ttl=20", "job", "test", "-e", "left"]);
    let mut candidate = start("candidate", &["elect", "post", "second"]);
    let mut listener = start("listener", &["elect", "--listen", "post"]);
    let mut watch = start("watch", &["watch", "--prefix", "--rev=1", "lamp/"]);
    let granted = etcd.ask(&["lease", "grant", "15"]);
    let lease = granted.split(' ').nth(1).expect("an ID");
    let mut keep_alive = start("keep-alive", &["lease", "keep-alive", lease]);

    until("the others wait", || keys("job/") == 2 && keys("post/") == 2);
    etcd.ask(&["put", "lamp/1", "before"]);
    printed(&mut watch, "before", 1);
    printed(&mut listener, "first", 1);
    printed(&mut keep_alive, "keepalived", 2);

    // Renewals are five seconds apart, so a lock that nobody renews has expired after six more.
    fault.strike(&mut etcd);
    ask_survivors(&etcd, &["put", "lamp/2", "after"]);
    let renewals = keep_alive.log().matches("keepalived").count();
    printed(&mut keep_alive, "keepalived", renewals + 6);
    printed(&mut watch, "after", 1);
    assert_eq!(watch.log().matches("before").count(), 1, "{}", watch.log());

    assert_eq!(waiter.exit_status(), None, "{}", waiter.log());
    folder.write("end", "");
    assert_eq!(exit_code(&mut holder), Some(0), "{}", holder.log());
    assert_eq!(exit_code(&mut waiter), Some(0), "{}", waiter.log());
    assert_eq!(ask_survivors(&etcd, &["get", "job/", "--prefix"]), "");

    assert!(!candidate.log().contains("second"), "{}", candidate.log());
    leader.signal(Signal::INT);
    assert_eq!(exit_code(&mut leader), Some(0), "{}", leader.log());
    printed(&mut candidate, "second", 1);
    printed(&mut listener, "second", 1);
    assert_eq!(listener.log().matches("first").count(), 1, "{}", listener.log());
}

#[test]
fn an_interactive_watch_logs_in_again_without_a_prompt() {
    let Some(mut etcd) = with_short_logins(Setup::plain_etcd()) else { return };
    let folder = Folder::new();
    let typed = "echo secret; echo watch --rev=1 early; \
                 until [ -e later -o ! -e watch.log ]; do sleep 0.1; done; echo watch --rev=1 late; \
                 while [ -e watch.log ]; do sleep 0.1; done";

    // Under this name, the program reads the password from its standard input.
    let program = Renamed::to("etcdctl");
    let mut command = child::command("sh");
    command.args(["-c", &format!("({typed}) | \"$@\""), "sh"]).arg(&program.path);
    command.args(etcd.flags()).args(["--user=root", "watch", "--interactive"]);
    let mut watch = folder.start("watch", command);
    etcd.ask(&["put", "early", "one"]);
    printed(&mut watch, "one", 1);

    outlast_logins();
    folder.write("later", "");
    etcd.ask(&["put", "late", "two"]);
    printed(&mut watch, "two", 1);

    etcd.cluster.kill(0);
    ask_survivors(&etcd, &["put", "early", "three"]);
    printed(&mut watch, "three", 1);
    for once in ["Password:", "one", "two"] {
        assert_eq!(watch.log().matches(once).count(), 1, "{}", watch.log());
    }
}

#[test]
fn a_long_command_ends_when_its_password_has_changed() {
    let Some(mut etcd) = with_short_logins(Setup::plain_etcd()) else { return };
    let folder = Folder::new();
    etcd.ask(&["user", "add", "ann:old"]);
    etcd.ask(&["user", "grant-role", "ann", "root"]);
    etcd.ask(&["put", "lamp", "lit"]);
    let mut watch = folder.start("watch", etcd.bramblectl(&["--user=ann:old", "watch", "--rev=1", "lamp"]));
    printed(&mut watch, "lit", 1);

    etcd.ask(&["user", "delete", "ann"]);
    etcd.ask(&["user", "add", "ann:new"]);
    etcd.cluster.kill(0);
    assert_eq!(exit_code(&mut watch), Some(2));
    assert!(watch.log().contains("authentication failed"), "{}", watch.log());
}

/// Returns the words that mirror all keys to these members of `to`.
fn mirror_to(to: &Etcd, endpoints: &[String]) -> Vec<String> {
    let flags = to.credentials().into_iter().map(|flag| flag.replacen("--", "--dest-", 1));
    ["make-mirror".to_owned(), endpoints.join(",")].into_iter().chain(flags).collect()
}

#[test]
fn a_mirror_outlives_members_and_logins_at_both_ends() {
    let Some(mut from) = with_short_logins(Setup::plain_etcd()) else { return };
    let Some(mut to) = with_short_logins(Setup::plain_etcd()) else { return };
    let folder = Folder::new();
    let mut command = from.bramblectl(&[]);
    command.args(mirror_to(&to, &to.endpoints()));
    let mut mirror = folder.start("mirror", command);

    let mut copies = |from: &Etcd, to: &Etcd, words: &[&str]| {
        ask_survivors(from, words);
        let all = ["get", "", "--prefix"];
        until("the mirror has caught up", || {
            assert_eq!(mirror.exit_status(), None, "{}", mirror.log());
            ask_survivors(to, &all) == ask_survivors(from, &all)
        });
    };

    copies(&from, &to, &["put", "a", "1"]);
    outlast_logins();
    copies(&from, &to, &["put", "b", "2"]);
    from.cluster.kill(0);
    copies(&from, &to, &["del", "a"]);
    to.cluster.kill(0);
    copies(&from, &to, &["put", "c", "3"]);
}

/// Fills a source, and writes new keys that sort before all others for as long as `work` runs.
fn while_written(source: &Etcd, work: impl FnOnce() + Send) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let wire = runtime.block_on(source.wire(source.endpoints().len() - 1));
    runtime.block_on(many_keys::fill(&wire, 4000));

    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        for number in (0..).take_while(|_| !work.is_finished()) {
            let put = PutRequest { key: format!("/live/{number:06}").into(), ..Default::default() };
            runtime.block_on(wire.kv().put(put)).expect("the source serves");
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    });
}

#[test]
fn a_mirror_has_the_changes_made_during_its_first_copy() {
    let (Some(from), Some(to)) = (Etcd::start(1), Etcd::start(1)) else { return };
    let folder = Folder::new();
    let mut command = from.bramblectl(&[]);
    command.args(mirror_to(&to, &to.endpoints()));
    let arrives = |key: &str| until("the key arrives", || !to.ask(&["get", key]).is_empty());

    let mut mirror = None;
    while_written(&from, || {
        mirror = Some(folder.start("mirror", command));
        arrives(&String::from_utf8_lossy(&many_keys::key(3999)));
    });
    from.ask(&["put", "last", "x"]);
    arrives("last");

    let [source, copy] = [&from, &to].map(|etcd| etcd.ask(&["get", "", "--prefix"]));
    assert!(source == copy, "{} lines instead of {}", copy.lines().count(), source.lines().count());
}

/// Returns an endpoint of a member that is lost after it has sent 200 kB on one connection.
fn lost_midway(endpoint: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let front = format!("https://{}", listener.local_addr().expect("an address"));
    let address = endpoint.trim_start_matches("https://").to_owned();

    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(member) = TcpStream::connect(&address) else { return };
            let mut requests = client.try_clone().expect("a second handle");
            let mut to_member = member.try_clone().expect("a second handle");
            std::thread::spawn(move || std::io::copy(&mut requests, &mut to_member));
            std::thread::spawn(move || {
                std::io::copy(&mut (&member).take(200_000), &mut &client).ok();
                client.shutdown(Shutdown::Both).ok();
            });
        }
    });
    front
}

#[test]
fn an_import_starts_again_with_another_member() {
    let Some(etcd) = Etcd::start(3) else { return };
    let folder = Folder::new();
    let endpoints = etcd.endpoints();
    let lost = lost_midway(&endpoints[0]);
    let import = |source: &str| {
        let mut command = child::command(tools::bramblectl());
        command.args(etcd.credentials()).args([
            "import",
            source,
            "--data-dir=new",
            "--keep-revisions",
            "-o=json",
        ]);
        folder.start("import", command)
    };

    while_written(&etcd, || {
        assert_eq!(exit_code(&mut import(&lost)), Some(1));
        assert!(!folder.has("new"));

        let mut import = import(&format!("{lost},{}", endpoints[1..].join(",")));
        assert_eq!(exit_code(&mut import), Some(0));
        let log = import.log();
        assert!(log.contains("trying another member") && !log.contains("stale"), "{log}");

        // The copy has exactly the keys of one revision of the source.
        let report: serde_json::Value =
            serde_json::from_str(log.lines().last().expect("a report")).expect("JSON");
        let revision = format!("--rev={}", report["revision"]);
        let keys = etcd.ask(&["get", "/", "--prefix", "--keys-only", &revision]);
        assert_eq!(report["keys"], keys.split_whitespace().count());
    });
}

#[test]
fn an_import_from_a_member_without_a_quorum_warns() {
    let Some(mut etcd) = Etcd::start(3) else { return };
    etcd.cluster.kill(1);
    etcd.cluster.kill(2);

    let folder = Folder::new();
    let mut import =
        folder.start("import", etcd.bramblectl(&["import", &etcd.endpoints()[0], "--data-dir=new"]));
    assert_eq!(exit_code(&mut import), Some(0));
    assert!(import.log().contains("the import may be stale"), "{}", import.log());
}
