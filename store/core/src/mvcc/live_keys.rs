//! Iterates over the live keys of a range at a main revision, in key order.
//!
//! A single key needs only a point lookup. A scan at the newest revision reads the live-keys table, skipping empty
//! count buckets. A scan at an older revision must also find keys that have since been deleted. It therefore merges in
//! the older-versions table, but only for buckets in which keys were deleted after that revision.
//!
//! A compaction leaves a deletion marker in that table for each version that it erases. So the scan proceeds in windows
//! that end at each live key with many versions, and looks up such a key instead of stepping over its rows.
use std::collections::VecDeque;

use bytes::Bytes;

use super::bucket_tree::{BucketKind, BucketTree};
use super::history::{Version, damaged, newest_from, older_from, older_version};
use super::state_view::StateView;
use crate::codec::rows;
use crate::engine::{Bounded, Cursor, Read};
use crate::error::Fatal;
use crate::types::{KeyRange, RangeEnd, Revision};

/// Number of rows that a cursor steps over before it seeks instead.
const STEPS_MAX: usize = 4;
/// The maximum number of live keys in a window.
const WINDOW_KEYS: usize = 32;
/// A key with more versions than this ends a window: stepping over their markers would cost more than a new cursor.
const VERSIONS_MAX: i64 = 12;

/// An iterator over live keys.
pub(crate) enum LiveKeys<'a, R: Read> {
    /// A single key; `None` once it has been returned.
    One(Option<(Bytes, Version)>),
    /// A range at the newest revision.
    Now(Stretches<'a, R>),
    /// A range at an older revision.
    Then(Box<Then<'a, R>>),
}

impl<'a, R: Read> LiveKeys<'a, R> {
    /// Returns the keys of `range` that were live at main revision `main`.
    pub(super) fn of(view: &StateView<'a, R>, range: &KeyRange, main: i64) -> Result<Self, Fatal> {
        if range.end == RangeEnd::Single {
            let found = view.live_at(&range.start, main)?;
            return Ok(LiveKeys::One(found.map(|version| (range.start.clone(), version))));
        }

        let mut newest = Stretches::new(view, BucketKind::Occupied);
        newest.open(range.clone())?;
        if main == view.revision {
            return Ok(LiveKeys::Now(newest));
        }

        let then = Then {
            newest,
            window: VecDeque::new(),
            rest: Some(range.clone()),
            older: Stretches::new(view, BucketKind::DeletedAfter(main)),
            older_key: None,
            prefix: Vec::new(),
            main,
        };
        Ok(LiveKeys::Then(Box::new(then)))
    }

    /// Returns the next key and its version.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Version)>, Fatal> {
        match self {
            LiveKeys::One(found) => Ok(found.take()),
            LiveKeys::Now(newest) => newest.take_newest(Bytes::copy_from_slice),
            LiveKeys::Then(then) => then.next(),
        }
    }

    /// Like `next`, without the key.
    pub(crate) fn next_version(&mut self) -> Result<Option<Version>, Fatal> {
        match self {
            LiveKeys::Now(newest) => Ok(newest.take_newest(|_| ())?.map(|((), version)| version)),
            LiveKeys::One(_) | LiveKeys::Then(_) => Ok(self.next()?.map(|(_, version)| version)),
        }
    }

    /// Returns the revisions of the next keys, at most `keys_max`.
    pub(super) fn first_revisions(&mut self, keys_max: usize) -> Result<Vec<Revision>, Fatal> {
        let mut revisions = Vec::new();
        while revisions.len() < keys_max
            && let Some(version) = self.next_version()?
        {
            revisions.push(version.at);
        }
        Ok(revisions)
    }
}

/// A forward cursor over the parts of a range that lie in buckets of the requested kind. It visits live keys for
/// [`BucketKind::Occupied`], and older versions otherwise.
pub(crate) struct Stretches<'a, R: Read> {
    rows: &'a R,
    buckets: &'a BucketTree,
    wanted: BucketKind,
    /// The part of the range after the current subrange.
    rest: Option<KeyRange>,
    cursor: Option<Bounded<R::Cursor<'a>>>,
}

impl<'a, R: Read> Stretches<'a, R> {
    fn new(view: &StateView<'a, R>, wanted: BucketKind) -> Self {
        Stretches { rows: view.rows, buckets: view.buckets, wanted, rest: None, cursor: None }
    }

    /// Moves to the first row of `range`.
    fn open(&mut self, range: KeyRange) -> Result<(), Fatal> {
        self.cursor = None;
        self.rest = Some(range);
        self.settle()
    }

    fn row(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.as_ref()?.row()
    }

    fn next(&mut self) -> Result<(), Fatal> {
        self.cursor.as_mut().map_or(Ok(()), Cursor::next)?;
        self.settle()
    }

    /// Seeks forward, but not past the end of the current key's rows.
    fn seek(&mut self, row: &[u8]) -> Result<(), Fatal> {
        self.cursor.as_mut().map_or(Ok(()), |cursor| cursor.seek(row))?;
        self.settle()
    }

    /// Advances to the next non-empty subrange if the current one is exhausted.
    fn settle(&mut self) -> Result<(), Fatal> {
        while self.rest.is_some() && self.row().is_none() {
            let found = self.rest.take().and_then(|rest| self.buckets.stretch(&rest, self.wanted));
            let Some((stretch, rest)) = found else { break };
            let span = match self.wanted {
                BucketKind::Occupied => rows::newest_span(&stretch),
                BucketKind::ChangedAfter(_) | BucketKind::DeletedAfter(_) => rows::older_span(&stretch),
            };
            self.cursor = Some(self.rows.scan(span)?);
            self.rest = rest;
        }
        Ok(())
    }

