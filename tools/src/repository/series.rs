//! Searches the backups at a URL or in a folder one after another, with one login and one prompt for the passphrase.
use std::collections::BTreeMap;

use bramble_core::shell;
use bramble_core::snapshot::image::{ChangeBatch, ImageError, Item, walk_piece};
use futures_util::{StreamExt, stream};

use super::no_state::StateError;
use super::piece::PieceId;
use super::single_files::{as_url, timeline_of_folder};
use super::timeline::Selection;
use super::{
    Backup, BackupList, CONCURRENCY, Choice, ImageOrigin, Position, Storage, Timeline, TimelineReader,
    TrustedChoice,
};
use crate::cli::point_in_time::{seconds, show};
use crate::cli::report::Failure;
use crate::context::Context;

/// The history up to the state that an [`ImageOrigin`] selects. Its *segments* are each a backup, and the changes from there
/// to the next one. They are numbered from the oldest. `T` is what a search finds in them.
pub(crate) struct BackupSeries<'a, T> {
    origin: &'a ImageOrigin,
    sources: SeriesSources,
    /// The last state that counts.
    end: Position,
    /// The number of segments.
    count: usize,
    /// What each piece has yielded, with its revision. Backups share most of their pieces.
    scanned: BTreeMap<PieceId, Vec<(i64, T)>>,
    /// The revision up to which each segment was read.
    reached: BTreeMap<usize, i64>,
}

enum SeriesSources {
    Url(Box<TimelineReader>),
    Folder(Timeline),
}

impl<'a, T: Clone> BackupSeries<'a, T> {
    /// Returns `None` if the origin is a single backup.
    pub(crate) async fn of(origin: &'a ImageOrigin, context: Context) -> Result<Option<Self>, Failure> {
        let choice = origin.choice();
        let (sources, selection) = if origin.is_data_dir() {
            return Ok(None);
        } else if let Some(url) = as_url(&origin.file) {
            let (all, mut reader) = open_url(origin, &url, context).await?;
            let selection = reader.select(choice).await?;
            if let (Err(problem), None) = (&selection.route, selection.goal) {
                let mut error =
                    StateError::of(problem.clone(), &reader.timeline, choice, reader.storage.url(), None);
                error.failure = all.with_remark_on_plain(error.failure, origin.trust_flags(context));
                return Err(origin.explain(error));
            }
            if selection.route.is_err()
                && reader.identities.is_none()
                && reader.timeline.newest_backup().is_encrypted()
            {
                return Err(reader.first_loss());
            }
            (SeriesSources::Url(Box::new(reader)), selection)
        } else if origin.file.is_dir() {
            let timeline =
                timeline_of_folder(&origin.file, &BackupList::in_folder_for(&origin.file, choice)?, choice)?;
            let selection = timeline.select(choice);
            if let Err(problem) = &selection.route {
                let place = origin.file.to_string_lossy();
                return Err(origin.explain(StateError::of(problem.clone(), &timeline, choice, &place, None)));
            }
            (SeriesSources::Folder(timeline), selection)
        } else {
            return Ok(None);
        };

        if let Some(at) = choice.at {
            eprintln!("Searching back from {}", show(seconds(at)));
        }
        Ok(Some(BackupSeries::up_to(origin, sources, &selection)))
    }

    fn up_to(origin: &'a ImageOrigin, sources: SeriesSources, selection: &Selection) -> Self {
        let end = selection.goal.expect("a choice without a goal was refused");
        let mut series = BackupSeries {
            origin,
            sources,
            end,
            count: 0,
            scanned: BTreeMap::new(),
            reached: BTreeMap::new(),
        };

        // The state may be in the history of a later backup. Packed files of etcd all have the revision 0.
        let timeline = series.timeline();
        let base = selection.route.as_ref().map_or(0, |route| route.base);
        let earlier = (0..timeline.backup_count())
            .rfind(|index| timeline.end_of_backup(*index) <= end && end.revision > 0);
        series.count = earlier.unwrap_or(0).max(base) + 1;
        series
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        match &self.sources {
            SeriesSources::Url(reader) => &reader.timeline,
            SeriesSources::Folder(timeline) => timeline,
        }
    }

