//! A card that maps whole blocks: only a few can be open at a time, and small writes go to a log of pages.
use super::{Ftl, Preset, Wear};

/// The state of the mapping.
#[derive(Clone, Debug, Default)]
pub(super) struct Hybrid {
    /// The open blocks and how far each is written, least recently used first.
    open: Vec<(u64, u64)>,
    /// The logged pages as (block, page), least recently written first.
    log: Vec<(u64, u64)>,
    /// The used pages of the log; a page that was written twice takes two.
    used: u64,
}

impl Hybrid {
    /// Returns the seconds that a write takes, without the cost of the request and of the data transfer.
    pub fn write(&mut self, preset: &Preset, wear: &mut Wear, mut offset: u64, mut left: u64) -> f64 {
        let Ftl::Hybrid { open_max, log_pages, small_s } = preset.ftl else {
            unreachable!("made for this kind only")
        };
        let mut seconds = 0.0;

        while left > 0 {
            let block = offset / preset.block_bytes;
            let within = offset % preset.block_bytes;
            let bytes = left.min(preset.block_bytes - within);
            if bytes < preset.page_bytes || !within.is_multiple_of(preset.page_bytes) {
                seconds += small_s + self.log_pages(preset, wear, block, offset, bytes, log_pages);
            } else {
                seconds += self.in_place(preset, wear, block, within, bytes, open_max);
            }
            offset += bytes;
            left -= bytes;
        }
        seconds
    }

    /// Handles a small write: logs the pages that it touches.
    fn log_pages(
        &mut self,
        preset: &Preset,
        wear: &mut Wear,
        block: u64,
        offset: u64,
        bytes: u64,
        log_pages: u64,
    ) -> f64 {
        for page in offset / preset.page_bytes..=(offset + bytes - 1) / preset.page_bytes {
            self.log.retain(|logged| *logged != (block, page));
            self.log.push((block, page));
            wear.nand_bytes += preset.page_bytes;
            self.used += 1;
        }

        if self.used < log_pages {
            return 0.0;
        }

        // Merges the block of the oldest logged page with all its logged pages.
        let (oldest, _) = self.log[0];
        let all = self.log.len();
        self.log.retain(|(block, _)| *block != oldest);

        let kept = self.log.len() as f64 / all as f64;
        self.used = (self.used as f64 * kept) as u64;
        merge(preset, wear, 0)
    }

    /// Handles a write of whole pages.
    fn in_place(
        &mut self,
        preset: &Preset,
        wear: &mut Wear,
        block: u64,
        within: u64,
        bytes: u64,
        open_max: usize,
    ) -> f64 {
        let found = self.open.iter().position(|(open, _)| *open == block).map(|at| self.open.remove(at).1);
        let end = within + bytes;
        let mut seconds = 0.0;
        match found {
            Some(written) if written == within => {
                wear.nand_bytes += bytes;
                if end == preset.block_bytes {
                    wear.erases += 1;
                    return 0.0;
                }
            }
            Some(written) if written < within => {
                // The card copies the pages in between from the old block.
                wear.nand_bytes += end - written;
                seconds += (within - written) as f64 / preset.copied_per_s;
            }
            before => {
                match before {
                    Some(written) => seconds += merge(preset, wear, written),
                    None if self.open.len() >= open_max => {
                        let (_, written) = self.open.remove(0);
                        seconds += merge(preset, wear, written);
                    }
                    None => {}
                }
                wear.nand_bytes += end;
                seconds += within as f64 / preset.copied_per_s;
            }
        }
        self.open.push((block, end));
        seconds
    }
}

/// Copies the rest of a block, from `written` on, to a fresh block.
fn merge(preset: &Preset, wear: &mut Wear, written: u64) -> f64 {
    let rest = preset.block_bytes - written;
    wear.nand_bytes += rest;
    wear.erases += 1;
    rest as f64 / preset.copied_per_s + preset.erase_s
}
