//! Puts a state together from the sources of its route, into an image file that the snapshot commands then read.
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::Arc;

use bramble_core::engine::Engine;
use bramble_core::engine::rocks::{Rocks, RocksOptions};
use bramble_core::members::{Roster, RosterMember};
use bramble_core::snapshot::image::{
    ChangeBatch, Provenance, join_pieces, join_with_changes, salvage_pieces,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::folder::{Listing, Requirement};
use super::manifest::Manifest;
use super::no_state::{StateError, unknown_users};
use super::piece::{IdKey, PieceId, unpack};
use super::reader::OpenedBackup;
use super::salvage::{Salvage, report_loss};
use super::timeline::{BackupLoss, NoState, Selection, StateRoute};
use super::{
    Attachment, Backup, CONCURRENCY, Choice, ClusterFolder, Identities, Protection, SavedSettings,
    TimelineReader, attachments, credentials,
};
use crate::cli::interruption::result_of;
use crate::cli::point_in_time::show;
use crate::cli::progress::Progress;
use crate::cli::report::{Failure, FailureKind};
use crate::files::atomic_file::AtomicFile;
use crate::k3s::tokens::KeptTokens;

const SALVAGE: &str = "--accept-loss restores the rest of the damaged backup, and says what is missing";

/// What a command takes in place of a state that cannot be had.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tolerance {
    /// An earlier state, or the rest of a damaged backup. No other revision stands in for one that was named.
    pub accepts_loss: bool,
    /// Later users and roles, or those that are left in a damaged backup.
    pub accepts_later_users: bool,
}

/// A state that has been written.
pub struct FetchedState {
    pub(crate) route: StateRoute,
    pub(super) protection: Protection,
    /// What belongs to the route's backup, according to its manifest.
    pub(super) attachments: Vec<Attachment>,
    /// The roster of a backup of etcd, which its image cannot hold.
    pub(super) etcd_members: Vec<RosterMember>,
}

/// How the pieces of a route's backup are used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Assembly {
    Whole,
    /// Without those that cannot be read.
    Salvage(Salvage),
}

impl TimelineReader {
    /// Writes the image of a state to the file `to`.
    pub(crate) async fn write_file(
        &mut self,
        choice: Choice,
        tolerance: Tolerance,
        to: &Path,
        scratch: &Path,
    ) -> Result<FetchedState, StateError> {
        let scratch = tempfile::Builder::new()
            .prefix("bramblectl-state-")
            .tempdir_in(scratch)
            .map_err(Failure::from)?;
        let engine_dir = scratch.path().join("engine");
        let prepare = || {
            // An earlier attempt may have left its engine.
            let _ = std::fs::remove_dir_all(&engine_dir);
            std::fs::create_dir(&engine_dir)?;
            Ok((Rocks::open(&engine_dir, RocksOptions::default())?, BufWriter::new(AtomicFile::create(to)?)))
        };

        let (state, target) = self.write(choice, tolerance, prepare).await?;
        let file = target.into_inner().map_err(|error| Failure::from(error.into_error()))?;
        file.finish().map_err(Failure::from)?;
        Ok(state)
    }

    /// Writes the image of a state. If a source turns out to be lost, it begins again on another route. For each attempt,
    /// `prepare` returns an empty engine and an empty target.
    ///
    /// # Errors
    /// No readable source has the state, or the storage fails.
    pub async fn write<E: Engine<View: Send + Sync> + Send + 'static, W: io::Write + Send + 'static>(
        &mut self,
        choice: Choice,
        tolerance: Tolerance,
        mut prepare: impl FnMut() -> Result<(E, W), Failure>,
    ) -> Result<(FetchedState, W), StateError> {
        loop {
            let selection = self.select(choice).await?;
            let Some((route, assembly)) = self.decide(selection, choice, tolerance).await? else { continue };
            let (engine, out) = prepare()?;
            let Some(written) = self.assemble(&route, assembly, engine, out).await? else { continue };

            if route.is_short {
                eprintln!("Warning: {}.", self.shortfall(&route, choice));
            } else if assembly == Assembly::Whole {
                self.losses.iter().for_each(|loss| {
                    eprintln!("Warning: {}. No data is lost, because other files have the state.", loss.text)
                });
            }
            return Ok(written);
        }
    }

