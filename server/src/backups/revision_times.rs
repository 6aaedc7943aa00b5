//! Notes the second in which each revision was applied. Changes are collected after a pause, and dating them only then
//! would leave the last writes of a second out of a restore of its end.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bramble_core::snapshot::image::ApplyNotes;
use bramble_core::store::{Applied, OmittedChanges};
use parking_lot::Mutex;

use crate::calendar::Calendar;
use crate::replica::Observer;

#[derive(Clone)]
pub(crate) struct RevisionTimes {
    calendar: Arc<dyn Calendar>,
    notes: Arc<Mutex<ApplyNotes>>,
    /// Set once the member ships changes. Until then, a write costs nothing here.
    is_needed: Arc<AtomicBool>,
}

impl RevisionTimes {
    /// The observer must precede any observer that takes the changes.
    pub(crate) fn new(calendar: Arc<dyn Calendar>) -> RevisionTimes {
        RevisionTimes { calendar, notes: Arc::default(), is_needed: Arc::default() }
    }

    pub(super) fn begin(&self) {
        self.is_needed.store(true, Ordering::Relaxed);
    }

    pub(super) fn notes(&self) -> ApplyNotes {
        self.notes.lock().clone()
    }
}

impl Observer for RevisionTimes {
    fn applied(&mut self, applied: &mut Applied) {
        if self.is_needed.load(Ordering::Relaxed) {
            let now_s = self.calendar.now_s();
            self.notes.lock().add(applied, now_s);
        }
    }

    fn omitted(&mut self, omitted: &OmittedChanges) {
        if self.is_needed.load(Ordering::Relaxed) {
            let now_s = self.calendar.now_s();
            self.notes.lock().add_revision(omitted.main, now_s);
        }
    }
}
