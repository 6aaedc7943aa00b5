//! Decides whether a member's data are still valid, by comparing them with what another machine knows.
//!
//! Ids are derived from flags, so a cluster that begins anew has the ids of the one before it. Random numbers tell them
//! apart: the cluster's incarnation, a member's instance and its starts. The membership contains all of them, and
//! members show it to each other whenever one does not hear from another:
//!
//! ```text
//!   own data ─┐
//!             ├─ judge ─► it is the same │ it was removed │ its data are not those that the others know: set aside
//!   theirs ───┘
//! ```
use std::collections::BTreeSet;

use bramble_store::data_dir::Ids;
use bramble_store::data_dir::start::Starts;
use bramble_store::members::{Incarnation, Members};
use bramble_store::repair::LEAP;
use bramble_store::types::LogId;

use crate::peer::words as pb;

/// What a member knows about itself from its own data.
pub(crate) struct Own<'a> {
    pub(crate) ids: Ids,
    pub(crate) starts: &'a Starts,
    /// The URLs at which other members reach it.
    pub(crate) urls: &'a [String],
    /// The newest membership in its log; `at` is the entry that made it.
    pub(crate) members: &'a Members,
    pub(crate) at: Option<LogId>,
}

/// The result of comparing a member's data with what another machine knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no conflict.
    Same,
    /// The member belongs to their cluster, but they do not know its new data yet.
    Unknown,
    /// The cluster removed the member after the newest membership that the member knows.
    Removed,
    /// An operator recovered or restored the cluster without this member.
    LeftBehind,
    /// They know the member with other data, and have newer ones: it must begin anew and get everything from them.
    Outdated,
    /// Another machine runs as this member.
    Twin,
    /// The other machine belongs to another cluster with the same ids or addresses, and nothing shows that either is
    /// outdated.
    Stranger,
}

/// Compares this member's data with `theirs`, which is what another machine knows.
pub(crate) fn judge(own: &Own<'_>, theirs: &pb::Identity) -> Verdict {
    let (Some(members), Some(at)) = (&theirs.members, theirs.at) else { return Verdict::Same };
    let at = Some(LogId { term: at.term, index: at.index });
    let incarnation = own.members.incarnation();
    let is_same_cluster = members.cluster == own.ids.cluster;
    let is_same_incarnation = theirs.incarnation == incarnation.id || got_its_incarnation_later(own, theirs);
    // The same log entry as ours, or a later one, made their membership.
    let is_later = is_same_cluster && is_same_incarnation && at >= own.at;
    // Data of an earlier version have no incarnation, so a recovery of such data replaces the incarnation `UNKNOWN`.
    let own_id = if incarnation.id == 0 { Incarnation::UNKNOWN } else { incarnation.id };
    let replaces_it = !own.members.peers.is_empty() && theirs.replaces == own_id;
    let is_named =
        own.members.peers.get(&own.ids.member).is_some_and(|peer| peer.instance == own.ids.instance);
    let Some(row) = row(own, members) else {
        return match theirs.current {
            _ if replaces_it => Verdict::LeftBehind,
            true if is_later || !is_named && is_same_cluster => Verdict::Removed,
            _ if theirs.incarnation == incarnation.id => Verdict::Same,
            _ => Verdict::Stranger,
        };
    };
    let is_known = row.instance == own.ids.instance && own.starts.has_had(row.start);
    let is_here = row.peer_urls.iter().any(|url| own.urls.contains(url));
    // They expect this member but have not seen any data of it yet. It may never have started.
    let is_open = row.instance == 0 && row.id == own.ids.member;
    let began_alone = is_same_cluster && incarnation.replaces == 0 && own.members.peers.len() == 1;
    match () {
        () if is_named && is_here && is_later && at > own.at && went_on_without_its_vote(own, theirs) => {
            Verdict::Outdated
        }
        () if is_known => Verdict::Same,
        // These data are a copy from before any membership named them.
        () if !is_named && theirs.current && row.instance == own.ids.instance => match is_here {
            true => Verdict::Outdated,
            false => Verdict::Twin,
        },
        // The member was removed and added again with another id before it had received its log.
        () if !is_named && theirs.current && row.id != own.ids.member => Verdict::Outdated,
        // Its own log does not name its data yet, so these data cannot be outdated.
        () if !is_named && theirs.current => Verdict::Unknown,
        () if !is_named => Verdict::Same,
        () if replaces_it => Verdict::Outdated,
        () if is_open => Verdict::Same,
        () if is_later && !is_here => Verdict::Twin,
        () if is_later && theirs.current => Verdict::Outdated,
        () if theirs.incarnation == incarnation.id => Verdict::Same,
        // It began a cluster alone and without data, although an existing cluster knows it.
        () if began_alone => Verdict::Outdated,
        () => Verdict::Stranger,
    }
}

