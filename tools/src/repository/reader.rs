//! Reads the sources of a [`Timeline`], and tells it what they hold and which are lost.
use std::collections::BTreeMap;
use std::sync::Arc;

use bramble_core::snapshot::image::ChangeBatch;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};

use super::backend::{BackendError, BackendErrorKind};
use super::change_files::ChangeFile;
use super::file_key::short_hash;
use super::folder::{Listing, Requirement};
use super::manifest::{Manifest, Secrets};
use super::timeline::{BackupLoss, Selection, StateRoute, Timeline};
use super::{
    Backup, CONCURRENCY, Choice, ClusterFolder, Identities, Storage, Verification, passphrase, shipping,
};
use crate::cli::report::Failure;
use crate::context::Context;

/// A backup whose manifest has been decrypted and verified.
pub(super) struct OpenedBackup {
    pub(super) folder: Arc<ClusterFolder>,
    pub(super) manifest: Arc<Manifest>,
    pub(super) secrets: Secrets,
}

/// The states of one history at a URL.
pub struct TimelineReader {
    pub(super) storage: Storage,
    pub(super) timeline: Timeline,
    /// These include the key of a passphrase, once a backup has needed it.
    pub(super) identities: Option<Identities>,
    /// The passphrase-protected keys that have been tried, each with the reason if it has stayed locked.
    tried_keys: BTreeMap<String, Option<Failure>>,
    folders: BTreeMap<String, Arc<ClusterFolder>>,
    listings: BTreeMap<String, Arc<Listing>>,
    opened: BTreeMap<usize, Result<Arc<OpenedBackup>, Failure>>,
    /// Why sources are lost, in the order in which that was found.
    pub(super) losses: Vec<Failure>,
    context: Context,
}

impl TimelineReader {
    /// Reads nothing yet.
    pub fn new(
        storage: &Storage,
        timeline: Timeline,
        identities: Option<Identities>,
        context: Context,
    ) -> TimelineReader {
        TimelineReader {
            storage: storage.clone(),
            timeline,
            identities,
            tried_keys: BTreeMap::new(),
            folders: BTreeMap::new(),
            listings: BTreeMap::new(),
            opened: BTreeMap::new(),
            losses: Vec::new(),
            context,
        }
    }

    pub(crate) fn backup_of(&self, route: &StateRoute) -> &Backup {
        self.timeline.backup(route.base)
    }

    /// Returns the model's answer once the files that decide it are read, and the backup of its route is open.
    pub(super) async fn select(&mut self, choice: Choice) -> Result<Selection, Failure> {
        loop {
            let selection = self.timeline.select(choice);
            if let Ok(route) = &selection.route
                && self.open(route.base).await?.is_none()
            {
                continue;
            }
            if selection.unread.is_empty() {
                return Ok(selection);
            }

            for file in selection.unread {
                self.read_in_order(&[file], async |_| {}).await?;
            }
        }
    }

    /// Reads files, and passes them on. Returns false if it has stopped at one that is lost.
    pub(super) async fn read_in_order(
        &mut self,
        files: &[usize],
        mut each: impl AsyncFnMut(ChangeBatch),
    ) -> Result<bool, Failure> {
        let mut sources = Vec::new();
        for &file in files {
            let (copies, base) = self.timeline.file(file);
            let copies = copies.to_vec();
            let Some(base) = self.open(base).await? else { break };
            sources.push((base, copies));
        }

        let mut count = 0;
        let mut batches = std::pin::pin!(read_files(&sources, self.identities.as_ref()));
        while let Some(batch) = batches.next().await {
            let Some(batch) = batch? else {
                let (base, copies) = &sources[count];
                // Fail if the whole storage has become unreachable, because that does not show that a file is lost.
                base.folder.backups().await?;
                self.timeline.lose_file(files[count]);
                self.losses.push(base.folder.damaged_file(&copies[0]));
                break;
            };
            self.timeline.learn(files[count], &batch);
            each(batch).await;
            count += 1;
        }
        Ok(count == files.len())
    }

