//! Decodes the subset of HPACK's Huffman code that server names need.
//!
//! The code is canonical: codes of the same length are consecutive in byte order, and longer codes begin where the
//! shorter codes end. A table of bytes by code length is therefore sufficient (RFC 7541, appendix B). Codes longer than
//! 13 bits represent control characters and the like; a name that contains such a code is not decoded.

/// For each code length, starting at 5 bits, the byte values with codes of that length, in code order.
const BY_LENGTH: &[(u32, &[u8])] = &[
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
];

/// Returns the decoded text; `None` if the input contains a code that is not in the table, or ends in the middle of a
/// code.
pub(super) fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len() * 2);
    let mut bits = bytes.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1)).peekable();
    while bits.peek().is_some() {
        let mut code = 0u32;
        let mut length = 0u32;
        let found = loop {
            let Some(bit) = bits.next() else {
                // The last byte is padded with up to seven 1-bits.
                let filling = length < 8 && code == (1 << length) - 1;
                return filling.then_some(text);
            };
            code = code << 1 | u32::from(bit);
            length += 1;
            match lookup(code, length) {
                Some(byte) => break byte,
                None if length >= 13 => return None,
                None => {}
            }
        };
        text.push(found);
    }
    Some(text)
}

fn lookup(code: u32, length: u32) -> Option<u8> {
    let mut first = 0u32;
    let mut before = 5;
    for (bits, members) in BY_LENGTH {
        first <<= bits - before;
        before = *bits;
        if *bits == length {
            return members.get(code.checked_sub(first)? as usize).copied();
        }
        first += members.len() as u32;
    }
    None
}
