//! `snapshot diff`: compares the keys of two images. Both are sorted by key, so one pass over each is enough.
use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bramble_core::snapshot::image::LiveKeys;
use bramble_core::types::KeyValue;
use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};

use super::image_file::{of_file, open};
use super::selection::KeySelection;
use crate::cli::point_in_time;
use crate::cli::report::{CommandResult, Failure, Report, done, printable};
use crate::context::Context;
use crate::repository::{Choice, ImageOrigin};

/// Arguments of `snapshot diff`.
#[derive(Debug, Args)]
pub struct Diff {
    /// The older image
    one: PathBuf,
    /// The newer image
    other: PathBuf,
    /// With a URL or folder as the older image: its state at this time, such as 14:00 or '2h ago'
    #[arg(long, visible_alias = "at", value_name = "TIME", value_parser = point_in_time::parse)]
    since: Option<SystemTime>,
    /// With a URL or folder as the newer image: its state at this time
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    until: Option<SystemTime>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    selection: KeySelection,
}

/// The exit codes of `diff`: 1 for differences, 2 for an error.
const DIFFERENT: u8 = 1;
const ERROR: u8 = 2;

/// How a key differs between the first image and the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyDifference {
    Added,
    Removed,
    Changed,
}

impl KeyDifference {
    fn sign(self) -> char {
        match self {
            KeyDifference::Added => '+',
            KeyDifference::Removed => '-',
            KeyDifference::Changed => '~',
        }
    }

    fn json_key(self) -> &'static str {
        match self {
            KeyDifference::Added => "added",
            KeyDifference::Removed => "removed",
            KeyDifference::Changed => "changed",
        }
    }
}

struct Differences {
    keys: Vec<(KeyDifference, Bytes)>,
    same: u64,
}

impl Diff {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        match self.compare(context).await {
            Ok(differences) => done(differences),
            Err(failure) => Err(Failure { code: ERROR, ..failure }),
        }
    }

    async fn compare(&self, context: Context) -> Result<Differences, Failure> {
        let origin = |file: &Path, at| {
            ImageOrigin::of(file, self.identity.clone()).with_choice(Choice { at, revision: None })
        };
        let one = open(&origin(&self.one, self.since), context).await?;
        let other = open(&origin(&self.other, self.until), context).await?;

        let mut found = Differences { keys: Vec::new(), same: 0 };
        for range in self.selection.ranges(&[(&one, &self.one), (&other, &self.other)])? {
            let one = ComparedKeys { path: &self.one, keys: one.live_keys(range.clone()) };
            found.add(one, ComparedKeys { path: &self.other, keys: other.live_keys(range) })?;
        }
        Ok(found)
    }
}

impl Differences {
    /// Compares one range of both images.
    fn add(&mut self, mut one: ComparedKeys, mut other: ComparedKeys) -> Result<(), Failure> {
        let mut left = one.next()?;
        let mut right = other.next()?;
        loop {
            let order = match (&left, &right) {
                (None, None) => return Ok(()),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(left), Some(right)) => left.key.cmp(&right.key),
            };
            let was = if order.is_le() { std::mem::replace(&mut left, one.next()?) } else { None };
            let is = if order.is_ge() { std::mem::replace(&mut right, other.next()?) } else { None };
            match (was, is) {
                (Some(was), None) => self.keys.push((KeyDifference::Removed, was.key)),
                (None, Some(is)) => self.keys.push((KeyDifference::Added, is.key)),
                (Some(was), Some(is)) if was.value != is.value => {
                    self.keys.push((KeyDifference::Changed, is.key))
                }
                (Some(_), Some(_)) => self.same += 1,
                (None, None) => {}
            }
        }
    }
}

struct ComparedKeys<'a> {
    path: &'a PathBuf,
    keys: LiveKeys<'a, std::sync::Arc<dyn bramble_core::disk::File>>,
}

impl ComparedKeys<'_> {
    fn next(&mut self) -> Result<Option<KeyValue>, Failure> {
        Ok(self.keys.next_kv().map_err(of_file(self.path))?)
    }
}

impl Report for Differences {
    fn text(&self) -> String {
        let count = |wanted| self.keys.iter().filter(|(change, _)| *change == wanted).count();
        let lines = self.keys.iter().map(|(change, key)| format!("{} {}\n", change.sign(), printable(key)));
        let added = count(KeyDifference::Added);
        let removed = count(KeyDifference::Removed);
        let changed = count(KeyDifference::Changed);
        let lines: String = lines.collect();
        format!("{lines}{added} added, {removed} removed, {changed} changed, {} unchanged\n", self.same)
    }

    fn json(&self) -> Value {
        let keys = |wanted| -> Vec<Value> {
            let keys = self.keys.iter().filter(|(change, _)| *change == wanted);
            keys.map(|(_, key)| crate::cli::jsonl::text_or_base64(key)).collect()
        };
        json!({
            KeyDifference::Added.json_key(): keys(KeyDifference::Added),
            KeyDifference::Removed.json_key(): keys(KeyDifference::Removed),
            KeyDifference::Changed.json_key(): keys(KeyDifference::Changed),
            "same": self.same,
        })
    }

    fn code(&self) -> u8 {
        if self.keys.is_empty() { 0 } else { DIFFERENT }
    }
}