    /// Returns `None` if the backup's manifest is lost.
    pub(super) async fn open(&mut self, index: usize) -> Result<Option<Arc<OpenedBackup>>, Failure> {
        if let Some(known) = self.opened.get(&index) {
            return Ok(known.clone().ok());
        }

        let backup = self.timeline.backup(index).clone();
        let new_folder = || Arc::new(ClusterFolder::beside(&self.storage, &backup));
        let folder = self.folders.entry(backup.folder.clone()).or_insert_with(new_folder).clone();
        let url = format!("{}/{}", self.storage.url(), backup.path());

        let opened = match folder.manifest_if_readable(&backup).await? {
            None => Err(Failure::new(format!("{url} is missing"))),
            Some(Err(error)) => Err(Failure::new(format!("{url} {error}"))),
            // The backup was chosen by an earlier read, and the storage may answer differently now.
            Some(Ok(manifest)) if !manifest.encrypted && !backup.is_plain() => {
                return Err(Failure::new(format!("{url} has changed since it was listed; try again")));
            }
            Some(Ok(manifest)) => self
                .unlock(&manifest, &url)
                .await
                .and_then(|()| manifest.open(self.identities.as_ref(), &backup, &url))
                .map(|secrets| Arc::new(OpenedBackup { folder, manifest, secrets })),
        };

        self.opened.insert(index, opened.clone());
        Ok(opened.map_err(|cause| self.lose_backup(index, BackupLoss::Manifest, cause)).ok())
    }

    /// Like [`TimelineReader::open`], but fails with the cause of the loss.
    pub(super) async fn open_or_explain(&mut self, index: usize) -> Result<Arc<OpenedBackup>, Failure> {
        self.open(index).await?;
        self.opened[&index].clone()
    }

    /// Adds the key of a backup's passphrase. Once one passphrase has opened a key, no other is asked for.
    async fn unlock(&mut self, manifest: &Manifest, url: &str) -> Result<(), Failure> {
        let Some(locked) = &manifest.locked_key else { return Ok(()) };
        if !self.tried_keys.contains_key(locked) {
            let mut refusal = None;
            match &mut self.identities {
                Some(identities) => {
                    passphrase::unlock_also(identities, locked, &self.storage).await;
                }
                None => match passphrase::identities_at(&self.storage, locked, url, self.context).await {
                    Ok(identities) => self.identities = Some(identities),
                    Err(failure) => refusal = Some(failure),
                },
            }
            self.tried_keys.insert(locked.clone(), refusal);
        }
        self.tried_keys[locked].clone().map_or(Ok(()), Err)
    }

    pub(super) fn lose_backup(&mut self, index: usize, loss: BackupLoss, cause: Failure) {
        self.timeline.lose_backup(index, loss);
        if self.losses.iter().all(|known| known.text != cause.text) {
            self.losses.push(cause);
        }
    }

    /// Returns the pieces in a backup's directory.
    pub(super) async fn listing(&mut self, backup: &OpenedBackup) -> Result<Arc<Listing>, Failure> {
        if !self.listings.contains_key(&backup.folder.path) {
            self.listings.insert(backup.folder.path.clone(), Arc::new(backup.folder.list().await?));
        }
        Ok(self.listings[&backup.folder.path].clone())
    }

    /// Returns the keys that a backup's pieces and files need.
    pub(super) fn identities_for(&self, backup: &OpenedBackup) -> Option<&Identities> {
        self.identities.as_ref().filter(|_| backup.manifest.encrypted)
    }

    /// Reads all sources of a route, before it is advised. Returns false if one is lost.
    pub(super) async fn prove(&mut self, route: &StateRoute) -> Result<bool, Failure> {
        let Some(base) = self.open(route.base).await? else { return Ok(false) };
        let folder = ClusterFolder::at(
            &self.storage.clone().with_verification(Verification::Contents),
            &base.folder.path,
        );
        let listing = self.listing(&base).await?;
        let key = base.manifest.plain_key();
        let need = Requirement::of(&base.manifest, key.as_ref());

        for id in &base.manifest.pieces {
            if !matches!(folder.first_intact(listing.files(*id, need), need).await, Ok(Some(_))) {
                folder.backups().await?;
                self.lose_backup(
                    route.base,
                    BackupLoss::Piece,
                    folder.missing_piece_error(&listing, *id, need),
                );
                return Ok(false);
            }
        }
        self.read_in_order(&Vec::from_iter(route.files()), async |_| {}).await
    }
}

