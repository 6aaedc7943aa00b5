//! Flags, environment variables and the file, as users write them.
mod cluster;
mod destinations;
mod earlier_data;
mod files;
mod variables;

use std::path::PathBuf;
use std::time::Duration;

use bramble_server::config::{
    AuthSettings, AutoCompaction, Config, ConfigError, JwtSettings, ListenAddr, Media, Notice, Profile,
    SignMethod, TokenKind,
};
use bramble_server::testing::{InvalidSettings, ServerCommand};
use bramble_setup::settings::table;

use files::file;

type Env<'a> = &'a [(&'a str, &'a str)];

fn command(argv: &[&str], env: Env) -> Result<ServerCommand, InvalidSettings> {
    let argv: Vec<String> = argv.iter().map(|word| (*word).to_owned()).collect();
    let env = env.iter().chain(&[("BRAMBLE_SERVICE", "off")]);
    ServerCommand::parse(&argv, env.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
}

fn invoke(argv: &[&str], env: Env) -> Result<(Config, Vec<Notice>), ConfigError> {
    let settings = command(argv, env).and_then(|command| command.settings());
    let mut settings = settings.map_err(|invalid| invalid.first().clone())?;
    Ok((Config::clone(&settings), settings.take_notices()))
}

fn print(argv: &[&str]) -> String {
    command(argv, &[]).expect("a valid command").text().expect("a text").to_owned()
}

fn run(argv: &[&str], env: Env) -> (Config, Vec<Notice>) {
    invoke(argv, env).unwrap_or_else(|error| panic!("expected a configuration for {argv:?}, got {error:?}"))
}

fn parse(argv: &[&str]) -> Config {
    run(&[&["bramble"], argv].concat(), &[]).0
}

fn refuse(argv: &[&str]) -> (String, u8) {
    match invoke(&[&["bramble"], argv].concat(), &[]) {
        Err(error) => (error.to_string(), error.exit_code()),
        Ok(read) => panic!("expected an error for {argv:?}, got {read:?}"),
    }
}

fn warned(notices: &[Notice], part: &str) -> bool {
    notices.iter().any(|notice| matches!(notice, Notice::Warn(text) if text.contains(part)))
}

#[test]
fn nothing_given_is_the_default() {
    let (config, notices) = run(&["bramble"], &[]);
    assert_eq!(config, Config::default());
    assert_eq!(config.data_dir, PathBuf::from("default.bramble"));
    assert_eq!(notices, []);
}

#[test]
fn called_etcd_it_keeps_etcds_directory() {
    assert_eq!(run(&["/usr/bin/etcd", "--name=n1"], &[]).0.data_dir, PathBuf::from("n1.etcd"));
    assert_eq!(run(&["/usr/bin/bramble", "--name=n1"], &[]).0.data_dir, PathBuf::from("n1.bramble"));
}

#[test]
fn go_spellings_of_flags() {
    for argv in [
        &["--name=a", "--socket-reuse-port"][..],
        &["-name", "a", "-socket-reuse-port=true"],
        &["--name", "a", "--socket-reuse-port=T"],
    ] {
        let config = parse(argv);
        assert_eq!((config.name.as_str(), config.reuse_port), ("a", true), "{argv:?}");
    }

    assert_eq!(parse(&["--name", "a", "--name=b"]).name, "b", "the last one wins");
    assert_eq!(parse(&["--name", "--odd"]).name, "--odd", "a value may begin with a dash");
    assert!(!parse(&["--pre-vote=false", "--socket-reuse-port=false"]).reuse_port);
}

#[test]
fn http_answers_allowed_hosts_and_origins() {
    let config = parse(&[]);
    assert!(config.gateway);
    assert!(config.cors.is_empty() && config.host_whitelist.is_empty());
    let config = parse(&[
        "--enable-grpc-gateway=false",
        "--cors=https://a.example, http://b.example:8080",
        "--host-whitelist=localhost,127.0.0.1",
    ]);

    assert!(!config.gateway);
    assert_eq!(config.cors, ["https://a.example", "http://b.example:8080"]);
    assert_eq!(config.host_whitelist, ["localhost", "127.0.0.1"]);
    assert!(parse(&["--cors="]).cors.is_empty());
    assert_eq!(parse(&["--cors=https://a.example/,*"]).cors, ["https://a.example", "*"]);

    for bad in ["a.example", "ftp://a.example", "http://a.example/path"] {
        let (why, status) = refuse(&[&format!("--cors={bad}")]);
        assert!(why.contains("origins") && status == 2, "{why}");
    }
}

#[test]
fn a_wrong_command_line_ends_with_etcds_status() {
    let cases = [
        (&["--data-dri=x"][..], "did you mean --data-dir?", 2),
        (&["--nosuchthing"], "see --help", 2),
        (&["--name"], "needs a value", 2),
        (&["--heartbeat-interval=abc"], "non-negative integer", 2),
        (&["--grpc-keepalive-interval=5"], "with a unit", 2),
        (&["--pre-vote=perhaps"], "true or false", 2),
        (&["--logger=glog"], "zap", 2),
        (&["extra"], "not a valid flag", 1),
        (&["status"], "run `bramblectl status`", 1),
        (&["--pre-vote", "false"], "not a valid flag", 1),
        (&["gateway", "start"], "not supported", 1),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            1,
        ),
        (
            &["--heartbeat-interval=300"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
            1,
        ),
        (&["--election-timeout=60000"], "too long", 1),
        (&["--discovery-token=abc"], "Bramble has no discovery service", 1),
        (
            &["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1"],
            "generate them with --auto-tls",
            1,
        ),
        (&["--voters=4"], "--voters must be odd", 1),
        (&["join", "http://10.0.0.1:2380"], "the token is missing", 1),
        (&["join", "--token", "b1.-.00000000000000000000000000000001"], "the address is missing", 1),
        (
            &["join", "http://10.0.0.1:2380", "--token=b1.x"],
            "invalid or incomplete token; copy the whole token printed by `bramblectl member invite`",
            1,
        ),
        (
            &["--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:1", "--self-signed-cert-validity=0"],
            "--self-signed-cert-validity",
            2,
        ),
        (
            &[
                "--initial-cluster=a=http://10.0.0.1:2380,default=http://10.0.0.2:2380",
                "--initial-advertise-peer-urls=http://10.0.0.3:2380",
            ],
            "both describe this member and must match",
            1,
        ),
        // Members that start together have no common certificate authority.
        (
            &[
                "--listen-peer-urls=https://127.0.0.1:2380",
                "--initial-advertise-peer-urls=https://127.0.0.1:2380",
                "--initial-cluster=default=https://127.0.0.1:2380,b=https://127.0.0.2:2380",
            ],
            "start one member and invite the others",
            1,
        ),
        (&["--peer-cert-file=/x"], "must be set together", 1),
        (&["--initial-cluster=a=http://10.0.0.1:2380"], "couldn't find local name \"default\"", 1),
        (&["--initial-cluster-state=existing"], "couldn't find local name \"default\"", 1),
        (&["--cert-file=/x"], "must be set together", 1),
        (&["--cert-file=/x", "--key-file=/y", "--client-cert-auth"], "--trusted-ca-file", 1),
        (
            &["--cert-file=/x", "--key-file=/y", "--client-cert-allowed-hostname=a.test"],
            "--trusted-ca-file",
            1,
        ),
        (&["--auth-token=magic"], "`simple`, or `jwt`", 2),
        (&["--auth-token=jwt"], "add sign-method=", 2),
        (&["--auth-token=jwt,sign-method"], "name=value", 2),
        (&["--auth-token=jwt,sign-method=ES512,priv-key=/k"], "one of HS256", 2),
        (&["--auth-token=jwt,sign-method=none,priv-key=/k"], "one of HS256", 2),
        (&["--auth-token=jwt,sign-method=RS256"], "priv-key=FILE, pub-key=FILE or both", 2),
        (&["--auth-token=jwt,sign-method=HS256,pub-key=/k"], "HMAC requires priv-key", 2),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=/k,priv-key=/l"], "twice", 2),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=/k,ttl=soon"], "ttl must be a duration", 2),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=/k,ttl=18446744073709551615s"], "and 292 years", 2),
        (&["--auth-token-ttl=-1"], "non-negative integer", 2),
        (
            &["--enable-log-rotation", "--log-outputs=/l", r#"--log-rotation-config-json={"maxBackup": 3}"#],
            "unknown field `maxbackup`",
            2,
        ),
        (&["--bcrypt-cost=3"], "from 4 to 31", 2),
        (&["--bcrypt-cost=32"], "from 4 to 31", 2),
        (&["--feature-gates=Lonely"], "Name=true", 2),
        (&["--feature-gates=LeaseCheckpointPersist=true"], "needs LeaseCheckpoint", 1),
        (&["--experimental-enable-lease-checkpoint-persist"], "needs LeaseCheckpoint", 1),
        (
            &["--feature-gates=LeaseCheckpoint=true", "--experimental-enable-lease-checkpoint"],
            "set the same feature; specify only one",
            1,
        ),
        (&["--quota-backend-bytes=lots"], "an integer", 2),
        (&["--card-endurance=lots"], "such as 10TB or 64GiB", 2),
        (&["--backup-schedule=0 3 * *", "--backup-dir=/b"], "missing days of week", 2),
        (&["--backup-schedule=@daily"], "needs --backup-dir (a directory", 1),
        (&["--backup-schedule=@daily", "--backup-dir=/b", "--backup-keep=0"], "from 1 to", 2),
        (&["--memory-max=64MiB"], "80 MiB or more: a lower limit leaves no memory for client requests", 2),
        (&["--memory-max=96"], "such as 10TB or 64GiB", 2),
        (&["--config-file=/nonexistent/etcd.yml"], "/nonexistent/etcd.yml", 1),
    ];

    for (argv, part, status) in cases {
        let (text, code) = refuse(argv);
        assert!(text.contains(part), "{argv:?}: {text}");
        assert_eq!(code, status, "{argv:?}: {text}");
        assert_eq!(text.lines().count(), 1, "one line: {text}");
    }
}

