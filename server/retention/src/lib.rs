//! Backup retention policy: keeps the newest backups, plus the newest backup from each recent day, week, month and so
//! on. The policy applies within one [`History`], so this crate also compares the histories of backups.
//!
//! **This crate has no stable API.**
#![warn(unreachable_pub)]

mod files;
mod history;
pub mod legacy;
mod states;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub use files::{AbandonedMarker, BackupFolder, FileBackup};
pub use history::{History, HistoryError, TIMELINES_MAX, store_digits, store_name};
pub use states::{NewestState, StoreState};

/// The maximum count in one rule.
const COUNT_MAX: usize = 1_000_000;
const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;

/// A calendar period, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Period {
    Hour,
    Day,
    /// Starts on Monday.
    Week,
    Month,
    Year,
}

const PERIODS: [(&str, Period); 5] = [
    ("hourly", Period::Hour),
    ("daily", Period::Day),
    ("weekly", Period::Week),
    ("monthly", Period::Month),
    ("yearly", Period::Year),
];

/// The periodic rules of a policy: the number of days, weeks and so on for which one backup (the newest) is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPeriods(Vec<(Period, usize)>);

/// The value of `--backup-keep`: `5`, or `daily=7,weekly=4,monthly=6`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How many of the newest backups are kept, at least 1.
    pub newest: usize,
    /// The periodic rules, which keep additional backups.
    pub periods: BackupPeriods,
}

/// An invalid retention policy. The message describes the expected value, and is meant to follow the words "… is not".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a number from 1 to {COUNT_MAX}, or numbers for some of last, hourly, daily, weekly, monthly and yearly, such as \
     daily=7,weekly=4,monthly=6"
)]
pub struct RetentionError;

impl FromStr for Retention {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<Retention, RetentionError> {
        let count = |text: &str| {
            let count = text.trim().parse().map_err(|_| RetentionError)?;
            if (1..=COUNT_MAX).contains(&count) { Ok(count) } else { Err(RetentionError) }
        };
        if !text.contains('=') {
            return Ok(Retention { newest: count(text)?, periods: BackupPeriods::default() });
        }

        let mut newest = 1;
        let mut periods = Vec::new();
        for rule in text.split(',').filter(|rule| !rule.trim().is_empty()) {
            let (name, number) = rule.split_once('=').ok_or(RetentionError)?;
            let name = name.trim().to_ascii_lowercase();
            let number = count(number)?;
            match PERIODS.iter().find(|(known, _)| *known == name) {
                Some((_, period)) => periods.push((*period, number)),
                None if name == "last" => newest = number,
                None => return Err(RetentionError),
            }
        }
        Ok(Retention { newest, periods: BackupPeriods(periods) })
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.periods.0.is_empty() {
            write!(f, "{}", self.newest)
        } else {
            write!(f, "last={},{}", self.newest, self.periods)
        }
    }
}

impl FromStr for BackupPeriods {
    type Err = RetentionError;

    /// Reads `daily=7,weekly=4`.
    fn from_str(text: &str) -> Result<BackupPeriods, RetentionError> {
        text.parse().map(|Retention { periods, .. }| periods)
    }
}

impl fmt::Display for BackupPeriods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |period| PERIODS.iter().find(|(_, known)| *known == period).map_or("", |(name, _)| name);
        let rules: Vec<String> =
            self.0.iter().map(|(period, count)| format!("{}={count}", name(*period))).collect();
        f.write_str(&rules.join(","))
    }
}

impl Period {
    /// Returns the index of the period that contains `at_s`, a Unix time.
    fn of(self, at_s: u64) -> u64 {
        let date = || {
            let at = i64::try_from(at_s).ok().and_then(|at_s| Timestamp::from_second(at_s).ok());
            at.unwrap_or(Timestamp::MAX).to_zoned_datetime(TimeZone::UTC).date()
        };

        match self {
            Period::Hour => at_s / HOUR_S,
            Period::Day => at_s / DAY_S,
            // 1970-01-01 was a Thursday.
            Period::Week => (at_s / DAY_S + 3) / 7,
            Period::Month => date().year() as u64 * 12 + date().month() as u64,
            Period::Year => date().year() as u64,
        }
    }
}

/// A repair or restore that loses writes raises the revision by about twice this amount.
const LOSS_REVISIONS: i64 = 500_000_000;

impl Retention {
    /// Returns the rule that keeps every backup that either of the two keeps.
    pub fn union(&self, other: &Retention) -> Retention {
        let rules = || self.periods.0.iter().chain(&other.periods.0);
        let longest = |(_, period): &(&str, Period)| {
            rules().filter(|(own, _)| own == period).max_by_key(|(_, count)| *count).copied()
        };
        let periods = BackupPeriods(PERIODS.iter().filter_map(longest).collect());
        Retention { newest: self.newest.max(other.newest), periods }
    }

