//! Decides whether a member's data is still valid, by comparing it with a peer's view of the cluster.
//!
//! Cluster and member ids are derived from flags, so a re-created cluster has the same ids as its predecessor. Three
//! random numbers distinguish the two: the incarnation identifies the cluster, the instance identifies a member's data
//! directory, and the start id identifies each run of a member. The membership records all three. An address alone
//! proves nothing, because machines change and swap addresses.
use std::collections::BTreeSet;

use bramble_core::ancestry::{ForkKind, Relation};
use bramble_core::data_dir::Ids;
use bramble_core::data_dir::start::Starts;
use bramble_core::members::{Incarnation, Members};
use bramble_core::types::LogId;
use bramble_setup::startup::shares_url;

use crate::config::{Config, InitialMember};
use crate::peer::proto as pb;

/// The local member's identity and membership.
pub(crate) struct LocalIdentity<'a> {
    pub(crate) ids: Ids,
    pub(crate) starts: &'a Starts,
    /// The currently advertised peer URLs, and whether the member's ids were derived from them.
    pub(crate) urls: &'a [String],
    pub(crate) is_at_first_address: bool,
    /// The latest membership in the member's log; `at` is the entry that contains it.
    pub(crate) members: &'a Members,
    pub(crate) at: Option<LogId>,
    pub(crate) has_leader: bool,
    /// Whether the member started with a log that ends just after bootstrap, before any entry recorded the member's
    /// instance.
    pub(crate) may_be_early_copy: bool,
    /// Whether the member has neither restored data nor any entry from a leader.
    pub(crate) is_blank: bool,
}

/// The result of comparing the local member's data with a peer's view of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no conflict.
    Same,
    /// The member belongs to the peer's cluster, but the membership does not record its new instance yet.
    Unregistered,
    /// The cluster has removed the member.
    Removed,
    /// An operator recovered the cluster without this member.
    Excluded,
    /// The data is stale, and the cluster expects a member at this address. The member must rejoin without its data.
    Outdated,
    /// The data is a copy: the membership lists this member at a different address.
    Duplicate,
    /// The member is about to become leader as the sole voter, but its cluster may have been replaced by the peer's. An
    /// operator must decide.
    Ambiguous,
    /// The peer belongs to a different cluster, whose membership does not apply to this member.
    ForeignCluster,
}

/// How the peer's cluster is related to ours.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lineage {
    Same,
    /// The peer's cluster was recovered from one of our members.
    Recovered,
    /// The peer's cluster was restored from one of our backups, or a backup was restored over one of our data
    /// directories to create it.
    Restored,
    /// The peer's cluster was restored or recovered, but there is no record that either cluster derives from the other.
    Unrecorded,
    Unrelated,
}

/// This member's status in the peer's member list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    Absent,
    /// The peer lists the same id and instance, and a start id from this member's history.
    Known,
    /// The peer lists the same id, but has not recorded an instance yet.
    NotStarted,
    /// The peer lists the same id with a different instance.
    OtherInstance,
    /// The peer lists the same instance with a start id that is not in this member's history, or lists an unknown
    /// member at this address.
    Superseded,
}

