//! Gives a board that was restored onto a new card the name and the address that it had.
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bramble_machine::addresses;
use bramble_setup::startup::restored_roster;
use bramble_store::disk::real::RealDisk;
use bramble_store::members::RosterMember;

use super::invited::PEER_PORT;
use super::sources::Sources;

/// Returns this machine's entry in the roster of a restored store. Peer URLs in the settings decide, if there are any.
pub(super) fn own_entry(sources: &Sources, dir: &Path) -> Option<RosterMember> {
    let roster = restored_roster(&RealDisk, dir)?;
    if let Some(given) = sources.advertised_urls("initial-advertise-peer-urls").ok()? {
        return roster.member_at(&given).cloned();
    }
    if sources.text("listen-peer-urls").is_some() {
        return None;
    }

    let is_here = |member: &&RosterMember| member.peer_urls.iter().any(|url| addresses::is_own_url(url));
    match roster.members.iter().filter(is_here).collect::<Vec<_>>()[..] {
        [only] => Some(only.clone()),
        _ => None,
    }
}

/// Returns the address if the peer URL is the one that a member derives from it. Such a member follows its address.
pub(super) fn derived_address(own: &RosterMember) -> Option<IpAddr> {
    let [url] = &own.peer_urls[..] else { return None };
    let address: SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
    (address.port() == PEER_PORT).then_some(address.ip())
}