#[test]
fn listen_urls() {
    let listen = |url: &str| {
        let flag = format!("--listen-client-urls={url}");
        let argv =
            ["bramble", &flag, "--advertise-client-urls=http://h:1", "--cert-file=/c", "--key-file=/k"];
        invoke(&argv, &[]).map(|(config, _)| config.listen_client)
    };

    let one = |url: &str| listen(url).expect("a good URL").remove(0);
    assert_eq!(
        one("http://127.0.0.1:2379").addr,
        ListenAddr::Tcp("127.0.0.1:2379".parse().expect("address"))
    );
    assert_eq!(one("https://[::1]:2379").addr, ListenAddr::Tcp("[::1]:2379".parse().expect("address")));
    assert!(one("https://[::1]:2379").tls && one("unixs:///a").tls && !one("unix:///a").tls);
    assert_eq!(one("http://localhost:0/").addr, ListenAddr::Localhost(0));
    assert_eq!(one("unix:///run/k.sock:12379").addr, ListenAddr::Unix(PathBuf::from("/run/k.sock:12379")));
    assert_eq!(one("unix://localhost:m1").addr, ListenAddr::Unix(PathBuf::from("localhost:m1")));

    let wrong = [
        ("http://example.com:2379", "expected IP in URL for binding"),
        ("http://:2379", "0.0.0.0"),
        ("http://127.0.0.1", "host:port"),
        ("http://127.0.0.1:99999", "invalid port"),
        ("http://127.0.0.1:1/path", "path"),
        ("ftp://127.0.0.1:1", "scheme must be"),
        ("127.0.0.1:2379", "no scheme"),
        ("http://::1:2379", "brackets"),
        ("unix://", "has no host"),
    ];

    for (url, part) in wrong {
        let text = listen(url).expect_err(url).to_string();
        assert!(text.contains(part), "{url}: {text}");
    }
}