/// Compares this member's data with `theirs`, a peer's view of the cluster.
///
/// 1. A sole voter has every committed entry. If it lacks one, its data is a stale copy.
/// 2. Otherwise, the data is valid at any address if the peer lists the same id, instance and start id.
/// 3. Within one cluster, the peer's membership is authoritative if a leader confirmed it and it is not older than
///    ours.
/// 4. A recovery declares the other members lost, so the recovered cluster takes precedence even if those members have
///    a quorum. The exception is a recovered cluster that runs on other machines.
/// 5. A restore may be only a test. The restored cluster supersedes a leaderless member only after it has run on a
///    majority of our machines, because our cluster then cannot have a quorum. If the restore's origin is not recorded,
///    a sole voter must stop.
/// 6. If a member founded a single-member cluster, but another cluster with the same ids lists a member at that
///    address, the member must have lost its data.
/// 7. A member without data that reached no peer at its start has derived its ids from its flags. They are wrong if an
///    address has changed since the cluster was created, so the cluster's ids for this address take precedence.
pub(crate) fn check_identity(own: &LocalIdentity<'_>, theirs: &pb::Identity) -> Verdict {
    let (Some(members), Some(at)) = (&theirs.members, theirs.at) else { return Verdict::Same };
    let at = Some(LogId { term: at.term, index: at.index });
    let has_other_ids = |row: &pb::PeerRow| (members.cluster, row.id) != (own.ids.cluster, own.ids.member);
    let has_derived_ids = own.is_blank && own.is_at_first_address;
    if has_derived_ids && theirs.current && by_url(own.urls, members).is_some_and(has_other_ids) {
        return Verdict::Outdated;
    }

    let lineage = lineage(own, theirs, members);
    let (record, row) = record(own, members);
    let is_at_own_url = row.is_some_and(|row| is_at(row, own.urls));
    let superseded = if is_at_own_url { Verdict::Outdated } else { Verdict::Duplicate };
    let has_same_ids = members.cluster == own.ids.cluster;
    let is_recorded = own.is_recorded();
    let is_sole_voter = is_recorded && own.members.voters == [BTreeSet::from([own.ids.member])];

    // A member reports its revision only together with a committed membership.
    let is_committed = theirs.current || theirs.revision > 0;
    let lacks_entry = match own.at {
        Some(_) => lineage == Lineage::Same && is_committed && at > own.at,
        None => has_same_ids,
    };
    if is_sole_voter && lacks_entry && record != Listing::Absent {
        return superseded;
    }
    if record == Listing::Known {
        return Verdict::Same;
    }

    let has_run_here = is_at_own_url && row.is_some_and(|row| row.instance != 0);
    let is_replaced = theirs.current && has_run_here && has_run_on_majority(own, members);
    let is_founder = own.members.peers.len() == 1 && own.members.incarnation().is_original();
    let founded_duplicate =
        is_recorded && is_founder && has_same_ids && is_at_own_url && own.is_at_first_address;
    let shares_address = own.members.peers.values().any(|peer| by_url(&peer.peer_urls, members).is_some());
    // All machines may have moved before the recovery.
    let is_added_again = is_at_own_url && !own.has_leader;

    match (lineage, record) {
        (Lineage::Same, _) if !theirs.current || is_recorded && at < own.at => Verdict::Same,
        (Lineage::Same, Listing::Absent) => Verdict::Removed,
        (Lineage::Same, Listing::NotStarted) if !is_recorded => Verdict::Unregistered,
        (Lineage::Same, Listing::OtherInstance) if !is_recorded && !own.may_be_early_copy => {
            Verdict::Unregistered
        }
        (Lineage::Same, Listing::OtherInstance | Listing::Superseded) => superseded,
        (Lineage::Recovered, _) if !shares_address && !is_added_again => Verdict::ForeignCluster,
        (Lineage::Recovered, Listing::Absent) => Verdict::Excluded,
        (Lineage::Recovered, _) => superseded,
        (_, Listing::NotStarted) => Verdict::Same,
        (Lineage::Restored, _) if is_replaced && (!own.has_leader || founded_duplicate) => Verdict::Outdated,
        (Lineage::Unrecorded | Lineage::Unrelated, _) if founded_duplicate => Verdict::Outdated,
        (Lineage::Unrecorded, _) if is_replaced && !own.has_leader && is_sole_voter => Verdict::Ambiguous,
        _ => Verdict::ForeignCluster,
    }
}

impl LocalIdentity<'_> {
    /// Returns whether the local membership records this member's instance. This is false while the member is still
    /// joining.
    fn is_recorded(&self) -> bool {
        self.members.peers.get(&self.ids.member).is_some_and(|peer| peer.instance == self.ids.instance)
    }
}

