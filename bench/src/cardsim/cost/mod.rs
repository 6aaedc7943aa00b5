//! Models what requests cost a card: time, bytes programmed to the flash, and blocks erased.
//!
//! ```text
//! write, flush ─► Model ─ Hybrid: blocks mapped whole, few open at once, a log for small writes   (cheap, old)
//!                       └ Paged:  pages mapped one by one, cleaned in the background             (A1, A2, eMMC, USB)
//! read ─────────► Model ─ ReadClass: a fixed cost and the transfer; free unless the preset has a class
//! ```
//! The numbers of [`Preset`] were fitted to published measurements. `tests/cost.rs` checks the model against these and
//! against traces recorded under ext4. The model leaves out the cost of lookups in a large map and of static wear
//! levelling; stalls come at regular intervals instead of at random.
use std::ops::Sub;

mod hybrid;
mod paged;
mod preset;
mod reads;
mod report;
mod trace;

pub use preset::{Ftl, PRESETS, Preset};
pub use reads::ReadClass;
pub use report::Report;
pub use trace::{Request, Trace, TraceError};

use hybrid::Hybrid;
use paged::Paged;

/// The wear of a card's flash.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Wear {
    /// Bytes programmed, including copies and rewritten pages.
    pub nand_bytes: u64,
    /// Padding bytes in a buffer of single-level cells, which lasts about ten times as long as the rest.
    pub padding_bytes: u64,
    /// Blocks erased.
    pub erases: u64,
}

impl Sub for Wear {
    type Output = Wear;

    fn sub(self, before: Wear) -> Wear {
        Wear {
            nand_bytes: self.nand_bytes - before.nand_bytes,
            padding_bytes: self.padding_bytes - before.padding_bytes,
            erases: self.erases - before.erases,
        }
    }
}

#[derive(Clone, Debug)]
enum Translation {
    Hybrid(Hybrid),
    Paged(Box<Paged>),
}

/// A simulated card; times are in seconds.
#[derive(Clone, Debug)]
pub struct Model {
    preset: Preset,
    translation: Translation,
    wear: Wear,
}

impl Model {
    /// Creates a card of this kind. One that maps pages starts half full, because that affects its speed.
    pub fn new(preset: Preset) -> Model {
        Model::with_capacity(preset, 32 << 30)
    }

    /// Like [`Model::new`], for a card of `bytes` instead of 32 GiB. A small one reaches its garbage collection sooner.
    pub fn with_capacity(preset: Preset, bytes: u64) -> Model {
        let translation = match preset.ftl {
            Ftl::Hybrid { .. } => Translation::Hybrid(Hybrid::default()),
            Ftl::Paged { spare, filled, .. } => {
                Translation::Paged(Box::new(Paged::new(&preset, bytes, spare, filled)))
            }
        };
        Model { preset, translation, wear: Wear::default() }
    }

    /// Returns the kind of card.
    pub fn preset(&self) -> &Preset {
        &self.preset
    }

    /// Handles a write of `length` bytes at `offset`; returns the seconds that the card is busy.
    pub fn write(&mut self, offset: u64, length: u64) -> f64 {
        if length == 0 {
            return 0.0;
        }
        let moved = length as f64 / self.preset.bytes_per_s;
        let more = match &mut self.translation {
            Translation::Hybrid(hybrid) => hybrid.write(&self.preset, &mut self.wear, offset, length),
            Translation::Paged(paged) => paged.write(&self.preset, &mut self.wear, offset, length),
        };
        self.preset.request_s + moved + more
    }

    /// Returns the seconds that the card is busy with a read of `length` bytes.
    pub fn read(&self, length: u64) -> f64 {
        self.preset.reads.map_or(0.0, |class| class.read_s(length))
    }

    /// Handles a flush of the card's cache; returns the seconds that it takes.
    pub fn flush(&mut self) -> f64 {
        self.preset.flush_s.unwrap_or(0.0)
    }

    /// Returns the wear of the flash so far.
    pub fn wear(&self) -> Wear {
        self.wear
    }
}
