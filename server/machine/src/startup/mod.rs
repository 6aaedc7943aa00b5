//! Decides whether a member serves, joins, waits or refuses to start. The server, `--check-config` and the doctor all
//! call [`decide`].
//!
//! A member announces that it is [starting](PeerPhase::Starting) *before* it asks its peers for the last time. Of two
//! connected machines that start at once, at least one therefore sees the other.
mod facts;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::Path;

use bramble_store::data_dir::{DirectoryState, Interrupted};
use bramble_store::members::Incarnation;

use crate::layout::{command, quoted};
pub use facts::{IfBlank, Lineage, Listed, PeerAnswer, PeerPhase, Situation, TokenState};

/// What a starting member does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartVerdict {
    /// It opens its store, or creates one.
    Serve,
    /// It sets its store aside, and joins the cluster of the peer with this index.
    Join(usize),
    /// It sets its store aside, and joins with its token.
    JoinByToken,
    /// It restores the backup at this file or URL.
    Restore(String),
    /// It decides again soon. The text gives the reason, and the command that ends the wait.
    Wait(String),
    /// It exits with this message.
    Refuse(String),
    /// It exits with this message, and must not be restarted automatically.
    Excluded(String),
}

impl fmt::Display for StartVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartVerdict::Serve => f.write_str("serve"),
            StartVerdict::Join(_) | StartVerdict::JoinByToken => f.write_str("set its data aside and join"),
            StartVerdict::Restore(source) => write!(f, "restore {source}"),
            StartVerdict::Wait(why) => write!(f, "wait: {why}"),
            StartVerdict::Refuse(why) | StartVerdict::Excluded(why) => write!(f, "refuse to start: {why}"),
        }
    }
}

/// Decides the start.
pub fn decide(situation: &Situation) -> StartVerdict {
    let Situation { dir, state, .. } = situation;
    let may_restore_again =
        *state == DirectoryState::Unfinished(Interrupted::Restore) && situation.if_blank == IfBlank::Restore;

    match (state, state.ids(dir)) {
        (_, Err(error)) => match decide_by_backups(situation) {
            verdict if may_restore_again && verdict != StartVerdict::Serve => verdict,
            _ => StartVerdict::Refuse(error.to_string()),
        },
        (DirectoryState::Blank, _) => decide_blank(situation),
        _ if situation.is_forced => StartVerdict::Serve,
        _ if situation.token == TokenState::Related => StartVerdict::JoinByToken,
        _ if situation.token == TokenState::Unrelated => StartVerdict::Refuse(format!(
            "cannot join: the token is for another cluster than the data in {}. To keep that data in a subdirectory \
             and join, run `{}` and then this command again",
            dir.display(),
            set_aside(dir)
        )),
        (DirectoryState::Restored, _) => decide_restored(situation),
        _ => decide_member(situation),
    }
}

fn decide_blank(situation: &Situation) -> StartVerdict {
    let has_valid_token = matches!(situation.token, TokenState::Related | TokenState::Unrelated);
    if !situation.is_set_aside || situation.is_forced || has_valid_token {
        return decide_by_backups(situation);
    }

    let has_restored_founder = situation
        .peers
        .iter()
        .any(|peer| peer.is_cofounder && peer.backup.is_some() && peer.phase < PeerPhase::Serving);
    // A founder joins any cluster that runs, so this member would return to the one that it has left.
    let is_former_running = situation.incarnation.agreed().is_some()
        && situation
            .peers
            .iter()
            .any(|peer| peer.incarnation == situation.incarnation && peer.phase == PeerPhase::Running);

    // The data was set aside in favour of another cluster, if there is one.
    let serving = situation.peers.iter().enumerate().filter(|(_, peer)| peer.phase == PeerPhase::Serving);
    match serving.min_by_key(|(_, peer)| peer.incarnation == situation.incarnation) {
        Some((index, _)) => StartVerdict::Join(index),
        None if has_restored_founder && !is_former_running => StartVerdict::Serve,
        None => StartVerdict::Wait(format!(
            "the data in {} was set aside, and none of this member's former peers serves a cluster that it could \
             join. Start them; or start this member once with --force-new-cluster, to create an empty cluster",
            situation.dir.display()
        )),
    }
}

