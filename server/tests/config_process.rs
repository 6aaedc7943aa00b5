//! The server program itself: start, readiness, signals, exit status and messages.
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::child;
use crate::times::{PATIENCE, promised};

fn bramble() -> Command {
    let mut command = child::command(env!("CARGO_BIN_EXE_bramble"));
    command.stdin(Stdio::null());
    command
}

/// A member on a free port, with its log so far.
struct Running {
    child: Child,
    log: BufReader<ChildStderr>,
    ready: serde_json::Value,
}

impl Running {
    fn start(mut command: Command, dir: &Path) -> Running {
        command.arg(format!("--data-dir={}", dir.join("data").display()));
        command
            .args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"]);
        let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().expect("started");
        let log = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut running = Running { child, log, ready: serde_json::Value::Null };

        loop {
            let mut line = String::new();
            let length = running.log.read_line(&mut line).expect("a line");
            assert!(length > 0, "ended before it was ready");
            let fields: serde_json::Value = serde_json::from_str(&line).expect(&line);
            for key in ["level", "ts", "caller", "msg"] {
                assert!(fields[key].is_string(), "{key} in {line}");
            }

            if fields["msg"] == "ready to serve client requests" {
                running.ready = fields;
                return running;
            }
        }
    }

    fn addr(&self) -> SocketAddr {
        let listed = self.ready["addresses"].as_str().expect("addresses");
        listed.trim_matches(['[', ']']).parse().expect("an address")
    }

    fn signal(&self, name: &str) {
        let killed =
            child::command("kill").arg(name).arg(self.child.id().to_string()).status().expect("kill");
        assert!(killed.success());
    }