#[test]
fn the_url_that_is_advised_for_a_bare_address_is_accepted() {
    let advertised = "--advertise-client-urls=http://localhost:2479";
    for address in [":2479", "2479", "0.0.0.0:2479", "localhost", "[::1]:2479", "/run/bramble.sock"] {
        let (text, _) = refuse(&[&format!("--listen-client-urls={address}"), advertised]);
        let advised =
            text.split_once("; use ").and_then(|(_, rest)| rest.split([' ', ')']).next()).expect(&text);

        let flag = format!("--listen-client-urls={}", advised.replace("PORT", "2479"));
        assert!(invoke(&["bramble", &flag, advertised], &[]).is_ok(), "{text}");
    }
}

#[test]
fn https_needs_a_certificate() {
    let (text, _) =
        refuse(&["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://h:1"]);
    assert!(text.contains("https://127.0.0.1:1 uses TLS") && text.contains("--cert-file"), "{text}");
}

#[test]
fn kubeadms_command_line() {
    let argv = [
        "etcd",
        "--name=cp1",
        "--feature-gates=InitialCorruptCheck=true",
        "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.7:2379",
        "--advertise-client-urls=https://10.0.0.7:2379",
        "--listen-peer-urls=https://10.0.0.7:2380",
        "--initial-advertise-peer-urls=https://10.0.0.7:2380",
        "--initial-cluster=cp1=https://10.0.0.7:2380",
        "--data-dir=/var/lib/etcd",
        "--cert-file=/etc/kubernetes/pki/etcd/server.crt",
        "--key-file=/etc/kubernetes/pki/etcd/server.key",
        "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
        "--client-cert-auth=true",
        "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt",
        "--peer-key-file=/etc/kubernetes/pki/etcd/peer.key",
        "--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
        "--peer-client-cert-auth=true",
        "--snapshot-count=10000",
        "--listen-metrics-urls=http://127.0.0.1:2381",
        "--watch-progress-notify-interval=5s",
    ];

    let (config, notices) = run(&argv, &[]);
    assert_eq!(config.listen_client.len(), 2);
    assert_eq!(config.listen_metrics[0].to_string(), "http://127.0.0.1:2381");
    assert_eq!(config.watch_progress, Duration::from_secs(5));
    assert_eq!(config.advertise_peer, ["https://10.0.0.7:2380"]);

    let tls = config.client_tls.expect("TLS");
    assert!(tls.client_auth && tls.names_users);
    assert!(notices.iter().all(|notice| matches!(notice, Notice::Info(_))), "{notices:?}");

    // The same, as kubeadm wrote it for etcd 3.5.
    let older = [
        "etcd",
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
    ];
    assert_eq!(run(&older, &[]).0.watch_progress, Duration::from_secs(5));
}