fn lineage(own: &LocalIdentity<'_>, theirs: &pb::Identity, members: &pb::Members) -> Lineage {
    let ours = own.members.incarnation();
    let other = Incarnation { id: theirs.incarnation, replaces: theirs.replaces };
    let is_shared = |row: &pb::PeerRow| {
        row.instance != 0 && own.members.peers.get(&row.id).is_some_and(|peer| peer.instance == row.instance)
    };

    // If there is no incarnation, two memberships belong to the same cluster if they share a member instance. A joining
    // member does not know any instances yet.
    let shares_instance = ours.agreed().is_none() && members.members.iter().any(is_shared);
    let may_be_same = other.id == ours.id || shares_instance || ours.agreed().is_none() && !own.is_recorded();

    match ours.relation_to(other) {
        Relation::Ancestor(point) if point.by == ForkKind::Recovery => Lineage::Recovered,
        // A store without an incarnation cannot be named as the origin of its recovery.
        Relation::Unknown if shares_instance && other.replaces == Incarnation::UNKNOWN => Lineage::Recovered,
        _ if may_be_same && members.cluster == own.ids.cluster => Lineage::Same,
        Relation::Ancestor(_) => Lineage::Restored,
        Relation::Descendant(_) => Lineage::Unrelated,
        _ if theirs.has_data || !other.is_original() => Lineage::Unrecorded,
        _ => Lineage::Unrelated,
    }
}

/// Looks this member up in the peer's membership: by its id, or else by its address, since it may have been added
/// again.
fn record<'a>(own: &LocalIdentity<'_>, members: &'a pb::Members) -> (Listing, Option<&'a pb::PeerRow>) {
    let has_same_ids = members.cluster == own.ids.cluster;
    let Some(row) = members.members.iter().find(|row| has_same_ids && row.id == own.ids.member) else {
        let is_new = |row: &&pb::PeerRow| !(has_same_ids && own.members.peers.contains_key(&row.id));
        let row = by_url(own.urls, members).filter(is_new);
        return (row.map_or(Listing::Absent, |_| Listing::Superseded), row);
    };
    let record = match row.instance {
        0 => Listing::NotStarted,
        instance if instance != own.ids.instance => Listing::OtherInstance,
        _ if own.starts.has_had(row.start) => Listing::Known,
        _ => Listing::Superseded,
    };
    (record, Some(row))
}

/// Returns whether the peer's cluster has recorded instances at the addresses of a majority of our voters.
fn has_run_on_majority(own: &LocalIdentity<'_>, members: &pb::Members) -> bool {
    let is_taken = |id: &&u64| {
        let row = own.members.peers.get(id).and_then(|peer| by_url(&peer.peer_urls, members));
        row.is_some_and(|row| row.instance != 0)
    };
    own.members.voters.iter().all(|voters| 2 * voters.iter().filter(is_taken).count() > voters.len())
}

/// Returns the member that has one of these peer URLs.
pub(crate) fn by_url<'a>(urls: &[String], members: &'a pb::Members) -> Option<&'a pb::PeerRow> {
    members.members.iter().find(|row| is_at(row, urls))
}

/// Returns whether a member has one of these peer URLs.
pub(crate) fn is_at(row: &pb::PeerRow, urls: &[String]) -> bool {
    shares_url(&row.peer_urls, urls)
}

