//! Points in time on the command line: `14:04` and `yesterday 18:00` (local), `2h ago` or `2h`, `2026-12-20T14:00Z`,
//! `2026-12-20 15:00 +01:00`, and what kubectl and journalctl print.
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use super::duration;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidTime {
    #[error(
        "expected a time such as 14:04, 'yesterday 18:00', '2h ago', 2026-12-20T14:00Z or 2026-12-20T15:00+01:00"
    )]
    Unknown,
    #[error("a date needs a zone: write {local} for this machine's time, or {utc} for UTC")]
    WithoutZone { local: String, utc: String },
    #[error("the clocks were changed then: write {one} or {other}")]
    SummerTime { one: String, other: String },
    #[error("expected one time, not a range; for a time in another zone, give its date too")]
    Range,
}

pub(crate) fn parse(text: &str) -> Result<SystemTime, InvalidTime> {
    SystemTime::try_from(parse_at(text, &ZonedDateTime::now())?).map_err(|_| InvalidTime::Unknown)
}

fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Timestamp, InvalidTime> {
    let text = text.trim().to_lowercase();
    let begins_with_year =
        text.split_once('-').is_some_and(|(year, _)| year.len() == 4 && year.parse::<u16>().is_ok());

    match text.strip_suffix("ago") {
        Some(age) => before(now, age.trim_end()),
        None if text == "now" => Ok(now.timestamp()),
        None if begins_with_year => date(&text, now.time_zone()),
        None if text.contains(", ") => {
            Ok(rfc2822::parse(&text).map_err(|_| InvalidTime::Unknown)?.timestamp())
        }
        None if MONTHS.iter().any(|month| text.starts_with(month)) => day_of_journal(&text, now),
        None if names_time_of_day(&text) => time_of_day(&text, now),
        None => before(now, &text),
    }
}

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// Returns a time in whole seconds since 1970.
pub(crate) fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Returns a Unix time as local time with its offset, in a form that [`parse`] reads.
pub(crate) fn show(at_s: u64) -> String {
    let at = i64::try_from(at_s).ok().and_then(|at_s| Timestamp::from_second(at_s).ok());
    at.unwrap_or(Timestamp::MAX)
        .to_zoned_datetime(TimeZone::system())
        .strftime("%Y-%m-%dT%H:%M:%S%:z")
        .to_string()
}

fn names_time_of_day(text: &str) -> bool {
    text.contains(':') || ["today", "yesterday", "am", "pm"].iter().any(|word| text.contains(word))
}

/// Parses `[today|yesterday] [H:MM[:SS] [am|pm] [ZONE]]`. Without a day, it is the last time that the clock has shown this.
fn time_of_day(text: &str, now: &ZonedDateTime) -> Result<Timestamp, InvalidTime> {
    let day = ["today", "yesterday"].into_iter().find(|day| text.starts_with(day));
    let rest = text[day.map_or(0, str::len)..].trim_start().trim_start_matches("at ");

    let (clock, zone) = match rest.find(['+', '-', 'u', 'z']) {
        // 09:00-10:00 looks like an offset too.
        Some(index) if rest[index..].starts_with('-') && rest[index..].contains(':') => {
            return Err(InvalidTime::Range);
        }
        Some(index) => (&rest[..index], fixed_zone(&rest[index..]).ok_or(InvalidTime::Unknown)?),
        None => (rest, now.time_zone().clone()),
    };
    let time =
        if clock.is_empty() && day.is_some() { Some(Time::midnight()) } else { clock_time(clock.trim()) };
    let time = time.ok_or(InvalidTime::Unknown)?;

    let now = now.with_time_zone(zone.clone()).datetime();
    let is_yesterday = day.map_or(time > now.time(), |day| day == "yesterday");
    let date =
        if is_yesterday { now.date().yesterday().map_err(|_| InvalidTime::Unknown)? } else { now.date() };
    in_zone(date.to_datetime(time), &zone)
}

/// Parses journalctl's `Jan 05 10:04:30`, which is local time. It is the last such day.
fn day_of_journal(text: &str, now: &ZonedDateTime) -> Result<Timestamp, InvalidTime> {
    let on_last_day = || {
        let parsed = strtime::parse("%b %d %H:%M:%S%.f", text).ok()?;
        let (month, day) = (parsed.month()?, parsed.day()?);
        let year = now.year() - i16::from((month, day) > (now.month(), now.day()));
        Some(Date::new(year, month, day).ok()?.to_datetime(parsed.to_time().ok()?))
    };
    in_zone(on_last_day().ok_or(InvalidTime::Unknown)?, now.time_zone())
}

/// Refuses the hour that summer time repeats, and the one that it skips.
fn in_zone(local: DateTime, zone: &TimeZone) -> Result<Timestamp, InvalidTime> {
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => {
            offset.to_timestamp(local).map_err(|_| InvalidTime::Unknown)
        }
        AmbiguousOffset::Fold { before, after } | AmbiguousOffset::Gap { before, after } => {
            Err(InvalidTime::SummerTime { one: spelled(local, before), other: spelled(local, after) })
        }
    }
}

fn spelled(local: DateTime, offset: Offset) -> String {
    Pieces::from(local).with_offset(offset).to_string()
}

fn clock_time(text: &str) -> Option<Time> {
    let text = text.replace(' ', "");
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%P", "%I:%M%P", "%I%P"];
    formats.into_iter().find_map(|format| Time::strptime(format, &text).ok())
}

