//! Reports why the member waits, or what its next start would do.
use std::path::Path;

use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;
use bramble_setup::host::waiting::WaitingMember;
use bramble_setup::startup::{Situation, StartVerdict, decide};

use super::fact::Facts;
use crate::client::Connection;
use crate::context::Context;
use crate::machine::next_start;

/// What is known about the start, besides the content of the data directory.
pub(super) enum StartOutlook {
    /// The member runs, and gives its own verdict.
    Waiting(WaitingMember),
    /// The member is stopped, and its start depends on the answers in this situation.
    Surveyed(Box<Situation>),
    Unasked,
}

impl StartOutlook {
    pub(super) async fn of(dir: &Path, connection: &Connection, context: Context) -> StartOutlook {
        if let Some(member) = WaitingMember::of(dir).await {
            return StartOutlook::Waiting(member);
        }

        let depends_on_peers = |local: Situation| local.awaits_first_start() || local.yielded.is_some();
        if Situation::of_directory(&RealDisk, dir).is_ok_and(depends_on_peers)
            && let Ok(situation) = next_start::survey(dir, connection, context).await
        {
            return StartOutlook::Surveyed(Box::new(situation));
        }
        StartOutlook::Unasked
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self, StartOutlook::Waiting(_))
    }

    /// `local` is the situation as far as the directory tells it.
    pub(super) fn report(&self, facts: &mut Facts<'_>, local: &Situation) {
        match self {
            StartOutlook::Waiting(member) => wait(facts, local, &member.reason),
            StartOutlook::Surveyed(situation) => verdict(facts, situation),
            StartOutlook::Unasked => verdict(facts, local),
        }
    }
}

fn verdict(facts: &mut Facts<'_>, situation: &Situation) {
    let content = match situation.state {
        DirectoryState::Member(ids) => format!("member {:x} of cluster {:x}", ids.member, ids.cluster),
        DirectoryState::Blank => "none yet".to_owned(),
        _ => "restored, and not started yet".to_owned(),
    };
    let value = format!("{}: {content}", situation.dir.display());

    match decide(situation) {
        StartVerdict::Serve => facts.ok("data", value),
        StartVerdict::Join(peer) => facts.ok(
            "data",
            format!("{value}; the member would join the cluster at {}", situation.peers[peer].urls()),
        ),
        StartVerdict::Refuse(why) => {
            let (what, advice) =
                why.split_once(": ").unwrap_or((&why, "run `bramblectl check --data-dir DIR`"));
            facts.bad("data", format!("the member would refuse to start: {what}"), advice);
        }
        StartVerdict::Excluded(why) if situation.yielded.is_some() => {
            let (what, advice) = split(&why);
            facts.bad("data", format!("the member would refuse to start: {what}"), advice);
        }
        StartVerdict::Wait(why) if situation.yielded.is_some() || situation.is_new_card() => {
            wait(facts, situation, &why)
        }
        verdict => facts.look("data", value, format!("unless a peer answers, the member would {verdict}")),
    }
}

/// Reports a wait. It is a fault only if the member has data of its own and has stopped for another store, because the
/// owner must then choose between the two. Other waits may end by themselves.
fn wait(facts: &mut Facts<'_>, situation: &Situation, why: &str) {
    let (what, advice) = split(why);
    let value = format!("the member waits: {what}");

    if situation.yielded.is_some() && !situation.awaits_first_start() {
        facts.bad("data", value, advice);
    } else {
        facts.look("data", value, advice);
    }
}

/// Returns the reason and the advice.
pub(super) fn split(why: &str) -> (&str, &str) {
    why.split_once(". ").unwrap_or((why, "see the member's log"))
}
