//! One machine: a disk, the engine's durable content, and a member that is started on them again and again.
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bramble_core::data_dir::{DataDir, Ids, member_ids, note, start};
use bramble_core::disk::Disk;
use bramble_core::disk::sim::{Rng, SimDisk};
use bramble_core::engine::mem::Mem;
use bramble_core::error::Fatal;
use bramble_core::log::{Log, LogOptions};
use bramble_core::snapshot::etcd::Given;
use bramble_core::snapshot::image::{Image, load};
use bramble_core::store::{self, Reader, Writer};
use bramble_core::watch::HubOptions;
use bramble_server::config::{AutoCompaction, Config, Profile};
use bramble_server::{Builder, Node, StartError};
use tokio::runtime::Handle;

use crate::cluster::setup::Setup;
use crate::faults::KEPT_FREE_BYTES;
use crate::invariants::Invariants;
use crate::medium::{DiskLatency, Medium};
use crate::seams::{SimCalendar, SimClock, SimEntropy};
use crate::threads::SimThreads;

const DATA: &str = "/data";
/// The size of the largest log, with its spare segments.
pub const LOG_BYTES_MAX: u64 = 1 << 20;

/// What survives of a member between two runs.
pub struct Machine {
    pub disk: SimDisk,
    pub engine: Mem,
    pub latency: Arc<Mutex<DiskLatency>>,
    /// How many milliseconds its clock counts in one second.
    pub clock_rate: u32,
    pub rng: Rng,
    log: LogOptions,
    watch: Option<HubOptions>,
    invariants: Arc<Invariants>,
    /// Its flags, if it belongs to a cluster.
    pub setup: Option<Setup>,
    /// Whether its data are from before a restore or recovery. The invariants do not hold for them.
    pub left_behind: bool,
}

/// One run of a member.
pub struct Life {
    pub node: Node,
    pub medium: Medium,
}

/// What a start would find: the entries to replay and the state of the log.
pub struct Recovery {
    pub replayed: u64,
    pub torn: bool,
    pub epoch: u32,
    pub segments: u32,
    pub purged: bool,
}

/// Returns the last start that a disk has recorded; 0 if there is none.
pub fn last_start(disk: &SimDisk) -> u64 {
    let noted = note::read(disk, Path::new(DATA), start::START).ok().flatten().unwrap_or_default();
    noted.lines().last().map_or(0, |line| u64::from_str_radix(line, 16).expect("a start"))
}

impl Machine {
    pub fn new(seed: u64, invariants: Arc<Invariants>, setup: Option<Setup>) -> Machine {
        let mut rng = Rng::new(seed ^ 0x3ac4);
        let log = LogOptions {
            segment_bytes: 32 << 10 << rng.below(2),
            ring_segments: 3 + rng.below(6) as u32,
            // A leader keeps segments for followers that lag.
            spare_segments: if setup.is_some() { 8 } else { 0 },
            first_fill_bytes: 32 << 10,
            frame_bytes_max: 8 << 10 << rng.below(3),
            recent_bytes: 0,
            keep_free_bytes: KEPT_FREE_BYTES,
            ..LogOptions::default()
        };
        assert!(u64::from(log.ring_segments + log.spare_segments) * log.segment_bytes <= LOG_BYTES_MAX);

        let watch = rng.chance(50).then(|| HubOptions {
            stream_bytes_max: 1 << (10 + rng.below(6)),
            stream_bytes_min: 1 << 10,
            step_rows_max: 1 + rng.below(8) as usize,
            ..HubOptions::default()
        });
        let latency = DiskLatency {
            rng: Rng::new(seed ^ 0xd15c),
            sync_ms: 0,
            slow_sync: Duration::ZERO,
            bytes_per_s: None,
            busy_until: Duration::ZERO,
            stall: None,
            hangs: false,
            store_hangs: false,
        };
        let disk = SimDisk::new(seed);
        let engine = Mem::new();
        let latency = Arc::new(Mutex::new(latency));

        Machine {
            disk,
            engine,
            latency,
            clock_rate: 1000,
            rng,
            log,
            watch,
            invariants,
            setup,
            left_behind: false,
        }
    }