pub(crate) fn initial_members(config: &Config, members: pb::Members) -> Vec<InitialMember> {
    let member = |row: pb::PeerRow| {
        let own = is_at(&row, &config.advertise_peer);
        InitialMember { name: if own { config.name.clone() } else { row.name }, peer_urls: row.peer_urls }
    };
    members.members.into_iter().map(member).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use bramble_core::disk::Disk;
    use bramble_core::disk::sim::SimDisk;
    use bramble_core::members::Peer;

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

    /// Returns the identity of a peer whose membership has these members and is the log entry at `index`.
    fn peer_identity(incarnation: Incarnation, index: u64, instances: &[(u64, u64)]) -> pb::Identity {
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

    /// Returns the verdict for a leaderless member, after `change` has modified its local identity.
    fn judged_if(
        members: &Members,
        theirs: &pb::Identity,
        change: impl Fn(&mut LocalIdentity<'_>),
    ) -> Verdict {
        judged_at(7, members, theirs, change)
    }

    fn judged_at(
        machine: u64,
        members: &Members,
        theirs: &pb::Identity,
        change: impl Fn(&mut LocalIdentity<'_>),
    ) -> Verdict {
        let mut own = LocalIdentity {
            ids: IDS,
            starts: &Starts::default(),
            urls: &url(machine),
            is_at_first_address: machine == 7,
            members,
            at: (!members.peers.is_empty()).then_some(LogId { term: 2, index: 20 }),
            has_leader: false,
            may_be_early_copy: false,
            is_blank: false,
        };
        change(&mut own);
        check_identity(&own, theirs)
    }

    fn judged(members: &Members, theirs: &pb::Identity) -> Verdict {
        judged_if(members, theirs, |_| {})
    }

    /// Gives their cluster and its members other ids.
    fn with_other_ids(mut theirs: pb::Identity) -> pb::Identity {
        let members = theirs.members.as_mut().expect("some");
        members.cluster = 2;
        members.members.iter_mut().for_each(|row| row.id += 100);
        theirs
    }

    #[test]
    fn only_a_later_membership_removes_a_member() {
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(judged(&own, &peer_identity(FIRST, 30, &[(8, 80)])), Verdict::Removed);
        assert_eq!(judged(&own, &peer_identity(FIRST, 10, &[(8, 80)])), Verdict::Same, "before it was added");
        let unsure = pb::Identity { current: false, ..peer_identity(FIRST, 30, &[(8, 80)]) };
        assert_eq!(judged(&own, &unsure), Verdict::Same, "nobody leads");

        let early = members(Incarnation::default(), &[(7, 70), (8, 80)]);
        assert_eq!(
            judged(&early, &peer_identity(FIRST, 30, &[(8, 80)])),
            Verdict::Removed,
            "before the cluster had an incarnation"
        );
        assert_eq!(
            judged(&early, &peer_identity(FIRST, 30, &[(8, 81)])),
            Verdict::ForeignCluster,
            "nothing is the same"
        );

        let anew = Incarnation { id: 6, replaces: 0 };
        assert_eq!(
            judged(&own, &peer_identity(anew, 30, &[(8, 81)])),
            Verdict::ForeignCluster,
            "that one began anew"
        );

        let recovered = Incarnation { id: 6, replaces: 5 };
        assert_eq!(judged(&own, &peer_identity(recovered, 30, &[(8, 80)])), Verdict::Excluded);
        assert_eq!(
            judged(&Members::default(), &peer_identity(FIRST, 30, &[(8, 80)])),
            Verdict::Removed,
            "before it came"
        );
        let founder = pb::Identity { members: None, at: None, ..peer_identity(FIRST, 0, &[]) };
        assert_eq!(judged(&own, &founder), Verdict::Same);
    }

    #[test]
    fn a_wiped_member_is_superseded_and_a_recovered_one_is_not() {
        let cluster = peer_identity(FIRST, 30, &[(7, 69), (8, 80)]);
        let alone = |replaces| members(Incarnation { id: 6, replaces }, &[(7, 70)]);
        assert_eq!(judged(&alone(0), &cluster), Verdict::Outdated);
        assert_eq!(judged(&alone(0), &pb::Identity { current: false, ..cluster.clone() }), Verdict::Outdated);
        assert_eq!(judged(&alone(5), &cluster), Verdict::ForeignCluster);
        assert_eq!(
            judged(&alone(0), &peer_identity(FIRST, 30, &[(7, 0), (8, 80)])),
            Verdict::Same,
            "they began without it"
        );

        let recovered = Incarnation { id: 6, replaces: 5 };
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(
            judged(&own, &peer_identity(recovered, 30, &[(8, 80), (7, 0)])),
            Verdict::Outdated,
            "it is let in again"
        );
    }

    #[test]
    fn a_restore_supersedes_data_only_where_it_has_replaced_their_quorum() {
        let own = members(FIRST, &[(7, 70), (8, 80), (9, 90)]);
        let restored =
            |instances| with_other_ids(peer_identity(Incarnation::restored(6, Some(5)), 10, instances));
        let theirs = restored(&[(7, 71), (8, 81), (9, 91)]);
        assert_eq!(judged(&own, &theirs), Verdict::Outdated);
        assert_eq!(judged_if(&own, &theirs, |own| own.has_leader = true), Verdict::ForeignCluster);

        for (theirs, why) in [
            (pb::Identity { current: false, ..theirs.clone() }, "they have no leader either"),
            (pb::Identity { replaces: Incarnation::UNKNOWN, ..theirs.clone() }, "they have no record"),
            (restored(&[(17, 71), (18, 81), (19, 91)]), "a drill on other machines"),
            (restored(&[(7, 71), (18, 81), (19, 91)]), "a drill that had this address"),
            (restored(&[(7, 0), (8, 81), (9, 91)]), "this machine never had their data"),
        ] {
            assert_eq!(judged(&own, &theirs), Verdict::ForeignCluster, "{why}");
        }

        let drill = restored(&[(17, 71), (18, 81), (19, 91)]);
        assert_eq!(
            judged_at(17, &own, &drill, |_| {}),
            Verdict::ForeignCluster,
            "it has moved to an address of the drill"
        );
    }

    #[test]
    fn a_sole_voter_does_not_lead_if_another_cluster_may_have_replaced_it() {
        let own = members(Incarnation::restored(5, Some(4)), &[(7, 70)]);
        let theirs = |incarnation| with_other_ids(peer_identity(incarnation, 30, &[(7, 71), (8, 81)]));
        for (incarnation, verdict, why) in [
            (Incarnation::restored(6, Some(5)), Verdict::Outdated, "restored over this one"),
            (Incarnation::restored(6, Some(4)), Verdict::Ambiguous, "the same backup was restored twice"),
            (Incarnation::restored(6, None), Verdict::Ambiguous, "restored without a record"),
            (Incarnation::restored(4, None), Verdict::ForeignCluster, "this one was restored from theirs"),
            (Incarnation::new(6, None), Verdict::ForeignCluster, "they began without data"),
        ] {
            assert_eq!(judged(&own, &theirs(incarnation)), verdict, "{why}");
            let leads = judged_if(&own, &theirs(incarnation), |own| own.has_leader = true);
            assert_eq!(leads, Verdict::ForeignCluster, "{why}");
        }
    }

    #[test]
    fn an_address_alone_supersedes_no_data() {
        let own = members(FIRST, &[(7, 70), (8, 80), (9, 90)]);
        let cluster = peer_identity(FIRST, 30, &[(7, 70), (8, 80), (9, 90)]);
        assert_eq!(judged_at(8, &own, &cluster, |_| {}), Verdict::Same);
        let without_it = peer_identity(FIRST, 30, &[(8, 80), (9, 90)]);
        assert_eq!(
            judged_at(8, &own, &without_it, |_| {}),
            Verdict::Removed,
            "that address is another member's"
        );

        let unrelated = peer_identity(Incarnation::new(6, None), 30, &[(7, 71), (8, 81), (9, 91)]);
        for own in
            [&own, &members(FIRST, &[(7, 70)]), &members(FIRST, &[(7, 69), (8, 80)]), &Members::default()]
        {
            assert_eq!(judged(own, &with_other_ids(unrelated.clone())), Verdict::ForeignCluster);
        }

        // Clusters that were founded with the default peer URL have the same ids.
        let moved = judged_if(&members(FIRST, &[(7, 70)]), &unrelated, |own| own.is_at_first_address = false);
        assert_eq!(moved, Verdict::ForeignCluster);
    }

    #[test]
    fn a_member_without_data_takes_the_ids_that_the_cluster_has_for_its_address() {
        let own = members(FIRST, &[(7, 0), (8, 0)]);
        let cluster = peer_identity(FIRST, 30, &[(7, 69), (8, 80)]);
        let blank = |machine, theirs: &pb::Identity| {
            judged_at(machine, &own, theirs, |own| {
                own.is_blank = true;
                own.is_at_first_address = true;
            })
        };
        assert_eq!(blank(7, &cluster), Verdict::Unregistered, "its ids are right");
        assert_eq!(blank(8, &cluster), Verdict::Outdated, "two members have swapped addresses");

        let moved = with_other_ids(cluster);
        assert_eq!(blank(7, &moved), Verdict::Outdated);
        assert_eq!(blank(9, &moved), Verdict::ForeignCluster, "nobody is expected at this address");
        assert_eq!(judged(&own, &moved), Verdict::ForeignCluster, "it has data");
        let unconfirmed = pb::Identity { current: false, ..moved };
        assert_eq!(blank(7, &unconfirmed), Verdict::ForeignCluster);
    }

    #[test]
    fn the_only_voter_is_outdated_if_it_lacks_a_committed_membership() {
        let alone = members(FIRST, &[(7, 70)]);
        let leaderless = |index, revision| pb::Identity {
            current: false,
            revision,
            ..peer_identity(FIRST, index, &[(7, 70), (8, 80)])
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
    fn stale_data_is_detected_by_instance_and_address() {
        let own = members(FIRST, &[(7, 70), (8, 80)]);
        assert_eq!(judged(&own, &peer_identity(FIRST, 30, &[(7, 70), (8, 80)])), Verdict::Same);
        assert_eq!(judged(&own, &peer_identity(FIRST, 30, &[(7, 71), (8, 80)])), Verdict::Outdated);
        assert_eq!(
            judged(&own, &peer_identity(FIRST, 10, &[(7, 69), (8, 80)])),
            Verdict::Same,
            "that was before"
        );

        let mut elsewhere = peer_identity(FIRST, 30, &[(7, 71), (8, 80)]);
        elsewhere.members.as_mut().expect("some").members[0].peer_urls = url(9);
        assert_eq!(judged(&own, &elsewhere), Verdict::Duplicate);

        // The member has lost its data: its log still records the old instance.
        let joins = members(FIRST, &[(7, 69), (8, 80)]);
        assert_eq!(judged(&joins, &peer_identity(FIRST, 30, &[(7, 69), (8, 80)])), Verdict::Unregistered);

        // The data is a copy that was made before the log recorded its instance.
        let begins = members(FIRST, &[(7, 0), (8, 0)]);
        let started = |at: u64| {
            let mut peer_identity = peer_identity(FIRST, 30, &[(7, 70), (8, 80)]);
            let rows = &mut peer_identity.members.as_mut().expect("some").members;
            rows[0].start = 3 << 32;
            rows[0].peer_urls = url(at);
            peer_identity
        };

        let disk = SimDisk::new(1);
        disk.create_dir(Path::new("/data")).expect("a directory");
        let starts = Starts::next(&disk, Path::new("/data"), 1).expect("noted");
        let judged_copy = |theirs| {
            let own = LocalIdentity {
                ids: IDS,
                starts: &starts,
                urls: &url(7),
                is_at_first_address: true,
                members: &begins,
                at: None,
                has_leader: false,
                may_be_early_copy: false,
                is_blank: false,
            };
            check_identity(&own, &theirs)
        };

        assert_eq!(judged_copy(started(7)), Verdict::Outdated);
        assert_eq!(judged_copy(started(9)), Verdict::Duplicate);

        // The member was removed, and added again with another id.
        assert_eq!(judged(&own, &peer_identity(FIRST, 30, &[(8, 80), (9, 0)])), Verdict::Removed);
        let mut again = peer_identity(FIRST, 30, &[(8, 80), (9, 0)]);
        again.members.as_mut().expect("some").members[1].peer_urls = url(7);
        assert_eq!(judged(&own, &again), Verdict::Outdated);
    }
}
