//! The witness of a stopped member whose data is about to be recovered, repaired or replaced. It knows what a recovery
//! would lose. Afterwards it must stop voting: it could elect the other member, or this one without the writes it lost.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bramble_health::text::duration;
use bramble_store::data_dir::note;
use bramble_store::disk::real::RealDisk;
use bramble_store::members::Witness;
use bramble_store::repair::Examination;
use bramble_store::types::LogId;
use bramble_witness::{
    Denial, LogPosition, Request, Secret, WitnessAction, WitnessDialer, WitnessError, WitnessRecord,
};

use super::cluster_record::ClusterRecord;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request from a thread of its own, because the caller may or may not be inside a runtime.
fn ask(witness: &Witness, action: WitnessAction) -> Result<WitnessRecord, WitnessError> {
    let request = Request { id: witness.id, secret: Secret(witness.secret), seen: 0, action };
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
    let (address, name) = (&witness.address, cluster.name());
    let last = newest.map_or_else(LogPosition::default, |id| LogPosition { term: id.term, index: id.index });
    let is_quorum = |voters: &BTreeSet<u64>| {
        2 * [cluster.own, witness.id].iter().filter(|id| voters.contains(id)).count() > voters.len()
    };
    let record = match ask(witness, WitnessAction::Read) {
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

/// What a data directory says about its witness before it is repaired or replaced.
#[derive(Default)]
pub(crate) struct FormerWitness {
    witness: Option<Witness>,
    /// The id of the record that the member last used, if damage may hide the membership that names its witness.
    hidden_record: Option<String>,
}

impl FormerWitness {
    /// Examines `data_dir` only if its member has ever had a witness, because that takes long.
    pub(crate) fn of(data_dir: &Path) -> FormerWitness {
        if !data_dir.join(note::WITNESS).exists() {
            return FormerWitness::default();
        }
        FormerWitness::examined(data_dir, Examination::of(data_dir).ok().as_ref())
    }

    /// `examination` is `None` if the directory cannot be read.
    pub(crate) fn examined(data_dir: &Path, examination: Option<&Examination>) -> FormerWitness {
        let found = examination.and_then(|examination| examination.members_and_witness().ok());
        let is_whole = found.is_some() && examination.is_some_and(|it| it.findings().damages.is_empty());
        let witness = found.and_then(|(_, witness)| witness);
        let noted = note::read(&RealDisk, data_dir, note::WITNESS).ok().flatten().unwrap_or_default();
        let is_found =
            |id: &str| witness.as_ref().is_some_and(|witness| format!("{:016x}", witness.id) == id);
        let hidden_record = noted.split_whitespace().next().filter(|id| !is_whole && !is_found(id));
        FormerWitness { hidden_record: hidden_record.map(str::to_owned), witness }
    }

    /// Deletes the witness's record, or says how to, on standard error.
    pub(crate) fn dismiss(&self) {
        self.witness.iter().for_each(|witness| eprintln!("{}", dismiss(witness)));
        if let Some(id) = &self.hidden_record {
            eprintln!(
                "This member has had a witness, whose address cannot be read from its data. If the cluster still has \
                 it, it could elect a member of the old cluster, so run `bramble-witness forget {id}` there."
            );
        }
    }
}

/// Deletes the witness's record, and describes the result.
pub(crate) fn dismiss(witness: &Witness) -> String {
    let next = "Add a witness again once the cluster has two members.";
    match ask(witness, WitnessAction::Forget) {
        Ok(_) | Err(WitnessError::Denied(Denial::NoRecord)) => {
            format!("The witness no longer votes for the old cluster. {next}")
        }
        Err(error) => format!(
            "The witness at {} could not be told: {error}. It could elect a member of the old cluster, so run `bramble-witness \
             forget {:016x}` there. {next}",
            witness.address, witness.id
        ),
    }
}
