//! `bramblectl` where a connection fails or stalls: it ends in time, and names the cause.
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use bramble_bench::slow_link;
use bramble_tests::child;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::tools;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, RevokedCertParams, date_time_ymd,
};

use crate::clock::WallClock;

const NOTHING_LISTENS: &str = "is the server running there?";
/// Far above all timeouts that these tests set.
const ENDS_WITHIN: Duration = Duration::from_secs(50);

/// Starts `bramblectl` in `dir`.
fn spawn(dir: &Path, line: &str) -> Child {
    let mut command = child::command(tools::bramblectl());
    command.current_dir(dir).args(line.split_whitespace());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
}

/// Returns whether the command has succeeded, and all that it has printed.
fn ended(mut child: Child, line: &str) -> (bool, String) {
    let begun = Instant::now();
    while child.try_wait().expect("it is a child").is_none() {
        if begun.elapsed() > ENDS_WITHIN {
            child.kill().expect("it is a child");
            panic!("`{line}` hangs");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let output = child.wait_with_output().expect("it has ended");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs all lines at once. Each must fail with its text.
fn assert_fail(dir: &Path, cases: &[(String, &str)]) {
    let children: Vec<Child> = cases.iter().map(|(line, _)| spawn(dir, line)).collect();
    for ((line, cause), child) in cases.iter().zip(children) {
        let (succeeded, text) = ended(child, line);
        assert!(!succeeded && text.contains(cause), "`{line}` does not say {cause:?}: {text}");
        assert_eq!(text.contains(NOTHING_LISTENS), *cause == NOTHING_LISTENS, "`{line}`: {text}");
    }
}

fn assert_succeeds(dir: &Path, line: &str) {
    let (succeeded, text) = ended(spawn(dir, line), line);
    assert!(succeeded, "`{line}`: {text}");
}

/// Returns a directory with the authority `ca`, its revocation list `crl`, and pairs `NAME` and `NAME.key`.
fn certificates() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, text: String| std::fs::write(dir.path().join(name), text).expect("written");
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().expect("a key");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        write(name, params.self_signed(&key).expect("signed").pem());
        Issuer::new(params, key)
    };

    let ca = authority("ca");
    let other = authority("other-ca");
    let pairs = [
        ("revoked", &ca, "127.0.0.1", 2020..3000),
        ("good", &ca, "127.0.0.1", 2020..3000),
        ("expired", &ca, "127.0.0.1", 2020..2021),
        ("future", &ca, "127.0.0.1", 2999..3000),
        ("elsewhere", &ca, "10.0.0.1", 2020..3000),
        ("foreign", &other, "127.0.0.1", 2020..3000),
    ];

    for (serial, (name, issuer, host, years)) in (1u64..).zip(pairs) {
        let mut params = CertificateParams::new([host.to_owned()]).expect("a name");
        params.serial_number = Some(serial.into());
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        let key = KeyPair::generate().expect("a key");
        write(name, params.signed_by(&key, issuer).expect("signed").pem());
        write(&format!("{name}.key"), key.serialize_pem());
    }

    let revoked = RevokedCertParams {
        serial_number: 1u64.into(),
        revocation_time: date_time_ymd(2021, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };

    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2021, 1, 1),
        next_update: date_time_ymd(3000, 1, 1),
        crl_number: 1u64.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    std::fs::write(dir.path().join("crl"), list.signed_by(&ca).expect("signed").der()).expect("written");
    dir
}

/// Makes a server show the certificate `name`, and require client certificates.
fn secured(setup: Setup, dir: &Path, name: &str) -> Setup {
    let key = format!("{name}.key");
    let files = [("cert", name), ("key", &key), ("trusted-ca", "ca"), ("client-crl", "crl")];
    let flags = files.map(|(flag, file)| format!("--{flag}-file={}", dir.join(file).display()));
    flags.into_iter().fold(setup.in_memory().https().arg("--client-cert-auth"), Setup::arg)
}

fn as_client(name: &str) -> String {
    format!("--cacert=ca --cert={name} --key={name}.key")
}

fn refusals_of(setup: Setup, revoked: &str) {
    let dir = certificates();
    let tls = secured(setup.clone(), dir.path(), "good").start();
    let plain = setup.in_memory().start();
    let at = |flags: &str| format!("--endpoints={} {flags}", tls.address());
    assert_succeeds(dir.path(), &format!("get a {}", at(&as_client("good"))));

    let cases = [
        (at(""), "the server expects TLS"),
        (format!("--endpoints={} --cacert=ca", plain.address()), "the server speaks plaintext"),
        (at("--cacert=ca"), "requires a client certificate"),
        (at(&as_client("revoked")), revoked),
        (at(&as_client("expired")), "the client certificate has expired (on 2021-01-01"),
        (at(&as_client("future")), "the client certificate is not valid until 2999-01-01"),
        (at(&as_client("foreign")), "the server does not trust the CA of the client certificate"),
        (at("--cacert=other-ca"), "the server's certificate is from an unknown certificate authority"),
        (format!("--endpoints=127.0.0.1:{}", free_port()), NOTHING_LISTENS),
    ];

    for command in ["get a", "status"] {
        let lines =
            cases.clone().map(|(flags, cause)| (format!("{command} {flags} --command-timeout=3s"), cause));
        assert_fail(dir.path(), &lines);
    }
}

#[test]
fn refusals_of_bramble_are_explained() {
    refusals_of(Setup::bramble(), "the client certificate was revoked");
}

#[test]
fn refusals_of_etcd_are_explained() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    refusals_of(etcd, "if a client certificate is revoked");
}