#[test]
fn logins_and_passwords() {
    let auth = |argv: &[&str]| parse(argv).auth;
    let simple = |ttl_s| TokenKind::Simple { ttl: Duration::from_secs(ttl_s) };
    assert_eq!(auth(&[]), AuthSettings { tokens: simple(300), bcrypt_cost: 10 });
    let given = auth(&["--auth-token=simple", "--auth-token-ttl=60", "--bcrypt-cost=4"]);
    assert_eq!(given, AuthSettings { tokens: simple(60), bcrypt_cost: 4 });
    assert_eq!(auth(&["--auth-token-ttl=0"]).tokens, simple(300), "0 is the default, as in etcd");
    assert_eq!(auth(&["--auth-token="]).tokens, TokenKind::None);

    let jwt = |options: &str| auth(&[&format!("--auth-token=jwt,{options}")]).tokens;
    let rsa = JwtSettings {
        method: SignMethod::RS512,
        public_key_file: Some("/k/app.pub".into()),
        private_key_file: Some("/k/app.key".into()),
        ttl: Duration::from_secs(600),
    };
    let all = jwt("pub-key=/k/app.pub,priv-key=/k/app.key,sign-method=RS512,ttl=10m");
    assert_eq!(all, TokenKind::Jwt(rsa.clone()));
    let ttl = Duration::from_secs(300);
    let public = jwt("sign-method=RS512,pub-key=/k/app.pub");
    assert_eq!(public, TokenKind::Jwt(JwtSettings { private_key_file: None, ttl, ..rsa }));
    let argv = ["bramble", "--auth-token=jwt,sign-method=HS256,priv-key=/k,colour=red"];
    assert!(warned(&run(&argv, &[]).1, "unknown option colour"));
}

