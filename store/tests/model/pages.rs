//! The pages of a range together are the range, whatever is written and deleted between two of them.
use bramble_core::codec::{encode_key_value, key_value_field_bytes};
use bramble_core::command::Action;
use bramble_core::engine::mem::Mem;
use bramble_core::mvcc::{EncodedPage, PageRequest};
use bramble_core::store::{self, Reader, Writer};
use bramble_core::types::*;
use bytes::Bytes;

use super::random::Random;
use super::{entry, for_seeds, plain};

struct World {
    random: Random,
    writer: Writer<Mem>,
    reader: Reader<Mem>,
    index: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let (writer, reader) = store::open(Mem::new()).expect("opens");
        World { random: Random::new(seed), writer, reader, index: 0 }
    }

    fn apply(&mut self, action: Action) {
        let applied = self.writer.apply(&[entry(self.index, action)]).expect("applies");
        assert!(applied.answers[0].outcome.is_ok(), "{applied:?}");
        self.index += 1;
    }

    fn key(&mut self) -> Bytes {
        format!("k{:03}", self.random.below(120)).into()
    }

    fn write(&mut self) {
        let range = KeyRange::of_key(self.key());
        if self.random.one_in(4) {
            return self.apply(Action::Delete(DeleteRequest { range, prev_kv: false }));
        }
        let value = Bytes::from(vec![b'v'; self.random.below(300) as usize]);
        self.apply(Action::Put(PutRequest { key: range.start, value, ..PutRequest::default() }));
    }

    /// Reads the page into a buffer that is often too small, and takes it out in smaller pages.
    fn assert_buffered_page_begins_like(&mut self, request: &PageRequest) {
        let view = self.reader.view();
        let mut rest = PageRequest { bytes_max: usize::MAX, ..request.clone() };
        let whole = plain(view.page(&rest)).expect("reads");

        let mut buffer = vec![0xee; self.random.below(8000) as usize];
        let mut buffered = plain(view.buffered_page(&rest, &mut buffer)).expect("reads");
        let kept = &whole.kvs[..buffered.len()];
        assert_eq!(buffered.has_more(), whole.more || kept.len() < whole.kvs.len());
        assert_eq!(buffered.last_key(&buffer), kept.last().map(|kv| &kv.key[..]));
        assert_eq!(buffered.encoded_bytes(), kept.iter().map(key_value_field_bytes).sum());

        let needed_bytes: usize = whole.kvs.iter().map(|kv| encode_key_value(kv).len()).sum();
        assert!(needed_bytes > buffer.len() || kept.len() == whole.kvs.len(), "it had room for all");

        while !buffered.is_empty() {
            rest.keys_max = 1 + self.random.below(buffered.len() as u64) as usize;
            rest.bytes_max = self.random.below(1000) as usize;
            let bytes = buffered.next_bytes(&rest);
            let taken = buffered.take(&buffer, &rest, 2);
            let page = plain(view.page(&rest)).expect("reads");
            assert_eq!((&taken, bytes), (&EncodedPage::of(&page, 2), page.bytes));
            assert_eq!(taken.decode(), page.kvs);
            rest.range = rest.range.rest_behind(&page.kvs.last().expect("a record").key);
        }
    }

    /// Returns all pages of a range at one revision, with writes in between.
    fn pages(&mut self, range: &RangeRequest) -> Vec<KeyValue> {
        let mut request = PageRequest {
            range: range.range.clone(),
            revision: range.revision,
            detail: range.detail,
            keys_max: 1,
            bytes_max: 0,
        };

        let mut read = Vec::new();
        loop {
            request.keys_max = 1 + self.random.below(40) as usize;
            request.bytes_max = self.random.below(4000) as usize;
            let page = plain(self.reader.view().page(&request)).expect("not compacted");
            assert!(page.kvs.len() <= request.keys_max);

            let same_keys = PageRequest { keys_max: page.kvs.len(), ..request.clone() };
            let size =
                plain(self.reader.view().page_size(&same_keys, &|_| true)).expect("reads").expect("wanted");
            // A tag, the length of the record in one or two bytes, and the record.
            let encoded = page.kvs.iter().map(|kv| encode_key_value(kv).len());
            let encoded_bytes: usize = encoded.map(|bytes| 2 + usize::from(bytes > 127) + bytes).sum();
            assert_eq!(
                (size.keys, size.encoded_bytes, size.rest.is_some()),
                (page.kvs.len(), encoded_bytes, page.more)
            );

            self.assert_buffered_page_begins_like(&request);

            let values: Vec<_> = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).collect();
            let to_the_last: usize = values[..values.len().saturating_sub(1)].iter().sum();
            assert!(to_the_last <= request.bytes_max, "{to_the_last} of {}", request.bytes_max);
            assert!(page.bytes >= values.iter().sum());

            let last = page.kvs.last().map(|kv| kv.key.clone());
            read.extend(page.kvs);
            match last {
                Some(last) if page.more => request.range = request.range.rest_behind(&last),
                Some(_) | None => return read,
            }
            self.write();
        }
    }
}

