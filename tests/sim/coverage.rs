//! Rare events that a run must have covered: if one of them never happened, the run has not tested it and
//! fails.
use std::collections::BTreeMap;

use strum::VariantNames;

use crate::Kind;
use crate::cluster::{ClusterFault, NetworkFault, Shape, WitnessFault};
use crate::faults::Fault;

/// Returns what the worlds of one kind have to cover: its events, and every declared fault that applies to it.
pub fn required(kind: Kind) -> Vec<&'static str> {
    let faults = [Fault::VARIANTS, ClusterFault::VARIANTS, Shape::VARIANTS, NetworkFault::VARIANTS].concat();
    let mut without_witness = faults.clone();
    without_witness.retain(|name| *name != "ClusterFault::Witness");

    match kind {
        Kind::Member => [ALL, Fault::VARIANTS].concat(),
        Kind::Cluster => [IN_CLUSTERS, &without_witness].concat(),
        Kind::Long => without_witness,
        Kind::Witness => [WITH_WITNESS, &faults, WitnessFault::VARIANTS].concat(),
        Kind::Minutes | Kind::Hour => IN_STALLS.to_vec(),
        Kind::Sick => WITH_SICK_MINORITY.to_vec(),
        Kind::Overload => IN_OVERLOAD.to_vec(),
        Kind::Grid | Kind::Table | Kind::BadLeader => Vec::new(),
    }
}

/// All events that worlds with one member have to cover.
const ALL: &[&str] = &[
    "power cut at a disk call",
    "power cut during a start",
    "failed write or sync ended the member",
    "disk stalled",
    "thread preempted",
    "Raft's thread worked in place",
    "clock too fast",
    "clock too slow",
    "torn tail cut off",
    "restart replayed entries",
    "restart replayed more than 20 entries",
    "restart with nothing to replay",
    "log sealed by a stop",
    "log sealed when idle",
    "log purged",
    "log ring wrapped around",
    "log ring grew beyond its size",
    "engine flushed",
    "several entries in one flush",
    "write timed out or was lost",
    "lost write happened",
    "lost write did not happen",
    "client timed out",
    "write waited while the log was full",
    "write refused for lack of space",
    "writes succeeded again",
    "deleted without space",
    "compacted without space",
    "started without space",
    "read at an older revision",
    "read below the floor refused",
    "clients paused",
    "compaction",
    "physical compaction",
    "transaction took the other branch",
    "watcher fell behind",
    "watcher caught up",
    "watcher resumed after its stream ended",
    "watcher cancelled by compaction",
    "watcher began in the past",
    "progress notification",
    "lease found ended",
    "lease expired with keys",
    "lease kept alive",
    "lease revoked",
    "lease lived through a restart",
    "lease gone when its key was written",
    "acknowledged write found on a copy of the disk",
];

/// The events that clusters have to cover. Most of them happen only there.
const IN_CLUSTERS: &[&str] = &[
    "write refused for lack of space",
    "writes succeeded again",
    "disk replaced by an empty one",
    "old copy of a disk put back",
    "old copy set aside",
    "copy of a lone founder put back",
    "disk copied while its member ran",
    "recovered",
    "restarted with a spent force flag",
    "restored on all founders",
    "restored on some founders",
    "members that were left behind took writes",
    "member that was left behind ended",
    "member that was left behind set its data aside",
    "started with one member",
    "leadership handed over",
    "member added",
    "member removed",
    "removed member ended",
    "snapshot sent",
    "snapshot transfer resumed",
    "message lost",
    "request delivered twice",
    "stream broke off",
    "paused leader was replaced",
    "quorum confirmed a read",
    "a follower's term confirmed a read on a stream",
    "long round trips",
    "a minority stayed full",
    "a minority's store stayed hung",
    "a minority stayed hung",
    "a minority stayed slow",
    "a minority passed only small messages",
    "a minority stayed behind a slow link",
    "the log wrapped while a minority stayed faulty",
    "a majority served while other faults stayed",
];

/// The events that two members and a witness have to cover.
const WITH_WITNESS: &[&str] = &[
    "paused leader was replaced",
    "quorum confirmed a read",
    "a follower's term confirmed a read on a stream",
    "witness added",
    "witness replaced",
    "witness removed",
    "witness voted",
    "witness refused a vote during a promise",
    "witness gave its promise",
    "witness got its promise back",
    "witness refused a late promise or release",
    "second fault as a member returned",
    "one member served with the witness",
    "a minority stayed hung",
    "the log wrapped while a minority stayed faulty",
    "a member waited for the one that wrote alone",
    "a majority served while other faults stayed",
    "disk replaced by an empty one",
    "old copy of a disk put back",
    "member added",
];

/// The events that a cluster on cards that stall has to cover.
const IN_STALLS: &[&str] = &["disk stalled"];

/// The events that clusters with a sick minority have to cover.
const WITH_SICK_MINORITY: &[&str] = &[
    "a minority stayed hung",
    "a minority stayed slow",
    "a minority passed only small messages",
    "a minority stayed behind a slow link",
    "a minority's store stayed hung",
    "the quorum waited for a long copy",
    "witness gave its promise",
    "snapshot sent",
];

/// The events that members on saturated cards have to cover.
const IN_OVERLOAD: &[&str] = &["large write repeated after a timeout"];

/// How often each event happened.
#[derive(Clone, Default)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    /// Counts an event.
    pub fn hit(&mut self, what: &'static str) {
        assert!(
            [ALL, IN_CLUSTERS, WITH_WITNESS, WITH_SICK_MINORITY, IN_OVERLOAD]
                .iter()
                .any(|list| list.contains(&what)),
            "{what:?} is not in the list"
        );
        self.count(what);
    }

    /// Counts an event or a fault.
    pub fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    /// Returns a line for each event that happened, for the parent process.
    pub fn lines(&self) -> String {
        self.0.iter().map(|(what, times)| format!("reached {times} {what}\n")).collect()
    }
}
