//! The states of one history that its backups and files of changes hold, and the way to each. Every command that selects or
//! lists a state asks this model. It reads nothing.
//!
//! ```text
//!   revision   1 ········ 40 ········ 70 ········ 90 ······ 120
//!   backup     ██████████████
//!   files                 └─────┴──?──┴─────┴─────┴────┴──────┘     ? is lost
//!   backup                       ░░░░░░░░░░░░░░░░░█                 ░ is its history
//! ```
//! At first the model knows only names and manifests. A [`Selection`] therefore lists the files that it has relied on without
//! knowing them. The reader reads those, reports what they hold or that they are lost, and asks again.
mod dates;
mod route;
mod users;

use std::time::SystemTime;

use bramble_core::auth::AuthStatus;
use bramble_core::snapshot::image::{ChangeBatch, TimeNote, UsersChange};
use bramble_retention::History;

use super::Backup;
use super::change_files::ChangeFile;
use crate::cli::point_in_time::seconds;
pub(crate) use dates::Candidate;
pub(crate) use route::StateRoute;

/// Selects a state; the newest by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The newest state from before this time.
    pub at: Option<SystemTime>,
    /// Exactly this revision. If several stores of the history have it, `at` chooses among them.
    pub revision: Option<i64>,
}

/// A place in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// A new era begins with a restore, or a start from an old copy. Its revisions may have been used before.
    pub(crate) era: usize,
    pub(crate) revision: i64,
}

/// Why a backup cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackupLoss {
    /// Its manifest is damaged, or has another key. Its files of changes cannot be verified either.
    Manifest,
    Piece,
    /// It lacks the pieces with all that other sources do not have, so its rest is of no use.
    NewPieces,
}

#[derive(Clone, Debug)]
struct WholeBackup {
    backup: Backup,
    era: usize,
    loss: Option<BackupLoss>,
}

impl WholeBackup {
    fn end(&self) -> Position {
        Position { era: self.era, revision: self.backup.revision }
    }

    /// Returns whether its history has a revision.
    fn holds(&self, Position { era, revision }: Position) -> bool {
        self.era == era && (self.backup.oldest_revision()..=self.backup.revision).contains(&revision)
    }
}

#[derive(Clone, Debug)]
struct ChainFile {
    /// The index of the backup whose key signs it.
    base: usize,
    copies: Vec<ChangeFile>,
    /// The revision that it follows. If the file before it is missing, this may be too low until it is read.
    since: i64,
    follows_gap: bool,
    end: Position,
    /// The dates of the file before it, and of its own end.
    begins_at_s: u64,
    ends_at_s: u64,
    state: FileState,
}

#[derive(Clone, Debug)]
enum FileState {
    Listed,
    Read(FileOutline),
    Lost,
}

/// What a file says besides its records.
#[derive(Clone, Debug)]
struct FileOutline {
    times: Vec<TimeNote>,
    auth: Option<AuthStatus>,
    users_change: Option<UsersChange>,
}

impl ChainFile {
    fn is_lost(&self) -> bool {
        matches!(self.state, FileState::Lost)
    }

    fn outline(&self) -> Option<&FileOutline> {
        if let FileState::Read(outline) = &self.state { Some(outline) } else { None }
    }

    fn auth(&self) -> Option<AuthStatus> {
        self.outline()?.auth
    }

    /// Returns whether the store was at this revision at some time between the file's beginning and its end.
    fn touches(&self, Position { era, revision }: Position) -> bool {
        self.end.era == era && (self.since..=self.end.revision).contains(&revision)
    }
}

/// The answer to a [`Choice`].
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) route: Result<StateRoute, NoState>,
    /// The state that the choice means, whether or not it can be read.
    pub(crate) goal: Option<Position>,
    /// The answer holds only once these files are read.
    pub(crate) unread: Vec<usize>,
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoState {
    /// Nothing up to the goal can be read.
    Unreadable,
    /// The time is before the oldest backup.
    TooEarly,
    /// No readable source has the revision. These are the nearest that one has.
    NoRevision { below: Option<i64>, above: Option<i64> },
    /// The member's clock has shown the time more than once, or was wrong then.
    Ambiguous(Vec<Candidate>),
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// Oldest first; not empty.
    backups: Vec<WholeBackup>,
    /// Ordered by their ends.
    files: Vec<ChainFile>,
    now_s: u64,
}

