//! Members in network namespaces of their own, joined by a switch. The test can drop the packets from one
//! member to another, each direction by itself, without an error at either end.
//!
//! ```text
//!   test ── switch ─┬─ member 0    10.77.0.1
//!                   ├─ member 1    10.77.0.2
//!                   └─ member 2    10.77.0.3
//! ```
//! To drop packets, the sender's neighbour table gets a hardware address that nobody has. The namespaces
//! belong to this process; the machine's own network is not involved.
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::child;

/// Where `ip` keeps named namespaces.
const NAMES: &str = "/run/netns";
/// A hardware address that nobody has.
const NO_ADDRESS: &str = "02:00:00:00:00:ff";
/// The test's number on the switch.
const TEST: usize = 99;

/// The namespaces. Dropping them removes them.
pub struct Networks {
    switch: String,
    members: Vec<String>,
}

impl Networks {
    /// Creates a namespace for each member. Needs root.
    pub fn create(members: usize) -> Networks {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = |what: &str| format!("bramble-{}-{number}-{what}", std::process::id());
        let networks = Networks {
            switch: name("switch"),
            members: (0..members).map(|at| name(&at.to_string())).collect(),
        };

        ip(&["netns", "add", &networks.switch]);
        networks.in_switch(&["link", "set", "lo", "up"]);
        networks.in_switch(&["link", "add", "switch", "address", &card(TEST), "type", "bridge"]);
        networks.in_switch(&["link", "set", "switch", "up"]);
        networks.in_switch(&["addr", "add", &format!("{}/24", networks.host(TEST)), "dev", "switch"]);

        for (at, member) in networks.members.iter().enumerate() {
            let port = format!("port{at}");
            ip(&["netns", "add", member]);
            let card = card(at);
            let cable = ["link", "add", &port, "type", "veth", "peer", "name", "eth0", "address", &card];
            networks.in_switch(&[&cable[..], &["netns", member]].concat());
            networks.in_switch(&["link", "set", &port, "master", "switch", "up"]);
            ip(&["-n", member, "addr", "add", &format!("{}/24", networks.host(at)), "dev", "eth0"]);
            ip(&["-n", member, "link", "set", "lo", "up"]);
            ip(&["-n", member, "link", "set", "eth0", "up"]);
        }
        networks.heal();
        networks
    }

    /// Returns a member's address.
    pub fn host(&self, at: usize) -> IpAddr {
        Ipv4Addr::new(10, 77, 0, u8::try_from(at + 1).expect("a few members")).into()
    }

    /// Returns the file of a member's namespace.
    pub fn file(&self, at: usize) -> PathBuf {
        PathBuf::from(NAMES).join(&self.members[at])
    }

    /// Replaces a member's address, as DHCP does. The new one is in a network of 256.
    pub fn readdress(&self, at: usize, new: IpAddr) {
        ip(&["-n", &self.members[at], "-4", "addr", "flush", "dev", "eth0"]);
        ip(&["-n", &self.members[at], "addr", "add", &format!("{new}/24"), "dev", "eth0"]);
    }

    /// Gives a member a second address, such as `fd00::1/64`.
    pub fn add_address(&self, at: usize, address: &str) {
        ip(&["-n", &self.members[at], "addr", "add", address, "dev", "eth0", "nodad"]);
    }