    /// Gives it a log that holds more than a member's writes in flight, as a real one does.
    pub fn enlarge_log(&mut self, segment_bytes: u64, ring_segments: u32) {
        self.log.segment_bytes = segment_bytes;
        self.log.ring_segments = ring_segments;
    }

    /// Opens a copy of the data and returns what the next start will find.
    pub fn inspect(&self) -> Option<Recovery> {
        let survivor = self.disk.survivor();
        let applied = store::open(self.engine.survivor()).ok()?.0.applied();
        let (log, recovered) = open_log(survivor, &self.log).ok()?;
        let last = recovered.last.map_or(0, |last| last.index);
        let usage = log.usage();

        Some(Recovery {
            replayed: last.saturating_sub(applied.map_or(0, |applied| applied.index)),
            torn: recovered.torn_frames > 0,
            epoch: usage.epoch,
            segments: usage.segments,
            purged: recovered.purged.is_some(),
        })
    }

    /// Starts the member.
    pub async fn start(&mut self) -> Result<Life, StartError> {
        let clock = Arc::new(SimClock::new(&mut self.rng, self.clock_rate));
        if !self.left_behind {
            self.invariants.started(self.number(), self.engine.clone());
        }

        let medium = self.medium();
        let threads = SimThreads {
            handle: Handle::current(),
            invariants: self.invariants.clone(),
            disk: self.latency.clone(),
        };
        let mut config = Config {
            profile: Profile::Pi,
            auto_compaction: Some(AutoCompaction::Revision(0)),
            ..Config::default()
        };

        if let Some(setup) = &self.setup {
            setup.configure(&mut config);
        }

        let mut builder = Builder::default()
            .config(config)
            .data_dir(DATA)
            .in_process_only()
            .storage(Arc::new(medium.clone()), self.engine.clone())
            .log(self.log.clone())
            .clock(clock)
            .calendar(Arc::new(SimCalendar(self.invariants.clone())))
            .entropy(Arc::new(SimEntropy::new(self.rng.number())))
            .threads(Arc::new(threads));

        // A small history and short queues make watchers fall behind often, and rarely for long.
        if let Some(options) = self.watch {
            builder = builder.watch(options);
        }
        if let Some(setup) = &self.setup {
            builder = builder.net(setup.net.plug_in(setup.number, self.left_behind));
        }
        let node = builder.build().await?;
        Ok(Life { node, medium })
    }

    /// Returns its number in the cluster.
    pub fn number(&self) -> usize {
        self.setup.as_ref().map_or(0, |setup| setup.number)
    }

    /// Returns its disk and engine as they are now.
    pub fn medium(&self) -> Medium {
        Medium {
            sim: self.disk.clone(),
            engine: self.engine.clone(),
            survivor: Arc::default(),
            latency: self.latency.clone(),
            invariants: self.invariants.clone(),
        }
    }

    /// Replaces its disk by an empty one.
    pub fn wipe(&mut self) {
        self.disk = SimDisk::new(self.rng.number());
        self.engine = Mem::new();
        self.set_free_bytes(u64::MAX);
    }

    /// Replaces its disk by one into which this image is restored. A restore does the same with RocksDB.
    pub fn restore(&mut self, image: &[u8]) {
        self.wipe();
        let image = Image::open(image).expect("an image");
        load(&image, &self.engine, Given::default()).expect("an empty engine");
        let (mut writer, _) = store::open(self.engine.clone()).expect("a state");
        writer.prepare_flush().and_then(|_| writer.flusher().flush()).expect("an engine in memory");

        let _dir =
            DataDir::open(Arc::new(self.disk.clone()), Path::new(DATA), Ids::UNOPENED).expect("a new disk");
        let (mut log, _) = open_log(self.disk.clone(), &self.log).expect("a new disk");
        let applied = writer.applied().expect("restored data count as an entry");
        log.note_durable(applied);
        log.reset_to(applied).and_then(|()| log.seal()).expect("a new disk");
        if let Some(id) = image.incarnation() {
            note::write(&self.disk, Path::new(DATA), note::RESTORED, &note::replaces_line(id))
                .expect("a new disk");
        }
    }

    /// Returns a copy of its state with the whole log applied.
    pub fn replayed(&self) -> Option<(Writer<Mem>, Reader<Mem>)> {
        replay(self.engine.survivor(), self.disk.survivor(), &self.log).ok()
    }

