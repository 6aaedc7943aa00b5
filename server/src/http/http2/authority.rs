//! Rewrites `:authority` values that HTTP/2 forbids but etcd's clients send.
//!
//! etcdctl 3.4 sends `:authority: http://127.0.0.1:2379` for `endpoint status`, and plain gRPC clients send the path of
//! a unix socket or a list of addresses. Go's server accepts any value, but h2 resets the stream. Bramble does not use
//! the value, so this filter replaces every potentially invalid byte with `-` before h2 reads it. The filter inspects
//! the first request on a connection, and later requests only if the first had an invalid value.
//!
//! The filter needs no HPACK table. A client always sends a new value as a literal, following the static table index of
//! `:authority` or, in gRPC's C core, that name itself. Later requests only refer to the resulting dynamic table entry.
//! The replacement has the same length as the original, so that entry has the same size on both sides.
//!
//! ```text
//! HEADERS frame: … 0x41 or 0x01, length, text …
//!            or: … 0x40 or 0x00, 10, ":authority", length, text …
//! ```
use http::uri::Authority;

use super::frames::{END_HEADERS, FramePart, HEADERS, Head, PADDED, PRIORITY};
use super::hpack_huffman;

/// h2's maximum frame size; a larger frame is passed on for h2 to reject.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The index of `:authority` in HPACK's static table.
const STATIC_INDEX: usize = 1;

/// Rewrites invalid `:authority` values in a connection's frames.
#[derive(Debug, Default)]
pub(super) struct AuthorityFilter {
    /// The HEADERS frame that is currently being received.
    request: Option<(Head, Vec<u8>)>,
    /// Whether the first request had an invalid `:authority` value.
    is_needed: bool,
}

impl AuthorityFilter {
    /// Consumes the next part of a frame, and writes the bytes that h2 may read to `output`. Returns whether the
    /// filter is still needed for the rest of the connection.
    pub(super) fn take(&mut self, part: FramePart<'_>, output: &mut Vec<u8>) -> bool {
        match (part, &mut self.request) {
            (FramePart::Head(head), _) if head.kind == HEADERS && head.payload_bytes <= FRAME_BYTES_MAX => {
                self.request = Some((head, Vec::with_capacity(head.payload_bytes)));
            }
            (FramePart::Payload(bytes), Some((_, payload))) => payload.extend(bytes),
            (part, _) => part.write(output),
        }

        let Some((head, payload)) =
            self.request.take_if(|(head, payload)| payload.len() == head.payload_bytes)
        else {
            return true;
        };
        let corrected = corrected(head.flags, &payload);
        self.is_needed |= corrected.is_some();
        output.extend(head.with(&corrected.unwrap_or(payload)));
        self.is_needed
    }

    /// Outputs the buffered part of an incomplete request after the connection has closed.
    pub(super) fn finish(self, output: &mut Vec<u8>) {
        if let Some((head, payload)) = self.request {
            FramePart::Head(head).write(output);
            output.extend(payload);
        }
    }
}

/// Returns the rewritten payload of a HEADERS frame if its `:authority` value is invalid. A header block that spans
/// several frames is left unchanged; no gRPC client splits so few headers.
fn corrected(flags: u8, payload: &[u8]) -> Option<Vec<u8>> {
    if flags & END_HEADERS == 0 {
        return None;
    }

    let padded = flags & PADDED != 0;
    let begin = usize::from(padded) + if flags & PRIORITY != 0 { 5 } else { 0 };
    let padding = if padded { usize::from(*payload.first()?) } else { 0 };
    let end = payload.len().checked_sub(padding)?;
    let block = payload.get(begin..end)?;
    let field = find_authority(block)?;
    if Authority::try_from(field.text.as_slice()).is_ok() {
        return None;
    }

    let name: Vec<u8> = field.text.iter().map(|byte| if is_harmless(*byte) { *byte } else { b'-' }).collect();
    let mut corrected = payload[..begin].to_vec();
    corrected.extend(&block[..field.begin]);
    put_integer(&mut corrected, 7, 0, name.len());
    corrected.extend(name);
    corrected.extend(&block[field.end..]);
    corrected.extend(&payload[end..]);
    Some(corrected)
}

/// Whether the byte is valid at any position in an `:authority` value. A colon is not, because only one is allowed.
fn is_harmless(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

/// A literal `:authority` value in a header block, and the position of its encoded length and text.
struct Field {
    begin: usize,
    end: usize,
    text: Vec<u8>,
}

/// Searches a header block for a literal `:authority` value. Also returns `None` for a malformed block, which h2
/// rejects.
fn find_authority(block: &[u8]) -> Option<Field> {
    let mut at = 0;
    while let Some(&first) = block.get(at) {
        let prefix = match first {
            // Indexed field.
            0x80.. => {
                integer(block, &mut at, 7)?;
                continue;
            }
            // Literal field with incremental indexing.
            0x40.. => 6,
            // Dynamic table size update.
            0x20.. => {
                integer(block, &mut at, 5)?;
                continue;
            }
            // Literal field without indexing.
            _ => 4,
        };

        let is_authority = match integer(block, &mut at, prefix)? {
            0 => string(block, &mut at)?.decoded().is_some_and(|name| name == b":authority"),
            index => index == STATIC_INDEX,
        };

        let begin = at;
        let value = string(block, &mut at)?;
        if is_authority {
            return Some(Field { begin, end: at, text: value.decoded()? });
        }
    }
    None
}

struct Text<'a> {
    huffman: bool,
    bytes: &'a [u8],
}

