//! The versions of one key in an image, which has those since its last compaction.
use std::collections::BTreeMap;
use std::path::Path;

use bramble_core::codec::decode_key_value;
use bramble_core::snapshot::image::{ImageError, Item};
use bramble_core::types::{KeyRange, KeyValue};
use bytes::Bytes;

use super::kubernetes::{KeyRoot, ValueFacts};
use super::target::{NamedKey, find_key};
use crate::cli::report::Failure;
use crate::commands::inspect::image_file::{OnDisk, of_file};

#[derive(Clone)]
pub(super) struct Version {
    pub(super) tombstone: bool,
    /// For a tombstone, only the key and the revision are set.
    pub(super) kv: KeyValue,
}

impl Version {
    /// Returns the version in `item`, if its key is wanted.
    pub(super) fn of(item: Item, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Version> {
        let Item::Record { at, tombstone, record } = item else { return None };
        if !is_wanted(&decode_key_value(&record)?.key) {
            return None;
        }

        // A slice of the record would keep its whole block in memory.
        let kv = decode_key_value(&Bytes::copy_from_slice(&record))?;
        Some(Version { tombstone, kv: KeyValue { mod_revision: at.main, ..kv } })
    }
}

/// Returns all versions of a key, oldest first. Reads the whole image.
pub(super) fn versions(image: &OnDisk, path: &Path, key: &[u8]) -> Result<Vec<Version>, Failure> {
    let mut found = Vec::new();
    let walked = image.walk(|item| {
        found.extend(Version::of(item, |other| other == key));
        Ok::<(), ImageError>(())
    });
    walked.map_err(of_file(path))?;
    Ok(found)
}

/// Returns the key of the object that `KIND/NAME` stands for, also if only the image's history has it.
pub(crate) fn key_in_image(
    image: &OnDisk,
    path: &Path,
    typed: &str,
    namespace: Option<&str>,
) -> Result<Option<Bytes>, Failure> {
    let Some((_, name)) = typed.split_once('/').filter(|(kind, _)| !kind.is_empty()) else { return Ok(None) };
    let roots = KeyRoot::all_in(image, "/").map_err(of_file(path))?;
    let root = KeyRoot::preferred(roots.iter().map(String::as_str));

    let mut kinds: BTreeMap<Bytes, Option<String>> = BTreeMap::new();
    let walked = image.walk(|item| {
        if let Some(Version { tombstone: false, kv }) =
            Version::of(item, |key| root.name_of(key).is_some_and(|it| it.name == name))
        {
            kinds.insert(Bytes::copy_from_slice(&kv.key), ValueFacts::of(&kv.value).kind);
        }
        Ok::<(), ImageError>(())
    });
    walked.map_err(of_file(path))?;

    let keys = kinds.iter().map(|(key, kind)| NamedKey { key, kind: kind.as_deref() });
    find_key(&root, keys, &Bytes::copy_from_slice(typed.as_bytes()), namespace)
}

/// Returns the key as it was at revision `rev`, or else when the image was made.
pub(crate) fn value_at(
    image: &OnDisk,
    path: &Path,
    key: &[u8],
    rev: Option<i64>,
) -> Result<Option<KeyValue>, Failure> {
    let Some(rev) = rev else {
        return Ok(image.live_keys(KeyRange::of_key(key)).next_kv().map_err(of_file(path))?);
    };
    let found = versions(image, path, key)?.into_iter().rfind(|version| version.kv.mod_revision <= rev);

    // A compaction keeps the version that is current at its revision, so that version may be older than the compaction.
    let is_listed = found.as_ref().is_some_and(|version| version.kv.mod_revision == rev);
    let newest = image.head().revision;
    let oldest = image.head().compacted.max(1);
    if !is_listed && !(oldest..=newest).contains(&rev) {
        return Err(Failure::new(format!(
            "revision {rev} is not in the image, which has revisions {oldest} to {newest}"
        )));
    }
    Ok(found.filter(|version| !version.tombstone).map(|version| version.kv))
}