#[test]
fn an_endurance_is_bytes_with_a_unit() {
    let given = |text: &str| parse(&[&format!("--card-endurance={text}")]).card_endurance_bytes;
    for (text, bytes) in [
        ("10TB", 10_000_000_000_000),
        ("1.5tb", 1_500_000_000_000),
        ("0.0001KB", 0),
        ("64GiB", 64 << 30),
        ("117 TB", 117_000_000_000_000),
        ("5000000B", 5_000_000),
        (".5MB", 0),
        ("18446744073709551615B", u64::MAX),
    ] {
        match bytes {
            0 => assert!(refuse(&["--card-endurance", text]).0.contains("a positive size"), "{text}"),
            _ => assert_eq!(given(text), Some(bytes), "{text}"),
        }
    }

    assert_eq!(given(""), None);
    for wrong in
        ["10", "TB", "-1TB", "+1TB", "1e3GB", "1.2.3TB", "1 TB per year", "99999999TiB", "0TB", "1.xTB"]
    {
        assert!(refuse(&["--card-endurance", wrong]).0.contains("10TB"), "{wrong}");
    }

    let (config, _) = run(&["bramble"], &[("ETCD_CARD_ENDURANCE", "2TB")]);
    assert_eq!(config.card_endurance_bytes, Some(2_000_000_000_000));
    let (_dir, path) = file("card-endurance: 3TB\n");
    assert_eq!(parse(&["--config-file", &path]).card_endurance_bytes, Some(3_000_000_000_000));
}

#[test]
fn a_ceiling_of_memory_is_given_in_three_ways() {
    assert_eq!(parse(&[]).memory_max_bytes, None);
    assert_eq!(parse(&["--memory-max=96MiB"]).memory_max_bytes, Some(96 << 20));
    let (config, _) = run(&["bramble"], &[("ETCD_MEMORY_MAX", "80MiB")]);
    assert_eq!(config.memory_max_bytes, Some(80 << 20));
    let (_dir, path) = file("memory-max: 1GiB\n");
    assert_eq!(parse(&["--config-file", &path]).memory_max_bytes, Some(1 << 30));
}

#[test]
fn the_quota_has_a_default_and_may_be_none() {
    for (argv, bytes) in [
        (vec!["bramble"], 2 << 30),
        (vec!["bramble", "--quota-backend-bytes=0"], 2 << 30),
        (vec!["bramble", "--quota-backend-bytes", "-1"], -1),
        (vec!["bramble", "--quota-backend-bytes=0x1000000"], 1 << 24),
        (vec!["bramble", "--quota-backend-bytes=8589934592"], 8 << 30),
    ] {
        let (config, notices) = run(&argv, &[]);
        assert_eq!((config.quota_bytes, notices.len()), (bytes, 0), "{argv:?}: {notices:?}");
    }

    let (config, notices) = run(&["bramble", "--quota-backend-bytes=8589934593"], &[]);
    assert_eq!(config.quota_bytes, (8 << 30) + 1);
    assert!(warned(&notices, "--quota-backend-bytes"), "{notices:?}");
}

