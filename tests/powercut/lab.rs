//! A server on a simulated card, and the ways in which its power fails.
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bramble_bench::cardsim::{CUTS, Card, Cut, FileSystem, Grain};
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;

use crate::ledger::Findings;
use crate::load::Load;

/// How long a server may take to serve. After that, the start counts as failed.
const START_WITHIN: Duration = Duration::from_secs(60);
/// How long an idle server may take to notice that its disk is gone.
pub const END_WITHIN: Duration = Duration::from_secs(20);

/// The state of the server when the power fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerState {
    /// It was killed before.
    Killed,
    /// It runs on and gets errors. It must acknowledge nothing more, and end by itself.
    Alive,
    /// It is killed at the same moment.
    AtOnce,
    /// It is stopping after SIGTERM.
    Stopping,
    /// It does not run yet: the file system replays its journal.
    Mounting,
    /// It is starting.
    Starting,
}

/// All states.
const SERVER_STATES: [ServerState; 6] = [
    ServerState::Killed,
    ServerState::Alive,
    ServerState::AtOnce,
    ServerState::Stopping,
    ServerState::Mounting,
    ServerState::Starting,
];

/// The states in which clients write.
const UNDER_LOAD: [ServerState; 4] =
    [ServerState::Killed, ServerState::Alive, ServerState::AtOnce, ServerState::Stopping];

/// The results of a run's power failures.
#[derive(Debug, Default)]
pub struct Tally {
    pub cuts: u64,
    pub cards: u64,
    pub starts: u64,
    pub acknowledged: u64,
    pub slowest_start: Duration,
    /// The longest time that a server ran on without its disk.
    pub slowest_end: Duration,
    /// The bytes written to all cards, and the most for one card.
    written_bytes: u64,
    card_bytes_max: u64,
    kinds: BTreeMap<(ServerState, Cut), u64>,
    mounts: BTreeMap<String, u64>,
    /// The number of failures with unflushed data in the card's cache, the number of its sectors, and how
    /// many of them were kept.
    dirty: (u64, u64, u64),
}

impl Tally {
    /// Returns the number of power failures that found unflushed data.
    pub fn dirty_cuts(&self) -> u64 {
        self.dirty.0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (dirty, sectors, kept) = self.dirty;
        writeln!(
            f,
            "{} cuts on {} cards, {} starts, the slowest {:?}",
            self.cuts, self.cards, self.starts, self.slowest_start
        )?;
        writeln!(
            f,
            "{} acknowledged writes; a server without its disk lived {:?} at most",
            self.acknowledged, self.slowest_end
        )?;

        writeln!(f, "{dirty} cuts found unflushed data: {sectors} sectors, of which {kept} were kept")?;
        writeln!(
            f,
            "{} MiB were written, {} to one card",
            self.written_bytes >> 20,
            self.card_bytes_max >> 20
        )?;

        for (options, cards) in &self.mounts {
            writeln!(f, "mount options '{options}': {cards} cards")?;
        }

        write!(f, "{:>9}", "")?;
        for cut in CUTS {
            write!(f, "{:>8}", format!("{cut:?}"))?;
        }

        for state in SERVER_STATES {
            write!(f, "\n{:>9}", format!("{state:?}"))?;
            for cut in CUTS {
                write!(f, "{:>8}", self.kinds.get(&(state, cut)).copied().unwrap_or(0))?;
            }
        }
        Ok(())
    }
}

/// Returns the server under test: `BRAMBLE_BIN`, or with `BRAMBLE_POWERCUT_SERVER=etcd` etcd, for comparison.
fn server_under_test() -> Setup {
    match std::env::var("BRAMBLE_POWERCUT_SERVER").as_deref() {
        Ok("etcd") => Setup::plain_etcd().expect("the oracle was asked for"),
        _ => Setup::bramble().probing_device(),
    }
}

/// Returns the smallest unit that a power failure keeps or loses. xfs overwrites blocks in place that have
/// one checksum for several sectors and no second copy. If only half of a block is written, xfs cannot be
/// mounted, whatever program used it (1 of 200 failures).
fn grain(card: &Card) -> Grain {
    match card.file_system() {
        FileSystem::Ext4 => Grain::Sector,
        FileSystem::Xfs => Grain::Page,
    }
}

/// A card, and the load on the server that uses it.
pub struct Lab {
    pub card: Card,
    pub load: Load,
    pub rng: Rng,
    pub tally: Tally,
    /// The writes and flushes of the last start.
    start_calls: u64,
    /// The bytes already written when this card was new.
    card_began_bytes: u64,
}

impl Lab {
    pub fn new(card: Card, seed: u64) -> Lab {
        let mut rng = Rng::from_seed(seed);
        let load = Load::new(rng.next_u64());
        let tally = Tally { cards: 1, mounts: BTreeMap::from([(String::new(), 1)]), ..Tally::default() };
        card.set_grain(grain(&card));
        // The first start writes a part of the log.
        Lab { card, load, rng, tally, start_calls: 100, card_began_bytes: 0 }
    }

    /// Returns the server's data directory.
    pub fn data(&self) -> PathBuf {
        self.card.files().join("data")
    }

    /// Creates a new file system and forgets all acknowledged writes.
    pub fn new_card(&mut self, mount_options: &str) {
        self.card.set_mount_options(mount_options);
        self.card.format().unwrap_or_else(|error| panic!("{error}"));
        self.load = Load::new(self.rng.next_u64());
        self.start_calls = 100;
        self.tally.cards += 1;
        self.card_began_bytes = self.card.counts().written_bytes;
        *self.tally.mounts.entry(mount_options.to_owned()).or_default() += 1;
    }

