//! URLs whose host is an IPv6 address. Such an address has many spellings, and a link-local one has a zone.
//!
//! A URL keeps the spelling that the operator gave it, because the ids of members and clusters are derived from that text.
use std::net::{IpAddr, SocketAddr};

use super::member_url::MemberUrl;

/// What all spellings of a URL have in common.
#[derive(PartialEq, Eq)]
struct LiteralUrl<'a> {
    scheme: &'a str,
    address: SocketAddr,
    zone: String,
}

impl LiteralUrl<'_> {
    fn parse(url: &str) -> Option<LiteralUrl<'_>> {
        let url = MemberUrl::parse(url)?;
        let host = url.host();
        let ip = without_zone(host);
        let zone = with_decoded_zone(&host[ip.len()..]);
        let address = SocketAddr::new(ip.parse::<IpAddr>().ok()?.to_canonical(), url.port()?);
        Some(LiteralUrl { scheme: url.scheme, address, zone })
    }
}

/// Returns whether two URLs differ at most in the spelling of an IPv6 address.
pub fn is_same_url(one: &str, other: &str) -> bool {
    if !one.contains('[') && !other.contains('[') {
        return one == other;
    }
    one == other || LiteralUrl::parse(one).is_some_and(|one| LiteralUrl::parse(other) == Some(one))
}

/// Returns whether two lists have the same URLs, in any order.
pub fn are_same_urls(one: &[String], other: &[String]) -> bool {
    let covers = |all: &[String], some: &[String]| {
        some.iter().all(|url| all.iter().any(|known| is_same_url(known, url)))
    };
    covers(one, other) && covers(other, one)
}

/// Returns a host or a URL with its zone as the resolver takes it. A URL has `fe80::1%25eth0` for `fe80::1%eth0`.
pub fn with_decoded_zone(text: &str) -> String {
    text.replacen("%25", "%", 1)
}

/// Returns a host as a certificate names it.
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

/// Returns whether two machines have a peer URL in common.
pub fn shares_url(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.iter().any(|known| is_same_url(known, url)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_spelling_of_an_address_may_differ() {
        for (one, other, is_same) in [
            ("http://[fd00::0e51]:1", "http://[fd00::e51]:1", true),
            ("http://[FD00:0:0:0:0:0:0:E51]:1", "http://[fd00::e51]:1", true),
            ("http://[::ffff:10.0.0.1]:1", "http://10.0.0.1:1", true),
            ("http://[fe80::01%25eth0]:1", "http://[fe80::1%eth0]:1", true),
            ("http://pi:1", "http://pi:1", true),
            ("http://[fe80::1%25eth0]:1", "http://[fe80::1%25eth1]:1", false),
            ("http://[fd00::e51]:1", "http://[fd00::e510]:1", false),
            ("http://[fd00::e51]:1", "https://[fd00::e51]:1", false),
            ("http://[fd00::e51]:1", "http://[fd00::e51]:2", false),
            ("http://[a]:1", "http://[b]:1", false),
        ] {
            assert_eq!(is_same_url(one, other), is_same, "{one} {other}");
            assert_eq!(is_same_url(other, one), is_same, "{other} {one}");
        }
    }
}