    /// Returns the number of segments.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn backup(&self, segment: usize) -> &Backup {
        self.timeline().backup(segment)
    }

    /// Returns the last revision of a segment, whether or not it can be read.
    fn end_of(&self, segment: usize) -> i64 {
        let timeline = self.timeline();
        let era = timeline.end_of_backup(segment).era;
        let next = (segment + 1 < self.count).then(|| timeline.end_of_backup(segment + 1));
        [next, Some(self.end)]
            .into_iter()
            .flatten()
            .filter(|end| end.era == era)
            .map(|end| end.revision)
            .min()
            .unwrap_or(i64::MAX)
    }

    /// Returns what `select` makes of the records of a segment, in the order of their revisions. `select` must be the same
    /// for all segments, because a piece is read only once.
    pub(crate) async fn search(
        &mut self,
        segment: usize,
        select: impl Fn(Item) -> Option<T>,
        context: Context,
    ) -> Result<Vec<T>, Failure> {
        let mut found = self.search_backup(segment, &select, context).await?;
        self.each_batch(segment, |batch| found.extend(batch.records.into_iter().filter_map(&select))).await?;
        Ok(found)
    }

    /// Reads the changes of a segment, as far as they continue one another.
    pub(crate) async fn each_batch(
        &mut self,
        segment: usize,
        mut each: impl FnMut(ChangeBatch),
    ) -> Result<(), Failure> {
        let goal = self.end_of(segment);
        let mut revision = self.backup(segment).revision.min(goal);
        let SeriesSources::Url(reader) = &mut self.sources else { return Ok(()) };

        // Another file may take the place of one that is lost, or that does not continue the others.
        loop {
            let steps = reader.timeline.run_from(segment, revision, goal).steps;
            if steps.is_empty() {
                break;
            }

            let take = async |mut batch: ChangeBatch| {
                if (batch.since..batch.revision).contains(&revision) && revision < goal {
                    batch.skip_through(revision);
                    if batch.revision > goal {
                        batch.cut_after(goal);
                    }
                    revision = batch.revision;
                    each(batch);
                }
            };
            reader.read_in_order(&steps, take).await?;
        }

        if revision < goal && segment + 1 == self.count {
            eprintln!(
                "Warning: {}. The readable files reach only revision {revision}, and not revision {goal}.",
                reader.first_loss().text
            );
        }
        self.reached.insert(segment, revision);
        Ok(())
    }

    /// Returns the revision at which the search of a segment has ended.
    pub(crate) fn reached(&self, segment: usize) -> i64 {
        self.reached.get(&segment).copied().unwrap_or(self.backup(segment).revision.min(self.end_of(segment)))
    }

    /// Like [`BackupSeries::search`], without the changes.
    pub(crate) async fn search_backup(
        &mut self,
        segment: usize,
        select: impl Fn(Item) -> Option<T>,
        context: Context,
    ) -> Result<Vec<T>, Failure> {
        let backup = self.backup(segment);
        let last = if backup.revision == 0 { i64::MAX } else { self.end_of(segment) };
        let file = backup.file.clone().unwrap_or_default();
        let dated = |item: Item| {
            let revision = if let Item::Record { at, .. } = &item { at.main } else { 0 };
            select(item).map(|found| (revision, found))
        };

        let mut found = match &mut self.sources {
            SeriesSources::Folder(_) => ImageOrigin::of(&file, None).search(dated, context).await?,
            SeriesSources::Url(reader) => {
                search_pieces(reader, segment, self.origin.accept_loss, &mut self.scanned, dated).await?
            }
        };
        found.retain(|(revision, _)| *revision <= last);
        Ok(found.into_iter().map(|(_, found)| found).collect())
    }

    /// Returns whether a failure to read a segment is its own, so that others are worth trying. It is not if the storage has
    /// stopped responding.
    pub(crate) async fn can_skip(&self, segment: usize) -> bool {
        let SeriesSources::Url(reader) = &self.sources else { return true };
        reader.storage.list(&self.backup(segment).folder).await.is_ok()
    }

    /// Returns the choice that selects a version. A version from before a compaction is still current at the oldest
    /// revision of the history, so that revision is selected.
    fn choice_at(&self, segment: usize, revision: i64) -> Choice {
        let backup = self.backup(segment);
        let revision = if backup.revision > 0 { revision.max(backup.oldest_revision()) } else { revision };
        match (&self.sources, revision) {
            (SeriesSources::Url(_), _) => {
                self.timeline().choice_of(Position { revision, ..self.timeline().end_of_backup(segment) })
            }
            (SeriesSources::Folder(_), 0) => Choice::default(),
            (SeriesSources::Folder(_), _) => Choice::of_revision(revision),
        }
    }

    /// Selects the keys of the state at a revision of a segment.
    pub(crate) fn origin_at(&self, segment: usize, revision: i64) -> ImageOrigin {
        let origin = self
            .backup(segment)
            .file
            .as_ref()
            .map_or_else(|| self.origin.clone(), |file| ImageOrigin::of(file, None));
        origin.with_choice(self.choice_at(segment, revision)).for_keys()
    }

    /// Returns [`BackupSeries::origin_at`] as the arguments of another command, quoted for a shell.
    pub(crate) fn arguments_at(&self, segment: usize, revision: i64) -> String {
        let flags = self.choice_at(segment, revision).flags();
        match &self.backup(segment).file {
            Some(file) => format!("{} {flags}", shell::command("{}", &[file])).trim_end().to_owned(),
            None => self.origin.arguments(&flags),
        }
    }

    /// Returns the newest backup's directory, whose name has the ID of its cluster.
    pub(crate) fn newest_directory(&self) -> String {
        format!("{}/{}", self.origin.file.display(), self.timeline().newest_backup().cluster())
    }

    /// Returns the flags with which a search begins before a segment.
    pub(crate) fn flags_before(&self, segment: usize) -> String {
        let earlier = self.backup(segment - 1);
        // A revision cannot tell two backups of the same state apart.
        if earlier.revision == 0 || earlier.revision == self.backup(segment).revision {
            return format!("--at {}", earlier.made_at());
        }

        let end = self.timeline().end_of_backup(segment - 1);
        let goal = self.end_of(segment - 1).saturating_sub(1).max(end.revision);
        let revision = self.timeline().run_from(segment - 1, end.revision, goal).revision;
        self.timeline().choice_of(Position { revision, ..end }).flags()
    }
}

