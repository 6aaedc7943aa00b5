//! Bytes written must follow the change, and the files must follow the live data.
use bramble_store::command::Action;
use bramble_store::engine::Memory;
use bramble_store::engine::rocks::{Rocks, RocksOptions};
use bramble_store::store::{self, Scrub, Writer};
use bramble_store::types::*;

use crate::model::entry;
use crate::model::random::Random;

const MB: u64 = 1_000_000;

struct World {
    _folder: tempfile::TempDir,
    writer: Writer<Rocks>,
    random: Random,
    index: u64,
}

impl World {
    fn new() -> World {
        let folder = tempfile::tempdir().expect("a folder");
        let memory = Some(Memory { memtable_bytes: 8 << 20, block_cache_bytes: 8 << 20 });
        let rocks =
            Rocks::open(folder.path(), RocksOptions { memory, ..RocksOptions::default() }).expect("opens");
        World {
            _folder: folder,
            writer: store::open(rocks).expect("opens").0,
            random: Random::new(1),
            index: 0,
        }
    }

    fn apply(&mut self, action: Action) {
        self.writer.apply(&[entry(self.index, action)]).expect("applies");
        self.index += 1;
    }

    /// Puts a value that does not compress.
    fn put(&mut self, key: String, bytes: usize) {
        let value = (0..bytes / 8).flat_map(|_| self.random.next().to_le_bytes()).collect::<Vec<_>>().into();
        self.apply(Action::Put(PutRequest { key: key.into(), value, ..PutRequest::default() }));
    }

    /// Compacts everything, and does the background work of a member.
    fn compact(&mut self) {
        self.apply(Action::Compact { revision: self.writer.revision() });
        while self.writer.erase_compacted(1_000).expect("erases") == Scrub::More {}
        self.put("/other".into(), 8);
        let flusher = self.writer.flusher();
        for part in flusher.wasteful_parts().expect("looks") {
            flusher.flush().expect("flushes");
            flusher.defragment(&part).expect("defragments");
        }
    }

    fn flush(&self) {
        self.writer.flusher().flush().expect("flushes");
    }

    fn written(&self) -> u64 {
        let work = self.writer.flusher().work();
        work.flush_bytes + work.compaction_written_bytes
    }

    /// Does RocksDB's background work now. Its timing would depend on the other tests, because all databases of a
    /// process share its threads. Overwrites `keys`, of which every file must have one.
    fn settle(&mut self, keys: impl Iterator<Item = String>) {
        self.move_all_to_last_level();

        // RocksDB later rewrites each file that was only moved, to clear its sequence numbers. A deletion marker
        // forces the rewrite.
        keys.for_each(|key| self.put(key, 8));
        self.compact();
        self.move_all_to_last_level();
    }

    fn move_all_to_last_level(&self) {
        let flusher = self.writer.flusher();
        self.flush();
        for part in flusher.parts().expect("looks") {
            flusher.defragment(&part).expect("defragments");
        }
    }
}

#[test]
fn a_few_changes_in_a_large_base_do_not_rewrite_it() {
    let mut world = World::new();
    (0..25_000).for_each(|at| world.put(format!("/base/{at}"), 6_000));
    world.settle((0..25_000).step_by(100).map(|at| format!("/base/{at}")));
    let before = world.written();

    for _ in 0..20 {
        (0..1_000).for_each(|at| world.put(format!("/busy/{at}"), 500));
        for _ in 0..5 {
            let key = format!("/base/{}", world.random.below(25_000));
            world.put(key, 6_000);
        }
        world.compact();
        world.flush();
    }
    let written = world.written() - before;
    println!("{written} bytes were written");
    assert!(written < 40 * MB, "{written} bytes were written for 11 MB of changes beside 150 MB");
}

/// RocksDB takes all erased rows to be of average size, and does nothing without a flush.
#[test]
fn the_space_of_erased_values_is_freed_without_further_writes() {
    let mut world = World::new();
    for at in 0..40_000 {
        world.put(format!("/small/{at}"), 200);
        if at % 200 == 0 {
            world.put(format!("/large/{at}"), 250_000);
        }
    }

    world.flush();
    assert!(world.writer.flusher().size().total_bytes > 55 * MB);
    world.apply(Action::Delete(DeleteRequest { range: KeyRange::prefix("/large/"), prev_kv: false }));
    world.compact();

    let files = world.writer.flusher().size().total_bytes;
    let live = 40_000 * 212;
    assert!(files < 2 * live, "{files} bytes of files for {live} bytes of keys and values");
}

/// A file holds only two or three such values, so a sample of the erased rows would miss whole files.
#[test]
fn the_space_of_values_of_the_largest_size_is_freed() {
    let mut world = World::new();
    for at in 0..70 {
        (0..3).for_each(|number| world.put(format!("/small/{at}/{number}"), 200));
        world.put(format!("/large/{at}"), 1_400_000);
    }
    world.settle((0..70).map(|at| format!("/small/{at}/0")));

    world.apply(Action::Delete(DeleteRequest { range: KeyRange::prefix("/large/"), prev_kv: false }));
    world.compact();

    let files = world.writer.flusher().size().total_bytes;
    assert!(files < MB, "{files} bytes of files remain of 98 MB of erased values");
}
