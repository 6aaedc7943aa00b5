//! gRPC framing: each message has a five-byte prefix consisting of a flag and a big-endian length. The encoding is
//! confined to this file.
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tonic::Status;

/// Length of the prefix before each message, in bytes.
pub(super) const PREFIX_BYTES: usize = 5;

/// The flag values for an uncompressed and a compressed message.
pub(super) const PLAIN: u8 = 0;
pub(super) const COMPRESSED: u8 = 1;

/// The prefix of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pub(super) flag: u8,
    pub(super) message_bytes: usize,
}

impl Prefix {
    /// The prefix of an uncompressed message of less than 4 GiB.
    pub(super) fn plain(message_bytes: usize) -> Prefix {
        Prefix { flag: PLAIN, message_bytes }
    }

    fn parse([flag, a, b, c, d]: [u8; PREFIX_BYTES]) -> Prefix {
        Prefix { flag, message_bytes: u32::from_be_bytes([a, b, c, d]) as usize }
    }

    pub(super) fn bytes(self) -> [u8; PREFIX_BYTES] {
        let [a, b, c, d] = (self.message_bytes as u32).to_be_bytes();
        [self.flag, a, b, c, d]
    }
}

/// Returns a message with its length prefix.
pub(super) fn framed(message: &[u8]) -> Bytes {
    let mut wire = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    wire.put_slice(&Prefix::plain(message.len()).bytes());
    wire.put_slice(message);
    wire.freeze()
}

/// Encodes a message with its length prefix.
pub(crate) fn encoded(message: &impl Message) -> Bytes {
    let message_bytes = message.encoded_len();
    let mut wire = Vec::with_capacity(PREFIX_BYTES + message_bytes);
    wire.put_slice(&Prefix::plain(message_bytes).bytes());
    // `encode` would compute the message length again.
    message.encode_raw(&mut wire);
    wire.into()
}

/// Returns the error for a request that ends in the middle of a message.
pub(super) fn torn() -> Status {
    Status::internal("Unexpected EOF decoding stream.")
}

/// Reassembles one message from the chunks in which it arrives.
#[derive(Default)]
pub(super) struct OneMessage {
    /// The message length, once the prefix has arrived.
    length: Option<usize>,
    bytes: Vec<u8>,
}

impl OneMessage {
    /// Appends a chunk. The first chunk must contain the whole length prefix, and the caller must have validated that
    /// length.
    pub(super) fn push(&mut self, mut piece: &[u8]) {
        if let (None, Some((prefix, rest))) = (self.length, piece.split_first_chunk()) {
            let length = *self.length.insert(Prefix::parse(*prefix).message_bytes);
            self.bytes.reserve_exact(length);
            piece = rest;
        }
        self.bytes.extend_from_slice(piece);
    }

    pub(super) fn has_begun(&self) -> bool {
        self.length.is_some()
    }

    /// Returns the message without its prefix, if all of it has arrived.
    pub(super) fn whole(self) -> Option<Bytes> {
        (self.length == Some(self.bytes.len())).then(|| self.bytes.into())
    }
}

/// Removes the first message from a buffer and returns it without its prefix; `None` until the message is complete.
pub(crate) fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let prefix = Prefix::parse(*buffer.first_chunk()?);
    if buffer.len() < PREFIX_BYTES + prefix.message_bytes {
        return None;
    }
    buffer.advance(PREFIX_BYTES);
    Some(buffer.split_to(prefix.message_bytes).freeze())
}

/// Finds message boundaries in a byte stream incrementally.
#[derive(Debug, Default)]
pub(super) struct MessageReader {
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    message_left: usize,
}

/// How the next bytes of an input chunk are interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The given number of bytes belong to a length prefix that is still incomplete.
    PartialPrefix(usize),
    /// The given number of bytes complete a length prefix.
    Prefix(usize, Prefix),
    /// The given number of bytes belong to a message body.
    Message(usize),
}

impl MessageReader {
    /// Parses the beginning of a non-empty input chunk.
    pub(super) fn step(&mut self, piece: &[u8]) -> Step {
        if self.message_left > 0 {
            let bytes = self.message_left.min(piece.len());
            self.message_left -= bytes;
            return Step::Message(bytes);
        }

        let bytes = (PREFIX_BYTES - self.prefix_len).min(piece.len());
        self.prefix[self.prefix_len..self.prefix_len + bytes].copy_from_slice(&piece[..bytes]);
        self.prefix_len += bytes;
        if self.prefix_len < PREFIX_BYTES {
            return Step::PartialPrefix(bytes);
        }

        let prefix = Prefix::parse(self.prefix);
        self.prefix_len = 0;
        self.message_left = prefix.message_bytes;
        Step::Prefix(bytes, prefix)
    }

    /// Whether the reader is at a message boundary.
    pub(super) fn is_between(&self) -> bool {
        self.prefix_len == 0 && self.message_left == 0
    }

    /// The bytes that remain of the current message.
    pub(super) fn message_left(&self) -> usize {
        self.message_left
    }

    /// Whether the reader is inside a prefix.
    pub(super) fn is_in_prefix(&self) -> bool {
        self.prefix_len > 0
    }

    /// Parses a whole input chunk. Returns the number of messages that end in the chunk, and the number of message
    /// bytes that it contains.
    pub(super) fn count(&mut self, mut piece: &[u8]) -> (u64, u64) {
        let mut messages = 0;
        let mut message_bytes = 0;
        while !piece.is_empty() {
            let bytes = match self.step(piece) {
                Step::PartialPrefix(bytes) | Step::Prefix(bytes, _) => bytes,
                Step::Message(bytes) => {
                    message_bytes += bytes as u64;
                    bytes
                }
            };
            piece = &piece[bytes..];
            messages += u64::from(self.is_between());
        }
        (messages, message_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_however_the_bytes_are_cut() {
        let wire = [0, 3, 300, 0].map(|length| framed(&vec![9; length])).concat();
        for piece in 1..=wire.len() {
            let mut messages = MessageReader::default();
            let counted = wire.chunks(piece).map(|piece| messages.count(piece));
            let sum = counted.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
            assert_eq!(sum, (4, 303), "in pieces of {piece}");
        }
        let mut messages = MessageReader::default();
        assert_eq!(messages.count(&wire[..wire.len() - 1]).0, 3, "the last one is not whole");
    }

    #[test]
    fn a_message_is_taken_when_it_is_whole() {
        let wire = [framed(b"abc"), framed(b"")].concat();
        let mut buffer = BytesMut::new();
        let mut taken = Vec::new();
        for byte in wire {
            buffer.put_u8(byte);
            taken.extend(take_message(&mut buffer).map(|message| (message, buffer.len())));
        }
        assert_eq!(taken, [(Bytes::from_static(b"abc"), 0), (Bytes::new(), 0)]);
    }
}
