//! Points in time on the command line: `14:04` and `yesterday 18:00` (local), `2h ago` or `2h`,
//! `2026-12-20T14:00` (UTC) or `2026-12-20 15:00 +01:00`.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::Time;
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, Zoned};

use super::duration;

/// The length of `2026-12-20`. A minus sign after it begins an offset.
const DATE_LENGTH: usize = 10;
/// The largest offset of any time zone.
const OFFSET_HOURS_MAX: u64 = 14;

#[derive(Debug, thiserror::Error)]
#[error(
    "expected a time such as 14:04, 'yesterday 18:00', '2h ago', 2026-12-20T14:00 (UTC) or 2026-12-20T15:00+01:00"
)]
pub(crate) struct InvalidTime;

pub(crate) fn parse(text: &str) -> Result<SystemTime, InvalidTime> {
    let text = text.trim().to_lowercase();
    let time = match text.strip_suffix("ago") {
        Some(age) => before_now(age.trim_end()),
        None if text == "now" => Some(SystemTime::now()),
        None => with_offset(text.trim_end_matches(" utc"))
            .or_else(|| time_of_day(&text, &Zoned::now()))
            .or_else(|| before_now(&text)),
    };
    time.ok_or(InvalidTime)
}

/// Returns a time in whole seconds since 1970.
pub(crate) fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Returns a Unix time as local time with its offset, in a form that [`parse`] reads.
pub(crate) fn show(at_s: u64) -> String {
    let at = i64::try_from(at_s).ok().and_then(|at_s| Timestamp::from_second(at_s).ok());
    at.unwrap_or(Timestamp::MAX).to_zoned(TimeZone::system()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}

/// Parses `[today|yesterday] [H:MM[:SS] [am|pm] [ZONE]]`. Without a day, it is the last time that the clock has shown this.
fn time_of_day(text: &str, now: &Zoned) -> Option<SystemTime> {
    let day = ["today", "yesterday"].into_iter().find(|day| text.starts_with(day));
    let rest = text[day.map_or(0, str::len)..].trim_start().trim_start_matches("at ");

    let (clock, zone) = match rest.find(['+', '-', 'u', 'z']) {
        Some(index) => (&rest[..index], fixed_zone(&rest[index..])?),
        None => (rest, now.time_zone().clone()),
    };
    let time = if clock.is_empty() && day.is_some() { Time::midnight() } else { clock_time(clock.trim())? };

    let today = now.with_time_zone(zone.clone()).date();
    let on = |date: jiff::civil::Date| date.to_datetime(time).to_zoned(zone.clone()).ok();
    let is_yesterday = day.map_or(on(today)? > *now, |day| day == "yesterday");
    let date = if is_yesterday { today.yesterday().ok()? } else { today };
    Some(on(date)?.timestamp().into())
}

fn clock_time(text: &str) -> Option<Time> {
    let text = text.replace(' ', "");
    let formats = ["%H:%M:%S", "%H:%M", "%I:%M:%S%P", "%I:%M%P", "%I%P"];
    formats.into_iter().find_map(|format| Time::strptime(format, &text).ok())
}

fn fixed_zone(text: &str) -> Option<TimeZone> {
    if ["utc", "z"].contains(&text) {
        return Some(TimeZone::UTC);
    }

    let offset_s = i32::try_from(parse_offset(text.strip_prefix(['+', '-'])?)?.as_secs()).ok()?;
    let offset = Offset::from_seconds(if text.starts_with('-') { -offset_s } else { offset_s });
    Some(TimeZone::fixed(offset.ok()?))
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
