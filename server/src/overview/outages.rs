//! Describes which peers have become unreachable for this member, or reachable again, as events for the status page.
//! Every member greets every other, so a follower sees the outage of another follower as well as the leader does.
use std::collections::BTreeSet;
use std::time::Duration;

use bramble_health::Link;

/// The peers whose outage has been recorded, and has not ended.
#[derive(Default)]
pub(super) struct Outages(BTreeSet<u64>);

/// The beginning or the end of an outage.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OutageEvent {
    pub(super) ago: Duration,
    pub(super) text: String,
}

impl Outages {
    /// Compares this member's links with those of the last call. A failure counts once it has lasted for `patience`.
    pub(super) fn update(
        &mut self,
        links: &[Link],
        patience: Duration,
        name_of: impl Fn(u64) -> String,
    ) -> Vec<OutageEvent> {
        self.0.retain(|id| links.iter().any(|link| link.to == *id));

        let mut events = Vec::new();
        for link in links {
            let name = name_of(link.to);
            let Some(failure) = &link.failure else {
                if self.0.remove(&link.to) {
                    events.push(OutageEvent {
                        ago: Duration::ZERO,
                        text: format!("{name} is reachable again."),
                    });
                }
                continue;
            };

            let ago = Duration::from_secs_f64(failure.for_s);
            if ago >= patience && self.0.insert(link.to) {
                let text = match link.heard_s {
                    Some(_) => format!("{name} became unreachable."),
                    None => format!("{name} was already unreachable when this member started."),
                };
                events.push(OutageEvent { ago, text });
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use bramble_health::LinkFailure;

    use super::*;

    #[test]
    fn an_outage_is_recorded_once_when_it_has_lasted_and_once_when_it_ends() {
        let working = || Link { to: 2, heard_s: Some(0.1), ..Link::default() };
        let failing =
            |for_s| Link { failure: Some(LinkFailure { for_s, ..LinkFailure::default() }), ..working() };
        let never_heard = Link { heard_s: None, ..failing(9.0) };

        let mut outages = Outages::default();
        for (links, expected) in [
            (vec![never_heard], "n2 was already unreachable when this member started."),
            (vec![working()], "n2 is reachable again."),
            (vec![failing(1.0)], ""),
            (vec![working()], ""),
            (vec![failing(9.0)], "n2 became unreachable."),
            (vec![failing(19.0)], ""),
            // The member was removed.
            (vec![], ""),
        ] {
            let events = outages.update(&links, Duration::from_secs(2), |id| format!("n{id}"));
            assert_eq!(events.into_iter().map(|event| event.text).collect::<String>(), expected, "{links:?}");
        }
    }
}
