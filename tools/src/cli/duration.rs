//! Durations in Go's notation, as accepted by etcdctl's flags: `5s`, `1m30s`, `1.5h`, `200ms`. Also accepts `5`
//! (seconds) and `5 sec`.
use std::time::Duration;

/// Units and their length in seconds.
const UNITS: &[(&str, f64)] = &[
    ("ns", 1e-9),
    ("us", 1e-6),
    ("µs", 1e-6),
    ("μs", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3600.0),
];

/// An invalid duration. The error messages match Go's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    #[error("time: missing unit in duration {0:?}")]
    MissingUnit(String),
    #[error("time: unknown unit {unit:?} in duration {text:?}")]
    UnknownUnit { unit: String, text: String },
}

/// Parses a duration: a sequence of numbers with units, or a plain number of seconds.
///
/// # Errors
/// [`DurationError`].
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let seconds = || Duration::try_from_secs_f64(text.trim().parse().ok()?).ok();
    let in_words = || humantime::parse_duration(&text.trim().to_lowercase()).ok();
    parse_as_go(text).or_else(|why| seconds().or_else(in_words).ok_or(why))
}

fn parse_as_go(text: &str) -> Result<Duration, DurationError> {
    let wrong = || DurationError::Invalid(text.into());
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    let mut rest = text;
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|letter| !part_of_number(letter)).unwrap_or(rest.len());
        let number: f64 = rest[..digits].parse().map_err(|_| wrong())?;
        rest = &rest[digits..];
        let letters = rest.find(part_of_number).unwrap_or(rest.len());
        let (name, behind) = rest.split_at(letters);
        if name.is_empty() {
            return Err(DurationError::MissingUnit(text.into()));
        }

        let unit = UNITS.iter().find(|(unit, _)| *unit == name);
        let (_, scale) =
            unit.ok_or_else(|| DurationError::UnknownUnit { unit: name.into(), text: text.into() })?;
        seconds += number * scale;
        rest = behind;
    }
    if text.is_empty() { Err(wrong()) } else { Duration::try_from_secs_f64(seconds).map_err(|_| wrong()) }
}

fn part_of_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

/// Formats a measured duration of less than an hour as Go does: `1.234567ms`, `2.5s`, `1m3.2s`.
pub fn text(span: Duration) -> String {
    let minutes = span.as_secs() / 60;
    let nanos = span.as_nanos();
    let (digits, unit) = match nanos {
        0 => return "0s".into(),
        1..1_000 => (0, "ns"),
        1_000..1_000_000 => (3, "µs"),
        1_000_000..1_000_000_000 => (6, "ms"),
        _ => (9, "s"),
    };

    let scale = 10_u128.pow(digits);
    let nanos = nanos - u128::from(minutes) * 60_000_000_000;
    let width = digits as usize;
    let fraction = format!("{:0width$}", nanos % scale);
    let number = format!("{}.{fraction}", nanos / scale);
    let number = number.trim_end_matches('0').trim_end_matches('.');
    if minutes == 0 { format!("{number}{unit}") } else { format!("{minutes}m{number}{unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read() {
        for (text, millis) in
            [("5s", 5_000), ("1m30s", 90_000), ("200ms", 200), ("1.5h", 5_400_000), ("0", 0)]
                .into_iter()
                .chain([
                    ("5", 5_000),
                    ("0.5", 500),
                    (" 5S\r", 5_000),
                    ("5 sec", 5_000),
                    ("2 minutes", 120_000),
                ])
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }

        for text in ["", "s", "5x", "-1s", "1s2", "1..5s", "1e99h"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn spans_are_written_in_their_unit() {
        let texts = [
            (0, "0s"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (2_300_000, "2.3ms"),
            (1_000_000_001, "1.000000001s"),
        ];

        for (nanos, written) in texts {
            assert_eq!(text(Duration::from_nanos(nanos)), written);
        }
        assert_eq!(text(Duration::from_millis(63_200)), "1m3.2s");
    }
}