/// Returns whether a later membership of theirs shows that these data are an old copy, even if they have no leader. The only
/// voter has every committed entry, and a member tells its revision only with a committed membership.
fn went_on_without_its_vote(own: &Own<'_>, theirs: &pb::Identity) -> bool {
    let is_only_voter = own.members.voters == [BTreeSet::from([own.ids.member])];
    is_only_voter && (theirs.current || theirs.revision > 0)
}

/// Returns whether the other machine belongs to another cluster that has a leader, and had other data on this machine.
/// One of the two has then replaced the other. A restore does not know which incarnation it replaces, so `judge` takes
/// them for strangers.
fn has_run_here(own: &Own<'_>, theirs: &pb::Identity) -> bool {
    knows_other_data(own, theirs) && theirs.current && judge(own, theirs) == Verdict::Stranger
}

/// Returns whether their membership names other data on this machine.
pub(crate) fn knows_other_data(own: &Own<'_>, theirs: &pb::Identity) -> bool {
    let here = theirs.members.as_ref().and_then(|members| by_url(own.urls, members));
    here.is_some_and(|row| ![0, own.ids.instance].contains(&row.instance))
}

/// Returns whether their cluster was restored after data at `revision` were written: each restore raises the revisions by
/// [`LEAP`].
fn was_restored_since(revision: i64, theirs: &pb::Identity) -> bool {
    theirs.revision.saturating_sub(revision) > LEAP / 2
}

/// Returns whether a member that starts as the only voter, with data at `revision`, must give way to the cluster that
/// has contacted it.
pub(crate) fn is_old_copy(own: &Own<'_>, revision: i64, theirs: &pb::Identity) -> bool {
    // The copy was made in the first start, before the log had an entry.
    let is_empty = own.at.is_none() && revision <= 1;
    is_empty && theirs.members.as_ref().is_some_and(|members| row(own, members).is_some())
        || judge(own, theirs) == Verdict::Outdated
        || was_restored_since(revision, theirs) && has_run_here(own, theirs)
}

/// Returns a cluster that has taken the place of this member's, if the `answers` from the addresses of its voters show
/// one. Call it only while this member, whose data are at `revision`, has no leader.
///
/// Unless the revisions show a later restore, either cluster may be the older one. Then the other must have been recovered
/// or restored, and have a majority of the machines.
pub(crate) fn successor<'a>(
    own: &Own<'_>,
    revision: i64,
    answers: &[(u64, &'a pb::Identity)],
) -> Option<&'a pb::Identity> {
    let taken =
        || answers.iter().filter(|(id, theirs)| own.members.is_voter(*id) && has_run_here(own, theirs));
    let is_majority =
        |voters: &BTreeSet<u64>| 2 * taken().filter(|(id, _)| voters.contains(id)).count() > voters.len();
    let has_majority = own.members.voters.iter().all(is_majority);
    let is_later =
        |theirs: &pb::Identity| was_restored_since(revision, theirs) || has_majority && theirs.replaces != 0;
    taken().map(|(_, theirs)| *theirs).find(|theirs| is_later(theirs))
}

