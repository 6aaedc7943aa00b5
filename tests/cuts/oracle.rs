//! What a client or an owner can see of a member, and which of it is right after a cut.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::Disk;

/// The key whose value tells the stores apart.
pub const KEY: &str = "k";
/// The key that a client writes while the procedure runs.
pub const WRITTEN_KEY: &str = "written";

/// The least that a client needs to read the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Open,
    Login,
    Certificate,
}

/// The value of [`KEY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Empty,
    /// That of the store which the procedure replaces.
    Old,
    /// That of the backup, or of the cluster that the procedure continues.
    Saved,
}

impl Data {
    pub fn of(value: Option<&[u8]>) -> Data {
        match value {
            None => Data::Empty,
            Some(b"old") => Data::Old,
            Some(b"saved") => Data::Saved,
            Some(other) => panic!("nobody has written {other:?}"),
        }
    }
}

/// A store, as its clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store {
    pub data: Data,
    pub members: usize,
    pub access: Access,
}

pub const fn store(data: Data, members: usize, access: Access) -> Store {
    Store { data, members, access }
}

/// What becomes of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Serves(Store),
    /// It says that it waits, or keeps exiting.
    Waits,
}

/// The outcomes that a procedure allows.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    /// The outcome of the whole procedure.
    pub after: Outcome,
    /// What a cut may leave instead. The owner then repeats the procedure. Without any, the member needs no owner.
    pub unfinished: &'static [Outcome],
}

impl Expected {
    /// Returns what is allowed once the procedure has finished, or has answered a client.
    pub fn finished(self) -> Expected {
        Expected { unfinished: &[], ..self }
    }

    pub fn allows(self, outcome: Outcome) -> bool {
        outcome == self.after || self.unfinished.contains(&outcome)
    }

    /// Returns whether an answer proves a fault. A member that is still catching up may give a serializable read any
    /// earlier state, but not to a client that the store would refuse.
    pub fn is_violated_by(self, answer: Answer) -> bool {
        let has_same_access = |outcome: &Outcome| match outcome {
            Outcome::Serves(store) => store.access == answer.store.access,
            Outcome::Waits => false,
        };

        if answer.is_current {
            !self.allows(Outcome::Serves(answer.store))
        } else {
            !self.unfinished.iter().chain([&self.after]).any(has_same_access)
        }
    }
}

/// What a member has told a client.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    pub store: Store,
    /// Whether a quorum has confirmed the read.
    pub is_current: bool,
    /// Whether the store has [`WRITTEN_KEY`].
    pub has_write: bool,
}

/// Everything that clients have been told around one cut, and the faults in it.
#[derive(Debug, Default)]
pub struct Ledger {
    pub faults: Vec<String>,
    pub has_answered: bool,
    pub has_acknowledged: bool,
    incarnation: Option<u64>,
}

impl Ledger {
    pub fn fault(&mut self, what: String) {
        if !self.faults.contains(&what) {
            self.faults.push(what);
        }
    }

    /// Checks an answer of the member in `dir`, and returns whether the store is one that may serve.
    pub fn check(&mut self, answer: Answer, expected: Expected, disk: &dyn Disk, dir: &Path) -> bool {
        if expected.is_violated_by(answer) {
            self.fault(format!("it serves {:?}", answer.store));
            return false;
        }
        if answer.is_current && self.has_acknowledged && !answer.has_write {
            self.fault("an acknowledged write is lost".to_owned());
        }

        self.has_answered = true;
        self.check_incarnation(disk, dir);
        true
    }

    /// A store that has answered has its incarnation on the disk, and keeps it.
    pub fn check_incarnation(&mut self, disk: &dyn Disk, dir: &Path) {
        if !self.has_answered {
            return;
        }

        let note = PeerNote::read(disk, dir, Marker::Peers).expect("PEERS is written atomically");
        match (self.incarnation, note.and_then(|note| note.incarnation.agreed())) {
            (_, None) => self.fault("it has answered without an incarnation on the disk".to_owned()),
            (Some(first), Some(now)) if first != now => self.fault("its incarnation has changed".to_owned()),
            (_, now) => self.incarnation = now,
        }
    }

    /// Forgets the store that has answered, because the owner replaces it.
    pub fn forget_store(&mut self) {
        *self = Ledger { faults: std::mem::take(&mut self.faults), ..Ledger::default() };
    }
}

/// The faults of all cuts of a procedure.
#[derive(Default)]
pub struct Findings {
    cuts: usize,
    lines: Vec<String>,
}

impl Findings {
    pub fn add(&mut self, cut: &str, ledger: Ledger) {
        self.cuts += 1;
        self.lines.extend(ledger.faults.iter().map(|fault| format!("{cut}: {fault}")));
    }

    /// Fails if there are faults, or if the sweep has had fewer cuts than the procedure must have.
    pub fn assert_none(&self, cuts_min: usize) {
        assert!(self.lines.is_empty(), "faults in {} cuts:\n{}", self.cuts, self.lines.join("\n"));
        assert!(self.cuts >= cuts_min, "only {} cuts", self.cuts);
    }
}
