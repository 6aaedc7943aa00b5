//! The later days of a cluster from `bramble init`: roles, renewals, rotations of the CAs, and their backups.
use std::fs;
use std::os::unix::fs::{MetadataExt, chown, lchown, symlink};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bramble_proto::etcdserverpb::PutRequest;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;
use tonic::transport::{Certificate, Identity};

use crate::secure::start_watch;

/// Returns the flags of the client whose files are in `dir`. curl and `bramblectl` spell them alike.
fn files(dir: &str) -> String {
    format!("--cacert {dir}/ca.crt --cert {dir}/client.crt --key {dir}/client.key")
}

/// Runs a command on the first machine, as the client in `dir`.
fn ctl_as(cluster: &Cluster, dir: &str, member: usize, words: &str) -> Result<String, String> {
    cluster.ctl(0, &format!("--endpoints={}:2379 {} {words}", cluster.networks().host(member), files(dir)))
}

fn curl(cluster: &Cluster, words: &str) -> Result<String, String> {
    cluster.run(0, Path::new("curl"), &format!("-sS --fail-with-body --noproxy * -m 9 {words}"))
}

#[track_caller]
fn assert_refused(result: Result<String, String>, cause: &str) {
    assert!(result.as_ref().is_err_and(|text| text.contains(cause)), "{cause}: {result:?}");
}

/// Copies a member's credentials to the first machine: `card` for the client port, and `peer` for the peer port.
fn copy_card(cluster: &Cluster, member: usize) {
    for (from, to) in [
        ("pki/ca.crt", "card/ca.crt"),
        ("pki/admin.pem", "card/client.crt"),
        ("pki/admin.pem", "card/client.key"),
        ("cluster/authority.pem", "peer/ca.crt"),
        ("cluster/cert.pem", "peer/client.crt"),
        ("cluster/key.pem", "peer/client.key"),
    ] {
        let to = cluster.home(0).join(to);
        fs::create_dir_all(to.parent().expect("a folder")).expect("created");
        fs::copy(cluster.dir(member).join("fixtures").join(from), to).expect("copied");
    }
}

/// Returns the ports of a member that accept the copied card. A thief does not verify the server.
fn ports_open_to_card(cluster: &Cluster, member: usize) -> Vec<u16> {
    let host = cluster.networks().host(member);
    let accepts = |(dir, port): &(&str, u16)| {
        curl(cluster, &format!("-k {} https://{host}:{port}/version", files(dir))).is_ok()
    };
    [("card", 2379), ("peer", 2380)].into_iter().filter(accepts).map(|(_, port)| port).collect()
}