    fn end(mut self) -> (ExitStatus, String) {
        let status = wait(&mut self.child);
        let mut rest = String::new();
        self.log.read_to_string(&mut rest).expect("the rest of the log");
        (status, rest)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn wait(child: &mut Child) -> ExitStatus {
    let begun = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("its status") {
            return status;
        }
        if begun.elapsed() > PATIENCE {
            let _ = child.kill();
            panic!("still running after {PATIENCE:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn get(addr: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(addr).expect("connected");
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").expect("sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    text
}

#[test]
fn it_tells_systemd_and_ends_by_the_signal() {
    for (signal, number) in [("-TERM", 15), ("-INT", 2)] {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let systemd = UnixDatagram::bind(&path).expect("bound");
        systemd.set_read_timeout(Some(PATIENCE)).expect("set");

        let mut command = bramble();
        command.env("NOTIFY_SOCKET", &path);
        let running = Running::start(command, dir.path());
        let told = || {
            let mut buffer = [0; 256];
            let length = systemd.recv(&mut buffer).expect("a message");
            String::from_utf8_lossy(&buffer[..length]).trim_end().to_owned()
        };

        assert_eq!(told(), "READY=1");
        assert!(get(running.addr(), "/health").contains(r#"{"health":"true","reason":""}"#));

        // A connection that stays open, which must not delay the stop.
        let _idle = TcpStream::connect(running.addr()).expect("connected");
        let begun = Instant::now();
        running.signal(signal);
        assert_eq!(told(), "STOPPING=1");

        let (status, _) = running.end();
        assert!(begun.elapsed() < promised(Duration::from_secs(5)), "{:?}", begun.elapsed());
        assert_eq!(status.signal(), Some(number), "{status}");
    }
}

#[test]
fn signals_that_etcd_ignores_are_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    let running = Running::start(bramble(), dir.path());
    for signal in ["-USR1", "-USR2", "-ALRM", "-XCPU", "-XFSZ", "-PIPE", "-40", "-TERM"] {
        running.signal(signal);
    }
    let (status, log) = running.end();
    assert!(status.signal() == Some(15) && log.contains("stopped"), "{status}: {log}");
}

#[test]
fn a_terminal_gets_only_json_if_that_is_the_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let program = env!("CARGO_BIN_EXE_bramble");
    let urls = "--listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:0";

    // The first run fails. The second one is stopped when it is ready.
    let line = format!(
        "{program} --log-format=json --log-outputs=stdout {urls} --data-dir=/dev/null/d; \
         {program} --log-format=json --log-outputs=stderr,log {urls} & \
         until grep -qs 'ready to serve' log || ! kill -0 $!; do sleep 0.1; done; sleep 0.2; kill $!; wait $! 2>/dev/null"
    );
    let mut script = child::command("script");
    script.args(["-qec", &line, "/dev/null"]).env("SHELL", "/bin/sh").current_dir(dir.path());

    let Ok(output) = script.stdin(Stdio::null()).output() else {
        return crate::skip::skip("the program `script` is missing", "sudo apt install bsdutils");
    };
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("/dev/null/d") && text.contains("ready to serve"), "{text}");

    for line in text.lines() {
        assert!(serde_json::from_str::<serde_json::Value>(line).is_ok(), "{line}");
    }
}

#[test]
fn the_start_names_a_lower_limit_than_max_request_bytes() {
    for (flag, why) in [("--profile=default", "segment of the log"), ("--profile=pi", "above 8388608 bytes")]
    {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let mut command = bramble();
        command.args([flag, "--media=ssd", "--max-request-bytes=32MiB"]);
        command.arg(format!("--log-outputs=stderr,{}", path.display()));

        let running = Running::start(command, dir.path());
        running.signal("-TERM");
        running.end();
        let log = std::fs::read_to_string(&path).expect("a log");
        assert!(
            log.lines().any(|line| line.contains("--max-request-bytes is") && line.contains(why)),
            "{log}"
        );
    }
}

#[test]
fn a_second_member_on_the_same_data_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Running::start(bramble(), dir.path());
    let mut second = bramble();
    second.arg(format!("--data-dir={}", dir.path().join("data").display()));
    second.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"]);

    let output = second.output().expect("run");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    let last: serde_json::Value = serde_json::from_str(errors.lines().last().expect("a line")).expect("JSON");
    assert_eq!(last["level"], "error");
    assert!(last["msg"].as_str().expect("text").contains(&dir.path().display().to_string()), "{last}");
    first.signal("-TERM");
    first.end();
}

#[test]
fn an_address_in_use_leaves_no_data_behind() {
    let dir = tempfile::tempdir().expect("a directory");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
    let url = format!("http://{}", taken.local_addr().expect("bound"));
    let mut command = bramble();
    command.arg(format!("--data-dir={}", dir.path().join("data").display()));
    command.args([format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}")]);

    let output = command.output().expect("run");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains(&url) && errors.contains("another process is listening"), "{errors}");
    assert!(!dir.path().join("data").exists());
}

#[test]
fn wrong_settings_are_one_line() {
    for (argv, code, part) in [
        (&["--data-dri=/x"][..], 2, "bramble: unknown flag --data-dri; did you mean --data-dir?\n"),
        (&["--data-dri=/x", "--log-format", "json"], 2, r#""msg":"unknown flag --data-dri;"#),
        (&["--log-format=json", "--voters=2"], 1, r#""msg":"--voters must be odd"#),
        (&["--listen-client-urls=http://127.0.0.1:1"], 1, "--advertise-client-urls is required"),
        (&["--log-outputs=/nonexistent/x.log"], 1, "cannot open the log file /nonexistent/x.log"),
    ] {
        let output = bramble().args(argv).output().expect("run");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{errors}");
        assert!(errors.contains(part) && errors.lines().count() == 1, "{errors}");
    }
}

/// Runs `--check-config`, and returns the exit status, the output and the errors.
fn check_config(flags: &[String]) -> (Option<i32>, String, String) {
    let output = bramble().arg("--check-config").args(flags).output().expect("run");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn right_settings_are_confirmed_and_nothing_is_started_or_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let flag = |name: &str, value: &str| format!("--{name}={value}");
    let flags = [
        flag("data-dir", &data.display().to_string()),
        flag("log-outputs", &dir.path().join("bramble.log").display().to_string()),
        flag("backup-dir", &dir.path().join("backups").display().to_string()),
    ];
    let (code, told, errors) = check_config(&flags);
    assert_eq!((code, errors.as_str()), (Some(0), ""), "{told}");
    assert!(
        told.contains("the configuration is valid") && told.contains(&data.display().to_string()),
        "{told}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);

    // The same settings are right while the member runs with them.
    let running = Running::start(bramble(), dir.path());
    let url = format!("http://{}", running.addr());
    let mut flags = flags[..1].to_vec();
    flags.extend([flag("listen-client-urls", &url), flag("advertise-client-urls", &url)]);
    let (code, told, errors) = check_config(&flags);
    assert_eq!((code, errors.as_str()), (Some(0), ""), "{told}");
    running.signal("-TERM");
    running.end();
}

#[test]
fn a_certificate_outside_its_validity_is_wrong() {
    let dir = tempfile::tempdir().expect("a directory");
    let check = |days: [i64; 2]| {
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        let now =
            rcgen::date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
        let day = rcgen::date_time_ymd(1970, 1, 2) - rcgen::date_time_ymd(1970, 1, 1);
        [params.not_before, params.not_after] = days.map(|days| now + day * days as f64);

        let key = rcgen::KeyPair::generate().expect("a key");
        let files = [("cert", params.self_signed(&key).expect("signed").pem()), ("key", key.serialize_pem())];
        let flags = files.map(|(name, pem)| {
            std::fs::write(dir.path().join(name), pem).expect("written");
            format!("--{name}-file={}", dir.path().join(name).display())
        });
        let urls = ["listen", "advertise"].map(|what| format!("--{what}-client-urls=https://localhost:2379"));
        let (code, told, errors) = check_config(&[flags, urls].concat());
        (code, told + &errors)
    };

    for (days, status, text) in
        [([-9, -1], 1, "has expired"), ([1, 99], 1, "is not yet valid"), ([-9, 10], 0, "expires in ")]
    {
        let (code, output) = check(days);
        assert!(code == Some(status) && output.contains(text), "{output}");
    }
    assert!(!check([-9, 99]).1.contains("certificate"));
}

#[test]
fn all_that_is_wrong_is_named_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("bramble.yaml");
    std::fs::write(&file, "heartbeat-interval: soon\nlog-level: loud\n").expect("written");
    let config_file = format!("--config-file={}", file.display());
    let (code, told, errors) = check_config(&[config_file.clone(), "--quota-backend-bytes=lots".to_owned()]);
    assert_eq!((code, told.as_str()), (Some(1), ""), "{errors}");
    for name in ["heartbeat-interval", "log-level", "--quota-backend-bytes"] {
        assert!(errors.lines().any(|line| line.starts_with("bramble: ") && line.contains(name)), "{errors}");
    }
    assert_eq!(errors.lines().count(), 3, "{errors}");

    std::fs::write(&file, "data-dri: /x\n").expect("written");
    let (code, _, errors) = check_config(&[config_file]);
    assert_eq!(
        code,
        bramble().arg(format!("--config-file={}", file.display())).status().expect("run").code()
    );
    assert!(errors.contains("did you mean data-dir?"), "{errors}");

    // What the settings name is wrong: a certificate, an address and a data directory.
    std::fs::create_dir_all(dir.path().join("data/member/snap")).expect("made");
    let (code, told, errors) = check_config(&[
        format!("--data-dir={}", dir.path().join("data").display()),
        format!("--cert-file={}", dir.path().join("none.crt").display()),
        format!("--key-file={}", dir.path().join("none.key").display()),
        // An address for documentation, which no machine has.
        "--listen-client-urls=https://192.0.2.1:2379".to_owned(),
        "--advertise-client-urls=https://192.0.2.1:2379".to_owned(),
    ]);
    assert_eq!(code, Some(1), "{errors}");
    // In a container, there is a note about its limit.
    assert!(told.lines().all(|line| line.starts_with("note: the cgroup memory limit")), "{told}");
    for part in ["none.crt", "192.0.2.1", "bramblectl import"] {
        assert!(errors.lines().any(|line| line.contains(part)), "{part}: {errors}");
    }
}

#[test]
fn the_name_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = dir.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_bramble"), &etcd).expect("linked");
    let output = child::command(&etcd).arg("--version").output().expect("run");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("etcd Version: 3.7.4\n"));
    let output = bramble().arg("-version").output().expect("run");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("bramble 0.3.0\n"));
}

#[test]
fn the_log_can_go_to_a_file_as_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("bramble.log");
    let mut command = bramble();
    command.arg(format!("--log-outputs=stderr,{}", path.display()));