    /// Runs `ip` with these words in a member's namespace.
    pub fn configure(&self, at: usize, words: &str) {
        ip(&["-n", &self.members[at]].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
    }

    /// Makes the switch drop the large packets of a member.
    pub fn drop_large_packets(&self, at: usize) {
        // Packets that are segmented later would pass.
        (0..self.members.len()).for_each(|member| self.configure(member, "link set eth0 gso_max_segs 1"));
        self.in_switch(&["link", "set", &format!("port{at}"), "mtu", "1400"]);
    }

    /// Limits the traffic to a member to a rate such as `2mbit`, or lifts the limit.
    pub fn limit_rate(&self, at: usize, rate: Option<&str>) {
        let words = match rate {
            Some(rate) => format!("tc qdisc add dev port{at} root tbf rate {rate} burst 32k latency 100ms"),
            None => format!("tc qdisc del dev port{at} root"),
        };
        run_in(&self.switch, &words);
    }

    /// Limits each direction of a member's link, which then queues packets for half a second.
    pub fn narrow(&self, at: usize, kib_per_s: u32) {
        let limit = format!("root tbf rate {}bps burst 2k latency 500ms", kib_per_s << 10);
        run_in(&self.switch, &format!("tc qdisc add dev port{at} {limit}"));
        run_in(&self.members[at], &format!("tc qdisc add dev eth0 {limit}"));
    }

    /// Makes the switch drop this share of a member's packets at random, in each direction.
    pub fn lose_packets(&self, at: usize, percent: u32) {
        // Otherwise one decision would apply to many packets.
        (0..self.members.len()).for_each(|member| self.configure(member, "link set eth0 gso_max_segs 1"));

        run_in(&self.switch, "nft add table bridge loss");
        for (hook, port) in [("prerouting", "iifname"), ("postrouting", "oifname")] {
            let chain = format!("bridge loss {hook}");
            run_in(
                &self.switch,
                &format!("nft add chain {chain} {{ type filter hook {hook} priority 0 ; }}"),
            );
            run_in(
                &self.switch,
                &format!("nft add rule {chain} {port} port{at} numgen random mod 100 < {percent} drop"),
            );
        }
    }

    /// Drops every packet from `from` to `to` from now on.
    pub fn drop_packets(&self, from: usize, to: usize) {
        self.direct(from, to, NO_ADDRESS);
    }

    /// Lets no connection to this TCP port of a member get an answer. The member can still dial the others.
    pub fn firewall(&self, at: usize, port: &str) {
        ip(&["-n", &self.members[at], "rule", "add", "ipproto", "tcp", "sport", port, "blackhole"]);
    }

    /// Like [`Networks::firewall`], for the connections of one other member only.
    pub fn firewall_against(&self, at: usize, port: &str, other: usize) {
        let member = &self.members[at];
        let other = self.host(other).to_string();
        ip(&["-n", member, "rule", "add", "to", &other, "ipproto", "tcp", "sport", port, "blackhole"]);
    }

    /// Delivers all packets again.
    pub fn heal(&self) {
        for from in 0..self.members.len() {
            for to in (0..self.members.len()).filter(|to| *to != from) {
                self.direct(from, to, &card(to));
            }
        }
    }

    fn direct(&self, from: usize, to: usize, card: &str) {
        let member = &self.members[from];
        let host = self.host(to).to_string();
        ip(&["-n", member, "neigh", "replace", &host, "lladdr", card, "dev", "eth0", "nud", "permanent"]);
    }

    /// Moves this thread, and the processes that it starts from now on, to the switch's namespace.
    pub fn enter(&self) {
        enter(&Path::new(NAMES).join(&self.switch));
    }

    fn in_switch(&self, words: &[&str]) {
        ip(&[&["-n", &self.switch], words].concat());
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        for name in self.members.iter().chain([&self.switch]) {
            child::command("ip").args(["netns", "del", name]).status().ok();
        }
    }
}

/// Moves this thread, and the processes that it starts from now on, to the namespace with this file.
pub fn enter(namespace: &Path) {
    let namespace = File::open(namespace).expect("the namespace is there");
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("root may go there");
}

/// Returns the hardware address of a member.
fn card(at: usize) -> String {
    format!("02:00:00:00:00:{at:02x}")
}

fn run_in(namespace: &str, words: &str) {
    ip(&["netns", "exec", namespace].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
}

fn ip(words: &[&str]) {
    let output = child::command("ip").args(words).output().expect("`ip` (Debian: apt install iproute2)");
    assert!(output.status.success(), "ip {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr));
}
