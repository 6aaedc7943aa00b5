//! The value of `--backup-schedule`: a cron expression with five fields. Times are UTC unless it names a time zone.
use std::fmt;
use std::str::FromStr;

use bramble_machine::clock::SET_FROM_S;
use cronexpr::{Crontab, FallbackTimezoneOption, MakeTimestamp, ParseOptions, parse_crontab_with};

/// The number of upcoming intervals that are examined to find the longest one. This covers one week of a twice-daily
/// schedule.
const GAPS: usize = 14;

/// cron's names for common schedules.
const NICKNAMES: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// A recurring schedule.
#[derive(Clone)]
pub struct Schedule {
    text: String,
    crontab: Crontab,
}

/// Why a string is not a valid schedule. The message describes the expected value, and is meant to follow the words "…
/// is not".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cron schedule such as \"0 */12 * * *\" (minute, hour, day, month, weekday) or @daily: {0}")]
pub struct ScheduleError(String);

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Schedule, ScheduleError> {
        let text = text.trim();
        let fields = match NICKNAMES.iter().find(|(name, _)| text.eq_ignore_ascii_case(name)) {
            Some((_, fields)) => fields,
            None if text.starts_with('@') => return Err(ScheduleError("unknown schedule name".into())),
            None => text,
        };
        let mut options = ParseOptions::default();
        options.fallback_timezone_option = FallbackTimezoneOption::UTC;

        let crontab = parse_crontab_with(fields, options).map_err(|error| ScheduleError(reason(&error)))?;
        let schedule = Schedule { text: text.to_owned(), crontab };
        match schedule.next_after(SET_FROM_S) {
            Some(_) => Ok(schedule),
            None => Err(ScheduleError("it matches no date".into())),
        }
    }
}

/// Returns the last line of a parser error. The preceding lines only show the error's position.
fn reason(error: &cronexpr::Error) -> String {
    let text = error.to_string();
    let line = text.lines().next_back().unwrap_or_default();
    line.trim_start_matches([' ', '^']).to_owned()
}

impl Schedule {
    /// Returns the schedule as it was written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the first scheduled time after `at_s` as a Unix timestamp; `None` if it is beyond the supported date
    /// range.
    pub fn next_after(&self, at_s: u64) -> Option<u64> {
        let at = MakeTimestamp::from_second(i64::try_from(at_s).ok()?).ok()?;
        u64::try_from(self.crontab.find_next(at).ok()?.timestamp().as_second()).ok()
    }

    /// Returns the longest interval between scheduled times after `at_s`, in seconds.
    pub fn period_s(&self, at_s: u64) -> u64 {
        let mut times = std::iter::successors(self.next_after(at_s), |at| self.next_after(*at));
        let mut last = times.next().unwrap_or(at_s);
        let gaps = times.take(GAPS).map(|at| at - std::mem::replace(&mut last, at));
        gaps.max().unwrap_or(0)
    }
}

/// Schedules are compared by their source text.
impl PartialEq for Schedule {
    fn eq(&self, other: &Schedule) -> bool {
        self.text == other.text
    }
}

impl Eq for Schedule {}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Schedule({:?})", self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-22 00:00 UTC, a Sunday.
    const MIDNIGHT: u64 = 1_795_305_600;
    const HOUR: u64 = 3_600;
    const DAY: u64 = 24 * HOUR;

    fn schedule(text: &str) -> Schedule {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn fields_and_names_have_their_times() {
        let next = [
            ("0 */12 * * *", 12 * HOUR),
            ("*/15 * * * *", 15 * 60),
            ("30 3 * * *", 3 * HOUR + 1800),
            ("0 3 * * 1", DAY + 3 * HOUR),
            ("0 3 * * MON-FRI", DAY + 3 * HOUR),
            ("0 0 1 * *", 9 * DAY),
            ("@hourly", HOUR),
            ("@Daily", DAY),
            ("@weekly", 7 * DAY),
            ("@monthly", 9 * DAY),
            ("0 3 * * * Asia/Tokyo", 18 * HOUR),
        ];

        for (text, after) in next {
            assert_eq!(schedule(text).next_after(MIDNIGHT), Some(MIDNIGHT + after), "{text}");
        }
        assert_eq!(schedule("@hourly").next_after(MIDNIGHT - 1), Some(MIDNIGHT), "not the next but one");
    }

    #[test]
    fn what_is_no_schedule_is_told_why() {
        let wrong = [
            ("", "cannot be empty"),
            ("0 3 * *", "missing days of week"),
            ("61 * * * *", "0..=59; found 61"),
            ("0 24 * * *", "0..=23; found 24"),
            ("0 0 31 2 *", "it matches no date"),
            ("@noon", "unknown schedule name"),
            ("0 3 * * * Atlantis/Capital", "timezone Atlantis/Capital"),
            ("12h", "malformed"),
        ];

        for (text, part) in wrong {
            let told = text.parse::<Schedule>().expect_err(text).to_string();
            assert!(told.contains(part) && told.lines().count() == 1, "{text:?}: {told}");
        }
    }

    #[test]
    fn the_longest_gap_is_the_period() {
        for (text, hours) in [("*/30 * * * *", 1), ("@hourly", 1), ("0 1,6 * * *", 19), ("0 3 * * 1-5", 72)] {
            let period_s = schedule(text).period_s(MIDNIGHT);
            assert_eq!(period_s.div_ceil(HOUR), hours, "{text}: {period_s} s");
        }
    }
}