impl Timeline {
    /// Takes the backups of a lineage, newest first.
    pub(super) fn of(lineage: &[&Backup], now_s: u64) -> Timeline {
        assert!(!lineage.is_empty(), "a lineage has a backup");
        let mut timeline = Timeline { backups: Vec::new(), files: Vec::new(), now_s };

        for backup in lineage.iter().rev() {
            let era = timeline.era_of_next(backup);
            let loss = (!backup.is_readable()).then_some(BackupLoss::Manifest);
            timeline.backups.push(WholeBackup { backup: (*backup).clone(), era, loss });
            timeline.add_files_of_last_backup();
        }

        timeline.find_other_keys();

        // The sort is stable, so files with the same end stay in the order of their chain.
        timeline.files.sort_by_key(|file| file.end);
        timeline
    }

    /// Returns the states of one backup, without its changes.
    pub fn of_backup(backup: &Backup) -> Timeline {
        Timeline::of(&[&backup.named_for(backup.revision, backup.made_at_s)], backup.made_at_s)
    }

    fn era_of_next(&self, next: &Backup) -> usize {
        let Some(last) = self.backups.last() else { return 0 };

        // A member that starts below the changes that it has shipped runs on an old copy of its data.
        let started = next.history().filter(|history| history.is_of_single_member()).map(History::timeline);
        let is_left_behind = |earlier: &WholeBackup| {
            let own = earlier.backup.history().map(History::timeline);
            let is_other_start = started.zip(own).is_some_and(|(started, own)| started != own);
            earlier.era == last.era && is_other_start && earlier.backup.reach() > next.revision
        };
        last.era + usize::from(last.backup.folder != next.folder || self.backups.iter().any(is_left_behind))
    }

    fn add_files_of_last_backup(&mut self) {
        let base = self.backups.len() - 1;
        let WholeBackup { backup, era, loss } = &self.backups[base];

        for chain in backup.changes.files.chunk_by(|one, other| one.label.chain == other.label.chain) {
            let mut number = 0;
            let mut since = backup.revision;
            let mut begins_at_s = backup.made_at_s;

            for copies in chain.chunk_by(|one, other| one.label == other.label) {
                let label = &copies[0].label;
                self.files.push(ChainFile {
                    base,
                    copies: copies.to_vec(),
                    since: since.min(label.revision),
                    follows_gap: label.number != number + 1,
                    end: Position { era: *era, revision: label.revision },
                    begins_at_s,
                    ends_at_s: label.sealed_at_s,
                    state: if loss.is_some() { FileState::Lost } else { FileState::Listed },
                });
                number = label.number;
                since = label.revision;
                begins_at_s = label.sealed_at_s;
            }
        }
    }

    /// The next backup usually has the key of a lost manifest, which signs its files. Those that are dated before that backup
    /// and go beyond it are of a store that it has left behind.
    fn find_other_keys(&mut self) {
        for file in self.files.iter_mut().filter(|file| file.is_lost()) {
            let mut later = self.backups.iter().enumerate().skip(file.base);
            if let Some((index, next)) =
                later.find(|(_, whole)| whole.loss.is_none() && whole.era == file.end.era)
                && (file.end <= next.end() || file.ends_at_s >= next.backup.made_at_s)
            {
                file.base = index;
                file.state = FileState::Listed;
            }
        }
    }

    /// Gives up the files that follow a missing one, for a listing, which reads none.
    pub(super) fn without_files_after_gaps(mut self) -> Timeline {
        self.files.iter_mut().filter(|file| file.follows_gap).for_each(|file| file.state = FileState::Lost);
        self
    }

    /// Takes in what a file holds.
    pub(super) fn learn(&mut self, file: usize, batch: &ChangeBatch) {
        let outline =
            FileOutline { times: batch.times.clone(), auth: batch.auth, users_change: batch.users_change };
        self.files[file].since = batch.since;
        self.files[file].state = FileState::Read(outline);
    }

    pub(super) fn lose_file(&mut self, file: usize) {
        self.files[file].state = FileState::Lost;
    }

    pub(super) fn lose_backup(&mut self, backup: usize, loss: BackupLoss) {
        self.backups[backup].loss = Some(loss);
        if loss == BackupLoss::Manifest {
            self.files
                .iter_mut()
                .filter(|file| file.base == backup)
                .for_each(|file| file.state = FileState::Lost);
        }
    }

    /// Returns a number that rises whenever the model learns something.
    pub(super) fn findings(&self) -> usize {
        let files = self.files.iter().filter(|file| !matches!(file.state, FileState::Listed));
        files.count() + self.backups.iter().filter(|whole| whole.loss.is_some()).count()
    }

    /// Returns the number of backups.
    pub(crate) fn backup_count(&self) -> usize {
        self.backups.len()
    }

    /// Returns a backup by its index; the oldest has 0.
    pub(crate) fn backup(&self, index: usize) -> &Backup {
        &self.backups[index].backup
    }

