//! Asks the other members of a data directory's cluster whether they serve without its member.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::member_ids;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::Roster;
use bramble_setup::credentials::AuthoritySet;
use bramble_setup::layout;
use bramble_setup::startup::{Listed, PeerAnswer, PeerPhase};
use futures_util::future::join_all;

use super::{local_member, next_start};
use crate::client::Connection;
use crate::client::peer_port::{PeerCaller, PeerReply};
use crate::files::account::read_found;

/// What the other members say. The lists have their names, or the peer URLs of those that gave none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OtherMembers {
    /// These serve without this member. Each has just confirmed with a quorum that it has all committed writes.
    HaveAllData(Vec<String>),
    /// The others serve, if at all, perhaps only with the vote of this member, which runs.
    MayNeedItsVote,
    /// These serve a cluster that no longer lists this member.
    HaveRemovedIt(Vec<String>),
    /// These accept connections, but do not answer a caller without a member's certificate.
    CannotBeAsked(Vec<String>),
    /// None of these serves this member's cluster.
    DoNotServe(Vec<String>),
}

/// The answers of one round.
#[derive(Default)]
struct RollCall {
    answers: Vec<PeerAnswer>,
    /// The peer URLs of the machines that cannot be asked.
    unasked: Vec<Vec<String>>,
    names: Roster,
}

/// Returns the cluster that a data directory records, if that has other members.
pub(crate) fn recorded_cluster(dir: &Path) -> Option<PeerNote> {
    let cluster = PeerNote::read(&RealDisk, dir, Marker::Peers).ok()??;
    (!cluster.others.is_empty()).then_some(cluster)
}

impl OtherMembers {
    /// Asks the other members of `cluster`, with the certificates in `dir`.
    pub(crate) async fn ask(cluster: &PeerNote, dir: &Path, connection: &Connection) -> OtherMembers {
        let caller = PeerCaller::new(authorities_in(dir).as_ref(), connection);
        let replies = join_all(cluster.others.iter().map(|urls| caller.ask(urls))).await;
        let instance = member_ids(&RealDisk, dir).map(|ids| ids.instance);

        let mut roll_call = RollCall::default();
        for (urls, reply) in cluster.others.iter().zip(replies) {
            match reply {
                PeerReply::Answers(seen) => {
                    roll_call.names.add(seen.roster().members);
                    roll_call.answers.push(seen.seen_by(&cluster.own_urls, instance));
                }
                PeerReply::Unusable => roll_call.unasked.push(urls.clone()),
                PeerReply::Silent => {}
            }
        }
        roll_call.judge(cluster, local_member::is_seen_running(dir))
    }
}

/// A cluster that has grown by invitation without `bramble init` has only the CA for its members.
fn authorities_in(dir: &Path) -> Option<AuthoritySet> {
    if let Some(credentials) = next_start::credentials_in(dir) {
        return Some(credentials.authorities);
    }
    let peer = read_found(&dir.join(layout::PEER_AUTHORITY)).ok()?;
    Some(AuthoritySet::first(String::new(), peer))
}

impl RollCall {
    fn judge(&self, cluster: &PeerNote, is_member_running: bool) -> OtherMembers {
        let has_same_store = |peer: &&PeerAnswer| match cluster.incarnation.agreed() {
            Some(id) => peer.incarnation.id == id,
            None => peer.listing == Listed::WithThisData,
        };
        let serving: Vec<_> = self
            .answers
            .iter()
            .filter(has_same_store)
            .filter(|peer| peer.phase == PeerPhase::Serving)
            .collect();

        let Some(first) = serving.first() else {
            return if self.unasked.is_empty() {
                OtherMembers::DoNotServe(self.names_of(&cluster.others))
            } else if is_member_running {
                OtherMembers::MayNeedItsVote
            } else {
                OtherMembers::CannotBeAsked(self.names_of(&self.unasked))
            };
        };

        let names = self.names_of(serving.iter().map(|peer| &peer.peer_urls));
        let serving_voters = serving.iter().filter(|peer| peer.voters > 0).count();
        if serving.iter().all(|peer| peer.listing == Listed::No) {
            OtherMembers::HaveRemovedIt(names)
        } else if is_member_running && 2 * serving_voters <= first.voter_urls.len() {
            OtherMembers::MayNeedItsVote
        } else {
            OtherMembers::HaveAllData(names)
        }
    }

    fn names_of<'a>(&self, machines: impl IntoIterator<Item = &'a Vec<String>>) -> Vec<String> {
        let name_of = |urls: &Vec<String>| match self.names.member_at(urls) {
            Some(member) if !member.name.is_empty() => bramble_health::text::member_name(&member.name),
            _ => urls.join(","),
        };
        let mut names: Vec<_> = machines.into_iter().map(name_of).collect();
        names.sort();
        names
    }
}

#[cfg(test)]
mod tests {
    use bramble_core::members::Incarnation;

    use super::OtherMembers::{CannotBeAsked, DoNotServe, HaveAllData, HaveRemovedIt, MayNeedItsVote};
    use super::*;

    const OWN: Incarnation = Incarnation { id: 1, replaces: 0 };

    fn names(hosts: &str) -> Vec<String> {
        hosts.split(' ').map(str::to_owned).collect()
    }

    fn serving(host: &str, change: impl FnOnce(&mut PeerAnswer)) -> PeerAnswer {
        let mut peer = PeerAnswer::default();
        peer.peer_urls = names(host);
        peer.incarnation = OWN;
        peer.phase = PeerPhase::Serving;
        peer.listing = Listed::WithThisData;
        peer.voter_urls = vec![names("a"), names("b"), names("c")];
        peer.voters = 3;
        change(&mut peer);
        peer
    }

    #[test]
    fn the_others_have_all_data_only_if_they_serve_the_same_store_without_this_member() {
        let cluster =
            PeerNote { incarnation: OWN, others: vec![names("b"), names("c")], ..PeerNote::default() };
        let healthy = |host| serving(host, |_| ());
        let leaderless = serving("b", |peer| peer.phase = PeerPhase::Running);
        let foreign = serving("b", |peer| peer.incarnation.id = 2);
        let without_member = serving("b", |peer| peer.listing = Listed::No);

        for (answers, unasked, is_running, expected) in [
            (vec![healthy("b"), healthy("c")], vec![], false, HaveAllData(names("b c"))),
            (vec![healthy("b"), healthy("c")], vec![], true, HaveAllData(names("b c"))),
            (vec![healthy("b")], vec![], false, HaveAllData(names("b"))),
            (vec![healthy("b")], vec![], true, MayNeedItsVote),
            (vec![leaderless], vec![], false, DoNotServe(names("b c"))),
            (vec![foreign], vec![], false, DoNotServe(names("b c"))),
            (vec![], vec![], false, DoNotServe(names("b c"))),
            (vec![], vec![names("c")], false, CannotBeAsked(names("c"))),
            (vec![], vec![names("c")], true, MayNeedItsVote),
            (vec![without_member.clone()], vec![], false, HaveRemovedIt(names("b"))),
            (vec![without_member, healthy("c")], vec![], false, HaveAllData(names("b c"))),
        ] {
            let roll_call = RollCall { answers, unasked, ..RollCall::default() };
            assert_eq!(roll_call.judge(&cluster, is_running), expected, "{:?}", roll_call.answers);
        }
    }
}