/// Returns all backups at a URL, and the reader of those that count.
async fn open_url(
    origin: &ImageOrigin,
    url: &str,
    context: Context,
) -> Result<(BackupList, TimelineReader), Failure> {
    let identities = origin.identities(context)?;
    let storage = Storage::open_with_login(url, context).await?;
    let all = BackupList::find(&storage).await?;
    let TrustedChoice { timeline, backup, trusted, warning, .. } =
        all.choose_trusted(url, origin.choice(), origin.trust_flags(context))?;

    for warning in all.warnings(&storage).into_iter().chain(warning) {
        eprintln!("Warning: {warning}");
    }
    if let Some(warning) = trusted.warning_of_loss_at(url, &backup, context).await {
        eprintln!("Warning: {warning}");
    }
    if trusted.0.len() < all.0.len() && !origin.unencrypted {
        eprintln!("Note: unencrypted backups are not searched, because the storage could have forged them");
    }
    Ok((all, TimelineReader::new(&storage, timeline, identities, context)))
}

/// Returns what `select` makes of a backup's pieces. `scanned` has the results for the pieces that were read before.
async fn search_pieces<T: Clone>(
    reader: &mut TimelineReader,
    index: usize,
    accepts_loss: bool,
    scanned: &mut BTreeMap<PieceId, Vec<T>>,
    select: impl Fn(Item) -> Option<T>,
) -> Result<Vec<T>, Failure> {
    let base = reader.open_or_explain(index).await?;
    let listing = reader.listing(&base).await?;
    let identities = reader.identities_for(&base);
    let ids = &base.manifest.pieces;

    let unread: Vec<_> = ids.iter().copied().filter(|id| !scanned.contains_key(id)).collect();
    let reads =
        stream::iter(&unread).map(|id| base.folder.read_piece(&listing, *id, &base.secrets.key, identities));
    let mut pieces = reads.buffered(CONCURRENCY).enumerate();
    while let Some((index, read)) = pieces.next().await {
        let mut found = Vec::new();
        match read {
            Ok((piece, _)) => walk_piece(piece, &mut |item| {
                found.extend(select(item));
                Ok(())
            })?,
            // Skip the piece only if the storage is still reachable, because an outage does not show that a piece is
            // lost.
            Err(failure) if accepts_loss && base.folder.backups().await.is_ok() => {
                eprintln!("Warning: skipping a piece, which may have the key: {}", failure.text);
            }
            Err(failure) => return Err(failure),
        }
        scanned.insert(unread[index], found);
    }

    Ok(ids.iter().flat_map(|id| &scanned[id]).cloned().collect())
}

