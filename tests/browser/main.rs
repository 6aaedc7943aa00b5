//! The status page in Chromium: what it says of one member, of a cluster that lacks one, of a firewall, an expired
//! certificate and a full disk; that text of users stays text; and that it fits a phone and works with a keyboard.
mod backups;
mod driver;
mod full_disk;
mod login;
mod names;
mod quota;
mod restarts;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::certs::Certs;
use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::networks;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::tools;
use bramble_tests::wait::retry;
use bramble_tests::wire::Wire;
use bramble_tests::witness::Witness;
use driver::{Browser, LEFT, TAB};

/// Returns settings with which a busy machine causes neither an election nor a warning about late timers.
fn patient() -> Setup {
    Setup::bramble().arg("--heartbeat-interval=500").arg("--election-timeout=5000")
}

async fn put(server: &Server, key: &str) {
    let put = pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
    Wire::connect(&server.url).await.kv().put(put).await.expect("written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member() {
    let Some(browser) = Browser::start() else { return };
    let server = patient().start();
    browser.open(&server.url);
    let new =
        browser.until(&["All is well.", "This cluster has one member.", "n1 started for the first time."]);
    // The charts begin with the second sample, after ten seconds.
    assert!(["This member has just started.", "Last 5"].iter().any(|words| new.contains(words)), "{new}");

    browser.look("new");
    put(&server, "/registry/pods/default/web").await;

    // The first sample only notes where the counters stand; each further one is a point of the charts.
    let text =
        browser.until(&["/registry/pods/", "p99 write latency, estimated", "peak ", "at revision 2\n"]);
    assert!(text.contains("None are scheduled."), "{text}");
    browser.look("one");

    // The page is usable without a pointer: its first stop is the first chart, where the keys move through the time.
    browser.press(TAB);
    browser.press(LEFT);
    let focused =
        browser.run("return [document.activeElement.ariaLabel, document.activeElement.ariaValueText]");
    assert_eq!(focused[0], "Writes");
    assert!(focused[1].as_str().is_some_and(|value| value.contains(" at ")), "{focused}");
    assert_eq!(browser.complaints(), Vec::<String>::new());

    drop(server);
    let lost = browser.until(&["This member is unreachable.", " since "]);
    assert!(lost.contains("The data below is stale. This page retries automatically."), "{lost}");
    assert!(lost.contains("Client URL"), "{lost}");
    assert!(!["Healthy", "Leader", "tolerates"].iter().any(|claim| lost.contains(claim)), "{lost}");
    browser.look("stale");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_of_users_stays_text() {
    let Some(browser) = Browser::start() else { return };
    let name = "<img src=x onerror=document.title='taken'>";
    let key = "/<script>document.title='taken'</script>/x";
    let server = patient().arg(format!("--name={name}")).start();
    browser.open(&server.url);
    browser.until(&["All is well."]);
    put(&server, key).await;

    let text = browser.until(&["/<script>document.title='taken'</script>/"]);
    assert!(text.contains("<img src=x"), "{text}");
    browser.look("markup");
    let found = browser.run("return [document.title, document.images.length, document.scripts.length]");
    assert_ne!(found[0], "taken");
    assert_eq!((&found[1], &found[2]), (&0.into(), &1.into()), "{found}");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_of_which_one_is_down() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start(&patient(), 3);
    let leader = cluster.leader().await;
    browser.open(&cluster.server(leader).url.clone());
    browser.until(&["All is well.", "3 voters, tolerates 1 failure"]);

    let card = browser.card(&format!("n{}", leader + 1));
    for word in ["Leader", "Healthy", &cluster.peer_urls()[leader], &cluster.all_endpoints()[leader]] {
        assert!(card.contains(word), "{word}: {card}");
    }

    browser.look("three");
    let down = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.kill(down);

    let address = &cluster.peer_urls()[down];
    let said = format!("n{} ({address}) is unreachable", down + 1);
    let words = [
        "Clients are still served.",
        &said,
        "Fault",
        " since ",
        "snapshot restore",
        "3 voters, tolerates no failure",
    ];
    let text = browser.until(&words);
    assert!(!text.contains("Peer connectivity"), "{text}");

    let card = browser.card(&format!("n{}", down + 1));
    assert!(card.contains("Unreachable") && card.contains(address) && !card.contains("Follower"), "{card}");

    // The leader notes it with its next sample.
    browser.until(&[&format!("n{} became unreachable.", down + 1)]);
    browser.look("down");
    browser.open(&cluster.server(other).url.clone());
    browser.until(&words);
    cluster.kill(leader);
    let text = browser.until(&["No quorum", "3 voters, no leader", "The quorum was lost"]);
    let headline = browser.run("return document.querySelector('h1').textContent");
    assert_eq!(headline, format!("No quorum: writes and linearizable reads fail on n{}.", other + 1));
    assert_eq!(text.matches("Check that its machine is on").count(), 1, "{text}");
    assert!(!text.contains("still served"), "{text}");
    assert!(browser.card(&format!("n{}", other + 1)).contains("Not serving"));

    browser.look("lost");
    for at in [leader, down] {
        cluster.restart(at);
    }

    cluster.wait_all();
    browser.until(&["All is well.", "The quorum is back.", "became the leader"]);
    let events = browser.run("return document.getElementById('events').textContent");
    assert!(!events.to_string().contains("://"), "{events}");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_and_a_witness() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start(&patient(), 2);
    let witness = Witness::start();
    let url = cluster.all_endpoints()[0].clone();
    witness.add_to(&url);
    browser.open(&url);
    browser.until(&["All is well.", "witness", "tolerates 1 failure"]);
    browser.look("witness");
    cluster.kill(1);
    browser.until(&[
        "only one copy of new writes",
        " since ",
        "1 of 2 members serve",
        "tolerates no failure",
    ]);
    browser.look("one-copy");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[tokio::test]
async fn a_firewall_shows_who_reaches_whom() {
    if !tools::require_namespaces() {
        return;
    }

    let cluster = Cluster::start_in_networks(&patient(), 3);
    let Some(browser) = Browser::start() else { return };
    let leader = cluster.leader().await;
    browser.open(&cluster.all_endpoints()[leader]);

    let text = browser.until(&["All is well."]);
    assert!(!text.contains("Peer connectivity"), "{text}");
    browser.screenshot_for_readme();
    let walled = (leader + 1) % 3;
    cluster.networks().firewall(walled, cluster.peer_urls()[walled].rsplit(':').next().expect("a port"));

    let link = format!("n{} → n{}: ", leader + 1, walled + 1);
    browser.until(&["Peer connectivity", &link, "Not serving", "3 voters, tolerates no failure"]);
    browser.look("firewall");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
fn an_expired_certificate_is_shown_on_the_metrics_listener() {
    let Some(browser) = Browser::start() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let (cert, key) = Certs::make(dir.path()).expired_server();
    let metrics = format!("http://127.0.0.1:{}", free_port());
    let flags = [
        format!("--cert-file={}", cert.display()),
        format!("--key-file={}", key.display()),
        format!("--listen-metrics-urls={metrics}"),
    ];

    let _server = flags.into_iter().fold(patient().https(), Setup::arg).start();
    browser.open(&metrics);
    browser.until(&["has expired"]);
    let card = browser.card("n1");
    assert!(card.contains("Not serving") && card.contains("expired") && card.contains("years ago"), "{card}");
    browser.look("certificate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_root_sees_the_data_where_clients_connect() {
    let Some(browser) = Browser::start() else { return };
    let metrics = format!("http://127.0.0.1:{}", free_port());
    let server = patient().arg(format!("--listen-metrics-urls={metrics}")).start();
    let mut auth = Wire::connect(&server.url).await.auth();
    auth.role_add(pb::AuthRoleAddRequest { name: "reader".into() }).await.expect("a role");

    for (name, role) in [("root", "root"), ("ann", "reader")] {
        let role = role.to_owned();
        let add =
            pb::AuthUserAddRequest { name: name.into(), password: "pass-1".into(), ..Default::default() };
        auth.user_add(add).await.expect("a user");
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role })
            .await
            .expect("granted");
    }

    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
    browser.open(&metrics);
    browser.until(&["All is well."]);
    browser.open(&server.url);

    let asked = browser.until(&["Login required."]);
    assert!(!asked.contains("Members"), "{asked}");
    browser.look("login");

    browser.log_in("root", "wrong");
    browser.until(&["authentication failed, invalid user ID or password"]);
    browser.log_in("ann", "pass-1");
    browser.until(&["This user does not have the root role."]);
    browser.log_in("root", "pass-1");
    browser.until(&["All is well."]);

    // Who has logged in need not do so again after a reload.
    browser.open(&server.url);
    browser.until(&["All is well."]);
}

#[test]
fn a_cluster_from_init_says_how_to_open_its_page() {
    let Some(cluster) = Cluster::secure(1) else { return };
    networks::enter(&cluster.networks().file(0));
    let Some(browser) = Browser::start() else { return };

    browser.open("http://127.0.0.1:2379");
    let help =
        browser.until(&["needs HTTPS", "open the URL that it prints", "ssh -t -L 2382:localhost:2382"]);
    let (_, words) =
        help.lines().find_map(|line| line.split_once("BOARD sudo bramblectl ")).expect("a command");
    let command = format!("--pdeathsig KILL {} {words}", tools::bramblectl().display());
    let log = cluster.home(0).join("page.log");
    let relay = Daemon::spawn(&mut cluster.command(0, "setpriv".as_ref(), &command), &log);
    let url = retry("it prints the URL", || {
        let log = relay.log();
        log.split(' ').find(|word| word.starts_with("http://localhost:2382/")).map(str::to_owned).ok_or(log)
    });

    browser.open("http://localhost:2382");
    browser.until(&["lacks the secret"]);
    browser.open(url.trim_end_matches('/'));
    browser.until(&["b0 started for the first time."]);
    browser.open(&format!("{url}debug/vars"));
    browser.until(&["only the status page"]);
    browser.open("http://site.localhost:2382");
    browser.until(&["use the host name localhost"]);
}
