//! Tokens and keys as people paste them.

/// The first characters of invitations and of age's private keys, in lower case.
const SECRET_PREFIXES: [&str; 3] = ["b1.", "w1.", "age-secret-key-"];
/// The number of letters and digits in the secret part of a token. Parts of host names are shorter.
const SECRET_CHARS_MIN: usize = 24;

/// Returns whether editors, terminals or chat programs add this character to a token.
pub fn is_padding(letter: char) -> bool {
    letter.is_whitespace() || ['\u{feff}', '\u{200b}'].contains(&letter)
}

/// Removes the padding around a key.
pub fn trim(text: &str) -> &str {
    text.trim_matches(is_padding)
}

/// Hides the tokens and private keys in a message, such as one that was typed in place of an address or a file name.
pub fn without_secrets(message: &str) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !".-".contains(letter);
    let is_secret = |word: &&str| {
        SECRET_PREFIXES.iter().any(|prefix| word.to_ascii_lowercase().contains(prefix))
            && word.rsplit(['.', '-']).take(2).any(|part| part.len() >= SECRET_CHARS_MIN)
    };
    message
        .split(is_separator)
        .filter(is_secret)
        .fold(message.to_owned(), |text, secret| text.replace(secret, "(secret)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_host_names_are_not() {
        let digits = "0123456789abcdef".repeat(2);
        for secret in [
            format!("b1.tls.{digits}.0123"),
            format!("b1.-.{digits}.own"),
            format!("AGE-SECRET-KEY-1{digits}"),
        ] {
            assert_eq!(without_secrets(&format!("--x=\"{secret}\r\": wrong")), "--x=\"(secret)\r\": wrong");
        }
        let plain = "https://b1.a-long-name-of-a-branch-office.example:2380";
        assert_eq!(without_secrets(plain), plain);
    }
}
