//! Backups at a URL, with real servers: rclone speaks S3, WebDAV and SFTP.
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::PutRequest;
use bramble_setup::backups::backup_call::{Job, WorkerReply, WorkerRequest};
use bramble_tests::child;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;

use crate::changes;
use crate::content::Content;
use crate::tools::done;

pub const PATIENCE: Duration = Duration::from_secs(60);

/// A server that keeps backups, and what a client needs to reach it.
pub struct Remote {
    process: Option<Child>,
    pub url: String,
    pub env: Vec<(&'static str, String)>,
    /// Has the server's files, and is the client's home.
    pub dir: TempDir,
    /// The keys of ssh.
    pub keys: Option<TempDir>,
}

impl Drop for Remote {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Remote {
    /// Returns a place without a server process.
    pub fn at(url: String) -> Remote {
        let dir = tempfile::tempdir().expect("a directory");
        Remote { process: None, url, env: Vec::new(), dir, keys: None }
    }

    /// Gives a job and its input to a worker, as a member does.
    pub fn work<T: DeserializeOwned>(&self, job: Job, input: &[u8]) -> T {
        self.try_work(job, input).expect("the job is done")
    }

    pub fn try_work<T: DeserializeOwned>(&self, job: Job, input: &[u8]) -> WorkerReply<T> {
        let variables = self.env.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
        let request = WorkerRequest { variables, ssh_files: Default::default(), job };

        let mut command = self.bramblectl(&["backup", "worker"]);
        let mut worker = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
        // A follower does not read the image.
        let _ = worker.stdin.take().expect("a pipe").write_all(&[request.line().as_bytes(), input].concat());

        let output = worker.wait_with_output().expect("it ends");
        serde_json::from_slice(&output.stdout).expect("a reply")
    }

    /// Starts the server, and waits until it listens. Returns its output if it exits.
    pub fn serve(&mut self, command: &mut Command, port: u16) -> Result<(), String> {
        let log = self.dir.path().join("log");
        let file = fs::File::create(&log).expect("made");
        command.stdin(Stdio::null()).stdout(file.try_clone().expect("open")).stderr(file);
        let process = self.process.insert(command.spawn().expect("it runs"));
        let begun = Instant::now();

        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            if let Ok(Some(_)) = process.try_wait() {
                return Err(fs::read_to_string(&log).unwrap_or_default());
            }
            assert!(begun.elapsed() < PATIENCE, "{command:?} does not listen");
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Starts `rclone serve` for a folder. `url` gets the port.
    pub fn start(kind: &str, arguments: &[&str], url: impl Fn(u16) -> String) -> Option<Remote> {
        let program = tools::rclone()?;
        let port = free_port();
        let mut remote = Remote::at(url(port));
        let root = remote.dir.path().join("root");
        fs::create_dir_all(root.join("bucket")).expect("made");

        let mut command = child::command(program);
        command.args(["serve", kind, "--config", "/dev/null", "--addr", &format!("127.0.0.1:{port}")]);
        if let Err(said) = remote.serve(command.args(arguments).arg(&root), port) {
            // Debian's version has no S3.
            assert!(said.contains("unknown command") || said.contains("Usage"), "rclone: {said}");
            let remedy = "install rclone 1.65 or newer, or install micromamba and run bash .ci/tools";
            tools::skip(&format!("this rclone cannot serve {kind}"), remedy);
            return None;
        }
        Some(remote)
    }

    /// Puts a shell script in the place of the client's `ssh`.
    pub fn replace_ssh(&mut self, script: &str) {
        let ssh = self.dir.path().join("ssh");
        fs::write(&ssh, format!("#!/bin/sh\n{script}\n")).expect("written");
        fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).expect("set");
        let search = std::env::var("PATH").expect("a path");
        self.env.push(("PATH", format!("{}:{search}", self.dir.path().display())));
    }

    fn s3() -> Option<Remote> {
        let url = |port| format!("s3://bucket/pi?endpoint=http://127.0.0.1:{port}");
        let mut remote = Remote::start("s3", &["--auth-key", "key,secret"], url)?;
        remote.env = vec![("AWS_ACCESS_KEY_ID", "key".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())];
        Some(remote)
    }

    fn webdav() -> Option<Remote> {
        let url = |port| format!("webdav://pi@127.0.0.1:{port}/a%20folder/backups");
        let mut remote = Remote::start("webdav", &["--user", "pi", "--pass", "secret", "--verbose"], url)?;
        remote.env = vec![("BRAMBLE_BACKUP_PASSWORD", "secret".into())];
        Some(remote)
    }