    pub(crate) fn newest_backup(&self) -> &Backup {
        self.backup(self.backups.len() - 1)
    }

    pub(crate) fn end_of_backup(&self, index: usize) -> Position {
        self.backups[index].end()
    }

    /// Returns the copies of a file, and the index of its backup.
    pub(super) fn file(&self, index: usize) -> (&[ChangeFile], usize) {
        (&self.files[index].copies, self.files[index].base)
    }

    /// Returns the last backup up to a position that the listing has found unreadable.
    pub(super) fn last_unreadable_up_to(&self, goal: Position) -> Option<&Backup> {
        let is_unreadable = |whole: &&WholeBackup| whole.end() <= goal && !whole.backup.is_readable();
        self.backups
            .iter()
            .filter(is_unreadable)
            .map(|whole| &whole.backup)
            .max_by_key(|backup| backup.rank())
    }

    /// Returns the first backup of the next era, if a position is the last of its own.
    pub(super) fn replacement_of(&self, position: Position) -> Option<&Backup> {
        let is_last = self.best_up_to(Position { revision: i64::MAX, ..position }) == Some(position.revision);
        self.backups.iter().find(|whole| is_last && whole.era > position.era).map(|whole| &whole.backup)
    }

    /// Returns the last backup of the newest era to which a member adds changes.
    pub(crate) fn newest_base(&self) -> Option<&Backup> {
        let era = self.listed_end().era;
        self.backups
            .iter()
            .rfind(|whole| whole.era == era && whole.backup.has_chain())
            .map(|whole| &whole.backup)
    }

    /// Returns the end of the history, as the names of its sources state it.
    pub(crate) fn listed_end(&self) -> Position {
        let ends = self.backups.iter().map(WholeBackup::end).chain(self.files.last().map(|file| file.end));
        ends.max().expect("there is a backup")
    }

    /// Returns the flags that select a state.
    pub(crate) fn choice_of(&self, position: Position) -> Choice {
        let is_used_again =
            (position.era + 1..=self.listed_end().era).any(|era| self.has(Position { era, ..position }));
        let first = self.backups.iter().find(|whole| whole.era == position.era).filter(|_| is_used_again);
        Choice { revision: Some(position.revision), at: first.and_then(|first| first.backup.made_at_time()) }
    }

    pub(crate) fn select(&self, choice: Choice) -> Selection {
        match (choice.revision, choice.at.map(seconds)) {
            (Some(revision), at_s) => self.select_revision(revision, at_s),
            (None, Some(at_s)) => self.select_time(at_s),
            (None, None) => self.select_up_to(self.listed_end(), None),
        }
    }

    fn select_revision(&self, revision: i64, at_s: Option<u64>) -> Selection {
        let has_begun = |whole: &&WholeBackup| at_s.is_none_or(|at_s| whole.backup.made_at_s <= at_s);
        let Some(last_era) = self.backups.iter().rfind(has_begun).map(|whole| whole.era) else {
            return Selection { route: Err(NoState::TooEarly), goal: None, unread: Vec::new() };
        };

        // An earlier era has another state under this revision, so it cannot stand in for one that is lost.
        let positions = || (0..=last_era).rev().map(|era| Position { era, revision });
        let goal = positions().find(|goal| self.is_listed(*goal));
        if let Some(route) = goal.and_then(|goal| self.route_to(goal, None)) {
            let was_opened = route.auth.is_some_and(|auth| !auth.enabled && auth != AuthStatus::NEW);
            let mut unread = self.unread_for(&route, was_opened.then_some(u64::MAX));
            let closed = if was_opened { self.closed_route_to(route.end) } else { None };
            unread.extend(closed.iter().flat_map(|closed| self.unread_for(closed, None)));
            return Selection { route: Ok(closed.unwrap_or(route)), goal, unread };
        }

        let below =
            positions().filter_map(|goal| self.best_up_to(goal)).filter(|best| *best < revision).max();
        let readable = self.backups.iter().filter(|whole| whole.loss.is_none());
        let above =
            readable.map(|whole| whole.backup.oldest_revision()).filter(|oldest| *oldest > revision).min();
        Selection { route: Err(NoState::NoRevision { below, above }), goal, unread: Vec::new() }
    }