    /// Returns what to write; `None` if another source has turned out to be lost.
    async fn decide(
        &mut self,
        selection: Selection,
        choice: Choice,
        tolerance: Tolerance,
    ) -> Result<Option<(StateRoute, Assembly)>, StateError> {
        let readable = selection.route.as_ref().ok();
        let salvage = selection.goal.and_then(|goal| {
            let route = self.timeline.salvageable(goal, readable.map(|route| route.end))?;
            let is_short = route.end != goal;
            (choice.revision.is_none() || !is_short).then_some(StateRoute { is_short, ..route })
        });
        let can_salvage = salvage.is_some();
        if let Some(route) = salvage.filter(|_| tolerance.accepts_loss) {
            let intact_revision =
                readable.filter(|intact| intact.end.era == route.end.era).map(StateRoute::revision);
            let salvage = Salvage { intact_revision, may_be_open: tolerance.accepts_later_users };
            return Ok(Some((route, Assembly::Salvage(salvage))));
        }

        let mut refusal = match selection.route {
            Ok(route) if route.is_short && !tolerance.accepts_loss => {
                if !self.prove(&route).await? {
                    return Ok(None);
                }
                self.refusal_of_short(&route, choice, can_salvage)
            }
            Ok(route) if route.has_own_users || tolerance.accepts_later_users => {
                return Ok(Some((route, Assembly::Whole)));
            }
            Ok(route) => return Err(unknown_users(route.revision()).into()),
            Err(problem) => {
                if !self.prove_nearest(&problem).await? {
                    return Ok(None);
                }
                let cause = selection.goal.map(|_| self.first_loss());
                StateError::of(problem, &self.timeline, choice, self.storage.url(), cause)
            }
        };

        for &choice in refusal.nearest.iter().filter(|_| !tolerance.accepts_later_users) {
            if self.select(choice).await?.route.is_ok_and(|route| !route.has_own_users) {
                refusal.with_later_users.push(choice);
            }
        }
        if can_salvage {
            let rest = if refusal.nearest.is_empty() {
                "; no earlier backup of this cluster is intact;"
            } else {
                "; or"
            };
            refusal.failure.text += &format!("{rest} {SALVAGE}");
            refusal.failure.kind = FailureKind::NeedsFlag;
        }
        Err(refusal)
    }

    /// Reads the states that a refusal would advise. Returns false if that has revealed anything new about the sources.
    async fn prove_nearest(&mut self, problem: &NoState) -> Result<bool, Failure> {
        let NoState::NoRevision { below, above } = problem else { return Ok(true) };
        let findings = self.timeline.findings();
        for revision in below.iter().chain(above) {
            if let Ok(route) = self.select(Choice::of_revision(*revision)).await?.route {
                self.prove(&route).await?;
            }
        }
        Ok(self.timeline.findings() == findings)
    }

    fn refusal_of_short(&self, route: &StateRoute, choice: Choice, can_salvage: bool) -> StateError {
        let nearest = self.timeline.choice_of(route.end);
        let alike = if can_salvage { "" } else { ", as does --accept-loss" };
        let text =
            format!("{}; `{}` selects that state{alike}", self.shortfall(route, choice), nearest.flags());
        StateError::advising(Failure::of_kind(FailureKind::NeedsFlag, text), vec![nearest])
    }

    fn shortfall(&self, route: &StateRoute, choice: Choice) -> String {
        let time = route.at_s.map(|at_s| format!(" of {}", show(at_s))).unwrap_or_default();
        let missed = match self.timeline.select(choice).goal {
            Some(goal) if goal != route.end => format!("revision {}", goal.revision),
            _ => "the later changes".to_owned(),
        };
        format!(
            "{}. The readable files reach only revision {}{time}, and not {missed}",
            self.first_loss().text,
            route.revision()
        )
    }

