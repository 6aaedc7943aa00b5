//! A card that maps single pages: it writes wherever there is room, and reclaims the blocks with the least valid data.
use std::collections::{BTreeSet, HashMap};

use super::{Ftl, Preset, Wear};

/// The unit of the mapping: 4 KiB.
const UNIT: u64 = 4 << 10;
/// Garbage collection starts when fewer blocks are free, and stops at one more.
const FREE_MIN: usize = 2;
/// Smaller writes go to the buffer of single-level cells.
const SMALL: u64 = 64 << 10;

/// The state of the mapping.
#[derive(Clone, Debug)]
pub(super) struct Paged {
    units_per_block: u64,
    units: u64,
    /// The units below this were on the card from the start, in order.
    prefilled: u64,
    /// Maps each unit that was written since to the block that holds it.
    map: HashMap<u64, usize>,
    /// For each block, the number of valid units, and all units written to it.
    valid: Vec<u64>,
    held: Vec<Vec<u64>>,
    free: Vec<usize>,
    current: usize,
    /// The units written to the current block.
    position: u64,
    /// The bytes of small writes since the buffer was last emptied.
    buffered_bytes: u64,
}

impl Paged {
    /// Creates a card that is partly full. Offsets beyond `bytes` wrap around.
    pub fn new(preset: &Preset, bytes: u64, spare: f64, filled: f64) -> Paged {
        let units_per_block = preset.block_bytes / UNIT;
        let blocks_for = |share: f64| (bytes as f64 * share / preset.block_bytes as f64) as usize;
        let blocks = blocks_for(1.0 + spare) + 3;
        let empty = blocks - blocks_for(filled);

        let mut valid = vec![0; blocks];
        valid[empty..].fill(units_per_block);
        Paged {
            units_per_block,
            units: bytes / UNIT,
            prefilled: (blocks - empty) as u64 * units_per_block,
            map: HashMap::new(),
            valid,
            held: vec![Vec::new(); blocks],
            free: (0..empty - 1).collect(),
            current: empty - 1,
            position: 0,
            buffered_bytes: 0,
        }
    }

    /// The card was filled from its last block downwards.
    fn block_of(&self, unit: u64) -> Option<usize> {
        let first =
            || (unit < self.prefilled).then(|| self.valid.len() - 1 - (unit / self.units_per_block) as usize);
        self.map.get(&unit).copied().or_else(first)
    }

    /// Returns the seconds that a write takes, without the cost of the request and of the data transfer.
    pub fn write(&mut self, preset: &Preset, wear: &mut Wear, offset: u64, length: u64) -> f64 {
        let Ftl::Paged { slc, fold_bytes, fold_s, .. } = preset.ftl else {
            unreachable!("made for this kind only")
        };
        let mut seconds = 0.0;
        let touched = offset / UNIT..(offset + length - 1) / UNIT + 1;
        let count = touched.end - touched.start;
        for unit in touched {
            seconds += self.place(preset, wear, Some(unit % self.units));
        }

        // Without a cache, the write must be on the flash before the answer, so the rest of the page is wasted.
        let page = preset.page_bytes / UNIT;
        let padding = if preset.flush_s.is_some() { 0 } else { (page - count % page) % page };
        if slc {
            wear.padding_bytes += padding * UNIT;
        } else {
            for _ in 0..padding {
                seconds += self.place(preset, wear, None);
            }
        }

        if length < SMALL {
            self.buffered_bytes += (count + padding) * UNIT;
        }
        if self.buffered_bytes >= fold_bytes {
            self.buffered_bytes -= fold_bytes;
            seconds += fold_s;
        }
        seconds
    }

    /// Writes a unit or padding to the current block; returns the seconds spent on garbage collection.
    fn place(&mut self, preset: &Preset, wear: &mut Wear, unit: Option<u64>) -> f64 {
        let mut seconds = 0.0;
        if self.position >= self.units_per_block {
            self.current = self.free.pop().expect("cleaning keeps blocks free");
            self.position = 0;
            self.held[self.current].clear();
            if self.free.len() < FREE_MIN {
                seconds += self.clean(preset, wear);
            }
        }

        if let Some(unit) = unit {
            if let Some(before) = self.block_of(unit) {
                self.valid[before] -= 1;
            }
            self.map.insert(unit, self.current);
            self.valid[self.current] += 1;
            self.held[self.current].push(unit);
        }

        self.position += 1;
        wear.nand_bytes += UNIT;
        seconds
    }

    /// Garbage collection: moves the valid units out of the blocks that have the fewest.
    fn clean(&mut self, preset: &Preset, wear: &mut Wear) -> f64 {
        let mut seconds = 0.0;
        while self.free.len() <= FREE_MIN {
            let candidates =
                (0..self.valid.len()).filter(|block| *block != self.current && !self.free.contains(block));
            let block = candidates.min_by_key(|block| self.valid[*block]).expect("there are many blocks");
            let first = (self.valid.len() - 1 - block) as u64 * self.units_per_block;
            let held =
                std::mem::take(&mut self.held[block]).into_iter().chain(first..first + self.units_per_block);
            let live: BTreeSet<u64> = held.filter(|unit| self.block_of(*unit) == Some(block)).collect();

            self.free.insert(0, block);
            wear.erases += 1;
            for unit in &live {
                seconds += self.place(preset, wear, Some(*unit));
            }
            seconds += live.len() as f64 * UNIT as f64 / preset.copied_per_s + preset.erase_s;
        }
        seconds
    }
}
