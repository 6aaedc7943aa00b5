//! Chooses the state that a live restore takes its keys from. The newest backup includes the owner's mistake too. So a
//! namespace or a key that is missing from it is taken from the state before its deletion began.
use std::time::Duration;

use bramble_core::snapshot::image::ChangeBatch;
use tokio::time::{Instant, sleep};

use super::deletion::{Presence, Subject, is_restorable, warn_of_mass_deletions};
use super::unshipped::{self, ClusterPosition};
use super::versions::Version;
use crate::cli::report::{Failure, FailureKind};
use crate::client::Connection;
use crate::client::backup_stream::{BackupStream, refused};
use crate::client::printed::bramblectl_with;
use crate::client::session::Session;
use crate::commands::inspect::image_file::OnDisk;
use crate::context::Context;
use crate::repository::{BackupSeries, ChainEnd, ImageOrigin, LocalImage};

/// How long to wait for the next file of changes. With the settings of `backup setup`, a member ships one every minute,
/// and the remaining time is for the upload.
const SHIPPING_PATIENCE: Duration = Duration::from_secs(90);
const SHIPPING_CHECK_PAUSE: Duration = Duration::from_secs(2);

/// What the command selects.
pub(crate) enum Wanted<'a> {
    Namespace {
        name: &'a str,
        prefix: &'a str,
    },
    Key(&'a str),
    /// A prefix, or a key at a revision of the backup's history.
    AsSaved,
}

/// Waits until the changes up to the time of `origin` are saved. The member's own history has no times, so it cannot
/// replace the saved changes. Without the wait, the newest saved state would bring back values that had been changed
/// before that time.
pub(crate) async fn wait_for_shipping(
    origin: &ImageOrigin,
    connection: &Connection,
    context: Context,
) -> Result<(), Failure> {
    let Some(end) = ChainEnd::before_time_of(origin, context).await? else { return Ok(()) };
    let session = Session::open(connection, &connection.endpoints).await?;
    let position = ClusterPosition::of(&session).await;
    let position =
        position.map_err(|error| Failure::new(format!("cannot read the cluster's revision: {error}")))?;

    let saved = end.revision();
    if !position.owns(&end.directory()) || position.revision <= saved {
        return Ok(());
    }

    eprintln!(
        "Waiting up to {} s until the changes after revision {saved} are saved, because their times are \
         unknown until then. To restore without waiting, use --revision in place of --at",
        SHIPPING_PATIENCE.as_secs()
    );
    let deadline = Instant::now() + SHIPPING_PATIENCE;
    while Instant::now() < deadline {
        sleep(SHIPPING_CHECK_PAUSE).await;
        if end.has_reached(position.revision).await? {
            return Ok(());
        }
    }

    let place = origin.place_arguments();
    Err(Failure::new(format!(
        "the changes after revision {saved} are not saved with their times, so the state at that time is unknown; \
         nothing was restored. Use --revision in place of --at. To list the revisions:\n  {} changes {place}",
        bramblectl_with(connection, context)
    )))
}

/// Returns the keys of the state that `origin` selects. A revision that is in no backup may still be in the member's history.
pub(crate) async fn read(
    origin: &ImageOrigin,
    connection: &Connection,
    context: Context,
) -> Result<LocalImage, Failure> {
    let refusal = match origin.for_keys().local(&std::env::temp_dir(), context).await {
        Err(failure) if failure.kind == FailureKind::NoSuchRevision => failure,
        saved => return saved,
    };
    let revision = origin.choice().revision.expect("only a revision is refused in this way");

    let session = Session::open(connection, &connection.endpoints).await?;
    let directory = origin.newest_directory(context).await?;
    let is_reached = |position: ClusterPosition| position.owns(&directory) && position.revision >= revision;
    if !ClusterPosition::of(&session).await.is_ok_and(is_reached) {
        return Err(refusal);
    }

    let of_member = async {
        let stream = BackupStream::image_or_snapshot(&session).await;
        let stream = stream.map_err(|status| refused(session.endpoint(), &status))?;
        let local = LocalImage::download(&session, stream).await?.converted(0).await?;
        local.at_revision(revision, true).await.map_err(|error| error.failure)
    };
    of_member.await.map_err(|failure| {
        let why = if failure.kind == FailureKind::NoSuchRevision {
            "has compacted it"
        } else {
            &format!("cannot send it: {}", failure.text)
        };
        refusal.reworded(|text| format!("revision {revision} is in no backup, and the member {why}.\n{text}"))
    })
}

