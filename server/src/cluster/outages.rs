//! Says which members are unreachable, and why there is no leader.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bramble_store::members::Members;
use tokio::time::Instant;

use super::connectivity::Connectivity;
use super::state::Cluster;

/// How long a member must be unreachable, or the cluster without a leader, before it is logged.
const LOGGED_AFTER: Duration = Duration::from_secs(5);
/// How often the log repeats why there is no leader.
const REPEATED_AFTER: Duration = Duration::from_secs(30);

/// Logs once that a member is missing and once that it is back, and regularly why there is no leader.
pub(super) struct OutageLog {
    missing: BTreeSet<u64>,
    /// When the lack of a leader is logged next. `None` before the first leader, while "not ready yet" says the same.
    due: Option<Instant>,
}

impl OutageLog {
    pub(super) fn new() -> OutageLog {
        OutageLog { missing: BTreeSet::new(), due: None }
    }

    pub(super) fn log(&mut self, cluster: &Cluster, members: &Members, now: Instant) {
        let book = cluster.contacts.book();
        let silent = book.unreachable(now).filter(|(_, since, _)| now >= *since + LOGGED_AFTER);
        let silent: BTreeMap<u64, String> = silent.map(|(id, _, why)| (id, why.to_owned())).collect();
        drop(book);
        for id in self.missing.iter().filter(|id| !silent.contains_key(id)) {
            tracing::info!(
                member = format!("{id:x}"),
                "a member that was missing is there again, or was removed"
            );
        }
        for (id, reason) in silent.iter().filter(|(id, _)| !self.missing.contains(id)) {
            let (name, urls) = name_and_urls(cluster, members, *id);
            let (member, leads) = (format!("{id:x}"), cluster.replica.leads());
            tracing::warn!(member, name, address = urls.join(","), reason, leads, "a member is missing");
        }
        self.missing = silent.into_keys().collect();
        if cluster.replica.raft.standing().leader.is_some() {
            self.due = Some(now + LOGGED_AFTER);
        } else if self.due.is_some_and(|due| now >= due) {
            self.due = Some(now + REPEATED_AFTER);
            tracing::warn!(reason = no_leader(cluster), "still no leader");
        }
    }
}

/// The membership has no name for a member that never started; the flags do.
fn name_and_urls(cluster: &Cluster, members: &Members, id: u64) -> (String, Vec<String>) {
    let peer = members.peers.get(&id).cloned().unwrap_or_default();
    let listed = cluster.config.others().find(|member| member.peer_urls == peer.peer_urls);
    let name = listed.filter(|_| peer.name.is_empty()).map_or(peer.name, |member| member.name.clone());
    (name, peer.peer_urls)
}

/// What a member without a leader knows about another voter.
#[derive(Clone, Debug, Default)]
struct OtherVoter {
    id: u64,
    name: String,
    urls: Vec<String>,
    /// Why it does not answer.
    error: Option<String>,
    /// Why it did not grant the last request for its vote.
    refusal: Option<String>,
}

/// Returns why this member has no leader, for people.
pub(crate) fn no_leader(cluster: &Cluster) -> String {
    let (raft, own) = (&cluster.replica.raft, cluster.replica.ids.member);
    let (members, mut refusals) = (raft.members(), raft.refusals());
    if members.peers.is_empty() {
        let urls = cluster.contacts.own_urls().join(",");
        return format!(
            "no leader has contacted this member yet; check that the others can connect to {urls}"
        );
    }
    let book = cluster.contacts.book();
    let errors: BTreeMap<u64, &str> =
        book.unreachable(Instant::now()).map(|(id, _, why)| (id, why)).collect();
    let voter = |id: &u64| {
        let (name, urls) = name_and_urls(cluster, &members, *id);
        let error = errors.get(id).map(|why| (*why).to_owned());
        OtherVoter { id: *id, name, urls, error, refusal: refusals.remove(id) }
    };
    let others: Vec<_> =
        members.peers.keys().filter(|id| **id != own && members.is_voter(**id)).map(voter).collect();
    let own_urls = members.peers.get(&own).map_or_else(String::new, |peer| peer.peer_urls.join(","));
    let causes = causes((own, &own_urls), &others, &book.connectivity());
    match (causes.is_empty(), raft.may_vote() && raft.has_vote()) {
        (false, _) => causes.join("; "),
        (true, true) => "all voters can reach each other, and an election is in progress".to_owned(),
        (true, false) => "this member has no vote, and waits for the voters to elect a leader".to_owned(),
    }
}

/// Returns why this member cannot use a leader that it hears, if it cannot connect to it.
pub(crate) fn unusable_leader(cluster: &Cluster, leader: u64) -> Option<String> {
    let (name, urls) = name_and_urls(cluster, &cluster.replica.raft.members(), leader);
    let book = cluster.contacts.book();
    let (.., why) = book.unreachable(Instant::now()).find(|(id, ..)| *id == leader)?;
    Some(format!("the leader {name} ({}) reaches this member, but {why}", urls.join(",")))
}

/// Returns what is wrong with each of the other voters.
fn causes((own, own_urls): (u64, &str), others: &[OtherVoter], connectivity: &Connectivity) -> Vec<String> {
    let cause = |other: &OtherVoter| {
        let why = match (&other.error, connectivity.dials(other.id, own)) {
            // The URLs stand in front, so the reason need not repeat them.
            (Some(error), _) => {
                other.urls.iter().fold(error.clone(), |why, url| why.replace(&format!("{url}: "), ""))
            }
            (None, Some(false)) => format!(
                "answers, but cannot connect to this member at {own_urls}: check the firewall, the address and the \
                 certificate of this member"
            ),
            (None, _) => format!("did not vote for this member: {}", other.refusal.as_ref()?),
        };
        Some(match other.name.as_str() {
            "" => format!("{}: {why}", other.urls.join(",")),
            name => format!("{name} ({}): {why}", other.urls.join(",")),
        })
    };
    others.iter().filter_map(cause).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_voter_is_named_with_its_own_cause() {
        let voter = |id, error: Option<&str>, refusal: Option<&str>| OtherVoter {
            id,
            name: format!("n{id}"),
            urls: vec![format!("http://n{id}")],
            error: error.map(str::to_owned),
            refusal: refusal.map(str::to_owned),
        };
        let others = [
            voter(2, Some("cannot be reached: http://n2: connection refused"), Some("stale")),
            voter(3, None, Some("stale")),
            voter(4, None, Some("it has a longer log")),
            voter(5, None, None),
        ];
        let connectivity = Connectivity([((3, 1), false), ((4, 1), true)].into());
        let causes = causes((1, "http://n1"), &others, &connectivity);
        assert_eq!(causes.len(), 3, "{causes:?}");
        assert_eq!(causes[0], "n2 (http://n2): cannot be reached: connection refused");
        assert!(
            causes[1].starts_with("n3 (http://n3): answers, but cannot connect to this member at http://n1")
        );
        assert_eq!(causes[2], "n4 (http://n4): did not vote for this member: it has a longer log");
    }
}