    /// Sets the data aside if the member has noted that they are outdated. A start does that by moving folders,
    /// which neither the simulated disk nor the engine in memory can. Returns whether it did.
    pub fn set_outdated_aside(&mut self) -> bool {
        let disk = self.disk.clone();
        let dir = Path::new(DATA);
        let Ok(Some(noted)) = note::read(&disk, dir, note::BELONGS) else { return false };
        if member_ids(&disk, dir).is_some_and(|own| noted.starts_with(&format!("data {:016x}", own.instance)))
        {
            self.wipe();
            self.disk.create_dir(dir).and_then(|()| self.disk.sync_dir(Path::new("/"))).expect("a new disk");
            note::write(&self.disk, dir, note::BELONGS, &noted).expect("a new disk");
            self.invariants.hit("old copy set aside");
            return true;
        }
        false
    }

    /// Lets `--force-new-cluster` act again. That stands in for `bramblectl recover`, which needs RocksDB.
    pub fn allow_recovery(&self) {
        note::remove(&self.disk, Path::new(DATA), note::FORCED).expect("a disk without faults");
    }

    /// Disconnects it from the network.
    pub fn unplug(&self) {
        if let Some(setup) = &self.setup {
            setup.net.unplug(setup.number);
        }
    }

    /// Sets the free bytes of its volume.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.disk.set_free_bytes(bytes);
        self.invariants.set_enough_space(self.number(), bytes >= KEPT_FREE_BYTES);
    }

    /// Returns the settings of its log.
    pub fn log_options(&self) -> LogOptions {
        self.log.clone()
    }

    /// Ends a run by a power failure, or by killing the process alone.
    pub async fn end(&mut self, life: Life, power: bool) {
        let survivor = life.medium.survivor.lock().expect("one thread runs at a time").take();
        let survivor = survivor.unwrap_or_else(|| self.engine.survivor());
        match (power, self.disk.powered()) {
            (true, true) => drop(self.disk.cut()),
            (true, false) => drop(self.disk.power_on()),
            (false, _) => self.disk.kill(),
        }

        self.unplug();
        life.node.shutdown().await;
        self.invariants.stopped(self.number());
        self.engine = survivor;
    }

    /// Stops the member as a service manager does.
    pub async fn stop(&mut self, life: Life) {
        life.node.shutdown().await;
        self.unplug();
        self.invariants.stopped(self.number());
        self.disk.kill();
        self.engine = self.engine.survivor();
    }
}

fn open_log(disk: SimDisk, options: &LogOptions) -> Result<(Log, bramble_core::log::Recovered), Fatal> {
    Log::open(Arc::new(disk), &Path::new(DATA).join("log"), options.clone())
}

/// Returns the revision that a member would recover if the power failed now.
///
/// # Errors
/// The error that would end the member.
pub fn revision_after_a_cut(medium: &Medium, options: &LogOptions) -> Result<i64, Fatal> {
    Ok(after_a_cut(medium, options)?.1.view().revision())
}

/// Returns the state that a member would have after a power cut now, with its whole log applied.
///
/// # Errors
/// The error that would end the member.
pub fn after_a_cut(medium: &Medium, options: &LogOptions) -> Result<(Writer<Mem>, Reader<Mem>), Fatal> {
    // A clone would share its content with the engine of the next run, which must not get uncommitted entries.
    let survivor = medium.survivor.lock().expect("one thread runs at a time").as_ref().map(Mem::survivor);
    let engine = survivor.unwrap_or_else(|| medium.engine.survivor());
    replay(engine, medium.sim.survivor(), options)
}

/// Applies the whole log of a disk to an engine.
fn replay(engine: Mem, disk: SimDisk, options: &LogOptions) -> Result<(Writer<Mem>, Reader<Mem>), Fatal> {
    let (mut writer, reader) = store::open(engine)?;
    let (log, recovered) = open_log(disk, options)?;
    let mut next = writer.applied().map_or(0, |applied| applied.index + 1);
    let end = recovered.last.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = log.read(next..end, 1 << 20)?;
        writer.apply(&entries)?;
        next += entries.len().max(1) as u64;
    }
    Ok((writer, reader))
}

/// The longest time a member may take from its start until it serves, in virtual time.
pub const READY: Duration = Duration::from_secs(30);