fn fixed_zone(text: &str) -> Option<TimeZone> {
    if ["utc", "z"].contains(&text) {
        return Some(TimeZone::UTC);
    }
    DateTimeParser::new().parse_time_zone(text).ok()
}

fn before(now: &ZonedDateTime, age: &str) -> Result<Timestamp, InvalidTime> {
    // A number without a unit would count as seconds, which nobody means here.
    let age = duration::parse(age).ok().filter(|_| age.ends_with(char::is_alphabetic));
    age.and_then(|age| now.timestamp().checked_sub(age).ok()).ok_or(InvalidTime::Unknown)
}

/// Parses a date with an optional time of day. It needs an offset, unless the local time is UTC.
fn date(text: &str, zone: &TimeZone) -> Result<Timestamp, InvalidTime> {
    // `date` and `git log` put a space before the offset.
    let is_utc = text.ends_with(" utc");
    let mut text = text.trim_end_matches(" utc").replace(" +", "+").replace(" -", "-");
    if text.find(':') == Some("2026-12-20 9".len()) && text.is_ascii() {
        text.insert("2026-12-20 ".len(), '0');
    }

    let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.time_zone_annotation().is_none());
    let pieces = pieces.ok_or(InvalidTime::Unknown)?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    if let Some(offset) = pieces.to_numeric_offset().or(is_utc.then_some(Offset::UTC)) {
        return offset.to_timestamp(local).map_err(|_| InvalidTime::Unknown);
    }

    let at = in_zone(local, zone)?;
    match zone.to_offset(at) {
        Offset::UTC => Ok(at),
        offset => Err(InvalidTime::WithoutZone { local: spelled(local, offset), utc: format!("{local}Z") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

    fn parsed(text: &str, now: &str, zone: &str) -> Result<String, InvalidTime> {
        let now = now
            .parse::<Timestamp>()
            .expect("a time")
            .to_zoned_datetime(TimeZone::posix(zone).expect("a zone"));
        parse_at(text, &now).map(|at| at.strftime("%FT%TZ").to_string())
    }

    #[test]
    fn a_time_is_read_as_people_and_programs_write_it() {
        for (text, expected) in [
            ("2026-12-20T14:00:00Z", "2026-12-20T14:00:00Z"),
            ("2026-12-20 14:00:00.5 UTC", "2026-12-20T14:00:00Z"),
            ("2026-12-20T15:00+01:00", "2026-12-20T14:00:00Z"),
            ("2026-12-20 15:00:00 +0100", "2026-12-20T14:00:00Z"),
            ("2026-12-20 9:00 -05", "2026-12-20T14:00:00Z"),
            ("Sun, 20 Dec 2026 15:00:00 +0100", "2026-12-20T14:00:00Z"),
            ("Dec 20 15:00:00", "2026-12-20T14:00:00Z"),
            ("Dec 21 15:00:00.123456", "2025-12-21T14:00:00Z"),
            ("14:04", "2026-12-20T13:04:00Z"),
            ("14:04:30.25", "2026-12-20T13:04:30Z"),
            ("16:00", "2026-12-19T15:00:00Z"),
            ("2pm", "2026-12-20T13:00:00Z"),
            ("yesterday at 18:00", "2026-12-19T17:00:00Z"),
            ("today", "2026-12-19T23:00:00Z"),
            ("14:04 utc", "2026-12-20T14:04:00Z"),
            ("9:04 -0500", "2026-12-20T14:04:00Z"),
            ("16:04 +02:00", "2026-12-20T14:04:00Z"),
            ("2h ago", "2026-12-20T12:30:00Z"),
        ] {
            assert_eq!(parsed(text, "2026-12-20T14:30:00Z", BERLIN).as_deref(), Ok(expected), "{text}");
        }

        for text in
            ["2026-13-01", "2026-12-20T25:00", "2026-12-20T14:00[Europe/Berlin]", "20.12.2026", "14", ""]
        {
            assert_eq!(parsed(text, "2026-12-20T14:30:00Z", BERLIN), Err(InvalidTime::Unknown), "{text}");
        }
        assert_eq!(parsed("09:00-10:00", "2026-12-20T14:30:00Z", BERLIN), Err(InvalidTime::Range));
    }

    #[test]
    fn an_ambiguous_time_is_refused_with_spellings_that_work() {
        let now = "2026-10-25T12:00:00Z";
        for (text, expected) in [
            ("2026-10-20 14:04", ["2026-10-20T12:04:00Z", "2026-10-20T14:04:00Z"]),
            ("2026-10-20", ["2026-10-19T22:00:00Z", "2026-10-20T00:00:00Z"]),
            ("2:30", ["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"]),
            ("Oct 25 02:30:00", ["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"]),
        ] {
            let spellings = match parsed(text, now, BERLIN) {
                Err(InvalidTime::WithoutZone { local, utc }) => [local, utc],
                Err(InvalidTime::SummerTime { one, other }) => [one, other],
                other => panic!("{text}: {other:?}"),
            };
            assert_eq!(
                spellings.map(|text| parsed(&text, now, BERLIN).expect("it works")),
                expected,
                "{text}"
            );
        }

        assert_eq!(parsed("2026-10-20 9:04", now, "UTC0").as_deref(), Ok("2026-10-20T09:04:00Z"));
    }
}