    /// Selects the newest readable state up to `goal`. With a time, later leases and users do not count.
    fn select_up_to(&self, goal: Position, before_s: Option<u64>) -> Selection {
        let limits = (0..=goal.era)
            .rev()
            .map(|era| if era == goal.era { goal } else { Position { era, revision: i64::MAX } });
        let mut reachable =
            limits.filter_map(|limit| Some(Position { revision: self.best_up_to(limit)?, ..limit }));
        let Some(mut route) = reachable.next().and_then(|best| self.route_to(best, before_s)) else {
            return Selection { route: Err(NoState::Unreadable), goal: Some(goal), unread: Vec::new() };
        };

        route.is_exact =
            before_s.is_some_and(|before_s| route.end == goal && self.has_lasted(&route, before_s));
        route.is_short = route.end != goal || !route.is_exact && self.may_have_lost_later(&route, before_s);
        Selection { unread: self.unread_for(&route, before_s), route: Ok(route), goal: Some(goal) }
    }

    /// Returns whether a source shows that the store was still in the route's state at a time.
    fn has_lasted(&self, route: &StateRoute, until_s: u64) -> bool {
        let is_same_state = |whole: &WholeBackup| {
            whole.end() == route.end && route.auth.is_some() && whole.backup.auth() == route.auth
        };
        let mut files = self.files.iter().filter(|file| file.outline().is_some() && file.touches(route.end));

        files.any(|file| file.ends_at_s >= until_s)
            || self.backups.iter().any(|whole| is_same_state(whole) && whole.backup.made_at_s >= until_s)
    }

    /// Returns whether a lost source may have held a state after the route's, if only one with other users.
    fn may_have_lost_later(&self, route: &StateRoute, before_s: Option<u64>) -> bool {
        let state_s = route.at_s.unwrap_or(0);
        let is_later_file = |file: &ChainFile| {
            let is_later = file.end > route.end || file.ends_at_s >= state_s;
            file.is_lost()
                && file.touches(route.end)
                && is_later
                && before_s.is_none_or(|before_s| file.begins_at_s < before_s)
        };
        let is_later_backup = |whole: &WholeBackup| {
            let backup = &whole.backup;
            let is_later = backup.auth().map_or(backup.made_at_s >= state_s, |auth| Some(auth) > route.auth);
            whole.loss.is_some()
                && whole.end() == route.end
                && is_later
                && before_s.is_none_or(|before_s| backup.made_at_s <= before_s)
        };
        self.files.iter().any(is_later_file) || self.backups.iter().any(is_later_backup)
    }

    /// Returns the newest backup up to `goal` that lacks only pieces, if it is newer than `readable`.
    pub(super) fn salvageable(&self, goal: Position, readable: Option<Position>) -> Option<StateRoute> {
        let is_useful = |whole: &WholeBackup| {
            whole.loss == Some(BackupLoss::Piece) && whole.end() <= goal && Some(whole.end()) > readable
        };
        self.backups.iter().rposition(is_useful).map(|index| self.route_of_backup(index))
    }

    /// Returns whether a route has a file that may not continue the state before it.
    pub(super) fn crosses_gap(&self, route: &StateRoute) -> bool {
        route.steps.iter().any(|index| self.files[*index].follows_gap)
    }

    /// Returns whether any source says that it has a state, even if it is lost.
    fn is_listed(&self, position: Position) -> bool {
        self.backups.iter().any(|whole| whole.holds(position))
            || self.files.iter().any(|file| file.touches(position))
    }

    fn has(&self, position: Position) -> bool {
        self.best_up_to(position) == Some(position.revision)
    }

    /// Returns the files that a route has relied on without knowing them.
    fn unread_for(&self, route: &StateRoute, before_s: Option<u64>) -> Vec<usize> {
        let after_gaps = route.steps.iter().copied().filter(|index| self.files[*index].follows_gap);
        let mut unread: Vec<_> = self.files_around(route.end, before_s.is_some()).chain(after_gaps).collect();
        unread.retain(|index| matches!(self.files[*index].state, FileState::Listed));
        unread.sort_unstable();
        unread.dedup();
        unread
    }

    /// Returns the files that say which users a revision had. `with_next` adds those that say how long it has lasted.
    fn files_around(&self, position: Position, with_next: bool) -> impl Iterator<Item = usize> {
        let is_end = self.files.iter().any(|file| file.end == position && !file.is_lost())
            || self.backups.iter().any(|whole| whole.end() == position && whole.loss.is_none());
        let earlier = self
            .files
            .iter()
            .rfind(|file| file.end < position && file.end.era == position.era && !file.is_lost());
        let earlier = earlier.map(|file| file.end).filter(|_| with_next || !is_end);

        let is_around = move |file: &ChainFile| {
            let is_inside =
                file.touches(position) && (with_next || !is_end && file.since < position.revision);
            file.end == position || is_inside || Some(file.end) == earlier
        };
        self.files.iter().enumerate().filter(move |(_, file)| is_around(file)).map(|(index, _)| index)
    }
}