    /// Returns the live key at the cursor, converted by `keep`, and advances the cursor.
    fn take_newest<K>(&mut self, keep: impl FnOnce(&[u8]) -> K) -> Result<Option<(K, Version)>, Fatal> {
        let Some((row, value)) = self.row() else { return Ok(None) };
        let found = (keep(&row[1..]), newest_from(row, value)?);
        self.next()?;
        Ok(Some(found))
    }
}

/// Iterates over the keys that were live at an older revision.
pub(crate) struct Then<'a, R: Read> {
    newest: Stretches<'a, R>,
    /// The remaining live keys of the window.
    window: VecDeque<(Bytes, Version)>,
    /// The part of the range after the window.
    rest: Option<KeyRange>,
    /// The older versions in the window, except those of the key that ends it.
    older: Stretches<'a, R>,
    /// The key at which `older` is positioned, and the prefix of its rows.
    older_key: Option<Bytes>,
    prefix: Vec<u8>,
    main: i64,
}

impl<R: Read> Then<'_, R> {
    fn next(&mut self) -> Result<Option<(Bytes, Version)>, Fatal> {
        loop {
            let key = match (self.window.front(), &self.older_key) {
                (Some((live, _)), Some(older)) => live.min(older).clone(),
                (Some((key, _)), None) | (None, Some(key)) => key.clone(),
                (None, None) => {
                    let Some(rest) = self.rest.take() else { return Ok(None) };
                    self.open_window(rest)?;
                    continue;
                }
            };
            let is_live = self.window.front().is_some_and(|(live, _)| *live == key);
            let is_at_older = self.older_key.as_ref() == Some(&key);

            let newest = if is_live { self.window.pop_front() } else { None };
            let found = match newest {
                Some((_, version)) if version.at.main <= self.main => Some(version),
                _ if is_at_older => self.older_at_main()?.filter(Version::is_live),
                Some((_, version)) if version.row.create > self.main && !self.may_be_recreated(&key) => None,
                _ => older_version(self.newest.rows, &key, self.main)?,
            };

            if is_at_older {
                self.leave_older()?;
                self.enter_older()?;
            }
            if let Some(version) = found {
                return Ok(Some((key, version)));
            }
        }
    }

    /// Opens the first window of `range`.
    fn open_window(&mut self, mut range: KeyRange) -> Result<(), Fatal> {
        while self.rest.is_none()
            && let Some((key, version)) = self.newest.take_newest(Bytes::copy_from_slice)?
        {
            if version.row.version > VERSIONS_MAX || self.window.len() + 1 == WINDOW_KEYS {
                self.rest = Some(range.rest_behind(&key));
                range.end = RangeEnd::Before(key.clone());
            }
            self.window.push_back((key, version));
        }

        self.older.open(range)?;
        self.enter_older()
    }

    /// Returns whether the key that just left the window can have been deleted after `main`, unseen by `older`.
    fn may_be_recreated(&self, key: &[u8]) -> bool {
        self.window.is_empty()
            && self.older.buckets.holding(key).is_none_or(|(_, bucket)| bucket.last_delete > self.main)
    }

    /// Updates `older_key` from the row at which the `older` cursor is positioned.
    fn enter_older(&mut self) -> Result<(), Fatal> {
        self.older_key = None;
        if let Some((row, _)) = self.older.row() {
            let (prefix, _) = rows::split_older_row(row).ok_or_else(|| damaged(row))?;
            self.older_key = Some(rows::key_of(prefix).ok_or_else(|| damaged(row))?);
            prefix.clone_into(&mut self.prefix);
        }
        Ok(())
    }

    /// Moves `older` past the rows of the current key.
    fn leave_older(&mut self) -> Result<(), Fatal> {
        for _ in 0..STEPS_MAX {
            let Some((row, value)) = self.older_row() else { return Ok(()) };
            // A tombstone does not say how many versions, or markers, follow it.
            if !(1..=VERSIONS_MAX).contains(&older_from(row, value)?.row.version) {
                break;
            }
            self.older.next()?;
        }
        if self.older_row().is_none() { Ok(()) } else { self.older.seek(&rows::behind(&self.prefix)) }
    }

    /// Returns the current key's most recent version at or below `main` from the older-versions table.
    fn older_at_main(&mut self) -> Result<Option<Version>, Fatal> {
        for step in 1.. {
            match self.older_row().map(|(row, value)| older_from(row, value)).transpose()? {
                Some(version) if version.at.main > self.main && step <= STEPS_MAX => self.older.next()?,
                Some(version) if version.at.main > self.main => break,
                found => return Ok(found),
            }
        }

        let mut row = self.prefix.clone();
        rows::push_revision(&mut row, Revision { main: self.main, sub: i64::MAX });
        self.older.seek(&row)?;
        self.older_row().map(|(row, value)| older_from(row, value)).transpose()
    }

    /// Returns the row at `older`, if it belongs to the current key.
    fn older_row(&self) -> Option<(&[u8], &[u8])> {
        self.older.row().filter(|(row, _)| row.starts_with(&self.prefix))
    }
}
