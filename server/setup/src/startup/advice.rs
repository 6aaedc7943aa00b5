//! Why a member with a store does not serve, and the ways out. Its peers show these texts too.
use super::claims::replaces;
use super::facts::{PeerAnswer, Situation};
use super::force::FORCE_AGAIN_AFTER;
use super::records::YieldRecord;
use crate::layout::command;

const SUCCESSOR: &str = "a cluster that was restored or recovered without this member";

pub(super) fn yielded(record: &YieldRecord, situation: &Situation) -> String {
    let urls = voter_urls(record);
    let keep = command("keep", &situation.dir);
    if situation.incarnation.agreed() == Some(record.rival.id) {
        return format!(
            "--force-new-cluster is set, but this member's cluster was found serving at {urls}. To stay in that \
             cluster, restart this member without the flag. To leave it, stop its other members and run `{keep}`"
        );
    }

    let which = if replaces(situation.incarnation, record.rival) {
        "the cluster from before the restore or recovery"
    } else if replaces(record.rival, situation.incarnation) {
        SUCCESSOR
    } else {
        "another cluster"
    };
    let state = if record.rival.agreed().is_some() { "serving" } else { "starting" };
    format!(
        "{which} was found {state} at {urls}, {}. To serve this data instead, stop that cluster's members and run \
         `{keep}`",
        how_to_join(situation)
    )
}

pub(super) fn replaced(rival: &PeerAnswer, situation: &Situation) -> String {
    format!(
        "{} has {SUCCESSOR}, {}. To serve this data instead, stop that cluster's members",
        rival.urls,
        how_to_join(situation)
    )
}

pub(super) fn excluded(record: &YieldRecord, situation: &Situation) -> String {
    format!(
        "the cluster was recovered or restored without this member, according to {}. Its data remains in {}. To add \
         it again, run `{}` and start it",
        voter_urls(record),
        situation.dir.display(),
        conditional_set_aside(situation)
    )
}

pub(super) fn rival_starts(rival: &PeerAnswer) -> String {
    format!(
        "the cluster of {} is starting on other data. If it elects no leader, stop its members to serve this data",
        rival.urls
    )
}

pub(super) fn cofounder_runs(rival: &PeerAnswer) -> String {
    format!(
        "{} should found the restored cluster with this member, but still runs on other data. Restart that member, \
         and run the command that it prints",
        rival.urls
    )
}

pub(super) fn unverified(situation: &Situation) -> String {
    let urls: Vec<_> = situation.unverified.iter().map(|peer| peer.urls.as_str()).collect();
    format!(
        "another cluster answers at {}, without TLS, so this member cannot verify it. To serve the data in {}, stop \
         that cluster's members. To join it instead, run `{}`, and start this member with that cluster's settings",
        urls.join(", "),
        situation.dir.display(),
        command("set-aside", &situation.dir)
    )
}

pub(super) fn spent_flag(situation: &Situation) -> String {
    format!(
        "--force-new-cluster was already used at the last start. It acts again only if no other voter answers for {} \
         seconds. To stay in the cluster, remove the flag. To leave it at once, run `{} --single`",
        FORCE_AGAIN_AFTER.as_secs(),
        command("recover", &situation.dir)
    )
}

fn how_to_join(situation: &Situation) -> String {
    format!(
        "so serving the data in {} would give clients two stores. To keep this data in a subdirectory and join that \
         cluster, run `{}`",
        situation.dir.display(),
        conditional_set_aside(situation)
    )
}

fn conditional_set_aside(situation: &Situation) -> String {
    format!("{} --if-superseded", command("set-aside", &situation.dir))
}

fn voter_urls(record: &YieldRecord) -> String {
    if record.voters.is_empty() { "a peer".to_owned() } else { record.voters.concat().join(", ") }
}
