//! Tests the log against a model, on a disk that loses power: after random operations and random power
//! failures, the log must have everything that was acknowledged and nothing else.
//!
//! The model has the entries, the vote, the committed and the purged position, and a copy of all this after
//! each operation. After a power failure, the log must equal one of the copies since the last successful
//! flush, and no older one: all records form one stream, of which a failure leaves a prefix.
use std::path::Path;
use std::sync::Arc;

use bramble_core::command::{Entry, Payload};
use bramble_core::disk::partition::{Contents, Label, LockedDevice, Owner, Partition};
use bramble_core::disk::sim::{Rng, SimDisk};
use bramble_core::disk::{Disk, Open};
use bramble_core::error::Fatal;
use bramble_core::log::{Log, LogOptions, Recovered, Vote};
use bramble_core::types::LogId;

mod bit_rot;
mod faults;
mod model;

pub use model::{Coverage, State};

/// The log's directory on the simulated disk.
pub const DIR: &str = "/log";

/// A description of a fault.
pub type Wrong = String;

/// A run: a disk, a log on it, and the model.
pub struct Run {
    pub disk: SimDisk,
    pub options: LogOptions,
    pub coverage: Coverage,
    rng: Rng,
    log: Option<Log>,
    state: State,
    /// The states that the log may have after a power failure: that of the last flush, and all since.
    allowed: Vec<State>,
    durable: Option<LogId>,
    requested: Option<LogId>,
    term: u64,
    ever_opened: bool,
    /// Whether a call may fail while the power is on.
    pub faulty: bool,
    /// Whether the log is on a partition, [`PARTITION`].
    on_partition: bool,
}

/// A file that stands for a partition.
pub const PARTITION: &str = "/partition";
/// The size of the partition. A segment takes one or two units.
const UNIT_BYTES: u32 = 64 << 10;
const PARTITION_BYTES: usize = 96 * UNIT_BYTES as usize;
const LABEL: Label =
    Label { id: 1, owner: Owner { cluster: 2, member: 3, instance: 4 }, unit_bytes: UNIT_BYTES };

pub fn small(rng: &mut Rng) -> LogOptions {
    let frame_align = [4096, 4096, 8192][rng.below(3) as usize];
    let segments_of = [8, 12, 16][rng.below(3) as usize];
    LogOptions {
        frame_align,
        segment_bytes: u64::from(frame_align) * segments_of,
        ring_segments: 2 + rng.below(3) as u32,
        spare_segments: 2,
        first_fill_bytes: 4096 * (1 + rng.below(8)),
        frame_bytes_max: [3000, 9000, 1 << 20][rng.below(3) as usize],
        keep_free_bytes: 0,
        recent_bytes: [0, 2000, 1 << 20][rng.below(3) as usize],
    }
}