impl Text<'_> {
    fn decoded(&self) -> Option<Vec<u8>> {
        if self.huffman { hpack_huffman::decode(self.bytes) } else { Some(self.bytes.to_vec()) }
    }
}

fn string<'a>(block: &'a [u8], at: &mut usize) -> Option<Text<'a>> {
    let huffman = block.get(*at)? & 0x80 != 0;
    let length = integer(block, at, 7)?;
    let bytes = block.get(*at..at.checked_add(length)?)?;
    *at += length;
    Some(Text { huffman, bytes })
}

/// Decodes an HPACK integer that begins in the low `prefix` bits of a byte.
fn integer(block: &[u8], at: &mut usize, prefix: u32) -> Option<usize> {
    let full = (1usize << prefix) - 1;
    let mut value = usize::from(*block.get(*at)?) & full;
    *at += 1;
    if value < full {
        return Some(value);
    }

    for shift in [0, 7, 14] {
        let byte = usize::from(*block.get(*at)?);
        *at += 1;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn put_integer(into: &mut Vec<u8>, prefix: u32, high: u8, mut value: usize) {
    let full = (1usize << prefix) - 1;
    if value < full {
        into.push(high | value as u8);
        return;
    }

    into.push(high | full as u8);
    value -= full;
    while value >= 0x80 {
        into.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    into.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::super::frames::FrameReader;
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        Head { payload_bytes: 0, kind, flags, stream: 1 }.with(payload)
    }

    fn block(authority: &[u8]) -> Vec<u8> {
        // :method POST, :authority for the table, a literal of no interest, an index.
        let mut block = vec![0x83, 0x41];
        put_integer(&mut block, 7, 0, authority.len());
        block.extend(authority);
        block.extend(b"\x40\x02te\x08trailers\x86");
        block
    }

    /// What h2 reads of frames that arrive in steps of so many bytes, and whether the filter goes on.
    fn through(bytes: &[u8], step: usize) -> (Vec<u8>, bool) {
        let mut reader = FrameReader::default();
        let mut output = Vec::new();
        let mut filter = Some(AuthorityFilter::default());
        for piece in bytes.chunks(step) {
            reader.read(piece, |part| match filter.as_mut().map(|filter| filter.take(part, &mut output)) {
                Some(true) => {}
                Some(false) => filter = None,
                None => part.write(&mut output),
            });
        }

        let goes_on = filter.is_some();
        if let Some(filter) = filter {
            filter.finish(&mut output);
        }
        output.extend(reader.partial_head());
        (output, goes_on)
    }

    #[test]
    fn a_forbidden_name_is_corrected_in_every_request() {
        let forbidden = block(b"http://127.0.0.1:2379");
        let allowed = block(b"http---127.0.0.1-2379");
        let connection = |block: &[u8]| {
            let mut padded = vec![3, 0, 0, 0, 0, 7];
            padded.extend(block);
            padded.extend([0; 3]);
            [
                frame(4, 0, &[0; 6]),
                frame(HEADERS, END_HEADERS, block),
                frame(0, 1, &[9; 300]),
                frame(HEADERS, END_HEADERS | PADDED | PRIORITY, &padded),
            ]
            .concat()
        };

        for step in [1, 7, 4096] {
            let expected = (connection(&allowed), true);
            assert_eq!(through(&connection(&forbidden), step), expected, "steps of {step}");
        }
    }

    #[test]
    fn the_name_of_the_header_may_be_spelt_out() {
        let plain = b"\x0a:authority";
        let huffman = b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
        let values = [("10.0.0.1:1,10.0.0.2:1", "10.0.0.1-1-10.0.0.2-1"), ("run%2Fa.sock", "run-2Fa.sock")];

        for name in [&plain[..], huffman] {
            // With indexing, without, and never indexed.
            for kind in [0x40, 0x00, 0x10] {
                let request = |value: &str| {
                    let path: &[u8] = b"\x40\x05:path\x04/a/b";
                    let block = [path, &[kind], name, &[value.len() as u8], value.as_bytes()].concat();
                    frame(HEADERS, END_HEADERS, &block)
                };
                for (forbidden, allowed) in values {
                    assert_eq!(through(&request(forbidden), 7), (request(allowed), true), "{name:?} {kind}");
                }
            }
        }
    }

    #[test]
    fn everything_else_passes_as_it_is() {
        let mut truncated = block(b"http://a");
        truncated.truncate(5);
        let several = [
            frame(HEADERS, END_HEADERS, &block(b"kine.sock:12379")),
            frame(HEADERS, END_HEADERS, &block(b"http://only-looked-at-once")),
        ];
        let malformed = [truncated, vec![0xff; 40], Vec::new(), vec![0x41, 0xff, 0xff, 0xff, 0xff, 0xff]];
        let malformed = malformed.map(|payload| frame(HEADERS, END_HEADERS, &payload));
        let in_several_frames = frame(HEADERS, 0, &block(&[b'/'; 200]));
        for bytes in [several.concat(), in_several_frames].into_iter().chain(malformed) {
            for step in [1, 4096] {
                assert_eq!(through(&bytes, step), (bytes.clone(), false), "{bytes:?}");
            }
            let unfinished = &bytes[..bytes.len() - 1];
            assert_eq!(through(unfinished, 7).0, unfinished);
        }
    }

    #[test]
    fn a_name_in_huffman_code() {
        // "www.example.com", from RFC 7541 C.4.1; then "http://a" by hand.
        let example = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(hpack_huffman::decode(&example).expect("a name"), b"www.example.com");
        let mut block = vec![0x41, 0x80 | 12];
        block.extend(example);
        assert_eq!(find_authority(&block).expect("found").text, b"www.example.com");
    }
}
