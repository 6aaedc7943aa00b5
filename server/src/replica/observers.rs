//! The trait by which the apply thread reports what it has applied. The thread does not depend on any observer.
use bramble_store::store::{Applied, OmittedChanges};

/// An observer of applied entries. The apply thread calls all observers in the order of their registration, before any
/// client gets its answer: so when a client has its answer, the whole member knows of the change. An observer must not
/// wait.
pub(crate) trait Observer: Send {
    /// Called when a group of entries was applied and the new state was published. An observer may take out what no
    /// later one needs.
    fn applied(&mut self, applied: &mut Applied);

    /// Called after `applied` for each revision whose changes were too many to be in it.
    fn omitted(&mut self, _omitted: &OmittedChanges) {}

    /// Called when the state was replaced with that of another member, which is at `revision`.
    fn replaced(&mut self, _revision: i64) {}
}
