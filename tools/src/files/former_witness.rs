//! The witness of a stopped member whose data is about to be recovered, repaired or replaced. It knows what a recovery
//! would lose. Afterwards it must stop voting: it could elect the other member, or this one without the writes it lost.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::Witness;
use bramble_core::types::LogId;
use bramble_health::text::duration;
use bramble_machine::addresses;
use bramble_witness::{
    LogPosition, Request, Secret, WitnessAction, WitnessDialer, WitnessError, WitnessRecord,
};

use super::cluster_record::ClusterRecord;

const TIMEOUT: Duration = Duration::from_secs(5);
const ADD_AGAIN: &str = "Add a witness again once the cluster has two members.";

/// Sends a request from a thread of its own, because the caller may or may not be inside a runtime.
fn read_record(witness: &Witness) -> Result<WitnessRecord, WitnessError> {
    let request =
        Request { id: witness.id, secret: Secret(witness.secret), seen: 0, action: WitnessAction::Read };
    let asked = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let reply =
            runtime.block_on(WitnessDialer::default().ask(&witness.address, witness.pin, request, TIMEOUT));
        // A name lookup that hangs must not delay the command.
        runtime.shutdown_background();
        Ok(reply?.record)
    };
    std::thread::scope(|scope| scope.spawn(asked).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Describes what a recovery from a log that ends at `newest` would lose.
pub(crate) fn describe_loss(witness: &Witness, cluster: &ClusterRecord, newest: Option<LogId>) -> String {
    let address = &witness.address;
    let name = cluster.name();
    let last = newest.map_or_else(LogPosition::default, |id| LogPosition { term: id.term, index: id.index });
    let is_quorum = |voters: &BTreeSet<u64>| {
        2 * [cluster.own, witness.id].iter().filter(|id| voters.contains(id)).count() > voters.len()
    };

    let record = match read_record(witness) {
        Ok(record) if record.accepts(cluster.own, last) && cluster.members.voters.iter().all(is_quorum) => {
            return format!(
                "The witness at {address} would elect {name}, so no recovery is needed: start {name}."
            );
        }
        Ok(record) if record.accepts(cluster.own, last) => {
            return format!("The witness at {address} knows of no writes that {name} lacks.");
        }
        Ok(record) => record,
        Err(error) => {
            return format!(
                "The witness at {address} cannot be asked: {error}. The other member may have acknowledged writes \
                 alone, which a recovery would lose, and may still be serving: make sure that it is off."
            );
        }
    };

    match record.promise.filter(|promise| promise.holder != cluster.own) {
        Some(promise) => {
            let holder =
                cluster.members.peers.get(&promise.holder).map_or("the other member", |peer| &peer.name);
            let ago = SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_secs()
                .saturating_sub(promise.since_s);

            format!(
                "According to the witness at {address}, {holder} began to write alone {} ago. A recovery from {name} \
                 loses the writes that {holder} has acknowledged since then. {holder} may still be serving: make sure that \
                 it is off.",
                duration(ago)
            )
        }
        None => format!(
            "According to the witness at {address}, the log has reached term {}, entry {}. A recovery from {name} loses \
             the writes that it lacks.",
            record.floor.term, record.floor.index
        ),
    }
}

/// Says what becomes of the witness of a store that was restored, recovered or repaired. That store may never serve, so
/// only the member that is about to serve it fences the witness.
pub(crate) fn announce_fence(data_dir: &Path) -> Option<String> {
    let former = match PeerNote::read(&RealDisk, data_dir, Marker::Former) {
        Ok(former) => former?,
        Err(error) => return Some(format!("Warning: {error}")),
    };
    let witness = former.witness.as_ref()?;
    left_alone(&former, witness).or(Some(format!(
        "Once this member serves, the witness no longer votes for the old cluster. {ADD_AGAIN}"
    )))
}

/// Returns advice if the data directory is a copy on another machine.
fn left_alone(former: &PeerNote, witness: &Witness) -> Option<String> {
    former.own_urls.iter().all(|url| is_of_another_machine(url)).then(|| {
        format!(
            "This machine does not have the member's address, so the witness at {} was left alone. Unless this is a \
             drill, run `bramble-witness forget {:016x}` there.",
            witness.address, witness.id
        )
    })
}

fn is_of_another_machine(url: &str) -> bool {
    addresses::of_url(url).is_some_and(|all| all.into_iter().all(addresses::is_missing))
}

/// Returns advice if the member in `data_dir` has had a witness whose address is not on record. Damage can hide it in a
/// directory of version 0.1.0.
pub(crate) fn unknown_witness(data_dir: &Path) -> Option<String> {
    if [Marker::Peers, Marker::Former].iter().any(|marker| marker.exists(&RealDisk, data_dir)) {
        return None;
    }

    let noted = match Marker::Witness.read(&RealDisk, data_dir) {
        Ok(noted) => noted?,
        Err(error) => {
            return Some(format!(
                "Warning: this member has had a witness, but its record is unreadable, so that witness may \
                 still vote for the old cluster: {error}"
            ));
        }
    };
    let id = noted.split_whitespace().next()?;
    Some(format!(
        "This member has had a witness. If that witness still runs, it could elect a member of the old \
         cluster, so run `bramble-witness forget {id}` on its machine."
    ))
}
