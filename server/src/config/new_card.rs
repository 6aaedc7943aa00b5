//! Gives a board that was restored onto a new card the name and the address that it had, or that the restore has chosen.
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{ClientAccess, DataDirError, is_unopened};
use bramble_core::disk::real::RealDisk;
use bramble_core::members::RosterMember;
use bramble_machine::addresses;
use bramble_setup::printed;
use bramble_setup::settings::access;
use bramble_setup::startup::new_card::card_plan::CardPlan;
use bramble_setup::startup::shares_url;

use super::error::ConfigError;
use super::invited::PEER_PORT;
use super::sources::Sources;
use super::urls;

/// Returns this machine's entry in the roster of a restored store. Peer URLs in the settings decide, if there are any.
pub(super) fn own_entry(sources: &mut Sources, dir: &Path) -> Option<RosterMember> {
    if !is_unopened(&RealDisk, dir) {
        return None;
    }
    let former = or_incomplete(PeerNote::read(&RealDisk, dir, Marker::Former), sources)?;
    let roster = Some(former.roster).filter(|roster| !roster.is_empty())?;

    let plan = or_incomplete(CardPlan::read(&RealDisk, dir), sources);
    let planned = plan.as_ref().and_then(|plan| plan.own.clone());
    let with_guards = |mut entry: RosterMember| {
        entry.access =
            plan.as_ref().and_then(CardPlan::original).and_then(|original| original.access.clone());
        entry
    };

    if let Some(given) = sources.advertised_urls("initial-advertise-peer-urls").ok()? {
        let planned = planned.filter(|own| shares_url(&own.peer_urls, &given));
        return planned.or_else(|| roster.member_at(&given).cloned().map(with_guards));
    }
    if sources.text("listen-peer-urls").is_some() {
        return None;
    }

    // The machine may have got a member's address only after the restore.
    let is_here = |member: &&RosterMember| member.peer_urls.iter().any(|url| addresses::is_own_url(url));
    let is_planned =
        |member: &RosterMember| planned.as_ref().is_some_and(|own| own.peer_urls == member.peer_urls);
    match roster.members.iter().filter(is_here).collect::<Vec<_>>()[..] {
        [only] if !is_planned(only) => Some(with_guards((*only).clone())),
        _ => planned,
    }
}

/// Refuses a start with settings that would serve callers which this store, or the store that it was restored from, has
/// refused so far.
pub(super) fn refuse_widening(sources: &mut Sources, dir: &Path) -> Result<(), ConfigError> {
    // The cluster's own certificates guard a member of a cluster from `bramble init`.
    if sources.secure.is_some() {
        return Ok(());
    }
    if is_unopened(&RealDisk, dir) {
        refuse_widening_of_original(sources, dir)?;
    }

    let needs_certificates =
        sources.terms.as_ref().is_some_and(|terms| terms.clients == ClientAccess::OperatorCertificate);
    if !needs_certificates {
        return Ok(());
    }

    let (missing, way_to_open) = match sources.text("listen-client-urls") {
        None => (
            "--listen-client-urls",
            "To serve it without TLS, set --listen-client-urls and --advertise-client-urls to http://localhost:2379",
        ),
        Some(urls)
            if urls.split(',').all(|url| urls::is_encrypted(url.trim())) && !names_its_clients(sources) =>
        {
            ("--trusted-ca-file", "To serve everybody who can connect, add --client-cert-auth=false")
        }
        Some(_) => return Ok(()),
    };
    Err(ConfigError::Contradiction(format!(
        "the store in {} has served only clients with a certificate, but without {missing} others could read its data. \
         Start the member with its previous flags or variables. {way_to_open}",
        dir.display()
    )))
}

fn refuse_widening_of_original(sources: &mut Sources, dir: &Path) -> Result<(), ConfigError> {
    let plan = or_incomplete(CardPlan::read(&RealDisk, dir), sources);
    let Some(original) = plan.as_ref().and_then(CardPlan::original) else { return Ok(()) };
    let Some(mut why) = access::widening(original, |flag| sources.text(flag)) else { return Ok(()) };

    if original.access.is_none() {
        why += &format!(". For new certificates, run `{}` instead", printed::init_command(dir));
    }
    Err(ConfigError::Contradiction(why))
}

/// Returns whether the operator has named the CA of the clients, or has said that everybody is served.
pub(super) fn names_its_clients(sources: &Sources) -> bool {
    let is_waived = sources.text("client-cert-auth").is_some() && !sources.is_on("client-cert-auth");
    is_waived || sources.text("trusted-ca-file").is_some()
}

/// An unusable marker is no error here, because the member needs its listeners to say that it waits for the file.
fn or_incomplete<T>(read: Result<Option<T>, DataDirError>, sources: &mut Sources) -> Option<T> {
    sources.is_incomplete |= read.is_err();
    read.ok()?
}

/// Returns the address if the peer URL is the one that a member derives from it. Such a member follows its address.
pub(super) fn derived_address(own: &RosterMember) -> Option<IpAddr> {
    let [url] = &own.peer_urls[..] else { return None };
    let address: SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
    (address.port() == PEER_PORT).then_some(address.ip())
}
