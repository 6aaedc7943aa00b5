//! Bramble's changes to RocksDB's source. Neither changes the format of a file.
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The changes to one source file.
#[derive(Hash)]
pub struct Patch {
    /// The file, in RocksDB's directory.
    source: &'static str,
    edits: &'static [Edit],
}

#[derive(Hash)]
struct Edit {
    /// It must occur exactly once.
    old: &'static str,
    new: &'static str,
}

pub const PATCHES: [Patch; 2] = [UNLOCKED_DIRECTORY_SYNC, DICTIONARY_LOADED_ONCE];

/// An atomic flush releases the database's mutex while it syncs the directory.
///
/// Every view needs that mutex, so no write could be answered during the sync. The order on the device stays the same:
/// tables, directory, MANIFEST. Other threads see no new state either, because the flush also releases the mutex just
/// before, to write its tables, and checks for errors and for a shutdown only afterwards.
const UNLOCKED_DIRECTORY_SYNC: Patch = Patch {
    source: "db/db_impl/db_impl_compaction_flush.cc",
    // This is the only statement of its block, so the mutex is locked again right after it.
    edits: &[Edit {
        old: "error_status = dir->FsyncWithDirOptions(",
        new: "InstrumentedMutexUnlock unlocked(&mutex_); error_status = dir->FsyncWithDirOptions(",
    }],
};

/// LZ4 hashes a table's dictionary once, and not for each block. The dictionary is many times as large as a block, so
/// hashing it would take most of the CPU time of a flush.
const DICTIONARY_LOADED_ONCE: Patch = Patch {
    source: "util/compression.cc",
    edits: &[
        Edit {
            old: "class BuiltinLZ4CompressorV2WithDict : public CompressorWithSimpleDictBase {",
            new: "class BuiltinLZ4CompressorV2WithDict : public CompressorWithSimpleDictBase {
                LZ4_stream_t loaded_dict_;
                const int loaded_bytes_ =
                    LZ4_loadDictSlow(&loaded_dict_, dict_data_.data(), static_cast<int>(dict_data_.size()));",
        },
        Edit {
            old: "LZ4_loadDict(stream, dict_data_.data(),\n                   static_cast<int>(dict_data_.size()));",
            new: "LZ4_attach_dictionary(stream, &loaded_dict_);",
        },
    ],
};

/// Returns the path from which to compile a source of RocksDB. If it has a patch, that is a changed copy in `folder`.
pub fn path_of(source: &str, folder: &Path) -> io::Result<PathBuf> {
    let original = Path::new("rocksdb").join(source);
    let Some(patch) = PATCHES.iter().find(|patch| patch.source == source) else { return Ok(original) };

    let mut text = fs::read_to_string(original)?;
    for edit in patch.edits {
        if text.matches(edit.old).count() != 1 {
            return Err(io::Error::other(format!("{source} has changed: renew store/bindgen/src/patch.rs")));
        }
        text = text.replace(edit.old, edit.new);
    }

    let copy = folder.join(format!("patched_{}", source.replace('/', "_")));
    fs::write(&copy, text)?;
    Ok(copy)
}
