//! `bramblectl page`, as a browser uses it.
use std::io::{Read, Write};
use std::net::{Ipv6Addr, TcpListener, TcpStream};

use bramble_tests::daemon::Daemon;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::wait::retry;
use serde_json::{Value, json};

use crate::background::{Folder, exit_code, outlast_logins, printed, with_short_logins};

struct Relay {
    port: u16,
    /// The path of the printed URL.
    page_path: String,
    _process: Daemon,
}

impl Relay {
    fn start(cluster: &Etcd, folder: &Folder, user: &str) -> Relay {
        let port = free_port();
        let command = cluster.bramblectl(&["page", &format!("--port={port}"), &format!("--user={user}")]);
        let mut process = folder.start(&port.to_string(), command);
        printed(&mut process, "Press Ctrl-C", 1);

        let log = process.log();
        let address = format!("http://localhost:{port}");
        let page_path = log.split(' ').find_map(|word| word.strip_prefix(&address)).expect(&log).to_owned();
        Relay { port, page_path, _process: process }
    }

    /// Sends a request below the printed URL, as the page does.
    fn ask(&self, line: &str, headers: &str, body: &str) -> Result<Value, String> {
        self.send(&line.replacen('/', &self.page_path, 1), headers, body)
    }

    /// Returns the body of a response: as an error, unless the status is 200.
    fn send(&self, line: &str, headers: &str, body: &str) -> Result<Value, String> {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).expect("it listens");
        let length = body.len();
        write!(
            socket,
            "{line} HTTP/1.0\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        )
        .expect("it reads");

        let mut response = String::new();
        socket.read_to_string(&mut response).expect("it answers");
        let (head, body) = response.split_once("\r\n\r\n").expect("a response");
        if head.split(' ').nth(1) == Some("200") {
            Ok(serde_json::from_str(body).expect("JSON"))
        } else {
            Err(body.into())
        }
    }

    fn log_in(&self, password: &str) -> Result<Value, String> {
        self.ask(
            "POST /v3/auth/authenticate",
            "",
            &json!({ "name": "root", "password": password }).to_string(),
        )
    }
}

#[test]
fn etcd_has_no_page() {
    let Some(etcd) = Etcd::start(1) else { return };
    let folder = Folder::new();
    let mut page = folder.start("page", etcd.bramblectl(&["page", "--port=0"]));
    assert_eq!(exit_code(&mut page), Some(1));
    assert!(page.log().contains("has no status page"), "{}", page.log());
}

#[test]
fn the_page_outlives_its_login_and_its_member() {
    let Some(mut cluster) = with_short_logins(Some(Setup::bramble())) else { return };
    let folder = Folder::new();
    let relay = Relay::start(&cluster, &folder, "root:secret");

    outlast_logins();
    relay.ask("GET /status.json", "", "").expect("the relay logs in again");
    cluster.cluster.kill(0);
    retry("another member serves the page", || relay.ask("GET /status.json", "", ""));
}

#[test]
fn the_login_form_works_through_the_relay() {
    let Some(cluster) = with_short_logins(Some(Setup::bramble())) else { return };
    let folder = Folder::new();
    let relay = Relay::start(&cluster, &folder, "");
    let refusal = relay.log_in("wrong").expect_err("the password is wrong");
    assert!(refusal.contains("authentication failed"), "{refusal}");

    let login = relay.log_in("secret").expect("the password is right");
    let header = format!("Authorization: {}\r\n", login["token"].as_str().expect("a token"));
    relay.ask("GET /status.json", &header, "").expect("root sees the data");

    // One browser's login opens nothing else, and nothing for others.
    relay.ask("GET /status.json", "", "").expect_err("the page needs a login");
    let refusal = relay.ask("POST /v3/kv/range", &header, "{}").expect_err("it is not relayed");
    assert!(refusal.contains("only the status page"), "{refusal}");
}

#[test]
fn only_the_printed_url_shows_the_page() {
    let Some(cluster) = with_short_logins(Some(Setup::bramble())) else { return };
    let folder = Folder::new();
    let relay = Relay::start(&cluster, &folder, "root:secret");
    relay.ask("GET /status.json", "", "").expect("the URL has the secret");
    relay.ask("GET /status.json", "Origin: http://localhost\r\n", "").expect("it is the page's own origin");

    let of_other_run = format!("GET {}status.json", Relay::start(&cluster, &folder, "root:secret").page_path);
    for line in ["GET /", "GET /status.json", "POST /v3/auth/authenticate", &of_other_run] {
        let refusal = relay.send(line, "", "").expect_err(line);
        assert!(refusal.contains("lacks the secret") && !refusal.contains(&relay.page_path), "{refusal}");
    }

    for line in ["GET /status.json", "POST /v3/auth/authenticate"] {
        let refusal = relay.ask(line, "Origin: https://page.example\r\n", "").expect_err(line);
        assert!(refusal.contains("another web page"), "{refusal}");
    }

    // A browser may try this address of `localhost` first.
    TcpListener::bind((Ipv6Addr::LOCALHOST, relay.port))
        .expect_err("no other program can collect the secret");
}