fn read_files(
    sources: &[(Arc<OpenedBackup>, Vec<ChangeFile>)],
    identities: Option<&Identities>,
) -> impl Stream<Item = Result<Option<ChangeBatch>, Failure>> {
    stream::iter(sources).map(move |(base, copies)| read_file(base, copies, identities)).buffered(CONCURRENCY)
}

/// Reads the first intact one among the copies of a file.
async fn read_file(
    base: &OpenedBackup,
    copies: &[ChangeFile],
    identities: Option<&Identities>,
) -> Result<Option<ChangeBatch>, Failure> {
    let identities = identities.filter(|_| base.manifest.encrypted);
    for file in copies {
        let open =
            |stored: &Bytes| shipping::open(stored, &file.label, &base.secrets.key, identities).ok_or(());
        match base.folder.storage.read_as(&base.folder.change_path(&file.name), open).await {
            Ok(Some(Ok(changes))) => return Ok(Some(ChangeBatch::decode(&changes)?)),
            Ok(_) | Err(BackendError { kind: BackendErrorKind::Permanent, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

impl ClusterFolder {
    fn damaged_file(&self, file: &ChangeFile) -> Failure {
        Failure::new(format!("{}/{} is missing or damaged", self.storage.url(), self.change_path(&file.name)))
    }

    /// Returns whether one of the copies of a file matches its checksum, which needs no key.
    pub(super) async fn has_intact(&self, copies: &[ChangeFile]) -> Result<bool, Failure> {
        for file in copies {
            let matches = |stored: &Bytes| if short_hash(stored) == file.checksum { Ok(()) } else { Err(()) };
            if self.storage.read_as(&self.change_path(&file.name), matches).await? == Some(Ok(())) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl TimelineReader {
    /// Compares the files that lead to the newest state with their checksums, and returns the route. If they do not lead
    /// there, removes the marker of the chain, so that the member stops adding to it and makes a backup.
    pub(crate) async fn check_changes(&mut self) -> Result<StateRoute, Failure> {
        'routes: loop {
            let selection = self.timeline.select(Choice::default());
            let route = selection.route.map_err(|_| self.first_loss())?;

            for file in route.files() {
                let (copies, base) = self.timeline.file(file);
                let folder = ClusterFolder::beside(&self.storage, self.timeline.backup(base));
                if !folder.has_intact(copies).await? {
                    self.losses.push(folder.damaged_file(&copies[0]));
                    self.timeline.lose_file(file);
                    continue 'routes;
                }
            }

            // Without the key, nothing shows whether a file continues the state across a missing one.
            if route.is_short || self.timeline.crosses_gap(&route) {
                if let Some(base) = self.timeline.newest_base() {
                    let folder = ClusterFolder::beside(&self.storage, base);
                    for marker in &base.changes.markers {
                        // The storage may be read-only.
                        let _ = self.storage.remove(&folder.change_path(marker)).await;
                    }
                }
                return Err(Failure::new(format!(
                    "{}, so the newest state cannot be restored; save again",
                    self.first_loss().text
                )));
            }
            return Ok(route);
        }
    }

    /// Returns the cause of a state that cannot be read.
    pub(super) fn first_loss(&self) -> Failure {
        if let Some(first) = self.losses.first() {
            return first.clone();
        }

        let newest = self.timeline.newest_backup();
        let url = self.storage.url();
        let damaged = self.timeline.last_unreadable_up_to(self.timeline.listed_end());
        Failure::new(match damaged.and_then(|backup| backup.damage(url)) {
            Some(damage) => damage,
            None => format!("a file in {url}/{}changes/ is missing", newest.folder),
        })
    }
}
