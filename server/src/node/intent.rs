//! Records what a blank directory is meant for, before anything else is written into it.
//!
//! The service starts without the arguments of the command that has set it up. If that command is cut short, only this
//! record keeps the service from creating an empty store that serves everybody.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, DirectoryState, create_directory, note};
use bramble_core::disk::Disk;
use bramble_setup::layout;
use bramble_setup::startup::{RecordChange, StartVerdict, decision};

use super::admission::local_situation;
use super::context::{StartContext, Storage};

/// Records an `init` or a `join` that begins. Errors are ignored here, because the admission finds and reports them.
pub(super) fn record(context: &StartContext) {
    let settings = &context.settings;
    let is_first_init =
        settings.secure().is_some_and(|setup| setup.is_init) && !layout::has_settings(&settings.data_dir);
    // Only a real directory gets certificates before the admission.
    if !(is_first_init || settings.cluster.joining) || !matches!(context.storage, Storage::Directory) {
        return;
    }

    let disk = context.disk();
    let Ok(mut situation) = local_situation(settings, &*disk) else { return };
    let decision = decision(&situation);
    let creates_store = situation.state == DirectoryState::Blank && decision.verdict == StartVerdict::Serve;

    if let Some(change @ RecordChange::RecordJoin) = decision.record {
        let _ = change.apply(&*disk, &mut situation);
    } else if is_first_init && creates_store {
        let dir = &settings.data_dir;
        let _ = create_directory(&*disk, dir).and_then(|()| Marker::Secure.create(&*disk, dir));
    }
}

/// Removes the record of `init`. Call it when the settings are saved, and before the store is created.
pub(super) fn withdraw_init(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    // With a store, the marker is that of a restore.
    if Marker::Secure.exists(disk, dir) && DirectoryState::inspect(disk, dir)? == DirectoryState::Blank {
        note::remove(disk, dir, note::SECURE)?;
    }
    Ok(())
}
