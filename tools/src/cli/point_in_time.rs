//! Points in time on the command line: `2026-12-20T14:00` (UTC), `2026-12-20 15:00 +01:00` or `2h ago`.
use std::time::{Duration, SystemTime};

use super::duration;

/// The length of `2026-12-20`. A minus sign after it begins an offset.
const DATE_LENGTH: usize = 10;
/// The largest offset of any time zone.
const OFFSET_HOURS_MAX: u64 = 14;

#[derive(Debug, thiserror::Error)]
#[error("expected a time such as 2026-12-20T14:00 (UTC), 2026-12-20T15:00+01:00 or '2h ago'")]
pub(crate) struct InvalidTime;

pub(crate) fn parse(text: &str) -> Result<SystemTime, InvalidTime> {
    let text = text.trim().to_lowercase();
    let time = match text.strip_suffix("ago") {
        Some(age) => before_now(age.trim_end()),
        None => with_offset(&text),
    };
    time.ok_or(InvalidTime)
}

fn before_now(age: &str) -> Option<SystemTime> {
    // A number without a unit would count as seconds, which nobody means here.
    if !age.ends_with(char::is_alphabetic) {
        return None;
    }
    SystemTime::now().checked_sub(duration::parse(age).ok()?)
}

fn with_offset(text: &str) -> Option<SystemTime> {
    let Some(sign_at) = text.get(DATE_LENGTH..)?.find(['+', '-']) else {
        return in_utc(text.trim_end_matches('z'));
    };

    let (local, offset) = text.split_at(DATE_LENGTH + sign_at);
    let (sign, digits) = offset.split_at(1);
    let local = in_utc(local.trim_end())?;
    let offset = parse_offset(digits)?;
    if sign == "+" { local.checked_sub(offset) } else { local.checked_add(offset) }
}

/// Parses `HH`, `HHMM` or `HH:MM`.
fn parse_offset(text: &str) -> Option<Duration> {
    let (hours, rest) = text.split_at_checked(2)?;
    let minutes = if rest.is_empty() { "00" } else { rest.strip_prefix(':').unwrap_or(rest) };

    let hours = two_digits(hours)?;
    let minutes = two_digits(minutes)?;
    (hours <= OFFSET_HOURS_MAX && minutes < 60).then(|| Duration::from_secs((hours * 60 + minutes) * 60))
}

fn two_digits(text: &str) -> Option<u64> {
    if text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// Parses a date with an optional time of day.
fn in_utc(text: &str) -> Option<SystemTime> {
    let text = text.replace('t', " ");
    let whole = match text.matches(':').count() {
        0 if text.contains(' ') => format!("{text}:00:00"),
        0 => format!("{text} 00:00:00"),
        1 => format!("{text}:00"),
        _ => text,
    };
    humantime::parse_rfc3339_weak(&whole).ok()
}
