//! Parses the `grpc-timeout` header: digits, and a letter for the unit.
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Status};

/// Longer timeouts are effectively infinite, and would overflow the timer.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Returns the deadline for a timeout that starts now.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(LONGEST)
}

/// The status of a call whose deadline has passed.
pub(crate) fn exceeded() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}

/// Converts a count of units to a duration, saturating; `None` for an unknown unit.
pub(crate) fn units(count: u64, unit: u8) -> Option<Duration> {
    match unit {
        b'H' => Some(Duration::from_secs(count.saturating_mul(3600))),
        b'M' => Some(Duration::from_secs(count.saturating_mul(60))),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Why a `grpc-timeout` header is malformed. The error messages match grpc-go's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TimeoutHeaderError {
    #[error("transport: timeout string is too short: {0:?}")]
    TooShort(String),
    #[error("transport: timeout string is too long: {0:?}")]
    TooLong(String),
    #[error("transport: timeout unit is not recognized: {0:?}")]
    UnknownUnit(String),
    #[error("strconv.ParseUint: parsing {0:?}: invalid syntax")]
    NotANumber(String),
}

/// Parses a timeout. gRPC allows at most eight digits.
pub(super) fn parse(value: &[u8]) -> Result<Duration, TimeoutHeaderError> {
    let text = String::from_utf8_lossy(value);
    let (digits, unit) = match value {
        [] | [_] => return Err(TimeoutHeaderError::TooShort(text.into())),
        [digits @ .., unit] if digits.len() <= 8 => (digits, *unit),
        _ => return Err(TimeoutHeaderError::TooLong(text.into())),
    };
    if units(0, unit).is_none() {
        return Err(TimeoutHeaderError::UnknownUnit(text.into()));
    }

    // Rust's parser would also accept a sign.
    let is_number = digits.iter().all(u8::is_ascii_digit);
    let digits = String::from_utf8_lossy(digits);
    let count = digits.parse().ok().filter(|_| is_number);
    let timeout = count.and_then(|count| units(count, unit));
    timeout.ok_or_else(|| TimeoutHeaderError::NotANumber(digits.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_other_texts() {
        let good = [
            ("1H", Duration::from_secs(3600)),
            ("2M", Duration::from_secs(120)),
            ("3S", Duration::from_secs(3)),
            ("150m", Duration::from_millis(150)),
            ("99999999m", Duration::from_millis(99_999_999)),
            ("5u", Duration::from_micros(5)),
            ("0n", Duration::ZERO),
            ("99999999H", Duration::from_secs(99_999_999 * 3600)),
        ];

        for (text, time) in good {
            assert_eq!(parse(text.as_bytes()), Ok(time), "{text}");
        }

        let bad = [
            ("", "transport: timeout string is too short: \"\""),
            ("1", "transport: timeout string is too short: \"1\""),
            ("999999999m", "transport: timeout string is too long: \"999999999m\""),
            ("1s", "transport: timeout unit is not recognized: \"1s\""),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("1.5S", "strconv.ParseUint: parsing \"1.5\": invalid syntax"),
        ];

        for (text, why) in bad {
            assert_eq!(parse(text.as_bytes()).expect_err(text).to_string(), why, "{text}");
        }
        assert!(deadline(Duration::MAX) > Instant::now() + LONGEST / 2, "a time beyond any clock");
    }
}