    /// Like [`Retention::kept`], but a loss starts a new history: later backups never displace those from before it.
    pub fn kept_across_losses<B>(
        &self,
        newest_first: &[B],
        revision: impl Fn(&B) -> i64,
        made_at_s: impl Fn(&B) -> u64,
    ) -> BTreeSet<usize> {
        let mut kept = BTreeSet::new();
        let mut start = 0;
        for history in newest_first
            .chunk_by(|later, earlier| revision(later).saturating_sub(revision(earlier)) < LOSS_REVISIONS)
        {
            let times: Vec<_> = history.iter().map(&made_at_s).collect();
            kept.extend(self.kept(&times).into_iter().map(|index| start + index));
            start += history.len();
        }
        kept
    }

    /// Given the creation times of backups, newest first, returns the indexes of the backups to keep: the newest ones,
    /// plus the newest from each recent period that has a backup. Adding a backup never causes an expired backup to be
    /// kept again, even if the times are out of order because of an incorrect clock.
    pub fn kept(&self, made_at_s: &[u64]) -> BTreeSet<usize> {
        let mut kept: BTreeSet<usize> = (0..self.newest.min(made_at_s.len())).collect();
        for (period, count) in &self.periods.0 {
            let mut seen_periods = BTreeSet::new();
            let firsts =
                made_at_s.iter().enumerate().filter(|(_, at_s)| seen_periods.insert(period.of(**at_s)));
            kept.extend(firsts.take(*count).map(|(index, _)| index));
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-23, a Wednesday, at noon.
    const NOON_S: u64 = 1_798_027_200;

    fn retention(text: &str) -> Retention {
        text.parse().unwrap_or_else(|error| panic!("{text:?}: {error}"))
    }

    #[test]
    fn counts_and_periods_are_parsed() {
        assert_eq!(retention(" 5 "), Retention { newest: 5, periods: BackupPeriods::default() });
        let rules = retention("Daily=7, weekly = 4,monthly=6,");
        assert_eq!((rules.newest, rules.periods.to_string().as_str()), (1, "daily=7,weekly=4,monthly=6"));
        assert_eq!(retention("last=3,yearly=2").newest, 3);

        for text in ["7", "last=3,yearly=2,daily=1"] {
            assert_eq!(retention(text).to_string(), text);
        }

        for wrong in
            ["", "0", "-1", "many", "daily", "daily=", "daily=0", "dayly=7", "daily=7;weekly=4", "5,daily=7"]
        {
            assert_eq!(wrong.parse::<Retention>(), Err(RetentionError), "{wrong:?}");
        }
    }

    #[test]
    fn the_newest_of_each_period_stays() {
        // Two a day for a year, newest first: at noon and at midnight.
        let made: Vec<u64> = (0..730).map(|half| NOON_S - half * DAY_S / 2).collect();
        let kept = |text: &str| {
            let rules = retention(text);
            let kept = rules.kept(&made);
            kept.into_iter().map(|index| (NOON_S - made[index]) / (DAY_S / 2)).collect::<Vec<_>>()
        };

        assert_eq!(kept("3"), [0, 1, 2]);
        // The newest of a day that is over was made at noon.
        assert_eq!(kept("daily=3"), [0, 2, 4]);

        // Sunday the 20th and Sunday the 13th.
        assert_eq!(kept("weekly=3"), [0, 6, 20]);

        // The 30th of November and the 31st of October.
        assert_eq!(kept("monthly=3"), [0, 46, 106]);
        assert_eq!(kept("last=2,daily=2,weekly=2"), [0, 1, 2, 6]);
        assert_eq!(retention("5").kept(&made[..2]), BTreeSet::from([0, 1]));
    }

    #[test]
    fn a_misdated_backup_uses_one_slot() {
        let made = [NOON_S, NOON_S + 365 * DAY_S, NOON_S - 1, NOON_S - DAY_S];
        assert_eq!(retention("daily=3").kept(&made), BTreeSet::from([0, 1, 3]));
    }

    #[test]
    fn days_without_backups_do_not_count() {
        let made = [NOON_S, NOON_S - 40 * DAY_S, NOON_S - 41 * DAY_S, NOON_S - 300 * DAY_S];
        assert_eq!(retention("daily=3").kept(&made), BTreeSet::from([0, 1, 2]));
    }

    #[test]
    fn backups_from_before_a_loss_are_not_displaced() {
        let revisions = [1_000_000_009, 1_000_000_005, 8, 7];
        assert_eq!(
            retention("1").kept_across_losses(&revisions, |revision| *revision, |_| 0),
            BTreeSet::from([0, 2])
        );
    }
}