impl ImageOrigin {
    /// Returns the arguments with which another command reads these backups. `moment` has the flags that select one.
    pub(crate) fn arguments(&self, moment: &str) -> String {
        let mut words = format!("{} {moment}{}", shell::command("{}", &[&self.file]), self.identity_flag());
        if self.unencrypted {
            words += " --unencrypted";
        }
        if self.accept_loss {
            words += " --accept-loss";
        }
        words
    }

    /// Returns the name of the newest backup's directory, which has the ID of its cluster; empty for a single backup.
    pub(crate) async fn newest_directory(&self, context: Context) -> Result<String, Failure> {
        let place = self.file.to_string_lossy();
        let timeline = match as_url(&self.file) {
            Some(url) => {
                let all = BackupList::find(&Storage::open_with_login(&url, context).await?).await?;
                all.choose_trusted(&url, Choice::default(), self.trust_flags(context))?.timeline
            }
            None if self.file.is_dir() && !self.is_data_dir() => timeline_of_folder(
                &self.file,
                &BackupList::in_folder_for(&self.file, Choice::default())?,
                Choice::default(),
            )?,
            None => return Ok(String::new()),
        };
        Ok(format!("{place}/{}", timeline.newest_backup().cluster()))
    }

    /// Returns the arguments with which `changes` reads these backups.
    pub(crate) fn place_arguments(&self) -> String {
        shell::command("{}", &[&self.file]) + &self.identity_flag()
    }

    /// Returns the flags with which `undo` reads these backups, after a space.
    pub(crate) fn undo_flags(&self) -> String {
        shell::command(" --from {}", &[&self.file]) + &self.identity_flag()
    }

    /// Returns the flag after a space, or nothing.
    fn identity_flag(&self) -> String {
        self.identity.as_ref().map(|file| shell::command(" --identity {}", &[file])).unwrap_or_default()
    }

    /// Like [`BackupSeries::search`], for a single backup.
    pub(crate) async fn search<T>(
        &self,
        select: impl Fn(Item) -> Option<T>,
        context: Context,
    ) -> Result<Vec<T>, Failure> {
        let local = self.for_keys().local(&std::env::temp_dir(), context).await?;
        let image = local.open()?;

        let mut found = Vec::new();
        let walked = image.walk(|item| {
            found.extend(select(item));
            Ok::<(), ImageError>(())
        });
        walked.map_err(|error| Failure::new(format!("{}: {error}", local.source.display())))?;
        Ok(found)
    }
}
