//! Boards whose addresses change, and boards that are known by name.
use std::net::IpAddr;
use std::time::Duration;

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::wait::until;

#[test]
fn a_running_member_follows_its_machine_to_a_new_address_and_back() {
    let Some(boards) = Cluster::invited(3, "https", "") else { return };
    for address in [IpAddr::from([10, 77, 0, 53]), boards.networks().host(2)] {
        boards.networks().readdress(2, address);
        boards.is_listed(address);
        boards.serves(&[2]);
    }
}

#[test]
fn a_member_returns_from_wifi_to_the_cable_also_after_a_restart() {
    let Some(mut boards) = Cluster::secure(3) else { return };
    let cable = boards.networks().host(2);
    let wifi = IpAddr::from([10, 77, 0, 53]);

    for restarts in [false, true] {
        boards.networks().readdress(2, wifi);
        boards.is_listed(wifi);
        if restarts {
            boards.start_typed(2, "");
            boards.serves(&[2]);
        }

        // Both addresses work from now on, and the route prefers the cable.
        boards.networks().add_address(2, &format!("{cable}/24"));
        boards.networks().configure(2, &format!("route replace 10.77.0.0/24 dev eth0 src {cable}"));
        boards.is_listed(cable);
        boards.serves(&[2]);
    }
}

#[test]
fn a_member_starts_with_flags_that_name_its_old_address() {
    let Some(mut boards) = Cluster::invited(2, "https", "") else { return };
    boards.kill(0);
    let old = boards.networks().host(0);
    let new = IpAddr::from([10, 77, 0, 51]);
    boards.networks().readdress(0, new);
    boards.members[0].line += &format!(
        " --listen-client-urls=http://127.0.0.1:2379,http://{old}:2379 --advertise-client-urls=http://{old}:2379"
    );
    boards.restart(0);
    boards.serves(&[0]);
    boards.is_listed(new);
    assert!(boards.invitation(0).contains("10.77.0.51"));
}

/// Starts two members that listen on all addresses. The first advertises `address`.
fn found_at(boards: &mut Cluster, address: IpAddr) {
    let list =
        format!("--initial-cluster=b0=http://{address}:2380,b1=http://{}:2380", boards.networks().host(1));
    for at in 0..2 {
        boards.start_typed(at, &format!("--name=b{at} --listen-peer-urls=http://0.0.0.0:2380 {list}"));
    }
    until("the first write", || boards.ctl(0, "put k before").is_ok());
}

#[test]
fn a_member_that_listens_on_all_addresses_follows_a_change_while_it_was_down() {
    let Some(mut boards) = Cluster::machines(2) else { return };
    let old = boards.networks().host(0);
    found_at(&mut boards, old);
    until("the record", || boards.home(0).join("b0.bramble/fixtures/local-addresses").exists());
    boards.kill(0);

    let new = IpAddr::from([10, 77, 0, 51]);
    boards.networks().readdress(0, new);
    boards.restart(0);
    boards.is_listed(new);
    boards.serves(&[0]);
}

#[test]
fn a_member_behind_nat_keeps_its_address_while_its_peer_is_silent() {
    let Some(mut boards) = Cluster::machines(2) else { return };
    let published = IpAddr::from([10, 77, 0, 91]);
    let rule = format!(
        "add table ip nat; add chain ip nat out {{ type nat hook output priority -100; }}; \
         add rule ip nat out ip daddr {published} dnat to {}",
        boards.networks().host(0)
    );
    let namespace = format!("--net={}", boards.networks().file(1).display());
    assert!(child::command("nsenter").args([&namespace, "nft", &rule]).status().expect("it runs").success());
    found_at(&mut boards, published);

    boards.kill(1);
    for restarts in [false, true] {
        if restarts {
            boards.kill(0);
            boards.restart(0);
        }
        // A member counts as isolated after five seconds without a peer.
        std::thread::sleep(Duration::from_secs(10));
        assert!(!boards.log(0).contains("no longer has the address"), "{}", boards.log(0));
    }

    boards.restart(1);
    boards.serves(&[0, 1]);
    boards.is_listed(published);
}

#[test]
fn a_listener_without_certificates_stays_and_the_log_says_what_to_do() {
    let Some(mut boards) = Cluster::invited(2, "http", "") else { return };
    boards.networks().readdress(0, IpAddr::from([10, 77, 0, 51]));
    let advises =
        |log: String| log.contains("(it has 10.77.0.51") && log.contains("with the new address in the flags");
    until("the running member's advice", || advises(boards.log(0)));
    boards.kill(0);
    boards.restart(0);
    until("the start's advice", || advises(boards.log(0)) && boards.log(0).contains("cannot listen"));
    boards.kill(0);
    boards.members[0].line = boards.members[0].line.replace("10.77.0.1", "10.77.0.51");
    boards.restart(0);
    boards.serves(&[0]);
}

#[test]
fn a_single_member_does_not_start_without_its_address() {
    let Some(mut boards) = Cluster::invited(1, "https", "") else { return };
    boards.kill(0);
    boards.networks().readdress(0, IpAddr::from([10, 77, 0, 51]));
    boards.restart(0);
    until("the start's advice", || boards.log(0).contains("does not have this address (it has 10.77.0.51"));
}

#[test]
fn boards_join_by_name_and_restart_when_the_inviter_has_none() {
    let Some(mut boards) = Cluster::machines(3) else { return };
    // The inviter's IPv6 address has a route, and nobody answers there.
    boards.set_hosts("fd00::1 first\n10.77.0.1 first\n10.77.0.3 third\n");
    boards.networks().add_address(1, "fd00::2/64");
    boards.found_with_peer_url("https", "");
    for (at, flags) in [(1, ""), (2, "--initial-advertise-peer-urls=https://third:2390")] {
        boards.members[at].line = format!("{} {flags}", boards.invitation(0).replace("10.77.0.1", "first"));
        boards.restart(at);
        boards.serves(&[at]);
    }

    boards.is_listed(boards.networks().host(1));
    boards.kill(1);
    boards.set_hosts("10.77.0.3 third\n");
    boards.restart(1);
    boards.serves(&[1]);
}