impl Run {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let options = small(&mut rng);
        Run {
            disk: SimDisk::new(rng.number()),
            options,
            coverage: Coverage::default(),
            rng,
            log: None,
            state: State::default(),
            allowed: vec![State::default()],
            durable: None,
            requested: None,
            term: 1,
            ever_opened: false,
            faulty: false,
            on_partition: false,
        }
    }

    /// Creates a run whose log is on a partition.
    pub fn on_partition(seed: u64) -> Self {
        let run = Run::new(seed);
        let path = Path::new(PARTITION);
        run.disk.open(path, Open::CreateNew).expect("it is new");
        run.disk.sync_dir(Path::new("/")).expect("the power is on");
        run.disk.set_contents(path, &vec![0; PARTITION_BYTES]).expect("it is there");
        Run { on_partition: true, ..run }
    }

    fn open_log(&self) -> Result<(Log, Recovered), Wrong> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let opened = if self.on_partition {
            let partition = self.mount(&*disk).map_err(|error| format!("the partition: {error}"))?;
            Log::open(Arc::new(partition), Path::new(PARTITION), self.options.clone())
        } else {
            Log::open(disk, Path::new(DIR), self.options.clone())
        };
        opened.map_err(|fatal| fatal.to_string())
    }

    fn mount(&self, disk: &dyn Disk) -> std::io::Result<Partition> {
        let locked = LockedDevice::open(disk, Path::new(PARTITION))?;
        match locked.contents()? {
            Contents::Blank if !self.ever_opened => {
                let partition = locked.format(LABEL)?;
                self.litter()?;
                Ok(partition)
            }
            Contents::Log { label } if label == LABEL => locked.mount(),
            other => Err(std::io::Error::other(format!("it holds {other:?}"))),
        }
    }

    /// Fills the partition with old data, so that only what the log writes is zero.
    fn litter(&self) -> std::io::Result<()> {
        let mut bytes = self.disk.contents(Path::new(PARTITION))?;
        bytes[UNIT_BYTES as usize..].fill(0xa5);
        self.disk.set_contents(Path::new(PARTITION), &bytes)
    }

    /// Opens the log and compares it with the model. If a planned power failure prevents that, restores the
    /// power and tries again.
    pub fn open(&mut self) -> Result<(), Wrong> {
        loop {
            if self.rng.chance(30) {
                self.disk.cut_at_call(Some(self.disk.calls() + 1 + self.rng.below(8)));
            }

            match self.open_log() {
                Ok((log, recovered)) => {
                    self.disk.cut_at_call(None);
                    self.ever_opened = true;
                    return self.compare(log, recovered);
                }
                Err(_) if !self.disk.powered() => {
                    if self.ever_opened {
                        self.coverage.cut_in_open += 1;
                    } else {
                        self.coverage.cut_in_first_start += 1;
                    }
                    self.power_on();
                }
                Err(_) if self.faulty => {
                    self.coverage.faults += 1;
                    self.faulty = false;
                    self.disk.cut();
                }
                Err(why) => return Err(format!("the log does not open after a cut: {why}")),
            }
        }
    }

    /// Continues after a planned failure: restores the power, or treats it as the end of the process only.
    fn power_on(&mut self) {
        if self.rng.chance(20) {
            self.coverage.kills += 1;
            return self.disk.kill();
        }
        self.coverage.reopens += 1;
        self.disk.power_on();
    }

    fn compare(&mut self, log: Log, recovered: Recovered) -> Result<(), Wrong> {
        self.coverage.torn += recovered.torn_frames;
        let found = read_all(&log, &recovered)?;
        self.coverage.compared += found.entries.len() as u64;
        let Some(state) = self.allowed.iter().rev().find_map(|state| self.explains(state, &found)) else {
            let oldest = &self.allowed[0];
            return Err(format!(
                "found {:?}, last {:?}, but flushed was {:?}, last {:?}, and {} states since",
                recovered,
                found.last(),
                (oldest.vote, oldest.purged, oldest.committed),
                oldest.last(),
                self.allowed.len() - 1
            ));
        };

        self.state = State { committed: found.committed, ..state };
        // The caller builds on this state, so it must stay.
        self.allowed = vec![self.state.clone()];
        self.requested = None;
        self.term = self.term.max(self.state.last().map_or(1, |id| id.term));

        let usage = log.usage();
        self.coverage.wraps = self.coverage.wraps.max(u64::from((usage.epoch - 1) / usage.segments));
        self.log = Some(log);
        self.catch_up_with_engine()
            .map_err(|fatal| format!("restarting the log where the engine is: {fatal}"))
    }

    /// Whether `found` may be what is left of `state`. A purge may be in the log before older records, since
    /// a new segment records it first, in order to reuse the purged one.
    fn explains(&self, state: &State, found: &State) -> Option<State> {
        let mut state = state.clone();
        let early = found.purged.filter(|id| state.entries.iter().any(|e| e.id == *id));
        if let Some(id) = early.filter(|id| self.allowed.iter().any(|later| later.purged == Some(*id))) {
            state.purge(id);
        }
        let same = (&state.entries, state.vote, state.purged) == (&found.entries, found.vote, found.purged);
        (same && state.committed_in_log() == found.committed).then_some(state)
    }

    /// Restarts the log if the engine is ahead of it, as a node does at its start.
    fn catch_up_with_engine(&mut self) -> Result<(), Fatal> {
        let Some(durable) = self.durable else { return Ok(()) };
        self.log().note_durable(durable);
        if self.state.last() < Some(durable) {
            self.log().reset_to(durable)?;
            self.state.entries.clear();
            self.state.purge(durable);
            self.coverage.engine_ahead += 1;
            self.changed();
        }
        Ok(())
    }

    fn log(&mut self) -> &mut Log {
        self.log.as_mut().expect("a run holds an open log between operations")
    }

    /// Does a random operation, or cuts the power. An error while the power is on is a fault.
    pub fn step(&mut self) -> Result<(), Wrong> {
        if self.rng.chance(12) {
            self.disk.cut_at_call(Some(self.disk.calls() + 1 + self.rng.below(12)));
        }

        let before = self.disk.calls();
        let done = match self.rng.below(100) {
            0..35 => self.append(),
            35..62 => self.flush(),
            62..68 => self.fill(),
            68..73 => self.truncate(),
            73..79 => self.vote(),
            79..84 => self.commit(),
            84..90 => self.purge(),
            90..93 => self.seal(),
            93..94 => self.reset(),
            94..97 => self.read_some()?,
            _ => return self.cut(),
        };

        match done {
            Ok(()) => Ok(()),
            Err(_) if !self.disk.powered() => self.after_cut(),
            Err(_) if self.faulty => self.after_fault(),
            Err(fatal) => Err(format!("call {before}.. failed on an honest disk: {fatal}")),
        }
    }

    /// Adds the model's state to those that may be there after a power failure.
    fn changed(&mut self) {
        self.allowed.push(self.state.clone());
    }

    fn append(&mut self) -> Result<(), Fatal> {
        if self.rng.chance(10) {
            self.term += 1;
        }

        let largest = self.log().entry_bytes_max();
        let next = self.state.next();
        let mut entries = Vec::new();
        for index in next..next + 1 + self.rng.below(6) {
            let length = match self.rng.below(20) {
                0 => self.rng.below(largest + 1),
                1..5 => self.rng.below(6000),
                _ => self.rng.below(200),
            };
            let bytes = self.value(length as usize).into();
            let payload = match self.rng.below(10) {
                0 => Payload::Blank,
                1 => Payload::Membership(bytes),
                _ => Payload::Command(bytes),
            };
            entries.push(Entry { id: LogId { term: self.term, index }, payload });
        }

        self.log().append(&entries)?;
        for entry in entries {
            self.state.entries.push(entry);
            self.changed();
        }
        Ok(())
    }

    /// Returns bytes that the log can compress very well, or not at all.
    fn value(&mut self, length: usize) -> Vec<u8> {
        let fill = self.rng.number() as u8;
        if self.rng.chance(50) {
            return vec![fill; length];
        }
        (0..length).map(|_| self.rng.number() as u8).collect()
    }

    fn flush(&mut self) -> Result<(), Fatal> {
        let before = self.log().usage().segments;
        let frames = self.disk.counts().writes;
        let flushed = self.log().flush()?;
        self.coverage.rotations += u64::from(flushed.rotations);
        self.coverage.grown += u64::from(self.log().usage().segments > before && flushed.rotations > 0);
        self.coverage.split += u64::from(self.disk.counts().writes > frames + 1);
        self.settle();
        Ok(())
    }

    fn settle(&mut self) {
        self.allowed = vec![self.state.clone()];
    }

    fn fill(&mut self) -> Result<(), Fatal> {
        let step = 4096 * (1 + self.rng.below(8));
        match self.log().fill_ahead(step) {
            Ok(_) => Ok(()),
            Err(fatal) => {
                self.coverage.cut_in_fill += u64::from(!self.disk.powered());
                Err(fatal)
            }
        }
    }

    fn truncate(&mut self) -> Result<(), Fatal> {
        // Committed entries are never truncated, and the engine has no others.
        let floor = [self.durable, self.state.committed].into_iter().flatten().map(|id| id.index + 1).max();
        let free = self.state.entries.iter().filter(|e| e.id.index >= floor.unwrap_or(0)).count();
        let cut = self.rng.below(free as u64 + 1).min(self.rng.below(8)) as usize;
        let kept = self.state.entries.len() - cut;
        let last_kept = match kept.checked_sub(1) {
            Some(at) => Some(self.state.entries[at].id),
            None => self.state.purged,
        };

        self.log().truncate_after(last_kept)?;
        self.state.entries.truncate(kept);
        self.coverage.truncations += u64::from(cut > 0);
        self.term += u64::from(cut > 0);
        self.changed();
        Ok(())
    }

    fn vote(&mut self) -> Result<(), Fatal> {
        let vote = Vote { term: self.term, node: self.rng.below(9), committed: self.rng.chance(50) };
        self.log().save_vote(vote);
        self.state.vote = Some(vote);
        self.changed();
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Fatal> {
        let known = &self.state.entries;
        if let Some(entry) = known.get(self.rng.below(known.len() as u64) as usize) {
            let id = entry.id;
            if self.state.committed.is_none_or(|committed| committed.index < id.index) {
                self.log().save_committed(id);
                self.state.committed = Some(id);
                self.changed();
            }
        }
        Ok(())
    }

    /// Advances the engine, requests a purge, or both. The model purges up to the lower of the two.
    fn purge(&mut self) -> Result<(), Fatal> {
        let first = self.state.purged.map_or(0, |id| id.index + 1);
        let last = self.state.next();
        let pick = |rng: &mut Rng, entries: &[Entry]| {
            let index = first + rng.below(last - first);
            entries.iter().find(|e| e.id.index == index && rng.chance(70)).map(|e| e.id)
        };
        if let Some(id) = pick(&mut self.rng, &self.state.entries) {
            self.engine_at(id);
            self.log().note_durable(id);
            self.model_purge();
        }

        if let Some(id) = pick(&mut self.rng, &self.state.entries) {
            if self.requested.is_none_or(|requested| requested.index < id.index) {
                self.requested = Some(id);
            }
            self.log().purge(id);
            self.model_purge();
        }
        Ok(())
    }

    fn engine_at(&mut self, id: LogId) {
        if self.durable.is_none_or(|durable| durable.index < id.index) {
            self.durable = Some(id);
        }
    }

    fn model_purge(&mut self) {
        let (Some(requested), Some(durable)) = (self.requested, self.durable) else { return };
        let id = if requested.index <= durable.index { requested } else { durable };
        if self.state.purged.is_none_or(|purged| purged.index < id.index) {
            self.state.purge(id);
            self.coverage.purges += 1;
            self.changed();
        }
    }

    fn seal(&mut self) -> Result<(), Fatal> {
        self.log().seal()?;
        self.coverage.seals += 1;
        self.settle();
        Ok(())
    }

    /// Installs a later state in the engine, after which the log restarts there.
    fn reset(&mut self) -> Result<(), Fatal> {
        let id = LogId { term: self.term, index: self.state.next() + self.rng.below(20) };
        self.log().note_durable(id);
        self.engine_at(id);
        self.model_purge();
        if self.state.purged.is_some_and(|purged| purged.index > id.index) {
            return Ok(());
        }

        self.log().reset_to(id)?;
        self.state.entries.clear();
        self.state.purge(id);
        self.coverage.resets += 1;
        self.changed();
        Ok(())
    }

    fn read_some(&mut self) -> Result<Result<(), Fatal>, Wrong> {
        let next = self.state.next();
        let from = self.rng.below(next + 1);
        let to = from + self.rng.below(next + 3 - from);
        let bytes_max = self.rng.below(20_000);
        let found = match self.log().read(from..to, bytes_max) {
            Ok(found) => found,
            Err(fatal) => return Ok(Err(fatal)),
        };

        let first = self.state.purged.map_or(0, |id| id.index + 1);
        let skip = from.max(first) - first;
        let there = (from.max(first)..to.min(next)).count();
        let expected = self.state.entries.iter().skip(skip as usize).take(found.len());
        if found.len() > there || (found.is_empty() && there > 0) || !found.iter().eq(expected) {
            let ids: Vec<LogId> = found.iter().map(|e| e.id).collect();
            return Err(format!("read {from}..{to} gave {ids:?} of {there} after {:?}", self.state.purged));
        }

        for entry in &found {
            if self.log().term_of(entry.id.index) != Some(entry.id.term) {
                return Err(format!("the term of {:?} is wrong", entry.id));
            }
        }
        self.coverage.compared += found.len() as u64;
        Ok(Ok(()))
    }

    /// Cuts the power between two operations.
    fn cut(&mut self) -> Result<(), Wrong> {
        self.coverage.reopens += 1;
        self.disk.cut();
        self.log = None;
        self.open()
    }

    fn after_cut(&mut self) -> Result<(), Wrong> {
        self.refuses_everything()?;
        self.power_on();
        self.open()
    }
}

/// Reads everything from a log that was just opened.
pub fn read_all(log: &Log, recovered: &Recovered) -> Result<State, Wrong> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut next = recovered.purged.map_or(0, |id| id.index + 1);
    while recovered.last.is_some_and(|last| next <= last.index) {
        let more = log.read(next..u64::MAX, 10_000).map_err(|fatal| format!("reading back: {fatal}"))?;
        if more.is_empty() {
            return Err(format!("entry {next} of {:?} is not there", recovered.last));
        }
        next += more.len() as u64;
        entries.extend(more);
    }

    let vote = recovered.vote;
    let committed = recovered.committed;
    let purged = recovered.purged;
    Ok(State { entries, vote, committed, purged })
}
