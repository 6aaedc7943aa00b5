//! Parses the HTTP/2 connection preface and frames, to the extent that the server inspects them outside h2. Only
//! this file depends on their encoding.
//!
//! ```text
//! preface (24 bytes) | frame: length 3 | kind 1 | flags 1 | stream 4 | payload | frame …
//! ```

/// The connection preface that an HTTP/2 client sends first.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const HEAD_BYTES: usize = 9;
pub(super) const SETTING_BYTES: usize = 6;

/// Kinds of frames.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;
/// Identifiers of settings.
pub(super) const MAX_CONCURRENT_STREAMS: u8 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u8 = 4;
/// Flag of PING and SETTINGS: the frame is an acknowledgement.
pub(super) const ACK: u8 = 0x1;
/// Flags of HEADERS.
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) payload_bytes: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Head {
    fn parse([a, b, c, kind, flags, d, e, f, g]: [u8; HEAD_BYTES]) -> Head {
        let payload_bytes = u32::from_be_bytes([0, a, b, c]) as usize;
        Head { payload_bytes, kind, flags, stream: u32::from_be_bytes([d, e, f, g]) & 0x7fff_ffff }
    }

    /// Returns the header with which `bytes` begin, if they have all of it.
    pub(super) fn at_start_of(bytes: &[u8]) -> Option<Head> {
        bytes.first_chunk().map(|head| Head::parse(*head))
    }

    /// Encodes a frame with this header and payload, setting the length.
    pub(super) fn with(self, payload: &[u8]) -> Vec<u8> {
        let mut frame = Head { payload_bytes: payload.len(), ..self }.bytes().to_vec();
        frame.extend(payload);
        frame
    }

    fn bytes(self) -> [u8; HEAD_BYTES] {
        let [_, a, b, c] = (self.payload_bytes as u32).to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }
}

/// A part of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FramePart<'a> {
    /// Its whole head.
    Head(Head),
    /// A non-empty chunk of the frame's payload.
    Payload(&'a [u8]),
}

impl FramePart<'_> {
    /// Writes the part unchanged.
    pub(super) fn write(self, to: &mut Vec<u8>) {
        match self {
            FramePart::Head(head) => to.extend(head.bytes()),
            FramePart::Payload(bytes) => to.extend(bytes),
        }
    }
}

/// Parses a sequence of frames incrementally.
#[derive(Clone, Debug, Default)]
pub(super) struct FrameReader {
    head: [u8; HEAD_BYTES],
    head_len: usize,
    payload_left: usize,
}

impl FrameReader {
    /// Parses the next chunk of input, and calls `seen` for every frame part in the chunk.
    pub(super) fn read<'a>(&mut self, mut piece: &'a [u8], mut seen: impl FnMut(FramePart<'a>)) {
        while !piece.is_empty() {
            if self.payload_left > 0 {
                let (payload, rest) = piece.split_at(self.payload_left.min(piece.len()));
                self.payload_left -= payload.len();
                piece = rest;
                seen(FramePart::Payload(payload));
                continue;
            }

            let (head, rest) = piece.split_at((HEAD_BYTES - self.head_len).min(piece.len()));
            self.head[self.head_len..self.head_len + head.len()].copy_from_slice(head);
            self.head_len += head.len();
            piece = rest;

            if self.head_len == HEAD_BYTES {
                let head = Head::parse(self.head);
                self.head_len = 0;
                self.payload_left = head.payload_bytes;
                seen(FramePart::Head(head));
            }
        }
    }

    /// Whether the reader is at a frame boundary.
    pub(super) fn is_between(&self) -> bool {
        self.head_len == 0 && self.payload_left == 0
    }

    /// The bytes of an incomplete frame header.
    pub(super) fn partial_head(&self) -> &[u8] {
        &self.head[..self.head_len]
    }

    /// Returns how many bytes of `piece` belong to the current frame.
    pub(super) fn bytes_to_end(&self, piece: &[u8]) -> usize {
        if self.head_len == 0 {
            return self.payload_left.min(piece.len());
        }
        let mut head = self.head;
        let missing = HEAD_BYTES - self.head_len;
        let Some(rest) = piece.get(..missing) else { return piece.len() };
        head[self.head_len..].copy_from_slice(rest);
        (missing + Head::parse(head).payload_bytes).min(piece.len())
    }
}

/// Encodes an entry of a SETTINGS frame.
pub(super) fn setting(identifier: u8, value: u32) -> [u8; SETTING_BYTES] {
    let [a, b, c, d] = value.to_be_bytes();
    [0, identifier, a, b, c, d]
}

/// Encodes a WINDOW_UPDATE frame.
pub(super) fn window_update(stream: u32, bytes: u32) -> Vec<u8> {
    Head { payload_bytes: 0, kind: WINDOW_UPDATE, flags: 0, stream }.with(&bytes.to_be_bytes())
}

/// Encodes a GOAWAY frame with `why` as its debug data.
pub(super) fn goaway(last_stream: u32, code: u32, why: &[u8]) -> Vec<u8> {
    let payload = [&last_stream.to_be_bytes(), &code.to_be_bytes(), why].concat();
    Head { payload_bytes: 0, kind: GOAWAY, flags: 0, stream: 0 }.with(&payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, stream: u32, payload: usize) -> Vec<u8> {
        Head { payload_bytes: 0, kind, flags: 1, stream }.with(&vec![0xee; payload])
    }

    #[test]
    fn every_part_is_seen_however_the_bytes_are_cut() {
        let frames = [(DATA, 1, 0), (HEADERS, 3, 300), (PING, 0, 8), (DATA, 1, 1)];
        let mut bytes = frames.map(|(kind, stream, payload)| frame(kind, stream, payload)).concat();
        // The highest bit of a stream's number means nothing.
        bytes[5] |= 0x80;

        let heads =
            frames.map(|(kind, stream, payload_bytes)| Head { payload_bytes, kind, flags: 1, stream });
        for piece in 1..=bytes.len() {
            let mut reader = FrameReader::default();
            let mut seen = Vec::new();
            let mut payload = 0;
            bytes.chunks(piece).for_each(|piece| {
                reader.read(piece, |part| match part {
                    FramePart::Head(head) => seen.push(head),
                    FramePart::Payload(bytes) => payload += bytes.len(),
                });
            });
            assert_eq!((&seen[..], payload), (&heads[..], 309), "pieces of {piece}");
            assert!(reader.is_between(), "pieces of {piece}");
        }
    }

    #[test]
    fn where_a_frame_ends() {
        let bytes = [frame(HEADERS, 3, 300), frame(PING, 0, 8)].concat();
        let first = HEAD_BYTES + 300;
        for cut in 1..first {
            let mut reader = FrameReader::default();
            reader.read(&bytes[..cut], |_| {});
            assert!(!reader.is_between(), "cut at {cut}");
            assert_eq!(reader.bytes_to_end(&bytes[cut..]), first - cut, "cut at {cut}");
            let little = &bytes[cut..cut + 1];
            assert_eq!(reader.bytes_to_end(little), 1, "cut at {cut}");
        }
        assert_eq!(FrameReader::default().bytes_to_end(&bytes), 0);
    }
}
