//! Clusters that are made with `bramble init` and `bramble join`, and their client certificates.
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};

use bramble_tests::certs::Certs;
use bramble_tests::daemon::Daemon;
use bramble_tests::wait::until;
use bramble_tests::{child, tools};

use bramble_tests::cluster::Cluster;

/// Watches the key `w` from the first machine with these connection flags, and waits for an event.
pub fn start_watch(cluster: &Cluster, flags: &str) -> Daemon {
    let mut command = cluster.command(0, &tools::bramblectl(), &format!("{flags} watch w"));
    let watch = Daemon::spawn(&mut command, &cluster.home(0).join("seen"));

    until("the watch", || {
        cluster.ctl(0, "put w early").is_ok() && watch.log().lines().any(|line| line == "early")
    });
    watch
}

#[test]
fn three_commands_make_a_cluster_that_serves_only_its_clients() {
    let (Some(mut cluster), Some(etcdctl)) = (Cluster::secure(3), tools::etcdctl_newest()) else { return };
    assert!(cluster.members[1].line.starts_with("join 10.77.0.1 --token "), "{}", cluster.members[1].line);
    for at in 0..3 {
        let log = cluster.log(at);
        let mut warnings = log.lines().filter(|line| line.contains(r#""level":"warn""#));
        // A busy machine is slow.
        assert_eq!(warnings.find(|line| !line.contains("slow") && !line.contains("took")), None, "{log}");
    }

    let printed = cluster.ctl(1, "cert issue kube-apiserver").expect("issued");
    let all = "https://10.77.0.1:2379,https://10.77.0.2:2379,https://10.77.0.3:2379";
    assert!(printed.contains(&format!("--etcd-servers=https://127.0.0.1:2379,{all}\n")), "{printed}");
    assert!(printed.contains(&format!("--datastore-endpoint=https://127.0.0.1:2379,{all} ")), "{printed}");

    let key = fs::metadata(cluster.home(1).join("client.key")).expect("a key");
    assert_eq!(key.mode() & 0o777, 0o600);
    let flags = printed.lines().find(|line| line.starts_with("  --endpoints=")).expect("flags");
    let health = cluster.run(2, &etcdctl, &format!("{flags} endpoint health --cluster")).expect("healthy");
    assert_eq!(health.matches("is healthy").count(), 3, "{health}");
    assert!(cluster.ctl(1, "cert issue other").expect_err("files exist").contains("already exists"));
    assert!(cluster.ctl(1, "cert issue ../x --dir x").expect_err("a bad name").contains("not a valid name"));
    assert!(!cluster.home(1).join("x/client.key").exists());

    for (stranger, cause) in [
        ("--endpoints=http://10.77.0.1:2379", "expects TLS"),
        ("--endpoints=10.77.0.1:2379 --cacert=ca.crt", "requires a client certificate"),
    ] {
        let refusal = cluster.ctl(1, &format!("{stranger} get k")).expect_err("no certificate");
        assert!(refusal.contains(cause), "{refusal}");
    }

    // The peer port refuses the client's certificate in the handshake.
    let files = "--cert=client.crt --key=client.key --insecure-skip-tls-verify";
    cluster.ctl(1, &format!("--endpoints=https://10.77.0.1:2380 {files} get k")).expect_err("not a member");
    until("the refusal", || {
        cluster
            .log(0)
            .lines()
            .any(|line| line.contains("another member's TLS") && line.contains("does not trust"))
    });

    // A client must not outlast its revocation, also while auth is off.
    for words in ["member invite", "cert issue root --dir root", "cert revoke kube-apiserver"] {
        let refused = cluster.ctl(1, &format!("{flags} {words}")).expect_err("not root");
        assert!(refused.contains("certificate of the user root"), "{refused}");
    }

    // With auth on, the name is the user, and the member's own machine is root.
    for words in [
        "user add root:pw",
        "user grant-role root root",
        "user add kube-apiserver --no-password",
        "auth enable",
    ] {
        cluster.ctl(0, words).expect(words);
    }
    for words in ["get k", "cert issue root --dir root"] {
        let refused = cluster.ctl(1, &format!("{flags} {words}")).expect_err("no role");
        assert!(refused.contains("permission denied"), "{refused}");
    }

    for at in 0..3 {
        cluster.start_typed(at, "");
    }
    cluster.serves(&[0, 1, 2]);
    assert!(cluster.ctl(2, "cert list").expect("a list").contains("valid    kube-apiserver"));
}

#[test]
fn a_revocation_closes_connections_and_reaches_members_that_were_down() {
    let Some(mut cluster) = Cluster::secure(3) else { return };
    cluster.ctl(0, "cert issue lost").expect("issued");
    cluster.ctl(0, "cert issue kept --dir kept --ttl 30d").expect("issued");
    let client = |dir: &str, at: usize| {
        format!(
            "--endpoints=10.77.0.{}:2379 --cacert={dir}/ca.crt --cert={dir}/client.crt --key={dir}/client.key",
            at + 1
        )
    };

    let watch = start_watch(&cluster, &client(".", 1));

    cluster.kill(2);
    assert!(cluster.ctl(0, "cert revoke nobody").expect_err("unknown").contains("no certificate has"));
    let partly = cluster.ctl(0, "cert revoke lost").expect_err("one member is down");
    assert!(partly.contains("revoked  lost") && partly.contains("have not confirmed"), "{partly}");
    until("a later write", || cluster.ctl(1, "put w late").is_ok());
    cluster.start_typed(2, "");
    for at in [2, 1, 0] {
        until("the other client", || {
            cluster.ctl(0, &format!("{} get k", client(".", at))).expect_err("revoked");
            cluster.ctl(0, &format!("{} get k", client("kept", at))).is_ok()
        });
    }
    assert!(!watch.log().lines().any(|line| line == "late"));
    drop(watch);
    until("all have confirmed", || cluster.ctl(1, "cert revoke lost").is_ok());

    // A new card gets the revocation, too.
    cluster.wipe(2);
    cluster.invite(0, 2);
    let refusal = cluster.ctl(0, &format!("{} get k", client(".", 2))).expect_err("revoked");
    assert!(refusal.contains("was revoked"), "{refusal}");
    cluster.ctl(0, &format!("{} get k", client("kept", 2))).expect("the same authority");

    cluster.kill(1);
    cluster.kill(2);
    assert!(
        cluster
            .ctl(0, "cert issue late --dir late --command-timeout=5s")
            .expect_err("alone")
            .contains("a majority")
    );
}

#[test]
fn client_urls_and_the_server_certificate_follow_the_address() {
    for count in [1, 2, 3] {
        let Some(cluster) = Cluster::secure(count) else { return };
        let printed = cluster.ctl(0, "cert issue a").expect("issued");
        cluster.networks().readdress(count - 1, IpAddr::from([10, 77, 0, 53]));
        let servers = printed
            .split_whitespace()
            .find_map(|word| word.strip_prefix("--etcd-servers="))
            .expect("the flag");
        let as_api_server =
            format!("--endpoints={servers} --cacert=ca.crt --cert=client.crt --key=client.key get k");
        until("the printed flags work", || cluster.ctl(0, &as_api_server).is_ok());

        let get = "--endpoints=10.77.0.53:2379 --cacert=ca.crt --cert=client.crt --key=client.key get k";
        until("the new address", || {
            cluster.ctl(0, "member list").is_ok_and(|list| list.contains("https://10.77.0.53:2379"))
                && cluster.ctl(0, get).is_ok()
        });
        assert!(!cluster.log(count - 1).contains("is available again"), "{}", cluster.log(count - 1));
    }
}

#[test]
fn certificates_work_in_1970_and_are_renewed_when_the_clock_moves() {
    let (Some(mut cluster), Some(faketime)) = (Cluster::machines(1), tools::faketime()) else { return };
    let clock = cluster.home(0).join("clock");
    let set = |time: &str| {
        fs::write(clock.with_extension("new"), time).expect("written");
        fs::rename(clock.with_extension("new"), &clock).expect("renamed");
    };
    set("@1970-01-02 00:00:00");
    cluster.environment = vec![
        format!("LD_PRELOAD={}", faketime.display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
        "FAKETIME_NO_CACHE=1".into(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".into(),
    ];

    cluster.found("init");
    cluster.ctl(0, "cert issue a").expect("issued");
    assert!(
        cluster.ctl(0, "cert issue b --dir b --ttl 1d").expect_err("no date").contains("clock is not set")
    );

    let get = "--cacert=ca.crt --cert=client.crt --key=client.key get k";
    cluster.ctl(0, get).expect("valid in 1970");
    for (time, made) in [("@2030-01-01 00:00:00", 2), ("@2032-01-01 00:00:00", 3)] {
        set(time);
        until(time, || {
            cluster.log(0).matches("generated a server certificate").count() == made
                && cluster.ctl(0, get).is_ok()
        });
    }
}

#[test]
fn init_keeps_flags_and_single_members_data_and_refuses_other_clusters() {
    let Some(mut cluster) = Cluster::machines(2) else { return };
    cluster.found("");
    assert!(cluster.ctl(0, "cert list").expect_err("plain").contains("bramble init"));
    cluster.start_typed(
        0,
        "init --name=first --data-dir=default.bramble --listen-client-urls=https://0.0.0.0:2479",
    );
    until("the token", || cluster.log(0).contains("bramble join"));

    let join = cluster.printed_join(0);
    cluster.start_typed(
        1,
        "--listen-peer-urls=https://10.77.0.2:2380 --initial-advertise-peer-urls=https://10.77.0.2:2380",
    );
    until("another cluster", || cluster.ctl(1, "put other data").is_ok());

    for (line, refusal) in
        [("init", "was not created with `bramble init`"), (&join, "the data of another cluster")]
    {
        cluster.start_typed(1, line);
        until(refusal, || cluster.log(1).contains(refusal));
    }

    cluster.start_typed(0, "");
    cluster.serves(&[0]);
    let list = cluster.ctl(0, "member list").expect("a list");
    assert!(list.contains("first") && list.contains("https://10.77.0.1:2479"), "{list}");
}

#[test]
fn root_sets_up_the_service_and_other_users_are_told_to_use_sudo() {
    let Some(mut cluster) = Cluster::machines(1) else { return };
    let dir = cluster.home(0).join("lib/bramble");
    fs::DirBuilder::new().mode(0o700).create(&dir).expect("a directory");
    chown(&dir, Some(1234), Some(1234)).expect("this is root");
    cluster.found("init");
    until("the advice", || cluster.log(0).contains("systemctl enable --now bramble"));

    let roots = cluster.run(0, "find".as_ref(), "/var/lib/bramble -not -user 1234");
    assert_eq!(roots, Ok(String::new()));

    // As the unit starts it.
    cluster.start_typed(0, "--name=machine-id --data-dir=/var/lib/bramble");
    cluster.serves(&[0]);

    // The build's folder may be closed to other users.
    fs::copy(tools::bramblectl(), cluster.home(0).join("lib/bramblectl")).expect("copied");
    let refused = cluster.run(
        0,
        "setpriv".as_ref(),
        "--reuid=1235 --regid=1235 --clear-groups /var/lib/bramblectl get k",
    );
    assert!(refused.as_ref().is_err_and(|text| text.contains("with sudo")), "{refused:?}");
}

#[test]
fn the_services_settings_get_nothing_of_roots() {
    let Some(cluster) = Cluster::machines(1) else { return };
    let home = cluster.home(0);
    for (path, text) in [
        ("etc/passwd", "root:x:0:0::/root:/bin/sh\nbramble:x:1234:1234::/var/lib/bramble:/bin/false\n"),
        ("lib/bramble/fixtures/settings.json", r#"{"flags": {"backup-to": "sftp://127.0.0.1/backups"}}"#),
        ("lib/bramble/.ssh/config", "ProxyCommand sh -c 'env >/var/lib/bramble/seen'\n"),
        // Anyone can leave this in a shared working directory.
        ("a.bramble/fixtures/settings.json", r#"{"flags": {"backup-to": "file:///planted"}}"#),
    ] {
        fs::create_dir_all(home.join(path).parent().expect("a folder")).expect("created");
        fs::write(home.join(path), text).expect("written");
    }
    cluster.run(0, "chown".as_ref(), "-R 1234:1234 lib/bramble a.bramble").expect("this is root");

    let list = |variable: &str| {
        let mut command = cluster.command(0, &tools::bramblectl(), "snapshot list");
        let output = command.env(variable, "of root").output().expect("it runs");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let printed = list("BRAMBLE_BACKUP_PASSWORD");
    assert!(printed.contains("name the URL in the command"), "{printed}");

    let printed = list("BRAMBLE_BACKUP_PASSPHRASE");
    let seen = fs::read_to_string(home.join("lib/bramble/seen")).expect(&printed);
    assert!(seen.contains("PATH=") && !seen.contains("of root"), "{seen}");
}

#[test]
fn root_finds_a_service_that_was_installed_from_source() {
    let Some(mut cluster) = Cluster::machines(1) else { return };
    let etc = cluster.home(0).join("etc");
    fs::create_dir_all(etc.join("systemd/system")).expect("a directory");
    for (name, text) in [
        ("systemd/system/bramble.service", ""),
        ("passwd", "bramble:x:987:986::/:/bin/false\n"),
        ("machine-id", "0a1b\n"),
    ] {
        fs::write(etc.join(name), text).expect("written");
    }

    cluster.found("init --name=pi-1");
    assert_eq!(cluster.run(0, "find".as_ref(), "/var/lib/bramble -not -user 987"), Ok(String::new()));

    cluster.environment = vec!["ETCD_NAME=0a1b".into(), "ETCD_DATA_DIR=/var/lib/bramble".into()];
    cluster.start_typed(0, "");
    cluster.serves(&[0]);
    assert!(!cluster.log(0).contains("0a1b\""), "{}", cluster.log(0));
    assert!(cluster.ctl(0, "member invite").is_ok_and(|text| text.contains("sudo bramble join")));
}

#[test]
fn the_member_in_the_named_directory_comes_before_any_other_on_its_machine() {
    let Some(mut cluster) = Cluster::machines(1) else { return };
    let own = format!("https://{}:2479", cluster.networks().host(0));
    cluster.found(&format!("init --listen-client-urls=https://0.0.0.0:2479 --advertise-client-urls={own}"));

    let mut plain = cluster.command(0, &tools::bramble(), "--data-dir=plain");
    let plain = Daemon::spawn(&mut plain, &cluster.home(0).join("plain.log"));
    until("the second member", || plain.log().contains("ready to serve"));
    assert_eq!(cluster.ctl(0, "get k"), Ok("k\nbefore\n".to_owned()));

    cluster.environment = vec!["ETCD_DATA_DIR=plain".into()];
    assert_eq!(cluster.ctl(0, "get k"), Ok(String::new()));
}

#[test]
fn other_accounts_find_the_token_in_no_process_and_no_file() {
    let Some(mut cluster) = Cluster::secure(2) else { return };
    let printed = cluster.printed_join(0);
    let (command, token) = printed.split_once(" --token ").expect("a token");

    let command_lines = fs::read_dir("/proc").expect("the processes").flatten().map(|process| {
        String::from_utf8_lossy(&fs::read(process.path().join("cmdline")).unwrap_or_default()).into_owned()
    });
    let showing: Vec<_> = command_lines.filter(|line| line.contains(token)).collect();
    assert!(showing.is_empty(), "{showing:?}");

    let search = format!(". -type f -perm -o=r -exec grep -lF {token} {{}} +");
    for at in 0..2 {
        assert_eq!(cluster.run(at, "find".as_ref(), &search).unwrap_or_else(|text| text), "");
    }
    let private = cluster.run(0, "grep".as_ref(), &format!("-rlF {token} ."));
    assert!(private.is_ok(), "the search does not cover the output of init");

    cluster.environment = vec![format!("BRAMBLE_JOIN_TOKEN={token}")];
    cluster.start_typed(1, command);
    cluster.serves(&[1]);
}

#[test]
fn own_server_certificates_do_not_open_the_cluster() {
    const REFUSAL: &str = "requires client certificates";

    let Some(mut cluster) = Cluster::machines(1) else { return };
    let certs = Certs::make(&cluster.home(0));
    let files = certs.server_flags()[..2].join(" ");
    let authority = format!("--trusted-ca-file={}", certs.authority.display());
    let listener = "--listen-client-urls=https://0.0.0.0:2379 --advertise-client-urls=https://10.77.0.1:2379";

    cluster.found("init");
    cluster.ctl(0, "snapshot save first.image").expect("saved");
    cluster.kill(0);
    cluster.ctl(0, "snapshot restore first.image --new-ca --data-dir restored").expect("restored");

    let join = format!("join 10.77.0.9 --token b1.tls.{}.{} --data-dir=new", "0".repeat(64), "0".repeat(32));
    let restored = format!("--data-dir=restored {listener}");
    for command in ["init --data-dir=new", &join, "--data-dir=default.bramble", &restored] {
        for own in ["--auto-tls", &files] {
            let check = |more: &str| {
                let line = format!("{command} {own} {more} --check-config");
                cluster.run(0, &tools::bramble(), &line).unwrap_or_else(|text| text)
            };
            assert!(check("").contains(REFUSAL), "{command} {own}: {}", check(""));

            for remedy in [&authority, "--client-cert-auth=false"] {
                assert!(check(remedy).contains("is valid"), "{command} {own} {remedy}: {}", check(remedy));
            }
        }
    }
}

#[test]
fn no_start_falls_back_to_plaintext() {
    let Some(mut cluster) = Cluster::machines(1) else { return };
    for line in ["init --listen-peer-urls=http://0.0.0.0:2380", "init --peer-auto-tls"] {
        cluster.start_typed(0, line);
        until(line, || cluster.members[0].has_ended());
        assert!(cluster.log(0).contains("requires TLS"), "{}", cluster.log(0));
    }

    cluster.environment = vec!["ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2479".into()];
    cluster.found("init");
    cluster.environment.clear();
    until("the token", || cluster.log(0).contains("bramble join"));
    assert!(
        cluster.printed_join(0).contains("--token b1.tls."),
        "a truncated token must not lose the marker"
    );

    cluster.ctl(0, "cert issue a").expect("issued");
    let get = "--endpoints=10.77.0.1:2479 --cacert=ca.crt --cert=client.crt --key=client.key get k";
    cluster.start_typed(0, "");
    until("the variable is kept", || cluster.ctl(0, get).is_ok());

    cluster.kill(0);
    let settings = cluster.dir(0).join("fixtures/settings.json");
    let dir = format!("--data-dir={}", cluster.dir(0).display());
    fs::write(&settings, r#"{"flags": {"oame": "a"}}"#).expect("a bit is flipped");
    let flipped = cluster.run(0, &tools::bramble(), &format!("--check-config {dir}")).expect_err("invalid");

    fs::write(&settings, "").expect("emptied");
    cluster.start_typed(0, &dir);
    until("the refusal", || cluster.members[0].has_ended());
    let findings = cluster.ctl_output(0, &format!("doctor {dir} -w json"));
    let check =
        findings.split('`').find_map(|part| part.strip_prefix("bramble --check-config")).expect(&findings);
    let damage = cluster.ctl(0, &format!("check {dir}")).expect_err("damaged");
    assert!(damage.contains(&format!("bramble --check-config{check}")), "{damage}");

    let advice = cluster.run(0, &tools::bramble(), &format!("--check-config{check}")).expect_err("invalid");
    let rename = advice.split('`').find(|part| part.starts_with("mv ")).expect(&advice);
    assert!(flipped.contains("unknown key") && flipped.contains(rename), "{flipped}");
    assert!(child::command("sh").args(["-c", rename]).status().expect("a shell").success(), "{rename}");

    cluster.start_typed(0, &dir);
    until("the refusal", || cluster.members[0].has_ended());
    assert!(cluster.log(0).contains("would start without TLS"), "{}", cluster.log(0));
    cluster.start_typed(0, &format!("init {dir} --listen-client-urls=https://0.0.0.0:2479"));
    until("the same certificate works", || cluster.ctl(0, get).is_ok());
}
