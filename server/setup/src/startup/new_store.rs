//! A member creates a store only if nothing suggests that it has had one, and opens one only where its writes last.
//!
//! | sign | ends with |
//! |---|---|
//! | the data directory is on an overlay in RAM | `--allow-overlay-in-ram` |
//! | nobody has named it, and the other default directory has data | `--data-dir` |
//! | there are backups | a restore, or [consent](super::consent) |
//! | the service was set up by `init` or `join` | a restore, or one of those commands |
//! | a member in `--initial-cluster` is silent, which the founders check | its start, or consent |
//! | former peers call, which they may do [only later](super::sought) | an invitation, or `keep` |
//!
//! A member whose disk in `/etc/fstab` is not mounted does not get this far: it waits before it reads its directory.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::DirectoryState;
use bramble_core::shell;

use super::facts::{IfBlank, Lineage, LineageDamage, Situation};
use super::verdict::StartVerdict;
use crate::operator::{Operator, StoreChoice};
use crate::service::SETTINGS_FILE;
use crate::set_up_record;

/// What the machine shows around a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// Whether it is on an overlay that keeps all changes in RAM, and the operator has not allowed that.
    pub is_on_overlay_in_ram: bool,
    /// A directory with data that the operator may mean, because the settings name none.
    pub other_data: Option<PathBuf>,
    /// Whether the service was [set up](crate::set_up_record) by `init` or `join`, and has lost their settings.
    pub has_lost_set_up: bool,
}

/// Returns a refusal if the machine shows that this directory is the wrong place for a store.
pub(super) fn refusal(situation: &Situation) -> Option<StartVerdict> {
    let Situation { dir, surroundings, .. } = situation;
    if surroundings.is_on_overlay_in_ram {
        return Some(StartVerdict::Refuse(overlay_in_ram(dir)));
    }
    if situation.state != DirectoryState::Blank || situation.if_blank == IfBlank::New {
        return None;
    }

    // A member that joins gets the data of its cluster.
    let joins = !situation.joins.is_empty() || situation.has_joined || situation.is_set_aside;
    match &surroundings.other_data {
        Some(other) if !joins => Some(StartVerdict::Refuse(other_data(dir, other))),
        _ => None,
    }
}

/// Decides for a member that would create a store.
pub(super) fn decide(situation: &Situation) -> StartVerdict {
    let is_alone = situation.joins.is_empty() && !situation.has_cofounders;
    match decide_by_backups(situation) {
        // The backups come first, because the member may restore one, or print the command for that.
        StartVerdict::Serve if is_alone && situation.surroundings.has_lost_set_up => {
            StartVerdict::Refuse(lost_set_up(&situation.dir))
        }
        verdict => verdict,
    }
}

/// Decides for a member without data, by what it has found in its backups.
pub(super) fn decide_by_backups(situation: &Situation) -> StartVerdict {
    let consent = || situation.how_to(StoreChoice::NewDespiteBackups);
    let lineages = match (&situation.backups, situation.if_blank) {
        (None, _) | (_, IfBlank::Warn | IfBlank::New) => return StartVerdict::Serve,
        (Some(Ok(lineages)), _) => lineages,
        (Some(Err(why)), _) => {
            return StartVerdict::Wait(format!(
                "this member has no data, and cannot look for its backups: {why}. It creates no empty store while \
                 backups may exist, and continues as soon as their storage answers. To create an empty store \
                 anyway, {}",
                consent()
            ));
        }
    };

    let why = match (&lineages[..], situation.if_blank) {
        ([], _) => return StartVerdict::Serve,
        ([only], _) if only.damage.is_some() => "damaged backups",
        ([only], IfBlank::Restore) if only.is_of_single_member && !situation.has_cofounders => {
            return StartVerdict::Restore(only.source.clone());
        }
        ([_], IfBlank::Restore) => "backups of a cluster, whose other members may have newer data",
        ([_], _) => "backups",
        _ => "several backups to choose from",
    };
    StartVerdict::Refuse(format!(
        "{} has no data, but there are {why}. {}. To create an empty store, {}",
        situation.dir.display(),
        restore_commands(lineages, situation.operator, &situation.dir),
        consent()
    ))
}

/// Describes each backup, with the step that restores it.
pub fn restore_commands(lineages: &[Lineage], operator: Operator, dir: &Path) -> String {
    lineages.iter().map(|lineage| restore_command(lineage, operator, dir)).collect::<Vec<_>>().join(". ")
}

