//! Holds back the leader's answers to accepted proposals, so that many of them share one packet.
//!
//! A follower's client gets its result when the follower applies the entry, which also frees the write's slot. So nobody
//! waits for such an answer: it only lets the follower forget the proposal, and frees the slot of a client that has left. A
//! refusal is urgent, because the follower must try again. Answers are matched by their order, so it takes the held ones along.
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::time::{Instant, timeout_at};

use crate::peer::proto::proposed::Outcome;
use crate::peer::{Answer, PeerResponse};

const HELD_FOR_MAX: Duration = Duration::from_millis(100);
const HELD_ANSWERS_MAX: usize = 256;

/// Returns the same answers in the same order. See the module documentation.
pub(super) fn in_groups(answers: BoxStream<'static, Answer>) -> BoxStream<'static, Answer> {
    let groups = stream::unfold(answers.fuse().boxed(), async |mut answers| {
        let group = next_group(&mut answers).await?;
        Some((stream::iter(group), answers))
    });
    groups.flatten().boxed()
}

async fn next_group(answers: &mut BoxStream<'static, Answer>) -> Option<Vec<Answer>> {
    let mut group = vec![answers.next().await?];

    let fill = async {
        while group.len() < HELD_ANSWERS_MAX
            && group.last().is_some_and(is_acceptance)
            && let Some(answer) = answers.next().await
        {
            group.push(answer);
        }
    };
    let _ = timeout_at(Instant::now() + HELD_FOR_MAX, fill).await;
    Some(group)
}

fn is_acceptance(answer: &Answer) -> bool {
    matches!(&answer.say, Some(PeerResponse::Proposed(proposed)) if proposed.outcome() == Outcome::Taken)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::peer::proto as pb;

    /// Answers a proposal after each pause, and returns the milliseconds at which the answers are sent.
    async fn sent_at_ms(pause_ms: u64, outcomes: Vec<Outcome>) -> Vec<u128> {
        let answer = |outcome: &Outcome| Answer {
            say: Some(PeerResponse::Proposed(pb::Proposed { outcome: (*outcome).into() })),
        };
        let answers: Vec<Answer> = outcomes.iter().map(answer).collect();
        let paced = stream::iter(answers.clone()).then(move |answer| async move {
            sleep(Duration::from_millis(pause_ms)).await;
            answer
        });

        let begun = Instant::now();
        let mut sent = in_groups(paced.chain(stream::pending()).boxed());
        let mut times_ms = Vec::new();
        for expected in answers {
            assert_eq!(sent.next().await, Some(expected));
            times_ms.push(begun.elapsed().as_millis());
        }
        times_ms
    }

    #[tokio::test(start_paused = true)]
    async fn acceptances_share_a_packet_and_a_refusal_does_not_wait() {
        use Outcome::{Busy, NotLeader, Taken};
        assert_eq!(sent_at_ms(40, vec![Taken; 4]).await, [140, 140, 140, 260]);
        assert_eq!(sent_at_ms(10, vec![Taken, Taken, Busy, NotLeader, Taken]).await, [30, 30, 30, 40, 150]);

        let flood = sent_at_ms(0, vec![Taken; HELD_ANSWERS_MAX + 1]).await;
        assert_eq!(flood[HELD_ANSWERS_MAX - 1..], [0, 100]);
    }
}
