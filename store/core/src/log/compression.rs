//! Compression of frames.
//!
//! A frame occupies whole alignment units, so it is compressed only if that saves a unit. A single-unit frame, such as
//! a small write, is never compressed and incurs no compression overhead.
//!
//! ```text
//!   codec 0   records
//!   codec 1   length of the records u32, little-endian │ the records as one LZ4 block
//! ```
use std::path::Path;

use super::frame::{self, FrameHead};
use super::record::{self, BadRecord, Record};
use crate::error::Fatal;

/// The codec of an uncompressed payload of records.
pub(crate) const PLAIN: u8 = 0;
/// The codec of a payload that consists of a length and an LZ4 block.
pub(crate) const LZ4: u8 = 1;

/// The maximum size in bytes of a payload that is compressed. Only a single large entry can exceed it, and compressing
/// such an entry would keep three copies of it in memory. The limit also bounds the memory that a reader allocates,
/// regardless of the length that a frame declares.
const RECORDS_BYTES_MAX: usize = 4 << 20;
/// The highest possible compression ratio of LZ4.
const GROWTH_MAX: usize = 255;
const LENGTH_BYTES: usize = 4;

/// Returns the compressed payload of a frame with `length` bytes of uncompressed payload, if compression saves
/// alignment units.
pub(crate) fn compress(frame: &[u8], length: usize, align: u32) -> Option<Vec<u8>> {
    let extent = frame::extent(length, align);
    if extent <= align as usize || length > RECORDS_BYTES_MAX {
        return None;
    }
    let records = frame::payload(frame, length);
    let mut packed = vec![0; LENGTH_BYTES + lz4_flex::block::get_maximum_output_size(length)];
    packed[..LENGTH_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    let bytes = lz4_flex::block::compress_into(&records, &mut packed[LENGTH_BYTES..]).ok()?;
    packed.truncate(LENGTH_BYTES + bytes);
    (frame::extent(packed.len(), align) < extent).then_some(packed)
}

/// Returns the records of a frame.
pub(crate) fn records(frame: &[u8], head: &FrameHead) -> Result<Vec<Record>, BadRecord> {
    let payload = frame::payload(frame, head.length as usize);
    match head.coding.1 {
        PLAIN => record::decode(payload),
        LZ4 => record::decode(unpack(&payload)?),
        codec => Err(BadRecord::Unknown(format!("frame codec {codec}"))),
    }
}

fn unpack(payload: &[u8]) -> Result<Vec<u8>, BadRecord> {
    let Some((length, packed)) = payload.split_first_chunk::<LENGTH_BYTES>() else {
        return Err(BadRecord::Malformed("a compressed frame has no length"));
    };
    let length = u32::from_le_bytes(*length) as usize;
    if length > RECORDS_BYTES_MAX.min(packed.len() * GROWTH_MAX) {
        return Err(BadRecord::Malformed("a compressed frame declares an impossible uncompressed length"));
    }

    let mut records = vec![0; length];
    match lz4_flex::block::decompress_into(packed, &mut records) {
        Ok(bytes) if bytes == length => Ok(records),
        Ok(_) | Err(_) => {
            Err(BadRecord::Malformed("a compressed frame does not decompress to its declared length"))
        }
    }
}

/// Returns an error if the frame can only be read by a newer version.
pub(crate) fn refuse_newer(head: &FrameHead, path: &Path, offset: u64) -> Result<(), Fatal> {
    let (format, codec, key) = head.coding;
    if format == frame::FORMAT && codec <= LZ4 && key == 0 {
        return Ok(());
    }
    let path = path.display();
    let what = format!("log frame format {format}, codec {codec}, key {key} at {offset} of {path}");
    Err(Fatal::Unknown { what })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a compressed payload that announces `length` bytes.
    fn with_length(length: usize, packed: &[u8]) -> Vec<u8> {
        [&(length as u32).to_le_bytes()[..], packed].concat()
    }

    #[test]
    fn what_is_packed_comes_back_and_a_wrong_length_is_refused() {
        let records: Vec<u8> = (0..20_000u32).map(|at| (at / 7 % 251) as u8).collect();
        let mut frame = vec![0; frame::extent(records.len(), 4096)];
        frame::put(&mut frame, 0, 0, &records);
        let packed = compress(&frame, records.len(), 4096).expect("it repeats itself");
        assert_eq!(unpack(&packed).expect("whole"), records);

        let block = &packed[LENGTH_BYTES..];
        for wrong in
            [0, records.len() - 1, records.len() + 1, block.len() * GROWTH_MAX + 1, u32::MAX as usize]
        {
            assert!(matches!(unpack(&with_length(wrong, block)), Err(BadRecord::Malformed(_))), "{wrong}");
        }

        for cut in 0..packed.len() {
            assert!(unpack(&packed[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn a_frame_that_announces_too_much_is_refused_before_there_is_room_for_it() {
        let zeros = vec![0; RECORDS_BYTES_MAX + 1];
        let block = lz4_flex::block::compress(&zeros);
        let refused = unpack(&with_length(zeros.len(), &block));
        assert!(matches!(
            refused,
            Err(BadRecord::Malformed("a compressed frame declares an impossible uncompressed length"))
        ));
    }

    #[test]
    fn nothing_is_packed_that_takes_as_many_units_then() {
        assert!(compress(&vec![0; 16384], 10_000, 16384).is_none());
        let mut rng = crate::disk::sim::Rng::new(1);
        let noise: Vec<u8> = (0..10_000).map(|_| rng.number() as u8).collect();
        let mut frame = vec![0; frame::extent(noise.len(), 4096)];
        frame::put(&mut frame, 0, 0, &noise);
        assert!(compress(&frame, noise.len(), 4096).is_none());
    }
}
