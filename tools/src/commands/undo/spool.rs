//! Keeps values in a temporary file without a name, so that memory does not grow with their size.
//!
//! The place of a value that is dropped is used again, so the file does not grow with a day of renewed Leases. The values are
//! encrypted with a key that only this process has, because the card keeps them after the file is gone.
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::SystemRandom;

use crate::cli::report::Failure;

/// Places are multiples of this, so that the next version of a key usually fits into the place of an earlier one.
const PLACE_UNIT_BYTES: usize = 256;

pub(super) struct Spool(Arc<SpoolFile>);

struct SpoolFile {
    file: File,
    key: LessSafeKey,
    space: Mutex<SpoolSpace>,
}

#[derive(Default)]
struct SpoolSpace {
    end: u64,
    /// The offsets of the unused places, by their size.
    free: HashMap<usize, Vec<u64>>,
    /// The number of values so far, which is the next one's nonce.
    values: u128,
}

/// A value in a [`Spool`].
#[derive(Clone)]
pub(super) struct SpooledValue(Arc<SpoolPlace>);

struct SpoolPlace {
    spool: Arc<SpoolFile>,
    offset: u64,
    /// With the authentication tag.
    length: usize,
    number: u128,
}

impl Spool {
    pub(super) fn new() -> Result<Spool, Failure> {
        let secret: [u8; 32] = ring::rand::generate(&SystemRandom::new())
            .map_err(|_| Failure::new("the system gives no random numbers"))?
            .expose();
        let key =
            LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &secret).expect("the key has 32 bytes"));
        let file = tempfile::tempfile().map_err(failed)?;
        Ok(Spool(Arc::new(SpoolFile { file, key, space: Mutex::default() })))
    }

    pub(super) fn keep(&self, value: &[u8]) -> Result<SpooledValue, Failure> {
        let place = self.find_place(value.len() + CHACHA20_POLY1305.tag_len());
        let mut sealed = value.to_vec();
        self.0
            .key
            .seal_in_place_append_tag(place.nonce(), Aad::empty(), &mut sealed)
            .expect("no value has 256 GB");

        self.0.file.write_all_at(&sealed, place.offset).map_err(failed)?;
        Ok(SpooledValue(Arc::new(place)))
    }

    fn find_place(&self, length: usize) -> SpoolPlace {
        let size = length.next_multiple_of(PLACE_UNIT_BYTES);
        let mut space = self.0.space.lock();
        let offset = space.free.get_mut(&size).and_then(Vec::pop).unwrap_or(space.end);

        space.end = space.end.max(offset + size as u64);
        space.values += 1;
        SpoolPlace { spool: self.0.clone(), offset, length, number: space.values }
    }
}

impl SpoolPlace {
    fn nonce(&self) -> Nonce {
        Nonce::try_assume_unique_for_key(&self.number.to_le_bytes()[..NONCE_LEN]).expect("it has that length")
    }
}

impl Drop for SpoolPlace {
    fn drop(&mut self) {
        let size = self.length.next_multiple_of(PLACE_UNIT_BYTES);
        self.spool.space.lock().free.entry(size).or_default().push(self.offset);
    }
}

impl SpooledValue {
    pub(super) fn length(&self) -> usize {
        self.0.length - CHACHA20_POLY1305.tag_len()
    }

    pub(super) fn read(&self) -> Result<Bytes, Failure> {
        let place = &self.0;
        let mut value = vec![0; place.length];
        place.spool.file.read_exact_at(&mut value, place.offset).map_err(failed)?;

        let opened = place.spool.key.open_in_place(place.nonce(), Aad::empty(), &mut value);
        opened.map_err(|_| failed(io::Error::other("it is damaged")))?;
        value.truncate(self.length());
        Ok(value.into())
    }
}

fn failed(error: io::Error) -> Failure {
    let dir = std::env::temp_dir();
    Failure::new(format!(
        "cannot use a temporary file in {}: {error}; choose another directory with TMPDIR",
        dir.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_no_plaintext_and_grows_only_with_the_values_that_are_kept() {
        let spool = Spool::new().expect("a file");
        let kept = spool.keep(b"made-up password").expect("written");
        let mut renewed = spool.keep(b"0").expect("written");
        for number in 1..=1000 {
            renewed = spool.keep(number.to_string().as_bytes()).expect("written");
        }
        assert_eq!([kept.read().expect("read"), renewed.read().expect("read")], ["made-up password", "1000"]);

        let mut file = Vec::new();
        io::Read::read_to_end(&mut &spool.0.file, &mut file).expect("read");
        assert!((1..=3 * PLACE_UNIT_BYTES).contains(&file.len()), "{}", file.len());
        assert!(!file.escape_ascii().to_string().contains("made-up"));
    }
}
