//! Members that know each other by name, while DNS is slow, stale, partly wrong or down.
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::MemberListRequest;
use bramble_tests::isolated::{blackhole, configure, isolated};
use bramble_tests::name_server::NameServer;
use bramble_tests::process::Server;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::put;

/// A cluster of the members `n1.test` and `n2.test`. It serves only while they reach each other.
struct Pair {
    dns: NameServer,
    dirs: TempDir,
}

impl Pair {
    fn new(delay: Duration) -> Pair {
        let dns = NameServer::start(delay);
        dns.set("n1.test", &["127.0.0.1"]);
        dns.set("n2.test", &["127.0.0.2"]);
        Pair { dns, dirs: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Starts member `number` at 127.0.0.`host`.
    fn spawn(&self, number: u8, host: u8) -> Server {
        self.dns
            .setup(&tools::bramble())
            .data_dir(&self.dirs.path().join(number.to_string()))
            .arg(format!("--name=n{number}"))
            .arg(format!("--listen-peer-urls=http://127.0.0.{host}:2380"))
            .arg(format!("--initial-advertise-peer-urls=http://n{number}.test:2380"))
            .arg("--initial-cluster=n1=http://n1.test:2380,n2=http://n2.test:2380")
            .spawn()
    }
}

pub(super) async fn all_serve(members: &[Server]) {
    let begun = Instant::now();
    for member in members {
        let write = async || Wire::connect_later(&member.url).kv().put(put("k", "v")).await;
        while !matches!(timeout(Duration::from_secs(2), write()).await, Ok(Ok(_))) {
            assert!(begun.elapsed() < Duration::from_secs(30), "{} takes no write", member.url);
            sleep(Duration::from_millis(50)).await;
        }
    }
}

#[test]
fn a_cluster_forms_while_lookups_take_three_seconds() {
    isolated(async || {
        let pair = Pair::new(Duration::from_secs(3));
        all_serve(&[pair.spawn(1, 1), pair.spawn(2, 2)]).await;
    });
}

#[test]
fn a_cluster_begins_from_srv_records_and_restarts_without_them() {
    isolated(async || {
        let pair = Pair::new(Duration::ZERO);
        let spawn = |number: u8, advertised: &str| {
            (pair.dns.setup(&tools::bramble()))
                .data_dir(&pair.dirs.path().join(number.to_string()))
                .arg(format!("--name=n{number}"))
                .arg(format!("--listen-peer-urls=http://127.0.0.{number}:2380"))
                .arg(format!("--initial-advertise-peer-urls=http://{advertised}:2380"))
                .arg("--initial-cluster=")
                .arg("--discovery-srv=test")
                .spawn()
        };
        let mut lost = spawn(1, "n1.test");
        assert_eq!(lost.wait_exit(Duration::from_secs(30)).and_then(|status| status.code()), Some(1));
        assert!(lost.log().contains("nor _etcd-server._tcp.test has SRV records"), "{}", lost.log());

        for host in ["n1.test", "n2.test"] {
            pair.dns.add_service("_etcd-server._tcp.test", host, 2380);
        }
        for _with_and_without_records in 0..2 {
            let members = [spawn(1, "n1.test"), spawn(2, "127.0.0.2")];
            all_serve(&members).await;
            let mut cluster = Wire::connect(&members[1].url).await.cluster();
            let list = cluster.member_list(MemberListRequest::default()).await.expect("a list");
            assert_eq!(list.into_inner().members.len(), 2);
            pair.dns.clear();
            pair.dns.set("n1.test", &["127.0.0.1"]);
            pair.dns.set("n2.test", &["127.0.0.2"]);
        }
    });
}

#[test]
fn members_that_swap_addresses_meet_once_dns_is_right() {
    isolated(async || {
        let pair = Pair::new(Duration::ZERO);
        all_serve(&[pair.spawn(1, 1), pair.spawn(2, 2)]).await;
        let swapped = [pair.spawn(1, 2), pair.spawn(2, 1)];
        // Long enough for an election, in which each member reaches itself.
        sleep(Duration::from_secs(4)).await;
        pair.dns.set("n1.test", &["127.0.0.2"]);
        pair.dns.set("n2.test", &["127.0.0.1"]);
        all_serve(&swapped).await;
    });
}

#[test]
fn a_member_is_reached_at_its_new_address_before_dns_has_it() {
    isolated(async || {
        configure("ip addr add 2001:db8::100/64 dev switch nodad");
        blackhole("2001:db8::1");
        let pair = Pair::new(Duration::ZERO);
        let mut members = vec![pair.spawn(1, 1), pair.spawn(2, 2)];
        all_serve(&members).await;

        // The cached address refuses connections, drops them, belongs to the other member, or does not exist.
        let cached = [Some("127.0.0.2"), Some("2001:db8::1"), Some("127.0.0.1"), None];
        for (host, cached) in (10..).zip(cached) {
            members.pop();
            pair.dns.clear();
            pair.dns.set("n1.test", &["127.0.0.1"]);
            if let Some(cached) = cached {
                pair.dns.set("n2.test", &[cached]);
            }
            members.push(pair.spawn(2, host));
            all_serve(&members).await;
        }
    });
}

#[test]
fn a_name_may_also_have_the_address_of_another_member() {
    isolated(async || {
        let pair = Pair::new(Duration::ZERO);
        for name in ["n1.test", "n2.test"] {
            pair.dns.set(name, &["127.0.0.1", "127.0.0.2"]);
        }
        all_serve(&[pair.spawn(1, 1), pair.spawn(2, 2)]).await;
    });
}

#[test]
fn a_dead_ipv6_address_does_not_hide_a_working_ipv4_address() {
    isolated(async || {
        configure("ip addr add 2001:db8::100/64 dev switch nodad");
        blackhole("2001:db8::1");
        let pair = Pair::new(Duration::ZERO);
        pair.dns.set("n1.test", &["2001:db8::1", "127.0.0.1"]);
        pair.dns.set("n2.test", &["2001:db8::1", "127.0.0.2"]);
        all_serve(&[pair.spawn(1, 1), pair.spawn(2, 2)]).await;
    });
}

#[test]
fn the_last_known_address_is_used_while_dns_fails() {
    isolated(async || {
        let pair = Pair::new(Duration::ZERO);
        let mut members = vec![pair.spawn(1, 1), pair.spawn(2, 2)];
        all_serve(&members).await;
        members.pop();
        pair.dns.clear();
        pair.dns.set("n1.test", &["127.0.0.1"]);
        sleep(Duration::from_secs(1)).await;
        members.push(pair.spawn(2, 2));
        all_serve(&members).await;
    });
}
