//! Replaces the crate bindgen in the build of librocksdb-sys. It has the same six functions, but writes the committed
//! `bindings.rs`, which the real bindgen made from RocksDB's `c.h`. So a build needs a C++ compiler but no libclang.
//! One file serves 64-bit Linux: x86-64 and aarch64 have the same types in `c.h`, and the ctypes come from libc.
//!
//! librocksdb-sys calls this before it looks for a compiled RocksDB, so [`rocksdb`] compiles it here.
//!
//! To update to another RocksDB: remove the `[patch.crates-io]` lines, install libclang-dev, build, copy `bindings.rs`
//! from the build output of librocksdb-sys to this directory, and set `MADE_FOR`. Check that the argument in [`patch`]
//! still holds.
mod patch;
mod rocksdb;

use std::{env, fs, io, path::Path};

/// The version of librocksdb-sys for which the bindings were made.
const MADE_FOR: &str = "0.19.0+11.8.1";
const BINDINGS: &str = include_str!("../bindings.rs");

/// The part of bindgen's builder that librocksdb-sys uses. `BINDINGS` was made with the same settings.
#[derive(Default)]
pub struct Builder;

impl Builder {
    /// Ignored: the bindings were made from the header of `MADE_FOR`.
    pub fn header(self, _path: impl Into<String>) -> Self {
        self
    }
    /// Ignored.
    pub fn derive_debug(self, _on: bool) -> Self {
        self
    }
    /// Ignored.
    pub fn blocklist_type(self, _name: &str) -> Self {
        self
    }
    /// Ignored.
    pub fn ctypes_prefix(self, _prefix: &str) -> Self {
        self
    }
    /// Ignored.
    pub fn size_t_is_usize(self, _on: bool) -> Self {
        self
    }

    /// Returns the committed bindings. First compiles RocksDB, unless the environment names a compiled one.
    ///
    /// # Errors
    /// librocksdb-sys has another version than `MADE_FOR`, or RocksDB cannot be compiled.
    pub fn generate(self) -> Result<Bindings, String> {
        match env::var("CARGO_PKG_VERSION") {
            Ok(version) if version == MADE_FOR => {
                rocksdb::provide(&version)?;
                Ok(Bindings)
            }
            other => Err(format!(
                "store/bindgen/bindings.rs was made for librocksdb-sys {MADE_FOR}, this is {other:?}: renew it"
            )),
        }
    }
}

/// The bindings.
#[derive(Debug)]
pub struct Bindings;

impl Bindings {
    /// Writes the bindings to a file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_to_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        fs::write(path, BINDINGS)
    }
}
