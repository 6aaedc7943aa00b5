//! The names in a cluster's folder `changes/`. One listing tells how far the changes of each backup reach.
//!
//! ```text
//!   BACKUP.NONCE                                                 empty: a member adds changes to this backup
//!   BACKUP.CHAIN.NUMBER.REVISION.SECONDS.SPAN.CHECKSUM.NONCE     a file of changes
//! ```
use std::collections::BTreeMap;

use super::backend::Entry;

pub(super) const CHANGES: &str = "changes/";

/// What a file's name says about it. The file's signature covers all of this.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeLabel {
    /// The name of the backup's manifest, without its suffix.
    pub(super) base: String,
    pub(super) chain: String,
    /// The place in the chain, from 1.
    pub(super) number: u64,
    /// The last revision in the file.
    pub(super) revision: i64,
    pub(super) sealed_at_s: u64,
    /// The seconds since the leader's previous file, by a clock that does not jump.
    pub(super) span_s: u64,
}

impl ChangeLabel {
    pub(super) fn text(&self) -> String {
        let ChangeLabel { base, chain, number, revision, sealed_at_s, span_s } = self;
        format!("{base}.{chain}.{number:06}.{revision}.{sealed_at_s}.{span_s}")
    }
}

/// An upload that was repeated may leave several files with one label. Any of them can be used.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeFile {
    pub(super) label: ChangeLabel,
    /// Lets a member without the key find damage.
    pub(super) checksum: String,
    pub(super) name: String,
}

impl ChangeFile {
    fn parse(name: &str) -> Option<ChangeFile> {
        let [base, chain, number, revision, sealed_at_s, span_s, checksum, _nonce] =
            name.split('.').collect::<Vec<_>>()[..]
        else {
            return None;
        };

        let label = ChangeLabel {
            base: base.to_owned(),
            chain: chain.to_owned(),
            number: number.parse().ok()?,
            revision: revision.parse().ok()?,
            sealed_at_s: sealed_at_s.parse().ok()?,
            span_s: span_s.parse().ok()?,
        };
        Some(ChangeFile { label, checksum: checksum.to_owned(), name: name.to_owned() })
    }
}

/// The changes that follow one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupChanges {
    /// The names of the empty files.
    pub(super) markers: Vec<String>,
    /// Ordered by chain and number.
    pub(super) files: Vec<ChangeFile>,
}

/// Where a reader stops.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    /// Only what was seen before this second counts.
    pub(super) before_s: Option<u64>,
    pub(super) revision: Option<i64>,
}

impl Moment {
    pub(super) fn admits(self, revision: i64, seen_at_s: u64) -> bool {
        self.before_s.is_none_or(|before_s| seen_at_s < before_s)
            && self.revision.is_none_or(|last| revision <= last)
    }
}

/// The part of a chain that leads to a moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChainRoute<'a> {
    /// All files of the chain.
    pub(super) files: &'a [ChangeFile],
    /// The number of the last file that is applied whole; 0 for none.
    pub(super) whole: u64,
    /// Whether the moment lies within the file after that.
    pub(super) ends_within: bool,
    /// No higher revision is reached.
    pub(super) revision: i64,
}

impl<'a> ChainRoute<'a> {
    fn along(files: &'a [ChangeFile], base_revision: i64, moment: Moment) -> ChainRoute<'a> {
        debug_assert!(files.is_sorted_by_key(|file| file.label.number), "`numbered` bisects them");

        // The last file that is early enough, not the first that is too late: the clock may have been ahead for a while.
        let labels = || files.iter().map(|file| &file.label);
        let last = labels().rfind(|label| moment.admits(label.revision, label.sealed_at_s));
        let whole = last.map_or(0, |label| label.number);
        let reached = last.map_or(base_revision, |label| label.revision);

        match labels().find(|label| label.number > whole) {
            Some(next) if moment.revision != Some(reached) => {
                let revision = next.revision.min(moment.revision.unwrap_or(i64::MAX));
                ChainRoute { files, whole, ends_within: true, revision }
            }
            _ => ChainRoute { files, whole, ends_within: false, revision: reached },
        }
    }

    /// Orders routes to one moment. Only the end of a file has the exact leases and users.
    pub(super) fn rank(&self) -> (i64, bool) {
        (self.revision, !self.ends_within)
    }

    /// Returns the numbers of the files to read.
    pub(super) fn numbers(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.whole.saturating_add(u64::from(self.ends_within))
    }

    pub(super) fn numbered(&self, number: u64) -> &'a [ChangeFile] {
        let from = self.files.partition_point(|file| file.label.number < number);
        let to = self.files.partition_point(|file| file.label.number <= number);
        &self.files[from..to]
    }
}

impl BackupChanges {
    /// Sorts a listing of the folder by backup.
    pub(super) fn of_listing(entries: &[Entry]) -> BTreeMap<String, BackupChanges> {
        let mut all = BTreeMap::<String, BackupChanges>::new();
        for Entry { name, .. } in entries {
            if let Some(file) = ChangeFile::parse(name) {
                all.entry(file.label.base.clone()).or_default().files.push(file);
            } else if let [base, _nonce] = name.split('.').collect::<Vec<_>>()[..] {
                all.entry(base.to_owned()).or_default().markers.push(name.clone());
            }
        }

        all.values_mut().for_each(|changes| changes.files.sort());
        all
    }

    /// Returns the file that reaches furthest.
    pub(super) fn last(&self) -> Option<&ChangeLabel> {
        self.files.iter().map(|file| &file.label).max_by_key(|label| (label.revision, label.number))
    }

    /// Returns the route along the chain that gets closest to the moment.
    pub(super) fn route(&self, base_revision: i64, moment: Moment) -> ChainRoute<'_> {
        let chains = self.files.chunk_by(|one, other| one.label.chain == other.label.chain);
        let routes = chains.map(|files| ChainRoute::along(files, base_revision, moment));
        let best = routes.max_by_key(|route| {
            (route.rank(), route.numbered(route.whole).first().map(|file| file.label.sealed_at_s))
        });
        best.unwrap_or(ChainRoute { revision: base_revision, ..ChainRoute::default() })
    }

    /// Returns the time that the files cover, in seconds.
    pub(super) fn span_s(&self) -> u64 {
        let copies = self.files.chunk_by(|one, other| one.label == other.label);
        copies.fold(0, |sum, copies| sum.saturating_add(copies[0].label.span_s))
    }
}
