//! Records what the operator has decided about a store. `bramblectl` and the library both call this.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::aside::set_aside_for;
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, DirectoryState, note};
use bramble_core::disk::real::RealDisk;
use bramble_core::repair::former_cluster;

use super::consent::EarlierStoreSign;
use super::{Situation, allow_set_aside, clear_records, record_join, sought};
use crate::operator::StoreChoice;
use crate::rollback::RollbackRecord;

/// Why a [`StoreChoice`] was not recorded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChoiceError {
    /// The choice is about a store, but the directory has none.
    #[error("{} holds no store; check --data-dir", .0.display())]
    NoStore(PathBuf),
    /// The choice allows a new store, but the directory has one.
    #[error("nothing was changed, because {} has a store already", .0.display())]
    HasStore(PathBuf),
    /// The store cannot become a drill.
    #[error(
        "nothing was changed, because {} holds no restored store that waits only for a member's flags. For a drill, \
         restore a backup into an empty directory with --keep-revisions",
        .0.display()
    )]
    NoDrill(PathBuf),
    /// The directory is in use, or cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Records a choice in a data directory. A member that waits there acts on it.
///
/// # Errors
/// [`ChoiceError`].
pub fn record(choice: StoreChoice, dir: &Path) -> Result<(), ChoiceError> {
    match choice {
        StoreChoice::Keep => keep(&inspect(dir)?).map(drop),
        StoreChoice::KeepAsDrill => make_drill(&inspect(dir)?),
        StoreChoice::SetAside => set_aside(&inspect(dir)?).map(drop),
        StoreChoice::SetAsideIfSuperseded => Ok(allow_set_aside(&RealDisk, dir, inspect(dir)?.incarnation)?),
        StoreChoice::NewDespiteBackups => allow_new_store(EarlierStoreSign::Backups, dir),
        StoreChoice::NewDespiteSilentMembers => allow_new_store(EarlierStoreSign::SilentMembers, dir),
    }
}

/// Reads a directory that must have a store.
///
/// # Errors
/// It has none, or cannot be read.
pub fn inspect(dir: &Path) -> Result<Situation, ChoiceError> {
    let situation = Situation::of_directory(&RealDisk, dir)?;
    if situation.state.has_store() { Ok(situation) } else { Err(ChoiceError::NoStore(dir.to_owned())) }
}

/// Which questions [`keep`] has answered.
#[derive(Clone, Copy, Debug)]
pub struct Kept {
    /// The member had yielded to another store, or was allowed to set its own aside.
    pub is_released: bool,
    /// The store is older than its backups.
    pub is_rollback_accepted: bool,
    /// The store was created empty beside backups.
    pub is_empty_by_choice: bool,
}

/// Like [`record`] with [`StoreChoice::Keep`].
///
/// # Errors
/// The directory cannot be written.
pub fn keep(situation: &Situation) -> Result<Kept, ChoiceError> {
    let dir = &situation.dir;
    situation.keep_restored_store(&RealDisk)?;
    sought::end_youth(&RealDisk, dir)?;
    clear_records(&RealDisk, dir)?;

    // One choice answers one question. If it releases a member that has yielded, it does not also accept the loss of the
    // later writes in the backups.
    let is_released = situation.yielded.is_some() || situation.may_set_aside;
    let is_rollback_accepted =
        !situation.awaits_first_start() && !is_released && RollbackRecord::accept(&RealDisk, dir)?;

    let is_empty_by_choice = Marker::Blank.read(&RealDisk, dir)?.is_some_and(|event| event.is_empty());
    if is_empty_by_choice {
        note::remove(&RealDisk, dir, note::BLANK)?;
    }
    Ok(Kept { is_released, is_rollback_accepted, is_empty_by_choice })
}

/// What [`set_aside`] has done.
#[derive(Clone, Debug)]
pub struct SetAside {
    /// The subdirectory that now has the store.
    pub kept_at: PathBuf,
    /// Whether the member had been told to join another cluster.
    pub was_told_to_join: bool,
    /// Whether the store's cluster had other members.
    pub had_peers: bool,
}

/// Like [`record`] with [`StoreChoice::SetAside`].
///
/// # Errors
/// A member uses the directory, or it cannot be written.
pub fn set_aside(situation: &Situation) -> Result<SetAside, ChoiceError> {
    let dir = &situation.dir;
    let was_told_to_join = situation.yielded.as_ref().is_some_and(|record| record.is_of_join());
    let former = former_cluster(dir)?;
    let had_peers = !former.others.is_empty();

    let kept_at = set_aside_for(&RealDisk, dir, former, None)?.unwrap_or_default();
    if was_told_to_join {
        record_join(&RealDisk, dir)?;
    }
    Ok(SetAside { kept_at, was_told_to_join, had_peers })
}

fn make_drill(situation: &Situation) -> Result<(), ChoiceError> {
    if !situation.is_restored_member() || situation.yielded.is_some() {
        return Err(ChoiceError::NoDrill(situation.dir.clone()));
    }
    Ok(situation.make_drill(&RealDisk)?)
}

fn allow_new_store(sign: EarlierStoreSign, dir: &Path) -> Result<(), ChoiceError> {
    let state = DirectoryState::inspect(&RealDisk, dir)?;
    if state != DirectoryState::Blank {
        // This says what to do about an unfinished restore, or about damage.
        state.ids(dir)?;
        return Err(ChoiceError::HasStore(dir.to_owned()));
    }
    Ok(sign.overrule(&RealDisk, dir)?)
}
