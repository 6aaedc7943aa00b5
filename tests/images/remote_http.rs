//! Backups over HTTP: certificates, and the requests that object stores get.
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;

use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::tools;

use crate::remote::{Remote, filled_member};
use crate::tools::done;

#[test]
fn a_self_signed_certificate_can_be_trusted() {
    let (Some(openssl), dir) = (tools::openssl(), tempfile::tempdir().expect("a directory")) else { return };
    let path = |name: &str| dir.path().join(name).display().to_string();
    let certificate = path("nas.crt");
    let key = path("nas.key");
    let unrelated = Certs::make(dir.path()).authority;

    for names in [&["-addext", "subjectAltName=DNS:localhost"][..], &[]] {
        let mut make = child::command(&openssl);
        make.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost"]).args(names);
        done(make.args(["-out", &certificate, "-keyout", &key]));
        let url = |port| format!("webdavs://localhost:{port}/backups");
        let Some(remote) = Remote::start("webdav", &["--cert", &certificate, "--key", &key], url) else {
            return;
        };
        let list = |url: String| remote.bramblectl(&["snapshot", "list", &url]);

        remote.assert_refused(&mut remote.list(), &["is not trusted", "?cacert=FILE"]);
        remote.assert_refused(remote.list().env("BRAMBLE_BACKUP_CACERT", &unrelated), &["is not trusted"]);
        done(remote.list().env("BRAMBLE_BACKUP_CACERT", &certificate));
        let named = format!("{}?cacert={certificate}", remote.url);
        done(list(named.clone()).env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", "/nowhere"));
        remote.assert_refused(&mut list(named.replace("localhost", "127.0.0.1")), &["not valid for name"]);
    }
}

#[test]
fn a_private_authority_can_be_trusted_for_s3() {
    let dir = tempfile::tempdir().expect("a directory");
    let certs = Certs::make(dir.path());
    let [certificate, key] = [&certs.server_cert, &certs.server_key].map(|path| path.display().to_string());
    let arguments = ["--auth-key", "key,secret", "--cert", &certificate, "--key", &key];
    let url = |port| format!("s3://bucket/pi?endpoint=https://127.0.0.1:{port}");
    let Some(mut remote) = Remote::start("s3", &arguments, url) else { return };
    remote.env = vec![("AWS_ACCESS_KEY_ID", "key".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())];
    remote.assert_refused(remote.list().env_remove("AWS_CA_BUNDLE"), &["is not trusted"]);
    done(remote.list().env("AWS_CA_BUNDLE", &certs.authority));
}

#[test]
fn only_tls_needs_the_certificates_of_the_system() {
    let remote = Remote::at(String::new());
    let list = |url: &str| {
        let mut command = remote.bramblectl(&["snapshot", "list", url]);
        command.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", remote.dir.path());
        command
    };
    done(&mut list(&format!("file://{}", remote.dir.path().display())));
    remote.assert_refused(&mut list("webdavs://127.0.0.1:1/x"), &["apt install ca-certificates"]);
}

/// Starts a server that answers by the head of a request. Returns its URL, and the heads that it gets.
fn mock(answer: fn(&str) -> (u16, &'static str)) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (sender, heads) = mpsc::channel();
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.expect("accepted"));
            let mut head = String::new();
            while stream.read_line(&mut head).is_ok_and(|length| length > 2) {}

            // A client that fails abandons its other connections.
            if !head.ends_with("\r\n\r\n") {
                continue;
            }

            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = stream.read_exact(&mut vec![0; length.unwrap_or(0)]);
            let (status, body) = answer(&head);
            let _ = sender.send(head);
            let head =
                format!("HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
            let _ = stream.get_mut().write_all((head + body).as_bytes());
        }
    });
    (url, heads)
}

/// Returns a bucket `backup` on the host `backup.localhost`. The mock is the proxy, so no name is resolved.
fn named_like_its_host(proxy: String) -> Remote {
    let mut remote = Remote::at("s3://backup/pi?endpoint=http://backup.localhost".into());
    remote.env = vec![("AWS_ACCESS_KEY_ID", "key".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())];
    remote.env.extend([("HTTP_PROXY", proxy), ("NO_PROXY", String::new())]);
    remote
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_requests_keep_the_host_and_the_prefix_and_carry_checksums() {
    let (proxy, heads) = mock(|head| {
        if head.contains("list-type") {
            (200, "<ListBucketResult/>")
        } else if head.starts_with("PUT") {
            (413, "<html><h1>413</h1></html>")
        } else {
            (404, "")
        }
    });

    let remote = named_like_its_host(proxy);
    let (server, _) = filled_member().await;
    remote.assert_refused(&mut remote.save(&server), &["too large", "client_max_body_size"]);
    for head in heads.try_iter() {
        assert!(
            head.contains(" http://backup.localhost/backup") && head.contains("host: backup.localhost\r"),
            "{head}"
        );
        assert!(head.contains("/backup/pi/") || head.contains("&prefix=pi/"), "{head}");
        assert_eq!(head.starts_with("PUT"), head.contains("content-md5: "), "{head}");
    }
}

#[test]
fn the_virtual_host_of_a_bucket_is_an_endpoint() {
    let (proxy, _heads) = mock(|head| {
        if head.starts_with("GET http://backup.localhost/?list-type") {
            (200, "<ListBucketResult/>")
        } else {
            (403, "<Error><Code>AccessDenied</Code></Error>")
        }
    });
    done(&mut named_like_its_host(proxy).list());
}

#[test]
fn a_missing_google_bucket_is_named() {
    let (server, _heads) = mock(|head| match head.split(['?', ' ']).nth(1) {
        Some("/token") => (200, r#"{"access_token":"made-up","token_type":"Bearer","expires_in":3600}"#),
        _ if !head.contains("Bearer made-up") => (401, ""),
        Some("/storage/v1/b/there/o") => (200, "{}"),
        _ => (404, r#"{"error":{"code":404,"errors":[{"reason":"notFound"}]}}"#),
    });
    let mut remote = Remote::at(format!("gs://missing/pi?endpoint={server}"));
    let key = remote.dir.path().join("key.json");
    let subject = remote.dir.path().join("subject");

    let account = serde_json::json!({
        "type": "external_account",
        "audience": "made-up",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": format!("{server}/token"),
        "credential_source": { "file": subject, "format": { "type": "text" } },
    });

    fs::write(&key, account.to_string()).and_then(|()| fs::write(&subject, "made-up")).expect("written");
    // With the mock as the proxy for TLS, no request can leave this machine.
    remote.env = vec![("GOOGLE_APPLICATION_CREDENTIALS", key.display().to_string()), ("HTTPS_PROXY", server)];
    remote.assert_refused(&mut remote.list(), &["no such bucket"]);
    done(&mut remote.bramblectl(&["snapshot", "list", &remote.url.replace("missing", "there")]));
}