#[test]
fn checkpoints_of_leases_are_a_gate_with_old_names() {
    for (argv, on) in [
        (vec!["bramble"], false),
        (vec!["bramble", "--feature-gates=LeaseCheckpoint=true"], true),
        (vec!["bramble", "--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true"], true),
        (vec!["bramble", "--feature-gates=AllAlpha=true"], true),
        (
            vec![
                "bramble",
                "--feature-gates=AllAlpha=true,LeaseCheckpoint=false,LeaseCheckpointPersist=false",
            ],
            false,
        ),
        (vec!["bramble", "--experimental-enable-lease-checkpoint"], true),
        (
            vec![
                "bramble",
                "--experimental-enable-lease-checkpoint=true",
                "--experimental-enable-lease-checkpoint-persist=true",
            ],
            true,
        ),
    ] {
        let (config, notices) = run(&argv, &[]);
        assert_eq!(config.lease_checkpoints, on, "{argv:?}");
        assert!(!notices.iter().any(|notice| matches!(notice, Notice::Warn(_))), "{notices:?}");
    }
}

#[test]
fn the_old_variable_for_an_authority_locks_nobody_out() {
    let (_, notices) = run(&["bramble"], &[("ETCD_CA_FILE", "/nowhere/ca.pem")]);
    assert!(warned(&notices, "set ETCD_TRUSTED_CA_FILE"), "{notices:?}");
}

#[test]
fn unknown_variables_and_gates_are_warned_of() {
    let env =
        [("ETCD_COLOUR", "x"), ("ETCDCTL_API", "3"), ("ETCD_NAME", ""), ("ETCD_UNSUPPORTED_ARCH", "arm")];
    let (config, notices) =
        run(&["bramble", "--feature-gates=InitialCorruptCheck=true,FromTheFuture=true"], &env);
    assert_eq!(config.name, "default", "an empty variable is not set");
    assert!(
        warned(&notices, "ETCD_COLOUR") && !warned(&notices, "ETCDCTL") && !warned(&notices, "ARCH"),
        "{notices:?}"
    );
    assert!(warned(&notices, "FromTheFuture") && !warned(&notices, "InitialCorruptCheck"), "{notices:?}");
}

#[test]
fn flags_without_effect_say_so_once_and_only_when_they_ask_for_something() {
    let argv = ["bramble", "--snapshot-count=10000", "--pre-vote=true", "--max-wals=7", "--auto-tls=false"];
    let (config, notices) = run(&argv, &[]);
    assert_eq!(config.quota_bytes, 2 << 30);
    assert_eq!(notices.len(), 1, "{notices:?}");
    assert!(matches!(&notices[0], Notice::Info(text) if text.contains("--max-wals has no effect")));
    let legacy = ["bramble", "-v", "--force", "--max-result-buffer=3"];
    assert_eq!(run(&legacy, &[]).0, Config::default());
}

#[test]
fn auto_compaction() {
    let retention = |argv: &[&str]| parse(argv).auto_compaction;
    let hours = |hours: u64| Some(AutoCompaction::Periodic(Duration::from_secs(hours * 3600)));
    assert_eq!(retention(&["--auto-compaction-retention=3"]), hours(3));
    assert_eq!(
        retention(&["--auto-compaction-retention=90m"]),
        Some(AutoCompaction::Periodic(Duration::from_secs(5400)))
    );

    assert_eq!(retention(&["--auto-compaction-retention=0"]), None);
    assert_eq!(
        retention(&["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"]),
        Some(AutoCompaction::Revision(1000))
    );
    assert_eq!(retention(&["--profile=pi"]), hours(1));
    assert_eq!(retention(&["--profile=pi", "--auto-compaction-retention=0"]), None);

    let (text, _) = refuse(&["--auto-compaction-mode=revision", "--auto-compaction-retention=5m"]);
    assert!(text.contains("number of revisions"), "{text}");
    let (text, _) = refuse(&["--auto-compaction-retention=-1"]);
    assert!(text.contains("hours"), "{text}");
}