fn restore_command(lineage: &Lineage, operator: Operator, dir: &Path) -> String {
    let Lineage { source, made_at, keys, needs_identity, damage, .. } = lineage;
    let warning = match damage {
        Some(LineageDamage::Unrestorable(why)) => return why.clone(),
        Some(LineageDamage::NewestFile(file)) => {
            format!(
                "The newest backup, {file}, is damaged, and the newest intact one lacks its last writes. "
            )
        }
        None => String::new(),
    };

    let keys = keys
        .map_or("unreadable".to_owned(), |keys| format!("{keys} key{}", if keys == 1 { "" } else { "s" }));
    let restore = operator.restore(source, *needs_identity, dir);
    format!("{warning}To restore the backup of {made_at} ({keys}), {restore}")
}

fn overlay_in_ram(dir: &Path) -> String {
    format!(
        "{} is on an overlay that keeps all changes in RAM: a reboot would lose acknowledged writes. Turn the overlay \
         off, as with raspi-config, or move the directory to a writable partition. For a store that may lose its \
         writes, start with `--allow-overlay-in-ram`",
        dir.display()
    )
}

fn lost_set_up(dir: &Path) -> String {
    format!(
        "{} has no data, but this service was set up by `bramble init` or `join`: a new store would be empty, alone and \
         without TLS. If the directory was moved, or its disk is missing, bring it back. Otherwise restore a backup, or \
         run `sudo bramblectl member invite` on another member, and the printed `join` here. For a new, empty cluster, \
         run `sudo bramble init --service`. For a store without TLS, remove {} from {SETTINGS_FILE}",
        dir.display(),
        set_up_record::VARIABLE
    )
}

fn other_data(dir: &Path, other: &Path) -> String {
    format!(
        "{} has no data, but {} has: to serve that data, start with `{}`. To create an empty store, start with `{}`",
        dir.display(),
        other.display(),
        shell::command("--data-dir={}", &[&other]),
        shell::command("--data-dir={}", &[&dir])
    )
}

#[cfg(test)]
mod tests {
    use bramble_core::data_dir::Ids;

    use super::*;

    #[test]
    fn a_sign_of_an_earlier_store_stops_only_the_creation_of_one() {
        let overlay = Surroundings { is_on_overlay_in_ram: true, ..Surroundings::default() };
        let beside = Surroundings { other_data: Some("a.etcd".into()), ..Surroundings::default() };

        let blank = Situation::default();
        let member = DirectoryState::Member(Ids { cluster: 1, member: 1, instance: 1 });
        for (situation, refusals) in [
            (blank.clone(), [true, true]),
            (Situation { has_cofounders: true, ..blank.clone() }, [true, true]),
            (Situation { is_forced: true, ..blank.clone() }, [true, true]),
            (Situation { if_blank: IfBlank::Restore, ..blank.clone() }, [true, true]),
            (Situation { joins: vec![vec!["peer".into()]], ..blank.clone() }, [true, false]),
            (Situation { if_blank: IfBlank::New, ..blank.clone() }, [true, false]),
            (Situation { state: DirectoryState::Restored, ..blank.clone() }, [true, false]),
            (Situation { state: member, ..blank.clone() }, [true, false]),
        ] {
            for (surroundings, is_refused) in [&overlay, &beside].into_iter().zip(refusals) {
                let situation = Situation { surroundings: surroundings.clone(), ..situation.clone() };
                let decision = crate::startup::decision(&situation);

                assert_eq!(matches!(decision.verdict, StartVerdict::Refuse(_)), is_refused, "{situation:#?}");
                assert!(!is_refused || decision.record.is_none(), "{situation:#?}");
            }
        }
    }

    #[test]
    fn a_service_that_has_lost_its_set_up_creates_no_store_of_its_own() {
        let surroundings = Surroundings { has_lost_set_up: true, ..Surroundings::default() };
        let lost = Situation { surroundings, ..Situation::default() };
        let backup = Lineage { source: "file".into(), is_of_single_member: true, ..Lineage::default() };
        let refusal = StartVerdict::Refuse(lost_set_up(&lost.dir));

        for (situation, verdict) in [
            (lost.clone(), &refusal),
            (Situation { backups: Some(Ok(Vec::new())), ..lost.clone() }, &refusal),
            (Situation { if_blank: IfBlank::New, ..lost.clone() }, &refusal),
            (Situation { if_blank: IfBlank::Warn, ..lost.clone() }, &refusal),
            (Situation { is_forced: true, ..lost.clone() }, &refusal),
            (
                Situation { if_blank: IfBlank::Restore, backups: Some(Ok(vec![backup])), ..lost.clone() },
                &StartVerdict::Restore("file".into()),
            ),
            (Situation { joins: vec![vec!["peer".into()]], ..lost.clone() }, &StartVerdict::Serve),
            (Situation { has_cofounders: true, ..lost.clone() }, &StartVerdict::Serve),
            (Situation { state: DirectoryState::Restored, ..lost.clone() }, &StartVerdict::Serve),
        ] {
            assert_eq!(&crate::startup::decide(&situation), verdict, "{situation:#?}");
        }
    }
}