#[test]
fn roles_limit_rpcs_and_routes() {
    let (Some(cluster), Some(_)) = (Cluster::secure(1), tools::curl()) else { return };
    // The name must not matter.
    cluster.ctl(0, "cert issue root --role data --dir data").expect("issued");
    cluster.ctl(0, "cert issue prometheus --role metrics --dir metrics").expect("issued");
    chown(cluster.home(0).join("data/client.key"), Some(1234), None).expect("this is root");
    cluster.ctl(0, "cert renew data").expect("renewed");
    assert_eq!(cluster.home(0).join("data/client.key").metadata().expect("a key").uid(), 1234);

    for words in ["put a b", "get a", "lease grant 9", "compaction 2"] {
        ctl_as(&cluster, "data", 0, words).expect(words);
        assert_refused(ctl_as(&cluster, "metrics", 0, words), "has the role metrics");
    }
    for words in [
        "member remove 1",
        "member invite",
        "user add a:b",
        "snapshot save f",
        "snapshot save f --format etcd",
        "cert issue b",
        "cert rotate-ca",
    ] {
        assert_refused(ctl_as(&cluster, "data", 0, words), "has the role data");
    }

    let fetch = |dir, path| curl(&cluster, &format!("{} https://10.77.0.1:2379{path}", files(dir)));
    fetch("data", r#"/v3/kv/range -d {"key":"YQ=="}"#).expect("the gateway");
    assert_refused(fetch("data", "/v3/maintenance/snapshot -d {}"), "has the role data");
    for path in ["/v3/kv/range -d {}", "/v3beta/watch -H Upgrade:websocket", "/debug/vars"] {
        assert_refused(fetch("metrics", path), "has the role metrics");
    }
    ctl_as(&cluster, "metrics", 0, "status").expect("the status");

    assert_refused(
        cluster.ctl(0, "member add b --learner --peer-urls=http://10.77.0.9:2380"),
        "needs https://",
    );
    assert_refused(cluster.ctl(0, "member update b0 --peer-urls=http://10.77.0.1:2380"), "needs https://");

    for words in ["user add root --no-password", "auth enable"] {
        cluster.ctl(0, words).expect(words);
    }
    for path in ["/", "/status.json", "/metrics", "/health", "/livez/serializable_read"] {
        fetch("metrics", path).expect(path);
    }
}

#[test]
fn a_used_token_gives_no_keys_to_a_machine_with_the_same_peer_url() {
    let Some(mut cluster) = Cluster::machines(3) else { return };
    cluster.found("init");
    let join = cluster.invitation(0);
    cluster.start_typed(1, &join);
    cluster.serves(&[1]);

    cluster.start_typed(2, &format!("{join} --initial-advertise-peer-urls=https://10.77.0.2:2380"));
    until("the refusal", || cluster.log(2).contains("this invitation was used"));
    let authority = |at: usize| fs::read(cluster.dir(at).join("fixtures/cluster/authority.pem")).ok();
    assert!(authority(0) == authority(1) && authority(0) != authority(2));
}

#[test]
fn only_a_clients_own_unrevoked_certificate_is_renewed() {
    let Some(cluster) = Cluster::secure(1) else { return };
    let home = cluster.home(0);
    for (name, role) in [("app", "data"), ("old", "data"), ("boss", "admin")] {
        cluster.ctl(0, &format!("cert issue {name} --role {role} --dir {name}")).expect("issued");
    }

    cluster.ctl(0, "cert revoke old").expect("revoked");
    for flags in ["", "--role data"] {
        assert_refused(cluster.ctl(0, &format!("cert renew old {flags}")), "it is revoked");
    }

    // The client's account can write its directory, and read the other certificates.
    chown(home.join("app"), Some(1234), None).expect("this is root");
    assert!(cluster.ctl(0, "cert renew app").expect("renewed").contains("Its role is data"));
    let own = fs::read(home.join("app/client.crt")).expect("a certificate");
    fs::copy(home.join("boss/client.crt"), home.join("app/client.crt")).expect("copied");
    assert_refused(cluster.ctl(0, "cert renew app"), "cannot verify it");

    fs::write(home.join("app/client.crt"), own).expect("written");
    for words in ["cert rotate-ca", "cert rotate-ca --finish"] {
        cluster.ctl(0, words).expect(words);
    }
    assert_refused(cluster.ctl(0, "cert renew old"), "it is revoked");
    assert_refused(cluster.ctl(0, "cert renew app"), "cert renew app --dir app --role ROLE");
    cluster.ctl(0, "cert renew app --dir app --role data").expect("renewed");
    ctl_as(&cluster, "app", 0, "get k").expect("trusted again");

    fs::write(home.join("of-root"), "unchanged").expect("written");
    fs::remove_file(home.join("app/ca.crt")).expect("removed");
    symlink("../of-root", home.join("app/ca.crt")).expect("a link");
    lchown(home.join("app/ca.crt"), Some(1234), None).expect("this is root");
    assert_refused(cluster.ctl(0, "cert renew app --dir app --role data"), "cannot write");
    assert_eq!(fs::read_to_string(home.join("of-root")).expect("a file"), "unchanged");
}

#[test]
fn a_rotation_does_not_count_the_command_that_asks_for_it() {
    for listener in ["0.0.0.0", "10.77.0.1"] {
        let Some(mut cluster) = Cluster::machines(1) else { return };
        cluster.found(&format!("init --listen-client-urls=https://{listener}:2379"));
        cluster.ctl(0, "cert issue laptop --role admin --dir laptop").expect("issued");
        let _watch = start_watch(&cluster, &format!("--endpoints=10.77.0.1:2379 {}", files("laptop")));

        // The member renews the certificate of its own `bramblectl`, and no other on its machine.
        let begun = cluster.ctl(0, "cert rotate-ca").expect("begun");
        assert!(begun.contains("laptop: connected from") && !begun.contains("root:"), "{listener}: {begun}");
    }
}

#[test]
fn a_rotation_locks_out_a_removed_card() {
    let (Some(mut cluster), Some(_)) = (Cluster::secure(3), tools::curl()) else { return };
    for name in ["app", "forgotten"] {
        cluster.ctl(0, &format!("cert issue {name} --role data --dir {name}")).expect("issued");
    }
    copy_card(&cluster, 2);
    assert!(cluster.ctl(0, "member remove b2").expect("removed").contains("cert rotate-ca"));
    assert_eq!(ports_open_to_card(&cluster, 1), [2379, 2380]);
    assert_refused(cluster.ctl(0, "cert rotate-ca --finish"), "without --finish first");

    let watch = start_watch(&cluster, &format!("--endpoints=10.77.0.2:2379 {}", files("card")));

    assert!(cluster.ctl(0, "cert rotate-ca").expect("begun").contains("app: not renewed"));
    until("the peer port is closed", || ports_open_to_card(&cluster, 1) == [2379]);
    for words in
        ["member invite", "cert issue root --dir again", "member add x --peer-urls=https://10.77.0.3:2380"]
    {
        assert_refused(ctl_as(&cluster, "card", 1, words), "is being replaced");
    }
    cluster.ctl(0, "cert renew --dir app").expect("renewed");
    for dir in ["app", "forgotten"] {
        ctl_as(&cluster, dir, 1, "get k").expect("both CAs are trusted");
    }

    assert_refused(cluster.ctl(0, "cert rotate-ca --finish"), "add `--yes`");
    let finished = cluster.ctl(0, "cert rotate-ca --finish --yes").expect("finished");
    assert!(
        finished.contains("forgotten: not renewed")
            && finished.contains("root: connected from 10.77.0.1")
            && !finished.contains("app:"),
        "{finished}"
    );

    for member in 0..2 {
        ctl_as(&cluster, "app", member, "put w late").expect("the new CA");
        assert_eq!(ports_open_to_card(&cluster, member), [0; 0]);
    }

    assert!(cluster.ctl(1, "cert list").expect("a list").contains("revoked  forgotten"));
    cluster.ctl(0, "cert renew --dir forgotten").expect("renewed");
    ctl_as(&cluster, "forgotten", 1, "get k").expect("back");
    assert!(!watch.log().lines().any(|line| line == "late"));
    drop(watch);

    cluster.start_typed(2, "");
    until("the advice", || cluster.log(2).contains("needs an invitation"));
    assert!(!cluster.dir(2).join("fixtures/pki/rotation.json").exists());
}

/// Members replace their connections at each stage. A write that a follower was forwarding must not get lost.
#[test]
fn a_rotation_fails_no_write() {
    const WRITERS: usize = 9;
    /// Longer than the old connections live.
    const WRITES_GO_ON: Duration = Duration::from_secs(5);

    let Some(cluster) = Cluster::secure(3) else { return };
    cluster.ctl(0, "cert issue app --role data --dir app").expect("issued");
    let file = |name: &str| fs::read(cluster.home(0).join("app").join(name)).expect("a file");
    let authority = Certificate::from_pem(file("ca.crt"));
    let identity = Identity::from_pem(file("client.crt"), file("client.key"));

    cluster.networks().enter();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let url = format!("https://{}:2379", cluster.networks().host(writer % 3));
        let wire = runtime.block_on(Wire::connect_with_identity(&url, authority.clone(), identity.clone()));
        let stop = stop.clone();
        writers.push(runtime.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let put = PutRequest { key: "k".into(), value: vec![0; 1000].into(), ..Default::default() };
                wire.kv().put(put).await.expect("no write fails");
            }
        }));
    }

    cluster.ctl(0, "cert rotate-ca").expect("begun");
    std::thread::sleep(WRITES_GO_ON);
    stop.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| runtime.block_on(writer).expect("all writes succeed"));
}

