//! Flags for the members of a cluster.
use super::{invoke, parse, refuse, run, warned};

#[test]
fn initial_flags_are_only_hints_once_there_is_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = format!("--data-dir={}", dir.path().display());
    let argv = [
        data.as_str(),
        "--initial-cluster-state=existing",
        "--initial-cluster=a=http://h:1,default=http://i:1",
    ];

    for somebodys in [None, Some(".notes")] {
        if let Some(name) = somebodys {
            std::fs::write(dir.path().join(name), "").expect("written");
        }
        let joins = parse(&argv).cluster;
        assert!(joins.joining && joins.initial.len() == 2, "{somebodys:?} is no data: {joins:?}");
    }

    let mismatch = &["bramble", data.as_str(), "--initial-cluster=a=http://h:1"];
    let refusal = invoke(mismatch, &[]).expect_err("somebody's notes are no data either").to_string();
    assert!(refusal.contains("set --name, or add it to --initial-cluster"), "{refusal}");

    std::fs::write(dir.path().join("IDENTITY"), "").expect("written");
    let (_, notices) = run(&[&["bramble"], &argv[..]].concat(), &[]);
    assert!(format!("{notices:?}").contains("only used as hints"), "{notices:?}");
    assert!(!parse(&argv).initial_cluster_is_hint, "an interrupted first start may still need the list");

    let config = parse(&[&data, "--initial-cluster=a=http://h:1", "--initial-cluster-state=existing"]);
    assert!(config.initial_cluster_is_hint && !config.cluster.joining);
    assert_eq!(config.cluster.initial[0].peer_urls, ["http://h:1"]);
}

#[test]
fn two_machines_with_one_name_are_no_cluster() {
    let both = "--initial-cluster=default=http://10.0.0.1:2380,default=http://10.0.0.2:2380";
    let (text, _) = refuse(&["--initial-advertise-peer-urls=http://10.0.0.1:2380", both]);
    assert!(text.contains("both describe this member and must match"), "{text}");
}

#[test]
fn who_joins_is_told_how_clients_on_other_machines_reach_it() {
    let token = "--token=b1.-.00000000000000000000000000000001";
    let told = |flags: &[&str]| {
        let argv = [&["bramble", "join", "http://10.0.0.1:2380", token], flags].concat();
        format!("{:?}", run(&argv, &[]).1)
    };
    let own = "--initial-advertise-peer-urls=http://10.0.0.2:2380";
    assert!(told(&[own]).contains("--advertise-client-urls=https://10.0.0.2:2379"), "{}", told(&[own]));

    let clients =
        ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://10.0.0.2:2379"];
    assert_eq!(told(&[own, clients[0], clients[1]]), "[]");
    assert_eq!(
        told(&["--initial-advertise-peer-urls=http://127.0.0.1:2380"]),
        "[]",
        "all are on one machine"
    );
}

#[test]
fn who_joins_under_a_host_name_listens_on_all_addresses() {
    let token = format!("--token=b1.{}.00000000000000000000000000000001", "ab".repeat(32));
    let config =
        parse(&["join", "https://10.0.0.1:2380", &token, "--initial-advertise-peer-urls=https://pi-2:2390"]);
    assert_eq!(config.cluster.listen[0].to_string(), "https://0.0.0.0:2390");
    assert_eq!(config.advertise_peer, ["https://pi-2:2390"]);
}

#[test]
fn urls_are_compared_as_they_are_meant() {
    let config = parse(&[
        "--initial-advertise-peer-urls=HTTP://10.0.0.1:2380/",
        "--initial-cluster=default = http://10.0.0.1:2380, b=Http://10.0.0.2:2380/",
        "--listen-client-urls=HTTP://127.0.0.1:2379 , unix:///run/a/",
        "--advertise-client-urls=http://10.0.0.1:2379/",
    ]);
    assert_eq!(config.advertise_peer, ["http://10.0.0.1:2380"]);
    assert_eq!(config.cluster.initial[1].peer_urls, ["http://10.0.0.2:2380"]);
    assert_eq!(config.listen_client[1].to_string(), "unix:///run/a/");
    assert_eq!(config.advertise_client, ["http://10.0.0.1:2379"]);
}

#[test]
fn members_that_trust_anyone_say_so() {
    let listen =
        ["--listen-peer-urls=https://10.0.0.1:2380", "--initial-advertise-peer-urls=https://10.0.0.1:2380"];
    let pair = ["--peer-cert-file=/x.crt", "--peer-key-file=/x.key"];
    let cases: [(&[&str], Option<&str>); 4] = [
        (&["--peer-auto-tls"][..], Some("start one member without --peer-auto-tls and invite the others")),
        (&pair, Some("without --peer-trusted-ca-file")),
        (&[pair[0], pair[1], "--peer-trusted-ca-file=/ca.crt"], None),
        (&[], None),
    ];

    for (flags, warning) in cases {
        let (_, notices) = run(&[&["bramble"], &listen[..], flags].concat(), &[]);
        assert_eq!(
            warned(&notices, "anyone who can connect is trusted as a member"),
            warning.is_some(),
            "{flags:?}"
        );
        assert!(warning.is_none_or(|part| warned(&notices, part)), "{flags:?}: {notices:?}");
    }
}
