//! A half-dead board does not stop a cluster from `bramble init`, and failing clients are reported.
use bramble_tests::cluster::{Cluster, join_line};
use bramble_tests::wait::{retry, until};

use super::assert_lacks_quorum;

#[test]
fn a_leader_whose_large_packets_are_lost_makes_way() {
    let Some(machines) = Cluster::secure(3) else { return };
    machines.networks().drop_large_packets(0);

    let put = format!("put large {} --command-timeout=3s", "x".repeat(6000));
    assert_lacks_quorum(machines.ctl(0, &put));
    until("the others write", || machines.ctl(1, &put).is_ok());
    until("the others report it", || machines.ctl_output(1, "status").contains("tolerates no failure"));
}

#[test]
fn leadership_is_not_moved_to_a_dead_member() {
    let Some(mut machines) = Cluster::secure(3) else { return };
    let own = machines.ctl(2, "endpoint status").expect("it answers");
    let id = own.split(", ").nth(1).expect("an ID");
    machines.kill(2);

    let refusal = |at| machines.ctl(at, &format!("move-leader {id}")).expect_err("refused");
    until("the leader refuses", || [0, 1].map(refusal).concat().contains("bad leader transferee"));
}

#[test]
fn leadership_is_moved_from_any_member() {
    let Some(machines) = Cluster::secure(3) else { return };
    let own_status = |at| machines.ctl(at, "endpoint status").expect("it answers");
    let leads = |at| own_status(at).contains(", true, false,");

    let follower = (0..3).find(|at| !leads(*at)).expect("a follower");
    let status = own_status(follower);
    let id = status.split(", ").nth(1).expect("an ID");

    retry("the transfer", || machines.ctl(follower, &format!("move-leader {id}")));
    until("the follower leads", || leads(follower));
}

#[test]
fn an_abandoned_join_does_not_block_the_next() {
    let Some(mut machines) = Cluster::machines(3) else { return };
    machines.found("init");
    machines.networks().firewall(1, "2380");
    let join = join_line(&machines.ctl(0, "member invite").expect("invited"));
    machines.start_typed(1, &join);
    until("it is listed", || machines.ctl(0, "member list").is_ok_and(|list| list.contains("10.77.0.2")));
    machines.kill(1);

    machines.invite(0, 2);
    machines.serves(&[0, 2]);
}

#[test]
fn an_address_that_no_peer_reaches_is_not_kept() {
    let Some(mut machines) = Cluster::secure(2) else { return };
    for bridge in ["docker0", "other0"] {
        machines.kill(0);
        machines.networks().configure(0, &format!("link add {bridge} up type bridge"));
        machines.networks().configure(0, &format!("addr add 172.17.0.1/16 dev {bridge}"));
        machines.networks().configure(0, "-4 addr flush dev eth0");
        machines.restart(0);
        until("it has chosen an address", || machines.log(0).contains("using device profile"));

        machines.networks().readdress(0, machines.networks().host(0));
        machines.serves(&[0, 1]);
        let is_right = |words| machines.ctl(0, words).is_ok_and(|text| !text.contains("172.17.0.1"));
        until("it advertises the LAN's address", || is_right("member invite") && is_right("member list"));
        machines.networks().configure(0, &format!("link del {bridge}"));
    }
}

#[test]
fn a_client_that_is_locked_out_and_its_expiry_are_reported() {
    let Some(machines) = Cluster::secure(1) else { return };
    for words in ["cert issue app --dir app --ttl 24h", "user add root --no-password", "auth enable"] {
        machines.ctl(0, words).expect(words);
    }
    let put = "put a 1 --endpoints=https://127.0.0.1:2379 --cacert=app/ca.crt --cert=app/client.crt --key=app/client.key";
    let is_reported = || {
        assert!(machines.ctl(0, put).is_err_and(|error| error.contains("permission denied")));
        machines.ctl_output(0, "status").contains("keep being denied")
    };

    assert!(!is_reported(), "one failure is no finding");
    until("the denials are reported", is_reported);
    assert!(machines.ctl_output(0, "status").contains("The client certificate of app expires in"));
}

#[test]
fn probes_cause_no_fault() {
    let Some(machines) = Cluster::secure(1) else { return };
    for words in ["cert issue app --dir app", "user add root --no-password", "auth enable"] {
        machines.ctl(0, words).expect(words);
    }

    let anonymous = "endpoint health --endpoints=https://127.0.0.1:2379 --cacert=app/ca.crt";
    until("the checks without a certificate are noticed", || {
        machines.ctl(0, &format!("{anonymous} --cert=app/client.crt --key=app/client.key")).expect("healthy");
        machines.ctl(0, anonymous).expect_err("refused");

        let status = machines.ctl_output(0, "status");
        assert!(!status.contains("fault: Clients") && !status.contains("denied"), "{status}");
        status.contains("without TLS or a certificate")
    });
}

#[test]
fn a_client_that_expects_tls_in_vain_is_reported() {
    let Some(mut machines) = Cluster::machines(1) else { return };
    machines.found("");
    until("it is reported", || {
        machines
            .ctl(0, "get k --endpoints=https://127.0.0.1:2379 --insecure-skip-tls-verify")
            .expect_err("no TLS");
        machines.ctl_output(0, "status").contains("expects TLS")
    });
}