#[test]
fn a_member_that_is_down_catches_up_or_asks_for_an_invitation() {
    let Some(mut cluster) = Cluster::secure(3) else { return };
    cluster.kill(2);
    cluster.serves(&[0, 1]);
    assert!(cluster.ctl(0, "cert rotate-ca").expect("begun").contains("  b2: "));
    cluster.start_typed(2, "");
    cluster.serves(&[2]);
    until("it has the keys", || cluster.ctl(1, "cert rotate-ca").is_ok_and(|text| !text.contains("b2")));
    until("all confirm", || cluster.ctl(1, "cert rotate-ca --finish").is_ok());

    cluster.kill(2);
    cluster.serves(&[0, 1]);
    cluster.ctl(0, "cert rotate-ca").expect("begun");
    assert_refused(cluster.ctl(0, "cert rotate-ca --finish"), "have not confirmed");
    cluster.start_typed(2, "");
    until("the advice", || cluster.log(2).contains("needs an invitation"));
    cluster.invite(0, 2);

    cluster.ctl(0, "cert issue app --dir app").expect("issued");
    ctl_as(&cluster, "app", 2, "get k").expect("the same CA");
}

#[test]
fn a_rotation_survives_kills() {
    let (Some(mut cluster), Some(_)) = (Cluster::secure(3), tools::curl()) else { return };
    let mut rng = Rng::from_seed(Rng::first_seed());
    cluster.ctl(0, "cert issue app --dir app").expect("issued");

    for round in 0..Rng::number("BRAMBLE_KILLS").unwrap_or(3) as usize {
        copy_card(&cluster, 0);
        for words in ["cert rotate-ca", "cert rotate-ca --finish"] {
            let file = cluster.dir(round % 3).join("fixtures/pki/rotation.json");
            let before = fs::read(&file).ok();
            let mut command =
                cluster.command(round % 3, &tools::bramblectl(), words).spawn().expect("it runs");
            while fs::read(&file).ok() == before && command.try_wait().expect("our own child").is_none() {
                std::thread::sleep(Duration::from_micros(200));
            }
            std::thread::sleep(Duration::from_millis(rng.below(1 << (round % 3 * 3)) as u64));
            (0..3).for_each(|member| cluster.kill((round + member) % 3));
            command.wait().expect("our own child");

            (0..3).for_each(|member| cluster.start_typed(member, ""));
            cluster.serves(&[0, 1, 2]);
            until(words, || {
                cluster.ctl((round + 1) % 3, words).is_ok_and(|text| !text.contains("These members"))
            });
            ctl_as(&cluster, "app", 2, "get k").expect("the client is served throughout");
            cluster.ctl(0, "cert renew app").expect("renewed");
        }
        (0..3).for_each(|member| assert_eq!(ports_open_to_card(&cluster, member), [0; 0]));
    }
}