/// Returns whether their cluster is the one that this member knows from before it had an incarnation: both know the same
/// data of a member.
fn got_its_incarnation_later(own: &Own<'_>, theirs: &pb::Identity) -> bool {
    let rows = theirs.members.iter().flat_map(|members| &members.members);
    let is_known_to_both = |row: &pb::PeerRow| {
        row.instance != 0 && own.members.peers.get(&row.id).is_some_and(|peer| peer.instance == row.instance)
    };
    own.members.incarnation().id == 0 && theirs.replaces == 0 && rows.into_iter().any(is_known_to_both)
}

/// Returns the row of this member in their membership. A member that began a cluster of its own has another id there,
/// so it is also looked up by its URLs.
pub(crate) fn row<'a>(own: &Own<'_>, members: &'a pb::Members) -> Option<&'a pb::PeerRow> {
    let by_id = members.members.iter().find(|row| row.id == own.ids.member);
    by_id.filter(|_| members.cluster == own.ids.cluster).or_else(|| by_url(own.urls, members))
}

/// Returns the member that is reached at one of these URLs.
pub(crate) fn by_url<'a>(urls: &[String], members: &'a pb::Members) -> Option<&'a pb::PeerRow> {
    members.members.iter().find(|row| row.peer_urls.iter().any(|url| urls.contains(url)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use bramble_store::disk::Disk;
    use bramble_store::disk::sim::SimDisk;
    use bramble_store::members::Peer;

    use super::*;

    const IDS: Ids = Ids { cluster: 1, member: 7, instance: 70 };
    const FIRST: Incarnation = Incarnation { id: 5, replaces: 0 };

    fn url(id: u64) -> Vec<String> {
        vec![format!("http://m{id}")]
    }

    fn members(incarnation: Incarnation, instances: &[(u64, u64)]) -> Members {
        let peer =
            |instance, id| Peer { instance, peer_urls: url(id), version: 3, incarnation, ..Peer::default() };
        let peers: BTreeMap<u64, Peer> =
            instances.iter().map(|(id, instance)| (*id, peer(*instance, *id))).collect();
        Members { voters: vec![peers.keys().copied().collect::<BTreeSet<u64>>()], peers }
    }

    /// Returns what another machine says if its membership has these members and was made by the entry at `index`.
    fn says(incarnation: Incarnation, index: u64, instances: &[(u64, u64)]) -> pb::Identity {
        let row = |(id, instance): &(u64, u64)| pb::PeerRow {
            id: *id,
            instance: *instance,
            peer_urls: url(*id),
            ..pb::PeerRow::default()
        };
        let members = instances.iter().map(row).collect();
        pb::Identity {
            members: Some(pb::Members { cluster: 1, members, ..pb::Members::default() }),
            incarnation: incarnation.id,
            replaces: incarnation.replaces,
            at: Some(pb::LogId { term: 2, index }),
            current: true,
            ..pb::Identity::default()
        }
    }

    fn judged(members: &Members, theirs: &pb::Identity) -> Verdict {
        let at = (!members.peers.is_empty()).then_some(LogId { term: 2, index: 20 });
        judge(&Own { ids: IDS, starts: &Starts::default(), urls: &url(7), members, at }, theirs)
    }

    #[test]
    fn only_a_later_membership_without_it_has_removed_it() {
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(judged(&own, &says(FIRST, 30, &[(8, 80)])), Verdict::Removed);
        assert_eq!(judged(&own, &says(FIRST, 10, &[(8, 80)])), Verdict::Same, "before it was added");
        let unsure = pb::Identity { current: false, ..says(FIRST, 30, &[(8, 80)]) };
        assert_eq!(judged(&own, &unsure), Verdict::Same, "nobody leads");
        let early = members(Incarnation::default(), &[(7, 70), (8, 80)]);
        assert_eq!(
            judged(&early, &says(FIRST, 30, &[(8, 80)])),
            Verdict::Removed,
            "before the cluster had an incarnation"
        );
        assert_eq!(judged(&early, &says(FIRST, 30, &[(8, 81)])), Verdict::Stranger, "nothing is the same");
        let anew = Incarnation { id: 6, replaces: 0 };
        assert_eq!(judged(&own, &says(anew, 30, &[(8, 81)])), Verdict::Stranger, "that one began anew");
        let recovered = Incarnation { id: 6, replaces: 5 };
        assert_eq!(judged(&own, &says(recovered, 30, &[(8, 80)])), Verdict::LeftBehind);
        assert_eq!(
            judged(&Members::default(), &says(FIRST, 30, &[(8, 80)])),
            Verdict::Removed,
            "before it came"
        );
        let founder = pb::Identity { members: None, at: None, ..says(FIRST, 0, &[]) };
        assert_eq!(judged(&own, &founder), Verdict::Same);
    }

    #[test]
    fn a_member_that_began_anew_gives_way_and_a_recovered_one_does_not() {
        let cluster = says(FIRST, 30, &[(7, 69), (8, 80)]);
        let alone = |replaces| members(Incarnation { id: 6, replaces }, &[(7, 70)]);
        assert_eq!(judged(&alone(0), &cluster), Verdict::Outdated);
        assert_eq!(judged(&alone(0), &pb::Identity { current: false, ..cluster.clone() }), Verdict::Outdated);
        assert_eq!(judged(&alone(5), &cluster), Verdict::Stranger);
        assert_eq!(
            judged(&alone(0), &says(FIRST, 30, &[(7, 0), (8, 80)])),
            Verdict::Same,
            "they began without it"
        );
        let recovered = Incarnation { id: 6, replaces: 5 };
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(
            judged(&own, &says(recovered, 30, &[(8, 80), (7, 0)])),
            Verdict::Outdated,
            "it is let in again"
        );
    }

    #[test]
    fn data_from_before_a_restore_give_way_to_the_cluster_on_their_machines() {
        let gives_way = |theirs: &pb::Identity, at: &[u64]| {
            let (members, starts) = (&members(FIRST, &[(7, 70), (8, 80), (9, 90)]), &Starts::default());
            let own =
                Own { ids: IDS, starts, urls: &url(7), members, at: Some(LogId { term: 2, index: 20 }) };
            successor(&own, 900, &at.iter().map(|id| (*id, theirs)).collect::<Vec<_>>()).is_some()
        };
        let restored = |id, instances: &[(u64, u64)]| pb::Identity {
            revision: LEAP + 100,
            ..says(Incarnation { id, replaces: 0 }, 10, instances)
        };
        let theirs = restored(6, &[(7, 71), (8, 81), (9, 91)]);
        assert!(gives_way(&theirs, &[8]));
        assert!(!gives_way(&theirs, &[3]), "that machine was no voter");
        let recovered = pb::Identity { revision: 1000, replaces: 4, ..theirs.clone() };
        assert!(!gives_way(&recovered, &[8]), "that one may be the old card");
        assert!(gives_way(&recovered, &[8, 9]));
        for (theirs, why) in [
            (pb::Identity { current: false, ..theirs.clone() }, "they have no leader either"),
            (pb::Identity { revision: 1000, ..theirs.clone() }, "they began with nothing"),
            (restored(6, &[(8, 81), (9, 91)]), "they do not know this machine"),
            (restored(6, &[(7, 0), (8, 81), (9, 91)]), "it never had their data"),
            (restored(5, &[(7, 70), (8, 80), (9, 90)]), "it is the same cluster"),
        ] {
            assert!(!gives_way(&theirs, &[8, 9]), "{why}");
        }
    }

    #[test]
    fn a_single_member_gives_way_only_to_a_cluster_that_was_restored_later() {
        let restored = |id| Incarnation { id, replaces: Incarnation::UNKNOWN };
        let (members, starts) = (&members(restored(5), &[(7, 70)]), &Starts::default());
        let own = Own { ids: IDS, starts, urls: &url(7), members, at: Some(LogId { term: 2, index: 20 }) };
        let gives_way = |revision, instance| {
            let theirs = pb::Identity { revision, ..says(restored(6), 30, &[(7, instance), (8, 81)]) };
            is_old_copy(&own, LEAP + 900, &theirs)
        };
        assert!(gives_way(2 * LEAP + 100, 71));
        assert!(!gives_way(2 * LEAP + 100, 0), "this machine never had their data");
        assert!(!gives_way(LEAP + 5000, 71), "the same backup may have been restored again");
        assert!(!gives_way(100, 71) && !gives_way(0, 71), "they are the older ones, or do not tell");
    }

    #[test]
    fn the_only_voter_is_outdated_if_it_lacks_a_committed_membership() {
        let alone = members(FIRST, &[(7, 70)]);
        let leaderless = |index, revision| pb::Identity {
            current: false,
            revision,
            ..says(FIRST, index, &[(7, 70), (8, 80)])
        };
        assert_eq!(judged(&alone, &leaderless(30, 50)), Verdict::Outdated);
        assert_eq!(judged(&alone, &leaderless(30, 1)), Verdict::Outdated, "they may have users and leases");
        assert_eq!(
            judged(&alone, &leaderless(30, 0)),
            Verdict::Same,
            "it may have sent that and never flushed it"
        );
        assert_eq!(judged(&alone, &leaderless(20, 50)), Verdict::Same, "it has that membership");
        let among_others = members(FIRST, &[(7, 70), (8, 80), (9, 90)]);
        assert_eq!(judged(&among_others, &leaderless(30, 50)), Verdict::Same, "it was only away");
    }

    #[test]
    fn old_data_are_known_by_instance_and_place() {
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(judged(&own, &says(FIRST, 30, &[(7, 70), (8, 80)])), Verdict::Same);
        assert_eq!(judged(&own, &says(FIRST, 30, &[(7, 71), (8, 80)])), Verdict::Outdated);
        assert_eq!(judged(&own, &says(FIRST, 10, &[(7, 69), (8, 80)])), Verdict::Same, "that was before");
        let mut elsewhere = says(FIRST, 30, &[(7, 71), (8, 80)]);
        elsewhere.members.as_mut().expect("some").members[0].peer_urls = url(9);
        assert_eq!(judged(&own, &elsewhere), Verdict::Twin);
        // The member has lost its data: its log still names the old ones.
        let joins = members(FIRST, &[(7, 69), (8, 80)]);
        assert_eq!(judged(&joins, &says(FIRST, 30, &[(7, 69), (8, 80)])), Verdict::Unknown);
        // The data are a copy that was made before the log named them.
        let begins = members(FIRST, &[(7, 0), (8, 0)]);
        let started = |at: u64| {
            let mut says = says(FIRST, 30, &[(7, 70), (8, 80)]);
            let rows = &mut says.members.as_mut().expect("some").members;
            (rows[0].start, rows[0].peer_urls) = (3 << 32, url(at));
            says
        };
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new("/data")).expect("a directory");
        let starts = Starts::next(&disk, Path::new("/data"), 1).expect("noted");
        let judged_copy = |theirs| {
            let own = Own { ids: IDS, starts: &starts, urls: &url(7), members: &begins, at: None };
            judge(&own, &theirs)
        };
        assert_eq!(judged_copy(started(7)), Verdict::Outdated);
        assert_eq!(judged_copy(started(9)), Verdict::Twin);
        // The member was removed, and added again with another id.
        assert_eq!(judged(&own, &says(FIRST, 30, &[(8, 80), (9, 0)])), Verdict::Removed);
        let mut again = says(FIRST, 30, &[(8, 80), (9, 0)]);
        again.members.as_mut().expect("some").members[1].peer_urls = url(7);
        assert_eq!(judged(&own, &again), Verdict::Outdated);
    }
}