fn decide_by_backups(situation: &Situation) -> StartVerdict {
    let lineages = match (&situation.backups, situation.if_blank) {
        (None, _) | (_, IfBlank::Warn | IfBlank::New) => return StartVerdict::Serve,
        (Some(Ok(lineages)), _) => lineages,
        (Some(Err(why)), _) => {
            return StartVerdict::Wait(format!(
                "this member has no data, and cannot look for its backups: {why}. To create an empty store, start it \
                 with --if-blank=new"
            ));
        }
    };

    let why = match (&lineages[..], situation.if_blank) {
        ([], _) => return StartVerdict::Serve,
        ([only], IfBlank::Restore) if only.is_of_single_member && !situation.has_cofounders => {
            return StartVerdict::Restore(only.source.clone());
        }
        ([_], IfBlank::Restore) => "backups of a cluster, whose other members may have newer data",
        ([_], _) => "backups",
        _ => "backups of several stores",
    };
    StartVerdict::Refuse(format!(
        "{} has no data, but there are {why}. {}. To create an empty store, start with --if-blank=new",
        situation.dir.display(),
        restore_commands(lineages, &situation.dir)
    ))
}

/// Describes each backup, with the command that restores it.
pub fn restore_commands(lineages: &[Lineage], dir: &Path) -> String {
    let describe = |Lineage { source, made_at, keys, .. }: &Lineage| {
        let keys = keys.map_or("unreadable".to_owned(), |keys| format!("{keys} keys"));
        let restore = command(&format!("snapshot restore {}", quoted(source)), dir);
        format!("To restore the backup of {made_at} ({keys}), run `{restore}`")
    };
    lineages.iter().map(describe).collect::<Vec<_>>().join(". ")
}

fn decide_restored(situation: &Situation) -> StartVerdict {
    let peers = &situation.peers;

    // A cluster that has run on this machine is the one that the restore is meant to replace.
    let has_same_backup = |peer: &PeerAnswer| {
        peer.backup.is_some()
            && peer.backup == situation.backup
            && peer.listing != Listed::WithOtherData
            && !situation.incarnation.was_restored_from(peer.incarnation)
    };
    // Founders compare their data themselves.
    let founds_with = |peer: &PeerAnswer| {
        let awaits_first_leader = peer.phase == PeerPhase::Running && peer.voters == 0;
        let is_founding =
            (peer.phase <= PeerPhase::Starting || awaits_first_leader) && peer.incarnation.agreed().is_none();
        peer.is_cofounder && (is_founding || peer.listing == Listed::Awaited)
    };

    let is_joinable =
        |peer: &PeerAnswer| peer.phase == PeerPhase::Serving && has_same_backup(peer) && !founds_with(peer);
    if let Some(index) = peers.iter().position(is_joinable) {
        return StartVerdict::Join(index);
    }
    if let Some(rival) = peers.iter().find(|peer| !founds_with(peer) && can_serve(peer, peers)) {
        return wait_for(rival, situation);
    }

    match peers
        .iter()
        .find(|peer| peer.is_cofounder && peer.phase == PeerPhase::Running && !founds_with(peer))
    {
        Some(PeerAnswer { urls, .. }) => StartVerdict::Wait(format!(
            "{urls} should found the restored cluster with this member, but still runs on other data. Restart that \
             member, and run the command that it prints"
        )),
        None => StartVerdict::Serve,
    }
}