#[test]
fn the_cas_of_version_0_1_0_are_rotated_once_all_members_are_upgraded() {
    let Some((released, etcdctl)) = Release::THIRD.server().zip(tools::etcdctl_newest()) else { return };
    let Some(mut cluster) = Cluster::secure_with(released, 2) else { return };
    cluster.ctl(0, "cert issue app --dir app").expect("issued");

    (0..2).for_each(|at| cluster.kill(at));
    cluster.set_setup(&Setup::bramble());
    (0..2).for_each(|at| cluster.start_typed(at, ""));
    cluster.serves(&[0, 1]);
    for words in ["cert rotate-ca", "cert renew app", "cert rotate-ca --finish"] {
        cluster.ctl(0, words).expect(words);
        let save = format!("--endpoints=10.77.0.2:2379 {} snapshot save copy", files("app"));
        cluster.run(0, &etcdctl, &save).expect("the certificate keeps its rights");
    }
    cluster.serves(&[0, 1]);
}

#[test]
fn an_encrypted_backup_brings_back_the_newest_cas_and_revocations() {
    let (Some(mut cluster), Some(_)) = (Cluster::machines(1), tools::curl()) else { return };
    let url = format!("file://{}", cluster.home(0).join("nas").display());
    fs::create_dir(cluster.home(0).join("nas")).expect("created");
    let stored = |cluster: &Cluster| {
        cluster.run(0, Path::new("find"), "nas -type f -not -name *.unverified").expect("a list")
    };

    cluster.found("init");
    cluster.start_typed(0, &format!("--backup-schedule=@daily --backup-to={url}"));
    until("a backup", || cluster.log(0).contains("a backup was sent"));
    assert!(!stored(&cluster).contains("credentials"), "it is not encrypted");

    cluster.environment = vec!["BRAMBLE_BACKUP_PASSPHRASE=secret".into()];
    cluster.start_typed(
        0,
        &format!("--backup-schedule=@daily --backup-to={url} --backup-encrypt-to=passphrase"),
    );
    until("an encrypted backup", || cluster.log(0).contains("a backup was sent"));
    copy_card(&cluster, 0);
    for words in [
        "rotate-ca --yes",
        "rotate-ca --finish",
        "issue app --dir app",
        "issue lost --dir lost",
        "revoke lost",
    ] {
        cluster.ctl(0, &format!("cert {words}")).expect(words);
    }
    until("the upload", || stored(&cluster).contains("credentials-00001.2.00003"));
    assert_eq!(cluster.run(0, Path::new("grep"), "-rl PRIVATE nas"), Err(String::new()));

    cluster.wipe(0);
    for (flag, says, is_trusted) in [
        ("", "restored from the backup", true),
        ("--new-ca", "gets new CAs", false),
        ("", "keeps its CAs", false),
    ] {
        cluster.kill(0);
        let printed = cluster
            .ctl(0, &format!("snapshot restore {url} --data-dir default.bramble {flag}"))
            .expect("restored");
        assert!(printed.contains(says), "{printed}");

        cluster.start_typed(0, "init");
        cluster.serves(&[0]);
        assert_eq!(ctl_as(&cluster, "app", 0, "get k").is_ok(), is_trusted, "{says}");
        assert_refused(ctl_as(&cluster, "lost", 0, "get k"), "certificate");
        assert_eq!(ports_open_to_card(&cluster, 0), [0; 0]);
    }
    cluster.ctl(0, "cert renew app").expect("renewed");
    ctl_as(&cluster, "app", 0, "get k").expect("trusted again");
}

