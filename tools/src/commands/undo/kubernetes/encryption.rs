//! Reads the name of the key from a value that is encrypted at rest: `k8s:enc:PROVIDER:VERSION:KEY_NAME:CIPHERTEXT`.
//!
//! The name may have colons, as in k3s's `aescbckey-2027-01-08T10:05:00Z`, and so may the ciphertext. So the name is
//! taken to continue for as long as the text looks like a name. That errs on the safe side: a name that is too long
//! matches no other value, so the value is held back. A name that is too short could let a value with a retired key
//! pass.
const MAGIC: &[u8] = b"k8s:enc:";
const CBC_BLOCK_BYTES: usize = 16;

/// Returns the provider and the key, such as `aescbc:v1:key1`; `None` if the value is not encrypted.
pub(super) fn key_name(value: &[u8]) -> Option<String> {
    let rest = value.strip_prefix(MAGIC)?;
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-._".contains(byte);
    let mut colons = (0..rest.len()).filter(|at| rest[*at] == b':').skip(2);

    let mut ends = vec![colons.next().unwrap_or(rest.len())];
    for colon in colons {
        let part = &rest[ends[ends.len() - 1] + 1..colon];
        if part.is_empty() || !part.iter().all(is_in_name) {
            break;
        }
        ends.push(colon);
    }

    let leaves_whole_blocks = |end: &&usize| (rest.len() - **end) % CBC_BLOCK_BYTES == 1;
    let certain = ends.iter().rfind(leaves_whole_blocks).filter(|_| rest.starts_with(b"aescbc:"));
    Some(rest[..*certain.or(ends.last())?].escape_ascii().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_whole_whatever_follows_it() {
        let cases: [(&str, &[u8]); 6] = [
            ("aescbc:v1:key1", b"\xff:3456789abcdef0"),
            ("aescbc:v1:key1", b"ab:3456789abcdef"),
            ("aescbc:v1:aescbckey-2027-01-08T10:05:00Z", b"a:23456789abcdef"),
            ("secretbox:v1:secretboxkey-2027-01-08T10:05:00+01:00", b"\x01:"),
            ("aesgcm:v1:my key", b":a:"),
            ("kms:v2:vault", b"\nab:"),
        ];
        for (name, ciphertext) in cases {
            assert_eq!(key_name(&[MAGIC, name.as_bytes(), b":", ciphertext].concat()).as_deref(), Some(name));
        }
        assert_eq!(key_name(b"k8s\0"), None);
    }
}