fn decide_member(situation: &Situation) -> StartVerdict {
    let own = situation.incarnation;
    let peers = &situation.peers;

    // Waiting would not stop a cluster that serves already. Its members report the conflict.
    if peers.iter().any(|peer| peer.incarnation == own && peer.phase == PeerPhase::Serving) {
        return StartVerdict::Serve;
    }

    let expects_this_machine = |peer: &PeerAnswer| {
        is_rival(own, peer)
            && replaces(peer.incarnation, own)
            && peer.phase == PeerPhase::Serving
            && peer.listing != Listed::No
    };
    if let Some(index) = peers.iter().position(expects_this_machine) {
        return StartVerdict::Join(index);
    }

    // A recovery stops the old members as soon as it reaches them.
    let blocks = |peer: &&PeerAnswer| {
        let is_successor = replaces(peer.incarnation, own);
        is_rival(own, peer)
            && !own.was_recovered_from(peer.incarnation)
            && (is_successor || can_serve(peer, peers))
    };

    match peers.iter().find(blocks) {
        Some(rival) if rival.incarnation.was_recovered_from(own) && rival.phase == PeerPhase::Serving => {
            StartVerdict::Excluded(format!(
                "the cluster was recovered or restored without this member, according to {}. Its data remains in {}. To \
                 add it again, run `{}` and start it",
                rival.urls,
                situation.dir.display(),
                set_aside(&situation.dir)
            ))
        }
        Some(rival) => wait_for(rival, situation),
        None => StartVerdict::Serve,
    }
}

/// Returns whether a peer belongs to another cluster that has a common past with the cluster `own`. A cluster that was
/// created empty at a peer's address has none.
pub fn is_rival(own: Incarnation, peer: &PeerAnswer) -> bool {
    let theirs = peer.incarnation;
    if own.agreed().is_none() {
        // The member stopped in its cluster's first moments, or last ran version 0.1.0.
        return peer.phase == PeerPhase::Serving && peer.listing == Listed::No && !theirs.is_original();
    }

    let is_own = theirs.id == own.id || peer.listing == Listed::WithThisData;
    replaces(own, theirs) || !is_own && !theirs.is_original()
}

/// Returns whether `later` was restored or recovered from `earlier`.
pub fn replaces(later: Incarnation, earlier: Incarnation) -> bool {
    later.was_restored_from(earlier) || later.was_recovered_from(earlier)
}

/// Returns whether a peer's cluster serves, or has enough active voters to elect a leader.
fn can_serve(peer: &PeerAnswer, all: &[PeerAnswer]) -> bool {
    has_quorum(peer, all, PeerPhase::Starting)
}

/// Returns whether a quorum of a peer's cluster has reached this phase.
fn has_quorum(peer: &PeerAnswer, all: &[PeerAnswer], phase: PeerPhase) -> bool {
    let is_active = |other: &PeerAnswer| {
        other.incarnation == peer.incarnation && other.voters > 0 && other.phase >= phase
    };
    peer.phase == PeerPhase::Serving
        || is_active(peer) && 2 * all.iter().filter(|other| is_active(other)).count() > peer.voters
}

fn wait_for(rival: &PeerAnswer, situation: &Situation) -> StartVerdict {
    // A starting peer may still yield to this member. If both advised `set-aside`, neither cluster would remain.
    if can_serve(rival, &situation.peers) && !has_quorum(rival, &situation.peers, PeerPhase::Running) {
        return StartVerdict::Wait(format!("the cluster of {} is starting on other data", rival.urls));
    }

    let which = if replaces(situation.incarnation, rival.incarnation) {
        "the cluster from before the restore"
    } else if replaces(rival.incarnation, situation.incarnation) {
        "a cluster that was restored or recovered without this member"
    } else {
        "another cluster"
    };
    StartVerdict::Wait(format!(
        "{} runs {which}, so serving the data in {} would give clients two stores. To keep this data in a \
         subdirectory and join that cluster, run `{}`. To serve this data instead, stop that cluster's members",
        rival.urls,
        situation.dir.display(),
        set_aside(&situation.dir)
    ))
}

/// Returns the command that sets the data in `dir` aside.
pub fn set_aside(dir: &Path) -> String {
    command("set-aside", dir)
}
