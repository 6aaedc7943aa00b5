//! Backups in MinIO and Azurite. `.ci/search 1 storages` installs them and runs these tests.
use std::fs;
use std::path::PathBuf;

use bramble_tests::child;
use bramble_tests::process::free_port;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use serde_json::json;

use crate::changes;
use crate::remote::{Remote, filled_member, goes_there_and_back};
use crate::tools::done;

const SECRET: &str = "made-up-secret";

struct Minio {
    remote: Remote,
    client: PathBuf,
    port: u16,
}

impl Minio {
    /// Starts a server in the region `home-1`, and creates the bucket `bucket` with these flags.
    fn start(flags: &[&str]) -> Option<Minio> {
        let (server, client) = tools::minio()?;
        let port = free_port();
        // These characters are escaped in paths, queries and signatures.
        let url = format!("s3://bucket/a%20b+c/pi?endpoint=http://127.0.0.1:{port}&region=home-1");
        let mut remote = Remote::at(url);
        remote.env = vec![("AWS_ACCESS_KEY_ID", "admin".into()), ("AWS_SECRET_ACCESS_KEY", SECRET.into())];

        let mut command = child::command(server);
        command
            .args(["server", "--address", &format!("127.0.0.1:{port}")])
            .arg(remote.dir.path().join("data"));
        command.envs([
            ("MINIO_ROOT_USER", "admin"),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_SITE_REGION", "home-1"),
        ]);

        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CALLHOME_ENABLE", "off")]);
        remote.serve(command.env("HOME", remote.dir.path()), port).expect("MinIO starts");
        let minio = Minio { remote, client, port };
        minio.mc(&["ready", "it"]);
        minio.mc(&[&["mb", "--region", "home-1", "it/bucket"], flags].concat());
        Some(minio)
    }

    fn mc(&self, arguments: &[&str]) {
        let mut command = child::command(&self.client);
        command.env("MC_HOST_it", format!("http://admin:{SECRET}@127.0.0.1:{}", self.port));
        done(command.env("MC_UPDATE", "off").env("HOME", self.remote.dir.path()).args(arguments));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_minio_with_object_lock_and_back() {
    let Some(minio) = Minio::start(&["--with-lock"]) else { return };
    minio.mc(&["retention", "set", "--default", "compliance", "1d", "it/bucket"]);
    let remote = &minio.remote;
    let list = |from: &str, to: &str| remote.bramblectl(&["snapshot", "list", &remote.url.replace(from, to)]);
    remote.assert_refused(&mut list("bucket", "other"), &["no such bucket"]);
    remote.assert_refused(&mut list("home-1", "away-2"), &["region=home-1"]);
    remote.assert_refused(remote.list().env("AWS_SECRET_ACCESS_KEY", "wrong"), &["access is denied"]);

    if let Some(library) = tools::faketime() {
        remote.assert_refused(
            remote.list().env("LD_PRELOAD", library).env("FAKETIME", "-2h"),
            &["set the clock"],
        );
    }
    goes_there_and_back(remote).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_for_a_prefix_that_may_not_delete_can_save() {
    let Some(mut minio) = Minio::start(&[]) else { return };
    let policy = json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": ["arn:aws:s3:::bucket/a b+c/pi/*"] },
        { "Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::bucket"],
          "Condition": { "StringLike": { "s3:prefix": ["a b+c/pi/*"] } } },
    ]});
    let file = minio.remote.dir.path().join("policy.json").display().to_string();
    fs::write(&file, policy.to_string()).expect("written");
    minio.mc(&["admin", "user", "add", "it", "sender", SECRET]);
    minio.mc(&["admin", "policy", "create", "it", "sending", &file]);
    minio.mc(&["admin", "policy", "attach", "it", "sending", "--user", "sender"]);
    minio.remote.env.push(("AWS_ACCESS_KEY_ID", "sender".into()));

    let remote = &minio.remote;
    let (server, wire) = filled_member().await;
    done(&mut remote.save(&server));
    changes::records(&wire, &mut Rng::from_seed(2), 10).await;
    done(&mut remote.save(&server));
    let mut prune = remote.bramblectl(&["snapshot", "prune", &remote.url, "--keep", "1"]);
    remote.assert_refused(&mut prune, &["may not delete"]);
    done(&mut remote.bramblectl(&["snapshot", "verify", &remote.url]));
}

/// Creates the container, and prints a SAS token that may not delete.
const AZURE_SETUP: &str = "
    const { createHmac } = require('crypto'), [key, endpoint] = process.argv.slice(1);
    const fields = { sp: 'rwlc', ss: 'b', srt: 'co', st: '', se: '2099-01-01T00:00:00Z', sip: '', spr: '', sv: '2019-12-12' };
    const signed = ['account', ...Object.values(fields), ''].join('\\n');
    fields.sig = createHmac('sha256', Buffer.from(key, 'base64')).update(signed).digest('base64');
    const token = new URLSearchParams(Object.entries(fields).filter(([, value]) => value)).toString();
    fetch(`${endpoint}/container?restype=container&${token}`, { method: 'PUT' })
        .then(response => { console.log(token); process.exit(response.ok ? 0 : 1) });
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_azurite_and_back() {
    let (Some(server), port, key) = (tools::azurite(), free_port(), "bWFkZS11cA==") else { return };
    let endpoint = format!("http://127.0.0.1:{port}/account");
    let mut remote = Remote::at(format!("azblob://container/a%20b/pi?endpoint={endpoint}"));
    remote.env = vec![("AZURE_STORAGE_ACCOUNT", "account".into()), ("AZURE_STORAGE_KEY", key.into())];
    let mut command = child::command(server);
    command.args([
        "--blobHost",
        "127.0.0.1",
        "--blobPort",
        &port.to_string(),
        "--disableTelemetry",
        "--silent",
    ]);
    command.current_dir(remote.dir.path()).env("AZURITE_ACCOUNTS", format!("account:{key}"));
    remote.serve(&mut command, port).expect("Azurite starts");

    let (member, wire) = filled_member().await;
    remote.assert_refused(&mut remote.list(), &["no such container"]);
    remote.assert_refused(&mut remote.save(&member), &["no such container"]);
    let token = done(child::command("node").args(["-e", AZURE_SETUP, key, &endpoint])).stdout;
    remote.assert_refused(remote.list().env("AZURE_STORAGE_KEY", "d3Jvbmc="), &["access is denied"]);
    goes_there_and_back(&remote).await;

    let token = String::from_utf8(token).expect("text");
    remote.env.extend([("AZURE_STORAGE_KEY", String::new()), ("AZURE_STORAGE_SAS_TOKEN", token)]);
    remote.url = remote.url.replace("/pi?", "/other?");
    done(&mut remote.save(&member));
    changes::records(&wire, &mut Rng::from_seed(2), 10).await;
    done(&mut remote.save(&member));
    let mut prune = remote.bramblectl(&["snapshot", "prune", &remote.url, "--keep", "1"]);
    remote.assert_refused(&mut prune, &["may not delete"]);
}