#[test]
fn tokens_work_as_pasted_and_no_message_repeats_them() {
    let Some(cluster) = Cluster::secure(1) else { return };
    let join = cluster.printed_join(0);
    let token = join.rsplit(' ').next().expect("a token");
    let secret = token.rsplit('.').next().expect("its secret");

    for pasted in
        [format!("{token}\r"), format!("\u{feff}{token} "), token.replace(secret, &format!("\n{secret}"))]
    {
        let mut check =
            cluster.command(0, &tools::bramble(), "join 10.77.0.1 --check-config --data-dir=new --token");
        let output = check.arg(pasted).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }

    let mistakes = [format!("{join}x"), format!("{join} {token}"), format!("init {token}")]
        .map(|words| cluster.run(0, &tools::bramble(), &words));
    let key = format!("AGE-SECRET-KEY-1{secret}");
    let more = [
        format!("status {token}"),
        format!("snapshot verify file:///none --identity {key}"),
        format!("snapshot verify {key}"),
    ];
    for result in mistakes.into_iter().chain(more.map(|words| cluster.ctl(0, &words))) {
        assert!(result.as_ref().is_err_and(|text| !text.contains(secret)), "{result:?}");
    }
}

#[test]
fn a_card_that_is_lost_during_an_open_rotation_is_locked_out() {
    lose_a_card_during_a_rotation(|_| {});
}

#[test]
fn finishing_that_rotation_does_not_hide_the_lost_card() {
    lose_a_card_during_a_rotation(|cluster| {
        for _again in 0..2 {
            cluster.ctl(0, "cert rotate-ca --finish").expect_err("the card keeps its access");
        }
        until("a finding", || {
            cluster.ctl_output(1, "status").contains("did not lock out every former member")
        });
    });
}

fn lose_a_card_during_a_rotation(meanwhile: impl FnOnce(&Cluster)) {
    let (Some(mut cluster), Some(_)) = (Cluster::secure(3), tools::curl()) else { return };
    let begun = cluster.ctl(0, "cert rotate-ca").expect("begun");
    assert!(!begun.contains("connected from"), "it lists itself: {begun}");
    until("a finding", || {
        format!("{:?}", cluster.ctl(1, "status")).contains("rotation of the CAs is not finished")
    });

    copy_card(&cluster, 2);
    cluster.kill(2);
    cluster.serves(&[0, 1]);
    until("it is removed", || cluster.ctl(0, "member remove b2").is_ok());
    assert!(ports_open_to_card(&cluster, 1).contains(&2379));

    meanwhile(&cluster);
    cluster.ctl(0, "cert rotate-ca").expect("begun again");
    cluster.ctl(0, "cert rotate-ca --finish").expect("finished");
    (0..2).for_each(|member| assert_eq!(ports_open_to_card(&cluster, member), [0; 0]));
}

#[test]
fn a_renewal_keeps_the_lifetime() {
    let Some(cluster) = Cluster::secure(1) else { return };
    let is_valid_in = |days: u64| {
        let check = format!("x509 -in app/client.crt -checkend {}", days * 86_400);
        cluster.run(0, Path::new("openssl"), &check).is_ok()
    };

    for words in ["issue app --dir app --ttl 30d", "renew app", "renew app"] {
        cluster.ctl(0, &format!("cert {words}")).expect(words);
        assert!(is_valid_in(29) && !is_valid_in(31), "{words}");
    }
    cluster.ctl(0, "cert renew app --ttl 90d").expect("renewed");
    assert!(is_valid_in(89));
}
