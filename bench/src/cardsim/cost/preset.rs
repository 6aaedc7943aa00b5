//! Nine kinds of cards.
use super::ReadClass;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const MS: f64 = 1e-3;
const MB: f64 = 1e6;

/// The flash translation layer: how a card maps addresses to flash pages.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Ftl {
    /// Maps whole blocks; writes that are smaller than a page or not aligned go to a log of pages.
    Hybrid {
        /// The most blocks open for writing at a time.
        open_max: usize,
        /// The pages of the log; when all are used, a block is merged with its logged pages.
        log_pages: u64,
        /// The additional seconds for a write to the log.
        small_s: f64,
    },
    /// Maps single pages; garbage collection reclaims the blocks with the fewest valid pages.
    Paged {
        /// Spare space, as a fraction of the capacity.
        spare: f64,
        /// Used space at the start, as a fraction of the capacity.
        filled: f64,
        /// A buffer of single-level cells takes small writes.
        slc: bool,
        /// The bytes of small writes after which the buffer is emptied.
        fold_bytes: u64,
        /// The seconds that this takes.
        fold_s: f64,
    },
}

/// A kind of card. Units are seconds, bytes, and bytes per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Preset {
    /// The name on the command line.
    pub name: &'static str,
    /// The real cards that it models.
    pub like: &'static str,
    /// The flash translation layer.
    pub ftl: Ftl,
    /// The size of an erase block (allocation unit).
    pub block_bytes: u64,
    /// The size of a flash page.
    pub page_bytes: u64,
    /// The fixed cost of a request.
    pub request_s: f64,
    /// The speed of data transfers to the card.
    pub bytes_per_s: f64,
    /// The speed at which the card copies its own data.
    pub copied_per_s: f64,
    /// The time to erase a block.
    pub erase_s: f64,
    /// The time for a flush; `None` if the card has no cache, so that a write is durable when it is answered.
    pub flush_s: Option<f64>,
    /// How many times a block can be erased.
    pub cycles: u32,
    /// The speed of reads. With `None`, as in all of [`PRESETS`], they take no time.
    pub reads: Option<ReadClass>,
}

const fn hybrid(open_max: usize, log_pages: u64, small_s: f64) -> Ftl {
    Ftl::Hybrid { open_max, log_pages, small_s }
}

const fn paged(spare: f64, slc: bool, fold_bytes: u64, fold_s: f64) -> Ftl {
    Ftl::Paged { spare, filled: 0.5, slc, fold_bytes, fold_s }
}

const USUAL: Preset = Preset {
    name: "",
    like: "",
    ftl: paged(0.07, true, 32 * MIB, 0.015),
    block_bytes: 4 * MIB,
    page_bytes: 16 * KIB,
    request_s: 1.05 * MS,
    bytes_per_s: 60.0 * MB,
    copied_per_s: 40.0 * MB,
    erase_s: 5.0 * MS,
    flush_s: None,
    cycles: 1000,
    reads: None,
};

/// All kinds, cheapest first.
pub const PRESETS: [Preset; 9] = [
    Preset {
        name: "cheap",
        like: "a card without a class, 4 GB",
        ftl: hybrid(2, 192, 1.5 * MS),
        request_s: 1.2 * MS,
        bytes_per_s: 10.5 * MB,
        copied_per_s: 10.5 * MB,
        cycles: 500,
        ..USUAL
    },
    Preset {
        name: "ultra8",
        like: "an older brand-name card, 8 GB",
        ftl: hybrid(2, 512, 0.4 * MS),
        request_s: 1.2 * MS,
        bytes_per_s: 12.0 * MB,
        copied_per_s: 22.6 * MB,
        ..USUAL
    },
    Preset { name: "a1", like: "a good A1 card", ..USUAL },
    Preset {
        name: "a1_ultra",
        like: "a cheap A1 card",
        ftl: paged(0.07, true, 32 * MIB, 0.2),
        bytes_per_s: 18.0 * MB,
        copied_per_s: 18.0 * MB,
        ..USUAL
    },
    Preset {
        name: "a2",
        like: "an A2 card on a board that does not queue commands",
        ftl: paged(0.07, true, 32 * MIB, 0.05),
        block_bytes: 8 * MIB,
        request_s: 1.9 * MS,
        bytes_per_s: 51.0 * MB,
        ..USUAL
    },
    Preset {
        name: "a2_cq",
        like: "an A2 card on a Raspberry Pi 5, which queues commands",
        ftl: paged(0.07, true, 32 * MIB, 0.05),
        block_bytes: 8 * MIB,
        request_s: 0.45 * MS,
        bytes_per_s: 70.0 * MB,
        flush_s: Some(1.5 * MS),
        ..USUAL
    },
    Preset {
        name: "industrial",
        like: "an industrial card, 8 GB",
        ftl: paged(0.10, false, 32 * MIB, 0.1),
        request_s: 1.45 * MS,
        bytes_per_s: 30.0 * MB,
        copied_per_s: 25.0 * MB,
        cycles: 3000,
        ..USUAL
    },
    Preset {
        name: "emmc",
        like: "eMMC, 8 GB",
        ftl: paged(0.07, true, 32 * MIB, 0.03),
        request_s: 0.35 * MS,
        bytes_per_s: 46.0 * MB,
        copied_per_s: 60.0 * MB,
        erase_s: 3.0 * MS,
        flush_s: Some(1.0 * MS),
        cycles: 3000,
        ..USUAL
    },
    Preset {
        name: "usb_ssd",
        like: "a USB SSD",
        ftl: paged(0.10, true, 64 * MIB, 0.02),
        block_bytes: 16 * MIB,
        request_s: 0.10 * MS,
        bytes_per_s: 350.0 * MB,
        copied_per_s: 400.0 * MB,
        erase_s: 3.0 * MS,
        flush_s: Some(2.0 * MS),
        ..USUAL
    },
];

impl Preset {
    /// Returns a card whose only costs are its flushes and its bytes.
    pub fn linear(flush_s: f64, bytes_per_s: f64) -> Preset {
        Preset {
            name: "linear",
            ftl: paged(0.07, true, 32 * MIB, 0.0),
            request_s: 0.0,
            bytes_per_s,
            erase_s: 0.0,
            flush_s: Some(flush_s),
            ..USUAL
        }
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Preset> {
        PRESETS.into_iter().find(|preset| preset.name == name)
    }
}
