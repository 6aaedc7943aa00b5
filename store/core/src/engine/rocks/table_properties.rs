//! Reads the properties block of a table file.
//!
//! ```text
//!   … │ properties block │ metaindex block │ footer: checksum type, metaindex offset and size, …
//!   block: [shared key bytes, own key bytes, value bytes, own key, value]*, restart offsets, their number
//! ```
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::codec::varint::take_u64;

/// The size of the footer in table format 5, which `options` selects.
const FOOTER_BYTES: usize = 53;
/// A larger size can only come from a damaged file.
const BLOCK_BYTES_MAX: u64 = 1 << 20;
/// The end of a properties block: it has one restart point, at offset 0.
const ONE_RESTART: [u8; 8] = [0, 0, 0, 0, 1, 0, 0, 0];

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns the properties of a table by name; `None` if they cannot be read.
pub(super) fn read(path: &Path) -> Option<Entries> {
    parse_properties(&properties_block(path)?)
}

/// Returns a table in `dir` whose properties block is malformed.
///
/// RocksDB parses that block before it verifies the checksum, and its errors from parsing name no file. A table that is
/// still being written has no footer, and so is never returned.
pub(super) fn find_malformed(dir: &Path) -> Option<PathBuf> {
    let paths = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let mut tables = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    tables.find(|table| properties_block(table).is_some_and(|block| parse_properties(&block).is_none()))
}

fn properties_block(path: &Path) -> Option<Vec<u8>> {
    let file = File::open(path).ok()?;
    let mut footer = [0; FOOTER_BYTES];
    file.read_exact_at(&mut footer, file.metadata().ok()?.len().checked_sub(FOOTER_BYTES as u64)?).ok()?;

    let metaindex = block(&file, &footer[1..])?;
    let (rest, restarts) = metaindex.split_last_chunk::<4>()?;
    let entry_bytes = rest.len().checked_sub((u32::from_le_bytes(*restarts) as usize).checked_mul(4)?)?;
    block(&file, parse_entries(&rest[..entry_bytes])?.get(&b"rocksdb.properties"[..])?)
}

/// Reads the block whose offset and size are at the start of `handle`. Neither of the two blocks is compressed.
fn block(file: &File, mut handle: &[u8]) -> Option<Vec<u8>> {
    let offset = take_u64(&mut handle)?;
    let size = take_u64(&mut handle).filter(|size| *size <= BLOCK_BYTES_MAX)?;
    let mut bytes = vec![0; size as usize];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

fn parse_properties(block: &[u8]) -> Option<Entries> {
    parse_entries(block.strip_suffix(&ONE_RESTART)?)
}

/// Returns `None` unless the bytes are whole entries with ascending keys.
fn parse_entries(mut bytes: &[u8]) -> Option<Entries> {
    let mut entries = Entries::new();
    let mut previous = Vec::new();
    while !bytes.is_empty() {
        let shared = take_u64(&mut bytes)? as usize;
        let own = take_u64(&mut bytes)? as usize;
        let value_bytes = take_u64(&mut bytes)? as usize;

        let key = [previous.get(..shared)?, bytes.split_off(..own)?].concat();
        if key <= previous {
            return None;
        }
        entries.insert(key.clone(), bytes.split_off(..value_bytes)?.to_vec());
        previous = key;
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::rocks::{Rocks, RocksOptions};
    use crate::engine::{Batch, Change, Engine, Family, Read};
    use crate::error::Fatal;

    const VALUE: &[u8] = b"value";

    /// Makes an engine with one table for each key. Returns the tables, oldest first.
    fn fill(dir: &Path, keys: u8) -> Vec<PathBuf> {
        let engine = Rocks::open(dir, RocksOptions::default()).expect("a new engine");
        for key in 0..keys {
            let change = Change { family: Family::Rev, key: vec![key].into(), value: Some(VALUE.into()) };
            engine.write(Batch { changes: vec![change] }).expect("written");
            engine.flush().expect("flushed");
        }

        let mut tables = engine.tables().expect("listed");
        tables.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        tables.iter().map(|table| dir.join(table.name.trim_start_matches('/'))).collect()
    }

    fn read_all(engine: &Rocks, keys: u8) -> Result<(), Fatal> {
        for key in 0..keys {
            assert_eq!(engine.view().get(Family::Rev, &[key])?.as_deref(), Some(VALUE));
        }
        Ok(())
    }

    #[track_caller]
    fn assert_names(error: &Fatal, table: &Path, case: &str) {
        let text = error.to_string();
        let name = table.file_name().expect("a name").to_string_lossy();
        assert!(error.is_damage() && text.contains(&*name), "{case}: {text}");
        assert_eq!(text.matches(".sst").count(), text.matches(&*name).count(), "{case}: {text}");
    }

    #[test]
    fn damage_anywhere_in_a_table_names_it_or_is_harmless() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = fill(dir.path(), 2).remove(0);
        let sound = fs::read(&table).expect("a table");

        for at in 0..sound.len() {
            let mut flipped = sound.clone();
            flipped[at] ^= 1 << (at % 8);
            let mut cases = vec![(format!("a bit of byte {at}"), flipped)];
            if at % 64 == 0 {
                let mut zeroed = sound.clone();
                zeroed[at..sound.len().min(at + 64)].fill(0);
                cases.push((format!("zeros from {at}"), zeroed));
                cases.push((format!("cut at {at}"), sound[..at].to_vec()));
            }

            for (case, bytes) in cases {
                fs::write(&table, bytes).expect("written");
                if let Err(error) = Rocks::open_read_only(dir.path()).and_then(|engine| read_all(&engine, 2))
                {
                    assert_names(&error, &table, &case);
                }
            }
        }
    }

    /// RocksDB opens up to 16 tables at the start, and the others when a read needs them.
    #[test]
    fn malformed_properties_are_named_at_the_start_and_at_a_later_read() {
        const KEYS: u8 = 20;
        let dir = tempfile::tempdir().expect("a directory");
        let tables = fill(dir.path(), KEYS);
        assert_eq!(find_malformed(dir.path()), None);

        let mut refused_starts = 0;
        for table in &tables {
            let sound = fs::read(table).expect("a table");
            let mut unsorted = sound.clone();
            let name = b"olumn.family.id";
            unsorted[sound.windows(name.len()).position(|bytes| bytes == name).expect("a property") - 1] =
                b'z';
            fs::write(table, unsorted).expect("written");

            let opened = Rocks::open(dir.path(), RocksOptions::default());
            refused_starts += usize::from(opened.is_err());
            let error = opened.and_then(|engine| read_all(&engine, KEYS)).expect_err("damaged");
            assert_names(&error, table, "unsorted");
            fs::write(table, sound).expect("written");
        }
        assert!((1..tables.len()).contains(&refused_starts), "{refused_starts} of {}", tables.len());
    }
}
