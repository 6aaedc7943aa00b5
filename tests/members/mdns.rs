//! A new router gives all boards new addresses.
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::wait::until;

/// Restarts all boards with their old command lines in another network.
fn change_router(boards: &mut Cluster, count: usize) {
    (0..count).for_each(|at| boards.kill(at));
    for at in 0..count {
        boards.networks().readdress(at, new_address(at));
        boards.restart(at);
    }
}

fn new_address(at: usize) -> IpAddr {
    IpAddr::from([192, 168, 7, 20 + at as u8])
}

fn thread_names(pid: u32) -> String {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten();
    tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok()).collect()
}

/// Returns a socket on the switch that receives the boards' mDNS packets.
fn overhear(boards: &Cluster) -> UdpSocket {
    let listen = || {
        boards.networks().enter();
        let socket = UdpSocket::bind("0.0.0.0:5353").expect("a socket");
        socket
            .join_multicast_v4(&Ipv4Addr::new(224, 0, 0, 251), &Ipv4Addr::new(10, 77, 0, 100))
            .expect("joined");
        socket
    };
    std::thread::scope(|scope| scope.spawn(listen).join().expect("no panic"))
}

/// Kills one of two members, and returns whether the other one sends an mDNS packet in this time.
fn is_searched_for(flags: &str, within: Duration) -> Option<bool> {
    let mut boards = Cluster::invited(2, "https", flags)?;
    let socket = overhear(&boards);
    boards.kill(1);
    socket.set_read_timeout(Some(within)).expect("set");
    Some(socket.recv(&mut [0; 1500]).is_ok())
}

#[test]
fn members_find_each_other_behind_a_new_router() {
    let Some(mut boards) = Cluster::invited(3, "https", "") else { return };
    change_router(&mut boards, 3);
    for at in 0..3 {
        boards.serves(&[at]);
        boards.is_listed(new_address(at));
    }
    until("a healthy cluster has no mDNS", || {
        (0..3).all(|at| !thread_names(boards.members[at].daemon().pid()).contains("mDNS"))
    });
}

#[test]
fn a_flag_turns_mdns_off() {
    assert_ne!(is_searched_for("", Duration::from_secs(60)), Some(false));
    assert_ne!(is_searched_for("--peer-mdns=false", Duration::from_secs(10)), Some(true));
}