    /// Returns `None` if a source of the route turns out to be lost.
    async fn assemble<E: Engine<View: Send + Sync> + Send + 'static, W: io::Write + Send + 'static>(
        &mut self,
        route: &StateRoute,
        assembly: Assembly,
        engine: E,
        mut out: W,
    ) -> Result<Option<(FetchedState, W)>, Failure> {
        let Some(base) = self.open(route.base).await? else { return Ok(None) };
        let OpenedBackup { folder, manifest, secrets } = &*base;
        let Some((head, ended)) = manifest.metadata(secrets) else {
            let cause =
                format!("{}/{} is damaged", self.storage.url(), self.timeline.backup(route.base).path());
            self.lose_backup(route.base, BackupLoss::Manifest, Failure::new(cause));
            return Ok(None);
        };
        if route.revision() < head.compacted {
            return Err(Failure::new(format!(
                "{} has changed since it was listed; try again",
                self.storage.url()
            )));
        }

        let attached = folder.roster(self.identities_for(&base)).await;
        let roster = choose_roster(attached, secrets.roster.clone().unwrap_or_default());
        let state = FetchedState {
            route: route.clone(),
            protection: base.protection(),
            attachments: attachments::LISTED.into_iter().filter(|kind| manifest.lists(*kind)).collect(),
            etcd_members: if secrets.origin.is_none() { roster.members.clone() } else { Vec::new() },
        };

        let provenance = Provenance { incarnation: secrets.origin, roster };
        let first_revision = head.revision.min(route.revision());
        let is_backup_itself = route.revision() == head.revision && route.files().next().is_none();
        let (piece_sender, mut pieces) = mpsc::channel::<io::Result<Vec<u8>>>(CONCURRENCY);
        let (batch_sender, mut batches) = mpsc::channel::<io::Result<ChangeBatch>>(1);
        let joined = tokio::task::spawn_blocking(move || {
            let pieces = std::iter::from_fn(|| pieces.blocking_recv());
            if let Assembly::Salvage(salvage) = assembly {
                let salvaged =
                    salvage_pieces(pieces.map(Result::ok), (&head, &ended), provenance, engine, &mut out)?;
                if !salvage.accepts(&salvaged)? {
                    return Ok(None);
                }
                report_loss(&salvaged, &ended.totals);
            } else if is_backup_itself {
                join_pieces(pieces, (&head, &ended), provenance, engine, &mut out)?;
            } else {
                let batches = std::iter::from_fn(|| batches.blocking_recv());
                join_with_changes(
                    pieces,
                    (&head, &ended),
                    first_revision,
                    batches,
                    provenance,
                    engine,
                    &mut out,
                )?;
            }
            Ok(Some(out))
        });

        let mut is_complete = self.send_pieces(route.base, &base, assembly, piece_sender).await;
        if matches!(is_complete, Ok(true)) {
            is_complete = self.send_batches(route, first_revision, &batch_sender).await;
        }
        if !matches!(is_complete, Ok(true)) {
            let _ = batch_sender.send(Err(io::ErrorKind::Interrupted.into())).await;
        }
        drop(batch_sender);

        let joined: Result<Option<W>, Failure> = result_of(joined.await);
        if !is_complete? {
            return Ok(None);
        }
        let Some(out) = joined? else {
            self.timeline.lose_backup(route.base, BackupLoss::NewPieces);
            return Ok(None);
        };
        Ok(Some((state, out)))
    }

    /// Returns false if the backup is lost. If the receiver has stopped, its result has the reason.
    async fn send_pieces(
        &mut self,
        index: usize,
        base: &OpenedBackup,
        assembly: Assembly,
        to: mpsc::Sender<io::Result<Vec<u8>>>,
    ) -> Result<bool, Failure> {
        let listing = self.listing(base).await?;
        let identities = self.identities_for(base);
        let mut progress = Progress::without_length(format!("fetching {}", self.storage.url()));
        let read = |id| base.folder.read_piece(&listing, id, &base.secrets.key, identities);
        let mut in_order = stream::iter(base.manifest.pieces.clone()).map(read).buffered(CONCURRENCY);
        let mut loss = None;

        while let Some(read) = in_order.next().await {
            match &read {
                Ok((_, bytes)) => progress.add(*bytes),
                Err(failure) => {
                    // Fail if the whole storage has become unreachable, because that does not show that a piece is
                    // lost.
                    base.folder.backups().await?;
                    match assembly {
                        Assembly::Salvage(_) => eprintln!("Warning: skipping a piece: {}", failure.text),
                        Assembly::Whole => loss = Some(failure.clone()),
                    }
                }
            }

            let piece = read.map(|(piece, _)| piece).map_err(|failure| io::Error::other(failure.text));
            if to.send(piece).await.is_err() || loss.is_some() {
                break;
            }
        }
        drop(in_order);

        let Some(cause) = loss else { return Ok(true) };
        self.lose_backup(index, BackupLoss::Piece, cause);
        Ok(false)
    }