#[test]
fn pages_are_together_the_range() {
    for_seeds(200, |seed| {
        let mut world = World::new(seed);
        for _ in 0..200 {
            world.write();
        }

        for _ in 0..5 {
            let now = world.reader.view().revision();
            let start = world.key();
            let end = world.key();
            let range = match world.random.below(3) {
                0 => KeyRange::all(),
                1 => KeyRange::of_key(start),
                _ => KeyRange { start, end: RangeEnd::Before(end) },
            };

            let detail = world.random.pick(&[Detail::Full, Detail::KeysOnly]);
            let revision = now - world.random.below(50) as i64;
            let range = RangeRequest { revision, detail, ..RangeRequest::new(range) };
            let whole = plain(world.reader.view().range(&range)).expect("reads").kvs;
            assert_eq!(world.pages(&range), whole, "{range:?}");
        }
    });
}

#[cfg(feature = "rocks")]
#[test]
fn a_page_reads_records_in_the_order_in_which_they_are_stored() {
    use bramble_core::engine::rocks::{ReadWork, Rocks, RocksOptions};
    const KEYS: u64 = 2000;

    let dir = tempfile::tempdir().expect("a directory");
    let (mut writer, reader) =
        store::open(Rocks::open(dir.path(), RocksOptions::default()).expect("opens")).expect("opens");
    for index in 0..KEYS {
        let put = PutRequest { key: format!("k{:04}", index * 769 % KEYS).into(), ..PutRequest::default() };
        writer.apply(&[entry(index, Action::Put(put))]).expect("applies");
    }

    let all = PageRequest {
        range: KeyRange::all(),
        revision: 0,
        detail: Detail::Full,
        keys_max: 9999,
        bytes_max: 1 << 20,
    };
    let (page, work) = ReadWork::of(|| plain(reader.view().page(&all)).expect("reads"));
    assert_eq!(page.kvs.len() as u64, KEYS);
    assert!(work.seeks < 20, "{work:?}");

    // A seventh of the keys have their records far apart, so no cursor steps over those between them.
    writer.flusher().flush().expect("flushed");
    let some = PageRequest { keys_max: 280, ..all };
    let (scattered, work) = ReadWork::of(|| plain(reader.view().page(&some)).expect("reads"));
    assert_eq!(scattered.kvs, page.kvs[..280]);
    assert!(work.rows < 300, "{work:?}");
}

#[test]
fn a_page_of_a_compacted_or_future_revision_is_refused() {
    let mut world = World::new(1);
    for _ in 0..20 {
        world.write();
    }

    let now = world.reader.view().revision();
    world.apply(Action::Compact { revision: now });
    let at = |revision| PageRequest {
        range: KeyRange::all(),
        revision,
        detail: Detail::Full,
        keys_max: 5,
        bytes_max: 1000,
    };

    let view = world.reader.view();
    let before = now - 1;
    let after = now + 1;
    let compacted = bramble_core::error::Refusal::Compacted { wanted: before, compacted: now };
    assert_eq!(plain(view.page(&at(before))), Err(compacted));

    let future = bramble_core::error::Refusal::Future { wanted: after, current: now };
    assert_eq!(plain(view.page(&at(after))), Err(future));
    assert_eq!(plain(view.page(&at(now))).expect("reads").kvs.len(), 5);
}