    fn calls(&self) -> u64 {
        let counts = self.card.counts();
        counts.writes + counts.flushes
    }

    /// Starts the server without waiting for it.
    pub fn spawn(&self) -> Server {
        server_under_test().data_dir(&self.data()).spawn()
    }

    /// Starts the server, which must come up without help.
    ///
    /// # Errors
    /// Its log, if it does not serve.
    pub fn start(&mut self) -> Result<Server, String> {
        let before = self.calls();
        let mut server = self.spawn();
        let up = comes_up(&mut server, || true);
        self.tally.starts += 1;
        self.tally.slowest_start = self.tally.slowest_start.max(server.started.elapsed());
        self.start_calls = self.calls() - before;
        if up {
            return Ok(server);
        }
        let how = server.wait_exit(Duration::ZERO).map_or("it hangs".to_owned(), |status| status.to_string());
        Err(format!("a start has failed, {how}:\n{}", server.log()))
    }

    /// Starts the server, and compares its data with what was acknowledged.
    ///
    /// # Errors
    /// A failure other than missing or wrong data.
    pub async fn start_and_check(&mut self) -> Result<(Server, Findings), String> {
        let server = self.start()?;
        let findings = self.load.check(&server.url).await?;
        Ok((server, findings))
    }

    fn cut_kind(&mut self) -> (Cut, u64) {
        (*self.rng.pick(&CUTS), self.rng.next_u64())
    }

    /// Runs the load for a moment, and then cuts the power and restores it.
    pub async fn cut_under_load(&mut self, server: Server) {
        let tasks = self.load.begin(&server.url).await;
        tokio::time::sleep(Duration::from_millis(self.rng.between(10, 400) as u64)).await;
        let state = *self.rng.pick(&UNDER_LOAD);
        let cut = self.cut_kind();
        if matches!(state, ServerState::Alive | ServerState::AtOnce) {
            self.cut_at_a_call(cut).await;
        }

        self.strike(server, state, cut);
        self.tally.acknowledged += self.load.end(tasks).await;
        self.count(state, cut.0);
        self.power_on();
    }

    /// Cuts the power in place of a write or a flush, or in half of the cases between two of them.
    async fn cut_at_a_call(&mut self, (cut, seed): (Cut, u64)) {
        self.card.cut_at(self.rng.below(40) as u64, cut, seed);
        let deadline = Instant::now() + END_WITHIN;
        while self.card.powered() {
            assert!(Instant::now() < deadline, "writers are at work, and the disk is not used");
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
    }

    fn strike(&mut self, mut server: Server, state: ServerState, (cut, seed): (Cut, u64)) {
        let wait = Duration::from_millis(self.rng.between(0, 60) as u64);
        let cut = || self.card.cut(cut, seed).expect("the image can be written");
        match state {
            ServerState::Killed => {
                server.kill();
                std::thread::sleep(wait);
                cut();
            }
            ServerState::Alive => {
                let begun = Instant::now();
                let ended = server.wait_exit(END_WITHIN);
                assert!(ended.is_some(), "a server without a disk lives on:\n{}", server.log());
                self.tally.slowest_end = self.tally.slowest_end.max(begun.elapsed());
            }
            ServerState::AtOnce => server.kill(),
            ServerState::Stopping => {
                server.terminate(wait);
                cut();
                server.kill();
            }
            ServerState::Mounting | ServerState::Starting => {
                unreachable!("there is no load before a server serves")
            }
        }
    }

    /// Cuts the power while the file system is mounted and the server starts, and restores it.
    pub fn cut_while_starting(&mut self) {
        let (cut, seed) = self.cut_kind();
        let after = self.rng.below(self.start_calls as usize + 2) as u64;
        self.card.cut_at(after, cut, seed);
        let mut server = self.spawn();
        comes_up(&mut server, || self.card.powered());
        server.kill();
        if self.card.powered() {
            self.card.cut(cut, seed).expect("the image can be written");
        }
        self.count(ServerState::Starting, cut);
        self.power_on();
    }

    fn count(&mut self, state: ServerState, cut: Cut) {
        self.tally.cuts += 1;
        *self.tally.kinds.entry((state, cut)).or_default() += 1;
        let counts = self.card.counts();
        self.tally.dirty = (counts.dirty_cuts, counts.dirty_sectors, counts.kept_sectors);
        self.tally.written_bytes = counts.written_bytes;
        self.tally.card_bytes_max =
            self.tally.card_bytes_max.max(counts.written_bytes - self.card_began_bytes);
    }

    /// Restores the power, and sometimes cuts it again while the file system is mounted.
    fn power_on(&mut self) {
        // The replay of a journal overwrites blocks in place that have one checksum for several sectors, so a
        // failure keeps or loses a whole page there.
        self.card.set_grain(Grain::Page);
        while self.rng.percent(10) {
            let (cut, seed) = self.cut_kind();
            self.card.cut_at(self.rng.below(24) as u64, cut, seed);
            let mounted = self.card.power_on();
            if self.card.powered() {
                mounted.unwrap_or_else(|error| panic!("after cut {}: {error}", self.tally.cuts));
                self.card.cut(cut, seed).expect("the image can be written");
            }
            self.count(ServerState::Mounting, cut);
        }
        self.card.set_grain(grain(&self.card));
        self.card.power_on().unwrap_or_else(|error| panic!("after cut {}: {error}", self.tally.cuts));
    }
}

/// Waits until the server serves. Returns false if it has ended, or if `while_so` no longer holds.
fn comes_up(server: &mut Server, while_so: impl Fn() -> bool) -> bool {
    let deadline = server.started + START_WITHIN;
    while Instant::now() < deadline && while_so() && server.alive() {
        if server.log().contains("ready to serve client requests") {
            return true;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    false
}