    /// Sends the route's part of each file. Returns false if one is lost.
    async fn send_batches(
        &mut self,
        route: &StateRoute,
        mut revision: i64,
        to: &mpsc::Sender<io::Result<ChangeBatch>>,
    ) -> Result<bool, Failure> {
        let files = Vec::from_iter(route.files());
        let mut count = 0;

        let send = async |mut batch: ChangeBatch| {
            count += 1;
            if route.users_from.is_some() && count == files.len() {
                batch = batch.users_for(revision);
            } else if (batch.since..=batch.revision).contains(&revision) {
                batch.skip_through(revision);
                if route.is_cut && count == route.steps.len() {
                    batch.cut_after(route.revision());
                }
            }
            revision = batch.revision;
            let _ = to.send(Ok(batch)).await;
        };
        self.read_in_order(&files, send).await
    }

    /// Fails unless the keys that have opened a backup also open the roster, the CAs and the settings beside it. Returns k3s's
    /// tokens if the backup is encrypted.
    pub(crate) async fn check_attachments(&self, backup: &Backup) -> Result<Option<KeptTokens>, Failure> {
        let identities = self.identities.as_ref().filter(|_| backup.is_encrypted());
        let folders = [ClusterFolder::beside(&self.storage, backup)];
        let without = |what: &str, failure: Failure| {
            failure.reworded(|text| {
                format!(
                    "the data can be restored, but not {what}: {text}. Restart the member that saves the backups, which \
                     uploads them again"
                )
            })
        };

        folders[0].roster(identities).await.map_err(|failure| without("the members", failure))?;
        let Some(identities) = identities else { return Ok(None) };

        credentials::newest(&folders, identities).await.map_err(|failure| without("the CAs", failure))?;
        let settings = SavedSettings::newest(&folders, identities)
            .await
            .map_err(|failure| without("the settings", failure))?;
        Ok(Some(settings.unwrap_or_default().k3s_tokens))
    }
}

impl OpenedBackup {
    fn protection(&self) -> Protection {
        if self.secrets.is_signed() {
            Protection::Signed
        } else if self.manifest.encrypted {
            Protection::Encrypted
        } else {
            Protection::Unencrypted
        }
    }
}

/// Prefers the attached roster to the one in the manifest, because only the attachment follows later changes of the
/// membership.
fn choose_roster(attached: Result<Roster, Failure>, in_manifest: Roster) -> Roster {
    let problem = match attached {
        Ok(roster) if !roster.is_empty() || in_manifest.is_empty() => return roster,
        Ok(_) => "its file is missing".to_owned(),
        Err(failure) => failure.text,
    };

    if in_manifest.is_empty() {
        eprintln!(
            "Warning: the cluster's members are unknown, so a restore cannot ask whether they have newer \
             data: {problem}"
        );
    } else {
        eprintln!(
            "Warning: the current list of members cannot be read: {problem}. The list from the time of the backup is used \
             instead, so members that have joined since are not asked, and later restrictions of the listeners do not \
             come back."
        );
    }
    in_manifest
}

impl ClusterFolder {
    /// Reads a manifest; fails if it is missing or damaged.
    pub(super) async fn required_manifest(&self, backup: &Backup) -> Result<Arc<Manifest>, Failure> {
        let backup_url = format!("{}/{}", self.storage.url(), backup.path());
        let read = self.manifest(backup).await?;
        let read = read.ok_or_else(|| {
            Failure::new(format!("{backup_url} is missing; unless a prune has just removed it, save again"))
        })?;
        read.map_err(|error| Failure::new(format!("{backup_url} {error}; save again")))
    }

    /// Reads a piece from the first file that holds a valid copy. Returns the piece and the length of that file.
    pub(super) async fn read_piece(
        &self,
        listing: &Listing,
        id: PieceId,
        key: &IdKey,
        identities: Option<&Identities>,
    ) -> Result<(Vec<u8>, u64), Failure> {
        let mut unreadable = None;
        for file in listing.files(id, Requirement::Any(None)) {
            let unpacked = |stored: &Bytes| unpack(stored, id, key, identities).ok_or(());
            match self.read_file(file, unpacked).await {
                Ok(Some(Ok(piece))) => return Ok((piece, file.entry.bytes)),
                Ok(_) => {}
                Err(error) => unreadable = Some(error),
            }
        }
        Err(unreadable
            .map_or_else(|| self.missing_piece_error(listing, id, Requirement::Any(None)), Failure::from))
    }
}
