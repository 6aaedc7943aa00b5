//! Checks a cluster of two members and a witness: whether the witness is usable, and how many copies the writes have.
use crate::facts::{MemberFacts, WitnessFacts};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::WitnessObstacle;
use crate::text::{duration, list, tolerance};

const ADD_AGAIN: &str = "Run `bramble-witness invite` on the witness's machine, and the printed command on a member. \
                         Never restore a witness from a backup.";

/// The members' views of their witness.
pub(crate) struct WitnessViews<'a> {
    network: &'a Network<'a>,
    views: Vec<(&'a MemberFacts, &'a WitnessFacts)>,
    /// The leader's view, which is the most recent, or else any view.
    newest: &'a WitnessFacts,
}

/// Returns how many voters can fail in the worst case, with or without a witness; `None` without a leader, or if that is
/// unknown.
pub(crate) fn tolerated_failures(network: &Network<'_>) -> Option<usize> {
    network.leader?;
    match WitnessViews::voting(network) {
        Some(witness) => Some(witness.tolerated_failures()),
        None => network.tolerated_without_witness(),
    }
}

fn view(member: &MemberFacts) -> Option<&WitnessFacts> {
    member.report.as_ref()?.witness.as_ref()
}

impl<'a> WitnessViews<'a> {
    /// Returns `None` if the cluster has no witness.
    pub(crate) fn of(network: &'a Network<'a>) -> Option<WitnessViews<'a>> {
        let views: Vec<_> =
            network.facts.voters().filter_map(|member| Some((member, view(member)?))).collect();
        let newest = network.leader.and_then(view).or(Some(views.first()?.1))?;
        Some(WitnessViews { network, views, newest })
    }

    /// Returns `None` unless the cluster has a witness that votes.
    pub(crate) fn voting(network: &'a Network<'a>) -> Option<WitnessViews<'a>> {
        WitnessViews::of(network).filter(|witness| witness.newest.is_voter)
    }

    fn obstacle(&self) -> Option<WitnessObstacle> {
        self.network.observations.values().find_map(|seen| seen.witness_obstacle)
    }

    /// Returns 1 if either member could continue without the other, and otherwise 0.
    pub(crate) fn tolerated_failures(&self) -> usize {
        let usable =
            self.views.iter().filter(|(_, view)| view.has_answered && view.failure.is_none()).count();
        usize::from(
            self.network.serving_voters() == 2
                && usable == 2
                && self.obstacle().is_none()
                && self.newest.holder.is_none()
                && !self.newest.is_alone,
        )
    }

    /// Replaces the check of the quorum while there is a leader.
    pub(crate) fn quorum(&self) -> Option<Finding> {
        self.network.leader?;
        let tolerated = self.tolerated_failures();
        let value = format!(
            "{} of 2 members serve, with a witness; the cluster {}",
            self.network.serving_voters(),
            tolerance(tolerated)
        );

        let advice = "Do not restart a working member until this check passes again.";
        Some(if tolerated == 0 {
            Finding::new(Severity::Warning, "quorum", value, advice)
        } else {
            Finding::ok("quorum", value)
        })
    }

    /// Returns the finding that matters more than its cause: writes have one copy, or a member cannot continue alone.
    pub(crate) fn headline(&self) -> Option<Finding> {
        if self.network.leader.is_some() {
            self.copies()
        } else {
            self.no_quorum().filter(|_| self.newest.is_voter)
        }
    }

    fn no_quorum(&self) -> Option<Finding> {
        let (member, view) = self.views.first()?;
        let missing = self.network.facts.voters().find(|voter| !self.network.is_running(voter))?;
        let name = &member.name;
        let other = &missing.name;
        let (text, advice) = if view.is_refused {
            let span = view
                .held_s
                .map_or_else(String::new, |held_s| format!(", which began {} ago", duration(held_s)));
            (
                format!("{name} must wait for {other}, which may have writes that {name} lacks"),
                format!(
                    "Start {other}, and no write is lost. If its disk is lost, `bramblectl recover --data-dir DIR` continues with the \
                     data of {name}, and loses the writes that {other} acknowledged while it ran alone{span}. \
                     {other} may still be serving on the other side of a network partition, so check its machine first."
                ),
            )
        } else {
            view.failure.as_ref()?;
            (
                format!("No quorum: {name} can use neither {other} nor the witness"),
                format!(
                    "Bring one of them back. {other} may still be serving on the other side of a network partition, so \
                     check its machine before you run `bramblectl recover --data-dir DIR`."
                ),
            )
        };
        Some(Finding::new(Severity::Outage, "quorum", text, advice))
    }

    /// Reports that new writes are on one disk only.
    fn copies(&self) -> Option<Finding> {
        let leader = self.network.leader?;
        let facts = self.network.facts;
        let name = &leader.name;
        if facts.voters().count() == 1 {
            let text = format!("There is only one copy of new writes: {name} is the only voting member");
            let advice = format!(
                "If {name} fails, writes stop. If its disk is lost, those writes are lost too. The witness votes again once a \
                 second member has caught up; `bramblectl member invite` adds one."
            );
            return Some(Finding::new(Severity::Warning, "copies", text, advice));
        }

        let other =
            &facts.voters().find(|voter| voter.id != leader.id).filter(|_| self.newest.is_alone)?.name;
        let mut advice = format!(
            "Bring {other} back. If {name} fails first, writes stop until {name} returns. If the disk of {name} is lost, \
             the writes that it has made alone are lost too."
        );
        if self.newest.failure.is_some() {
            advice += &format!(" Do not restart {name}: without the witness, it cannot become leader again.");
        }
        let text = format!("There is only one copy of new writes: {name} continues without {other}");
        Some(Finding::new(Severity::Fault, "copies", text, advice).since(self.newest.held_s))
    }

    /// Checks that each member can use the witness.
    pub(crate) fn reachability(&self) -> Finding {
        let address = &self.newest.address;
        if !self.newest.is_voter {
            let value = format!(
                "{address}; it votes only while exactly two members do (`bramblectl witness remove` removes it)"
            );
            return Finding::ok("witness", value);
        }

        let failing: Vec<_> = self
            .views
            .iter()
            .filter_map(|(member, view)| Some((&member.name, view.is_lost, view.failure.as_ref()?)))
            .collect();

        let Some((_, is_lost, failure)) = failing.iter().max_by_key(|(_, is_lost, _)| *is_lost) else {
            let why = match self.obstacle() {
                None => return Finding::ok("witness", address),
                Some(WitnessObstacle::CannotWrite) => "full or read-only",
                Some(WitnessObstacle::SlowDisk) => "too slow",
            };
            let text = format!("The witness at {address} may be unable to vote: its disk is {why}");
            return Finding::new(
                Severity::Warning,
                "witness",
                text,
                "Fix that disk. Until then, the loss of one member can stop writes.",
            );
        };

        let next = if self.newest.is_alone {
            ""
        } else {
            "Until this is fixed, the loss of one member can stop writes. "
        };

        let found = if *is_lost {
            let text = format!("The witness at {address} does not vote: {}", failure.reason);
            Finding::new(Severity::Fault, "witness", text, format!("{next}{ADD_AGAIN}"))
        } else {
            let names = list(failing.iter().map(|(name, ..)| *name));
            let text = format!("{names} cannot reach the witness at {address}: {}", failure.reason);
            let advice =
                format!("{next}Check that bramble-witness is running, then the network and the firewalls.");
            Finding::new(Severity::Warning, "witness", text, advice)
        };
        found.since(Some(failure.for_s as u64))
    }
}

/// Explains why the witness does not elect `member`, if that is known.
pub(crate) fn obstacle(member: &MemberFacts) -> Option<String> {
    let view = view(member).filter(|view| view.is_voter)?;
    let why = match &view.failure {
        _ if view.is_refused => {
            "this member must wait for the other one, which has written alone and may still be serving; \
             `bramblectl recover --data-dir DIR` would lose those writes"
        }
        Some(failure) => &failure.reason,
        None => return None,
    };
    Some(format!("the witness ({}): {why}", view.address))
}
