//! A page that stays open while its member restarts.
use std::fs;
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, tools};

use crate::driver::Browser;
use crate::patient;

#[test]
fn a_member_that_begins_to_wait_says_why_and_what_to_run() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start(&patient(), 1);
    browser.open(&cluster.all_endpoints()[0]);
    browser.until(&["All is well."]);

    cluster.kill(0);
    fs::write(cluster.dir(0).join("BELONGS"), "damaged").expect("written");
    cluster.restart(0);
    let text = browser.until(&["This member does not serve yet.", "BELONGS"]);
    assert!(!text.contains("undefined") && !text.contains("Healthy"), "{text}");
    browser.look("waiting");

    let commands = browser.texts("#verdict code");
    let command = commands.iter().find(|command| command.starts_with("bramblectl set-aside")).expect(&text);
    let mut shell = child::command("/bin/sh");
    shell.env("PATH", tools::bramblectl().parent().expect("a directory")).args(["-c", command]);
    let output = shell.output().expect("a shell");
    assert!(output.status.success(), "{output:?}");
    browser.until(&["All is well.", "Healthy"]);
}

#[test]
fn writes_are_counted_since_the_start() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start(&patient(), 1);
    let url = cluster.all_endpoints().remove(0);
    browser.open(&url);
    browser.until(&["All is well."]);
    bramblectl(&url, "put /lamps/hall on").expect("written");
    browser.until(&["/lamps/", "since the start"]);

    cluster.server(0).terminate(Duration::from_secs(60)).expect("it stops");
    cluster.restart(0);
    browser.until(&["n1 restarted", "No writes since the start."]);
}

#[test]
fn a_tab_that_returns_from_the_background_does_not_show_old_data_as_current() {
    let Some(browser) = Browser::start() else { return };
    let server = patient().start();
    browser.open(&server.url);
    browser.until(&["All is well."]);

    // The member hangs, so the new request stays open, and only the page itself can tell that an hour has passed.
    server.pause();
    let text = browser.run(
        "const now = Date.now; Date.now = () => now() + 3600e3; \
         document.dispatchEvent(new Event('visibilitychange')); return document.body.innerText",
    );
    let text = text.as_str().expect("text");
    assert!(text.contains("The data below is stale."), "{text}");
    assert!(!["All is well", "Healthy", "tolerates"].iter().any(|words| text.contains(words)), "{text}");

    server.resume();
    assert!(!browser.until(&["All is well.", "Healthy"]).contains("stale"));
}