/// `local` is the state that `origin` selects.
pub(crate) async fn choose(
    origin: &ImageOrigin,
    mut local: LocalImage,
    wanted: Wanted<'_>,
    session: &Session,
    context: Context,
) -> Result<LocalImage, Failure> {
    // With --at or --revision, a key is restored as it was then. A namespace still goes back to before its deletion,
    // because half of one is of no use.
    let subject = match wanted {
        Wanted::Namespace { name, prefix } => Subject::namespace(&local.open()?, &local.source, name, prefix),
        Wanted::Key(key) if !origin.has_moment() => Subject::key(key),
        Wanted::Key(_) => return Ok(local),
        Wanted::AsSaved => {
            warn_of_mass_deletions(origin, &local).await?;
            return Ok(local);
        }
    };
    if !origin.has_moment() && local.has_changes {
        local = with_unshipped_deletion(local, &subject, session).await?;
    }

    let mut presence = subject.presence(&local.open()?, &local.source)?;
    if matches!(presence, Presence::Exists) {
        warn_of_mass_deletions(origin, &local).await?;
    }
    if matches!(presence, Presence::Unknown)
        && !origin.has_moment()
        && let Some(older) = find_in_older_backups(origin, &subject, context).await?
    {
        eprintln!("Note: the newest backup lacks {}, so an earlier one is used", subject.describe());
        local = older.local(&std::env::temp_dir(), context).await?;
        presence = subject.presence(&local.open()?, &local.source)?;
    }

    let Presence::WholeAt(revision) = presence else { return Ok(local) };
    eprintln!(
        "Note: {} is restored as it was before its deletion, at revision {revision}",
        subject.describe()
    );
    local.rebuilt(revision, None).await
}

/// Adds the changes that are not shipped yet, if the subject's deletion is among them. Other unshipped changes are left
/// out, because they would only undo the restore.
async fn with_unshipped_deletion(
    local: LocalImage,
    subject: &Subject,
    session: &Session,
) -> Result<LocalImage, Failure> {
    let image = local.open()?;
    let saved = image.head().revision;
    let Some(current) = revision_of_same_cluster(&image, session).await.filter(|current| *current > saved)
    else {
        return Ok(local);
    };

    match unshipped::read(session, saved, current).await {
        Ok(batch) if ends_with_deletion(&batch, subject) => local.rebuilt(saved, Some(batch)).await,
        Ok(_) => Ok(local),
        Err(error) => {
            eprintln!("Note: the changes after revision {saved} are not saved yet, and {error}");
            Ok(local)
        }
    }
}

fn ends_with_deletion(batch: &ChangeBatch, subject: &Subject) -> bool {
    let of_subject = |item| Version::of(item, |key| key == subject.key.as_bytes());
    batch.records.iter().rev().cloned().find_map(of_subject).is_some_and(|last| !is_restorable(&last))
}

async fn revision_of_same_cluster(image: &OnDisk, session: &Session) -> Option<i64> {
    let position = ClusterPosition::of(session).await.ok()?;
    (position.cluster == image.ended().label.cluster).then_some(position.revision)
}

/// Selects the newest state before the newest backup that has the subject, at least in its history.
async fn find_in_older_backups(
    origin: &ImageOrigin,
    subject: &Subject,
    context: Context,
) -> Result<Option<ImageOrigin>, Failure> {
    let Some(mut series) = BackupSeries::of(origin, context).await? else { return Ok(None) };
    let select = |item| Version::of(item, |key| key == subject.key.as_bytes());

    for segment in (0..series.count() - 1).rev() {
        let versions = match series.search(segment, select, context).await {
            Ok(versions) => versions,
            Err(failure) if series.can_skip(segment).await => {
                eprintln!(
                    "Warning: skipping the backup of {}, which may have the key or namespace: {}",
                    series.backup(segment).made_at(),
                    failure.text
                );
                continue;
            }
            Err(failure) => return Err(failure),
        };

        if let Some(last) = versions.iter().rposition(is_restorable) {
            let revision = match versions.get(last + 1) {
                Some(deletion) => deletion.kv.mod_revision,
                None => series.reached(segment),
            };
            return Ok(Some(series.origin_at(segment, revision)));
        }
    }
    Ok(None)
}