#[test]
fn profile_and_media() {
    let ms = |config: &Config, found: Media| {
        let timing = bramble_server::testing::timing(config, found);
        (timing.heartbeat.as_millis(), timing.election.as_millis())
    };
    let config = parse(&["--profile=pi", "--media=sd-basic"]);
    assert_eq!((config.profile, config.media), (Profile::Pi, Some(Media::SdBasic)));
    assert_eq!(ms(&config, Media::SdBasic), (500, 5000));

    let explicit = parse(&["--media=sd-basic", "--heartbeat-interval=100"]);
    assert_eq!(ms(&explicit, Media::SdBasic), (100, 5000), "an explicit flag wins");
    let auto = parse(&["--media=auto"]);
    assert_eq!(auto.media, None);
    assert_eq!((ms(&auto, Media::Ssd), ms(&auto, Media::SdA1)), ((100, 1000), (250, 2000)));

    for argv in ["--heartbeat-interval=200", "--election-timeout=1000"] {
        let (heartbeat_ms, election_ms) = ms(&parse(&[argv]), Media::SdBasic);
        assert!(election_ms == 1000 && heartbeat_ms <= 200, "{argv}: what was found out contradicts nothing");
    }

    let (text, _) = refuse(&["--media=sd-a1", "--election-timeout=1000"]);
    assert!(
        text.contains("--election-timeout[1000ms]") && text.contains("--heartbeat-interval[250ms]"),
        "{text}"
    );
}

#[test]
fn version_and_help() {
    assert_eq!(print(&["/usr/bin/etcd", "--version"]).lines().next(), Some("etcd Version: 3.7.4"));

    for spelling in ["--version", "-version", "-v", "version"] {
        assert_eq!(print(&["bramble", spelling]), "bramble 0.3.0\netcd Version: 3.7.4\n");
    }

    for spelling in ["--help", "-h", "-help", "help"] {
        let text = print(&["bramble", spelling]);
        assert!(text.contains("--data-dir=/var/lib/bramble ") && text.lines().count() < 60, "{text}");
        assert!(text.contains("bramblectl backup setup") && !text.contains("--backup-dir"), "{text}");
    }
    assert!(print(&["bramble", "--help-all"]).contains("--data-dir '${name}.bramble'"));
}

#[test]
fn init_and_join_have_their_own_help() {
    for (command, purpose) in
        [("init", "Creates a new cluster"), ("join", "Adds this machine to a running cluster")]
    {
        for spelling in ["--help", "-h"] {
            let text = print(&["bramble", command, spelling]);
            assert!(text.contains(purpose) && text.contains("--service"), "{text}");

            let flags = text.lines().filter_map(|line| line.strip_prefix("  --")?.split([' ', '=']).next());
            for flag in flags.filter(|flag| !["service", "token"].contains(flag)) {
                assert!(table::find(flag).is_some(), "there is no --{flag}");
            }
        }
    }
}

/// Every example in `--help` must be valid.
#[test]
fn the_examples_of_the_help_are_right() {
    let text = print(&["bramble", "--help"]);
    let examples = text.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next());
    let mut count = 0;
    for (name, value) in examples.filter_map(|example| example.split_once('=')) {
        count += 1;
        // That directory may hold this machine's store.
        let value = value.replace("/var/lib/", "/nowhere/");
        let value = value.as_str();
        let flag = table::find(name).unwrap_or_else(|| panic!("there is no --{name}"));
        let error = match invoke(&["bramble", &format!("--{name}={value}")], &[]) {
            // Some flags are only valid together with others.
            Err(error @ ConfigError::BadValue { .. }) if !value.contains('…') => error,
            _ => continue,
        };
        panic!("--{} does not take its example: {error}", flag.name);
    }
    assert!((25..=35).contains(&count), "{count} flags");
}