#[test]
fn faults_of_the_member_are_explained() {
    let dir = certificates();
    let member = |name| secured(Setup::bramble(), dir.path(), name);
    let mut cases = vec![
        (member("expired"), "the server's certificate has expired (on 2021-01-01"),
        (member("future"), "the server's certificate is not yet valid"),
        (member("elsewhere"), "the server's certificate does not match the host name"),
    ];

    if let Some(clock) = WallClock::at(dir.path(), "@1970-01-02 00:00:00") {
        cases.push((clock.give_to(member("good")), "the member's clock is wrong"));
    }

    for (setup, cause) in cases {
        let server = setup.start();
        assert_fail(
            dir.path(),
            &[(format!("get a --endpoints={} {}", server.url, as_client("good")), cause)],
        );
    }
}

#[test]
fn no_command_waits_for_a_suspended_member() {
    let dir = certificates();
    let suspended = Setup::bramble().in_memory().start();
    let running = Setup::bramble().in_memory().start();
    suspended.pause();

    let commands = [
        "status",
        "doctor --time=0",
        "get a",
        "get a --user=root:secret",
        "watch a",
        "lock a",
        "elect a -l",
        "lease keep-alive 1",
        "member list",
        "endpoint health",
        "defrag",
        "snapshot save file",
        "import URL --data-dir=new",
        "make-mirror URL",
    ];

    for scheme in ["http", "https"] {
        let url = format!("{scheme}://{}", suspended.address());
        let flags = format!("--endpoints={url} --cacert=ca --command-timeout=2s");
        let line = |command: &str| format!("{flags} {}", command.replace("URL", &url));
        assert_fail(dir.path(), &commands.map(|command| (line(command), "did not respond within")));
    }
    assert_succeeds(dir.path(), &format!("put a b --endpoints={},{}", suspended.url, running.url));
}

#[test]
fn a_lock_is_lost_with_its_member() {
    let dir = certificates();
    let server = Setup::bramble().in_memory().start();
    let line = format!("--command-timeout=2s --endpoints={} lock --ttl=3 a", server.url);
    let mut child = spawn(dir.path(), &line);
    std::io::Read::read_exact(child.stdout.as_mut().expect("piped"), &mut [0]).expect("it has the lock");
    server.pause();
    let (succeeded, text) = ended(child, &line);
    assert!(!succeeded && text.contains("session expired"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_defaults_suffice_for_a_slow_link() {
    let dir = certificates();
    // TLS 1.2 takes one more round trip.
    let server = secured(Setup::bramble(), dir.path(), "good").arg("--tls-max-version=TLS1.2").start();
    let port = slow_link::port_before(server.ports.0, Duration::from_millis(600)).await;
    let flags = format!("--endpoints=127.0.0.1:{port} {} --user=root:secret", as_client("good"));
    let lines =
        ["status", "endpoint health", "snapshot save file"].map(|command| format!("{command} {flags}"));
    for (child, line) in lines.each_ref().map(|line| (spawn(dir.path(), line), line)) {
        let (succeeded, text) = ended(child, line);
        assert!(succeeded, "`{line}`: {text}");
    }
}
