//! Formats values as Go does.
use std::fmt::Display;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

/// Quotes bytes like `%q`: escapes unprintable characters and invalid UTF-8.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|letter| quote(letter, &mut out));
        chunk.invalid().iter().for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out.push('"');
    out
}

fn quote(letter: char, out: &mut String) {
    match letter {
        '"' | '\\' => out.extend(['\\', letter]),
        '\x07' => out.push_str("\\a"),
        '\x08' => out.push_str("\\b"),
        '\x0c' => out.push_str("\\f"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\x0b' => out.push_str("\\v"),
        ' '..='~' => out.push(letter),
        '\0'..='\x7f' => out.push_str(&format!("\\x{:02x}", u32::from(letter))),
        _ if printable(letter) => out.push(letter),
        '\u{80}'..='\u{ffff}' => out.push_str(&format!("\\u{:04x}", u32::from(letter))),
        _ => out.push_str(&format!("\\U{:08x}", u32::from(letter))),
    }
}

/// Returns whether a character other than ASCII is printable, like `unicode.IsPrint`.
fn printable(letter: char) -> bool {
    let category = CodePointMapData::<GeneralCategory>::new().get(letter);
    !GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator).contains(category)
}

/// Formats a list like `%v`: `[a b]`.
pub(super) fn list<T: Display>(items: &[T]) -> String {
    let words: Vec<String> = items.iter().map(ToString::to_string).collect();
    format!("[{}]", words.join(" "))
}

/// Formats a size in decimal (SI) units with at least two significant digits (`9.4 MB`).
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = (0..UNITS.len() as u32).take_while(|power| 1_000_u64.pow(*power) <= bytes).count() - 1;
    #[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
    let scaled = bytes as f64 / 1_000_f64.powi(i32::try_from(exponent).unwrap_or(0));
    let value = (scaled * 10.0 + 0.5).floor() / 10.0;
    let digits = usize::from(value < 10.0);
    format!("{value:.digits$} {}", UNITS[exponent])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_quoted_as_go_quotes_them() {
        assert_eq!(quoted(b"a\"\\\n\x01\x7f\xff"), r#""a\"\\\n\x01\x7f\xff""#);
        assert_eq!(
            quoted("ä\u{301}\u{a0}\u{1f600}\u{e0001}".as_bytes()),
            "\"ä\u{301}\\u00a0\u{1f600}\\U000e0001\""
        );
    }

    #[test]
    fn sizes_have_two_digits() {
        let sizes =
            [(9, "9 B"), (10, "10 B"), (20_480, "20 kB"), (1_500_000, "1.5 MB"), (82_854_982, "83 MB")];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn lists_have_brackets() {
        assert_eq!(list(&["a", "b"]), "[a b]");
        assert_eq!(list::<&str>(&[]), "[]");
    }
}