    pub fn sftp() -> Option<Remote> {
        let keys = tempfile::tempdir().expect("a directory");
        let path = |name: &str| keys.path().join(name).display().to_string();
        for name in ["host", "user"] {
            done(child::command("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &path(name)]));
        }

        let arguments = ["--key", &path("host"), "--authorized-keys", &path("user.pub")];
        let mut remote =
            Remote::start("sftp", &arguments, |port| format!("sftp://pi@127.0.0.1:{port}/backups"))?;

        // The user's own settings of ssh stay as they are.
        let known = fs::read_to_string(path("host.pub")).expect("made");
        let port = remote.url.split([':', '/']).rev().nth(1).expect("a port").to_owned();
        fs::write(path("known_hosts"), format!("[127.0.0.1]:{port} {known}")).expect("written");

        let settings = format!("UserKnownHostsFile {}\nIdentityFile {}\n", path("known_hosts"), path("user"));
        fs::write(path("config"), settings).expect("written");
        remote.replace_ssh(&format!("exec /usr/bin/ssh -F {} \"$@\"", path("config")));
        remote.keys = Some(keys);
        Some(remote)
    }

    pub fn bramblectl(&self, arguments: &[&str]) -> Command {
        let mut command = child::command(tools::bramblectl());
        command.args(arguments).envs(self.env.iter().map(|(name, value)| (name, value)));
        command.env("AWS_EC2_METADATA_DISABLED", "true").env("HOME", self.dir.path());
        command
    }

    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = done(self.bramblectl(arguments).args(["-o", "json"]));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    pub fn list(&self) -> Command {
        self.bramblectl(&["snapshot", "list", &self.url])
    }

    pub fn save(&self, server: &Server) -> Command {
        self.bramblectl(&["--endpoints", &server.url, "snapshot", "save", &self.url, "--encrypt-to=none"])
    }

    /// Runs a command that must fail with all these parts in its message.
    pub fn assert_refused(&self, command: &mut Command, parts: &[&str]) {
        let message = self.refused(command);
        assert!(parts.iter().all(|part| message.contains(part)), "{parts:?}: {message}");
    }

    fn refused(&self, command: &mut Command) -> String {
        let output = command.output().expect("it runs");
        let message = String::from_utf8(output.stderr).expect("text");
        assert!(!output.status.success() && message.contains("Error: "), "{message}");
        message
    }
}

/// Starts a member with some keys.
pub async fn filled_member() -> (Server, Wire) {
    let server = Setup::bramble().in_memory().arg("--bcrypt-cost=4").start();
    let wire = Wire::connect(&server.url).await;
    changes::records(&wire, &mut Rng::from_seed(Rng::first_seed()), 300).await;
    (server, wire)
}

/// Saves two states, and restores both.
pub async fn goes_there_and_back(remote: &Remote) {
    let mut rng = Rng::from_seed(Rng::first_seed());
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let server = Setup::bramble().in_memory().arg("--bcrypt-cost=4").start();
    let wire = Wire::connect(&server.url).await;
    let url = remote.url.as_str();
    let save = ["--endpoints", &server.url, "snapshot", "save", url];
    changes::records(&wire, &mut rng, 3_000).await;
    let first = Content::of(&wire).await;

    // Only the first backup in plaintext needs the flag.
    remote.assert_refused(&mut remote.bramblectl(&save), &["on another machine", "add --encrypt-to=none"]);
    let saved = remote.json(&[&save[..], &["--encrypt-to=none"]].concat());
    assert_eq!(
        (saved["unchanged"].as_bool(), saved["revision"].as_i64()),
        (Some(false), Some(first.revision))
    );
    assert_eq!(remote.json(&save)["unchanged"], true);

    let put = PutRequest { key: "new".into(), value: "x".into(), ..PutRequest::default() };
    wire.kv().put(put).await.expect("a put");
    let second = Content::of(&wire).await;
    let later = remote.json(&save);
    let pieces = |name: &str| later[name].as_u64().expect("a number");
    assert!(pieces("new_pieces") <= 2 && pieces("pieces") > 3, "only what is new: {later}");
    let listed = remote.json(&["snapshot", "list", url]);
    assert_eq!(listed["backups"].as_array().map(Vec::len), Some(2), "{listed}");

    let restore = |name: &str, more: &[&str]| {
        let dir: PathBuf = scratch.path().join(name);
        let mut command = remote.bramblectl(&["snapshot", "restore", url, "--keep-revisions", "--data-dir"]);
        done(command.arg(&dir).args(more));
        dir
    };
    let revision = first.revision.to_string();

    for (dir, content) in
        [(restore("newest", &[]), &second), (restore("older", &["--revision", &revision]), &first)]
    {
        let copy = Setup::bramble().data_dir(&dir).arg("--bcrypt-cost=4").start();
        Content::of(&Wire::connect(&copy.url).await).await.assert_same(content, "restored from a URL");
    }

    let left: Vec<_> =
        fs::read_dir(scratch.path()).expect("there").map(|entry| entry.expect("one").file_name()).collect();
    assert_eq!(left.len(), 2, "nothing else is left: {left:?}");
    done(&mut remote.bramblectl(&["snapshot", "verify", url, "--level", "restore"]));
    assert_eq!(remote.json(&["snapshot", "prune", url, "--keep", "1"])["backups"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_s3_and_back() {
    let Some(remote) = Remote::s3() else { return };
    let saved = |url: &str, name: &str, value: &str| {
        let mut command = remote.bramblectl(&["snapshot", "list", url]);
        remote.refused(command.env(name, value))
    };
    let denied = saved(&remote.url, "AWS_SECRET_ACCESS_KEY", "wrong");
    assert!(denied.contains("access is denied") && denied.contains("AWS_SECRET_ACCESS_KEY"), "{denied}");

    let elsewhere = remote.url.replace("bucket", "other");
    let missing = saved(&elsewhere, "AWS_REGION", "eu-central-1");
    assert!(missing.contains("no such bucket"), "{missing}");
    goes_there_and_back(&remote).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_webdav_and_back() {
    let Some(remote) = Remote::webdav() else { return };
    let mut command = remote.bramblectl(&["snapshot", "list", &remote.url]);
    let denied = remote.refused(command.env("BRAMBLE_BACKUP_PASSWORD", "wrong"));
    assert!(denied.contains("access is denied") && denied.contains("BRAMBLE_BACKUP_PASSWORD"), "{denied}");
    goes_there_and_back(&remote).await;
    remote.work::<serde_json::Value>(Job::Probe { url: remote.url.clone() }, &[]);

    // Nextcloud and ownCloud answer 400 for these names, which rclone accepts.
    let log = fs::read_to_string(remote.dir.path().join("log")).expect("rclone's log");
    let uploads: Vec<&str> = log.lines().filter_map(|line| Some(line.split_once(": PUT from")?.0)).collect();
    assert!(uploads.iter().any(|name| name.contains("probe-")), "{log}");
    for name in uploads {
        assert!(![".part", ".filepart", "/.htaccess"].iter().any(|end| name.ends_with(end)), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_sftp_and_back() {
    let Some(remote) = Remote::sftp() else { return };
    goes_there_and_back(&remote).await;
}

/// A save that is killed at any moment leaves no backup, or a whole one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_save_leaves_nothing_that_looks_whole() {
    let Some(remote) = Remote::webdav() else { return };
    let mut rng = Rng::from_seed(Rng::first_seed());
    let server = Setup::bramble().in_memory().arg("--bcrypt-cost=4").start();
    let wire = Wire::connect(&server.url).await;
    let save = || remote.save(&server);

    for _ in 0..12 {
        changes::changes(&wire, &mut rng, changes::ANY, 40).await;
        let mut save = save().stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        std::thread::sleep(Duration::from_millis(rng.below(400) as u64));
        let _ = save.kill();
        save.wait().expect("it ended");
    }

    done(&mut save());
    let listed = remote.json(&["snapshot", "list", &remote.url]);
    for backup in listed["backups"].as_array().expect("a list") {
        let revision = backup["revision"].to_string();
        done(&mut remote.bramblectl(&["snapshot", "verify", &remote.url, "--revision", &revision]));
    }
}

/// Returns what the member says about its backups at a URL, as soon as it has made one or failed.
fn remote_status(server: &Server) -> Value {
    let begun = Instant::now();
    loop {
        let output = done(child::command("curl").args(["-sS", &format!("{}/debug/backups", server.url)]));
        let status: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        if !status["remote"]["last"].is_null() || !status["remote"]["error"].is_null() {
            return status["remote"].clone();
        }
        assert!(begun.elapsed() < PATIENCE, "no backup: {status}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_sends_backups_by_itself() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let data = scratch.path().join("data");
    let place = format!("file://{}/there", scratch.path().display());
    let start = |place: &str, data: &Path| {
        let setup = Setup::bramble().data_dir(data).arg("--bcrypt-cost=4").arg("--backup-schedule=@hourly");
        let setup = setup.arg("--backup-changes-every=0s").arg("--if-blank=new");
        setup.arg(format!("--backup-to={place}")).start()
    };
    let server = start(&place, &data);
    let wire = Wire::connect(&server.url).await;
    let status = remote_status(&server);
    assert!(status["error"].is_null() && status["outcomes"]["made"] == 1, "{status}");
    changes::changes(&wire, &mut Rng::from_seed(1), changes::ANY, 100).await;
    let content = Content::of(&wire).await;
    drop((wire, server));

    // The last backup is from this hour, so the next start makes none.
    let server = start(&place, &data);
    let status = remote_status(&server);
    assert!(status["outcomes"]["unchanged"] == 1 && status["last"]["bytes_sent"] == 0, "{status}");
    done(child::command(tools::bramblectl()).args(["--endpoints", &server.url, "snapshot", "save", &place]));
    let copy = scratch.path().join("copy");
    let mut restore = child::command(tools::bramblectl());
    done(restore.args(["snapshot", "restore", &place, "--keep-revisions", "--data-dir"]).arg(&copy));
    let copy = Setup::bramble().data_dir(&copy).arg("--bcrypt-cost=4").start();
    Content::of(&Wire::connect(&copy.url).await).await.assert_same(&content, "one place for both");
}
