//! Logs each leader change with its cause, as this member sees it, and records it for the status page.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::members::Members;
use bramble_health::DeviceFacts;
use bramble_health::text::device;
use tokio::time::Instant;

use super::Replica;
use crate::peer::proto as pb;
use crate::peer::{PeerError, PeerRequest, PeerResponse};
use crate::raft::{Election, Standing};

/// A member cannot tell these apart, because all that it sees is that its timers were late.
const STALL_CAUSES: &str = "it was frozen, or got no CPU time";

/// Tracks and logs the leader changes that this member observes.
#[derive(Default)]
pub(crate) struct LeaderLog {
    /// The last leader known to this member.
    earlier: Option<Leader>,
    /// When this member lost its leader, if it currently has no leader.
    leaderless: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Leader {
    id: u64,
    term: u64,
}

impl LeaderLog {
    /// Logs a leader change, except in a single-member cluster, where it is irrelevant to operators.
    pub(crate) fn changed(&mut self, replica: &Arc<Replica>, now: Standing) {
        if replica.raft.sole_leader().is_some() {
            // The first change after the cluster has grown needs the earlier leader.
            self.earlier = now.leader.map(|id| Leader { id, term: now.term });
            return;
        }

        let Some(leader) = now.leader else {
            // Until the first leader is known, other log messages explain what this member is waiting for.
            let Some(earlier) = self.earlier else { return };
            self.leaderless.get_or_insert_with(Instant::now);

            if replica.raft.election(earlier.term + 1).is_some_and(|next| next.handed_over.is_some()) {
                let reason = format!("{} is transferring leadership", name(replica, earlier.id));
                return tracing::info!(term = now.term, reason, "no leader");
            }

            let reason = if earlier.id == replica.ids.member {
                "this member was the leader and lost contact with a quorum".to_owned()
            } else {
                format!("no heartbeat from {}", name(replica, earlier.id))
            };
            return tracing::warn!(term = now.term, reason, "no leader");
        };

        let earlier = self.earlier.replace(Leader { id: leader, term: now.term });
        let replica = replica.clone();
        let leaderless_s = self.leaderless.take().map_or(0, |since| since.elapsed().as_secs());

        // Use a separate task, because the previous leader may respond slowly or not at all.
        replica.raft.clone().spawn(async move {
            let term = now.term;
            let reason = reason(&replica, earlier, leader, now.term).await;
            if earlier.is_some() {
                let event = event(&name(&replica, leader), &reason, leaderless_s);
                replica.metrics.recent.note(&without_urls(event, &replica.raft.members()));
            }

            if leader == replica.ids.member {
                tracing::info!(term, reason, "this member became the leader")
            } else {
                let member = format!("{leader:x}");
                tracing::info!(
                    term,
                    member,
                    name = name(&replica, leader),
                    reason,
                    "another member became the leader"
                );
            }
        });
    }
}

/// Describes the leader change for the status page. `leaderless_s` is how long this member had no leader before the
/// change.
fn event(leader: &str, reason: &str, leaderless_s: u64) -> String {
    match leaderless_s {
        0 => format!("{leader} became the leader: {reason}."),
        _ => format!("{leader} became the leader: {reason}. There was no leader for {leaderless_s} s."),
    }
}

/// Leaves only the members' names, unless two have the same. A reason may come from a peer or from the transport.
fn without_urls(mut text: String, members: &Members) -> String {
    for peer in members.peers.values() {
        let is_unique = members.peers.values().filter(|other| other.name == peer.name).count() == 1;
        if is_unique {
            text = text.replace(&format!(" ({})", peer.peer_urls.join(",")), "");
        }
        for url in &peer.peer_urls {
            text = text.replace(&format!("{url}: "), "");
        }
    }
    text
}

/// Returns the name and the addresses of a member.
fn name(replica: &Replica, id: u64) -> String {
    match replica.raft.peer(id) {
        Some(peer) if peer.name.is_empty() => peer.peer_urls.join(","),
        Some(peer) => format!("{} ({})", peer.name, peer.peer_urls.join(",")),
        None => format!("{id:x}"),
    }
}

async fn reason(replica: &Replica, earlier: Option<Leader>, leader: u64, term: u64) -> String {
    let Some(earlier) = earlier else { return "first leader since this member started".to_owned() };
    let who = name(replica, earlier.id);
    let late = replica.lateness.longest();
    // A shorter delay of this member's timers does not cost it a leader or the leadership.
    let own_stall = (late >= replica.timing.election / 2).then_some(late);
    if earlier.id == leader {
        return of_same_leader(leader == replica.ids.member, own_stall);
    }

    let election = replica.raft.election(term).unwrap_or_default();
    // If this member has missed a term, the transfer was that of another leader.
    if let Some(reason) = &election.handed_over
        && earlier.term + 1 == term
    {
        return if reason.is_empty() {
            format!("{who} transferred leadership")
        } else {
            format!("{who} transferred leadership: {reason}")
        };
    }

    if earlier.id == replica.ids.member {
        return own_loss(own_stall);
    }

    let ask = PeerRequest::Condition(pb::GetCondition {});
    let answer = replica.raft.ask(earlier.id, ask, replica.timing.election).await;
    of_silence(&who, &election, late, answer)
}

/// Explains why this member lost leadership. It cannot tell whether the voters or the network have failed.
fn own_loss(own_stall: Option<Duration>) -> String {
    match own_stall {
        Some(late) => format!("this member was the leader and stalled for {late:.1?}: {STALL_CAUSES}"),
        None => "this member was the leader, until too few of the other voters answered it".to_owned(),
    }
}

/// Explains why the same member leads again after a time without a leader.
fn of_same_leader(is_this_member: bool, own_stall: Option<Duration>) -> String {
    match own_stall {
        _ if is_this_member => own_loss(own_stall),
        Some(late) => format!("it has led before, but this member stalled for {late:.1?}: {STALL_CAUSES}"),
        None => "it has led before, until the quorum or this member's connection to it was lost".to_owned(),
    }
}

/// Explains why an unresponsive leader was replaced. `late` is the delay of this member's own timers.
fn of_silence(
    who: &str,
    election: &Election,
    late: Duration,
    answer: Result<PeerResponse, PeerError>,
) -> String {
    let silence = election.silence;
    let since = if silence.is_zero() { String::new() } else { format!(" for {silence:.1?}") };
    match answer {
        _ if !silence.is_zero() && late >= silence / 2 => format!(
            "no heartbeat from {who}{since}, but this member itself stalled for {late:.1?}: {STALL_CAUSES}"
        ),
        Ok(PeerResponse::Condition(condition)) if is_slow(&condition) => {
            format!("{who} sent no heartbeat{since}: its {} is slow", device(&condition.media))
        }
        Ok(_) => {
            format!(
                "{who} sent no heartbeat{since}; it is responding again, and its log says whether it had stalled or lost its quorum"
            )
        }
        Err(error) => format!("{who} sent no heartbeat{since}: it {error}"),
    }
}

fn is_slow(condition: &pb::Condition) -> bool {
    let flush_p99_s = condition.flush_p99_us as f64 / 1e6;
    bramble_health::is_slow(&DeviceFacts {
        flushes: condition.flushes,
        flush_p99_s,
        ..DeviceFacts::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_named_and_not_the_victim() {
        let ms = Duration::from_millis;
        let refused = || PeerError::Unreachable("connection refused".into());
        let silent = Election { silence: ms(1300), handed_over: None };
        let dead = of_silence("n1", &silent, ms(2), Err(refused()));
        assert_eq!(dead, "n1 sent no heartbeat for 1.3s: it cannot be reached: connection refused");

        let paused = of_silence("n1", &silent, ms(2), Ok(PeerResponse::Condition(pb::Condition::default())));
        assert!(paused.contains("responding again"), "{paused}");
        let media = "sd-a1".to_owned();
        let slow = pb::Condition { media, flushes: 500, flush_p99_us: 900_000, ..pb::Condition::default() };
        let slow = of_silence("n1", &silent, ms(2), Ok(PeerResponse::Condition(slow)));
        assert_eq!(slow, "n1 sent no heartbeat for 1.3s: its SD card is slow");

        let own = of_silence("n1", &silent, ms(1200), Ok(PeerResponse::Condition(pb::Condition::default())));
        assert!(own.contains("this member itself stalled for 1.2s"), "{own}");
        assert_eq!(
            of_silence("n1", &Election::default(), ms(0), Err(refused())),
            "n1 sent no heartbeat: it cannot be reached: connection refused"
        );
        assert!(own_loss(Some(ms(3100))).contains("stalled for 3.1s"));
        assert!(of_same_leader(false, Some(ms(3100))).contains("this member stalled for 3.1s"));
        for of_survivor in [own_loss(None), of_same_leader(true, None)] {
            assert!(of_survivor.contains("too few of the other voters"), "{of_survivor}");
        }
        assert_eq!(event("n2", &dead, 0), format!("n2 became the leader: {dead}."));
        assert!(event("n2", &dead, 4).ends_with("refused. There was no leader for 4 s."));
    }
}
