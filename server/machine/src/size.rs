//! Parses byte sizes, for the flags of the server and of `bramblectl`.

/// Decimal places beyond this many are ignored: they amount to less than a byte in every unit.
const DECIMALS_MAX: usize = 18;

/// Parses a size such as `4096`, `500k`, `1.5 TB` or `64GiB`, rounded down to whole bytes.
///
/// Units are case-insensitive and their `B` is optional, as in Kubernetes. `K`, `M`, `G` and `T` are powers of 1000;
/// `Ki`, `Mi`, `Gi` and `Ti` are powers of 1024. Returns `None` if the text is malformed or the size exceeds `u64`.
pub fn parse(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.trim_end().to_ascii_lowercase();
    let unit_bytes: u128 = match unit.strip_suffix('b').unwrap_or(&unit) {
        "" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };

    let number = number.trim();
    let number = number.strip_prefix('+').unwrap_or(number);
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    if !whole.bytes().chain(decimals.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    // Use integer arithmetic, because an `f64` would turn `8.2MB` into 8,199,999 bytes.
    let decimals = &decimals[..decimals.len().min(DECIMALS_MAX)];
    let scaled: u128 = format!("{whole}{decimals}").parse().ok()?;
    u64::try_from(scaled.checked_mul(unit_bytes)? / 10_u128.pow(decimals.len() as u32)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_exactly() {
        let sizes = [
            ("0", 0),
            ("4096", 4096),
            ("7B", 7),
            ("500k", 500_000),
            ("8.2MB", 8_200_000),
            (" 1.5 TB ", 1_500_000_000_000),
            ("64GiB", 64 << 30),
            ("+.5ki", 512),
            ("2.Mi", 2 << 20),
            ("1.9999999999999999999999999999999999999999999B", 1),
            ("18446744073709551615", u64::MAX),
        ];

        for (text, bytes) in sizes {
            assert_eq!(parse(text), Some(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_sizes_are_rejected() {
        for text in ["", ".", "MB", "-1k", "1.2.3M", "1,5M", "1e3", "2Mbit", "1PB", "1.é", "20000000TB"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
