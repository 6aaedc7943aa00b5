//! Records what a blank directory is meant for, before anything else is written into it.
//!
//! The service starts without the arguments of the command that has set it up. If that command is cut short, only this
//! record keeps the service from creating an empty store that serves everybody.
use bramble_setup::startup::{RecordChange, decision};

use super::admission::local_situation;
use super::context::{StartContext, Storage};

/// Makes the record. The admission reports whatever keeps the directory from being read or written.
pub(super) fn record(context: &StartContext) {
    // Only a real directory gets certificates before the admission.
    if !context.settings.cluster.joining || !matches!(context.storage, Storage::Directory) {
        return;
    }

    let disk = context.disk();
    let Ok(mut situation) = local_situation(&context.settings, &*disk) else { return };
    if let Some(change @ RecordChange::RecordJoin) = decision(&situation).record {
        let _ = change.apply(&*disk, &mut situation);
    }
}