    let running = Running::start(command, dir.path());
    running.signal("-TERM");
    running.end();
    let text = std::fs::read_to_string(&path).expect("a log");
    assert!(
        text.contains("ready to serve client requests") && text.contains("\"msg\":\"stopped\""),
        "{text}"
    );
}

/// Checks the systemd unit of the packages, with another path to the program.
#[test]
fn the_unit_of_the_packages_is_right() {
    let read = |path: &str| {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))
            .expect("a file of the server")
    };
    let unit = read("package/bramble.service");
    let about_backups = read("docs/scheduled-backups.md");
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("bramble.service");
    std::fs::write(&path, unit.replace("/usr/bin/bramble", env!("CARGO_BIN_EXE_bramble"))).expect("written");

    let Ok(output) = child::command("systemd-analyze").args(["verify", "--man=no"]).arg(&path).output()
    else {
        return crate::skip::skip("systemd-analyze is missing", "sudo apt install systemd");
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{errors}");

    let backups =
        about_backups.lines().find_map(|line| line.split_once("--backup-dir=")).expect("an example").1;
    let writable = unit.lines().find_map(|line| line.strip_prefix("ReadWritePaths=")).expect("some paths");
    let may_write = |path: &str| backups.starts_with(path.trim_start_matches('-'));
    assert!(writable.split(' ').any(may_write), "the example's folder {backups} cannot be written to");
}