#[test]
fn values_are_taken_as_they_are_meant() {
    let home = std::env::home_dir().expect("somebody runs this");
    for text in ["INFO", "Info", " info\r"] {
        assert_eq!(parse(&["--log-level", text]).log, Config::default().log, "{text:?}");
    }

    for (given, meant) in [("yes", true), ("on", true), ("True", true), ("off", false), ("NO", false)] {
        assert_eq!(parse(&[&format!("--socket-reuse-port={given}")]).reuse_port, meant, "{given}");
    }

    for path in ["~/b", "$HOME/b", "${HOME}/b"] {
        assert_eq!(parse(&["--data-dir", path]).data_dir, home.join("b"));
    }

    assert_eq!(parse(&["--data-dir", "/a/~b"]).data_dir, PathBuf::from("/a/~b"));
    for (given, bytes) in [("100MiB", 100 << 20), ("100Mi", 100 << 20), ("8GB", 8_000_000_000), ("7", 7)] {
        assert_eq!(parse(&["--quota-backend-bytes", given]).quota_bytes, bytes);
    }

    let urls = "http://127.0.0.1:1,http://127.0.0.1:1,http://0.0.0.0:2,http://[::]:2";
    assert_eq!(parse(&["--listen-metrics-urls", urls]).listen_metrics.len(), 2);
    let quoted = [("ETCD_NAME", "\"pi 1\""), ("ETCD_LOG_LEVEL", "  "), ("ETCD_DATA_DIR", "'/d'\r")];
    let (config, _) = run(&["bramble"], &quoted);
    assert_eq!((config.name.as_str(), config.data_dir), ("pi 1", PathBuf::from("/d")));
}

#[test]
fn the_bounds_of_rotation_may_be_written_in_any_case() {
    let json = r#"--log-rotation-config-json={"MaxSize": 7, "maxBackups": 3, "localTime": true}"#;
    let rotation =
        parse(&["--enable-log-rotation", "--log-outputs=/l", json]).log.rotation.expect("rotation");
    assert_eq!((rotation.bytes_max, rotation.backups_max, rotation.local_time), (7 << 20, 3, true));
}

#[test]
fn a_partition_for_the_log_is_given_as_any_flag_and_there_is_none_by_default() {
    let device = "/dev/disk/by-partlabel/bramble-log";
    assert_eq!(parse(&[]).log_partition, None);
    let given = Some(PathBuf::from(device));
    assert_eq!(parse(&["--log-partition", device]).log_partition, given);
    assert_eq!(run(&["bramble"], &[("ETCD_LOG_PARTITION", device)]).0.log_partition, given);
    let (_dir, path) = file(&format!("log-partition: {device}\n"));
    assert_eq!(parse(&["--config-file", &path]).log_partition, given);
}

#[test]
fn backups_have_a_schedule_a_folder_and_a_number() {
    let (_dir, path) = file("backup-schedule: '@daily'\nbackup-dir: /b\nbackup-keep: 30\n");
    let given = parse(&["--config-file", &path, "--backup-schedule=0 3 * * *"]).backup.expect("on");
    assert_eq!((given.schedule.text(), given.dir, given.keep), ("0 3 * * *", PathBuf::from("/b"), 30));
    let given =
        parse(&["--backup-schedule=@daily", "--backup-dir=/b", "--backup-keep=last=2, Daily=7,weekly=4"]);
    assert_eq!(
        (given.backup.expect("on").keep, given.backup_periods.to_string()),
        (2, "daily=7,weekly=4".into())
    );
    assert_eq!(parse(&["--backup-dir=/b", "--backup-schedule=off"]).backup, None);
}
