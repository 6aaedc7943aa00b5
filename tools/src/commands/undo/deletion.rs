//! Finds deletions in the history of an image.
use std::collections::HashSet;
use std::path::Path;
use std::time::SystemTime;

use bramble_core::codec::decode_key_value;
use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::{Image, ImageError, Item, open_image_as};
use bramble_core::types::KeyRange;
use bytes::Bytes;

use super::actions::actions;
use super::journal::{Journal, KeyWrite, RoutineChanges};
use super::kubernetes::{KeyRoot, NAMESPACES, NamespaceKeys, is_being_deleted};
use super::versions::Version;
use crate::cli::interruption::cancellable;
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;
use crate::commands::inspect::image_file::{OnDisk, of_file};
use crate::repository::{ImageOrigin, LocalImage};

/// What a live restore is to bring back.
pub(super) struct Subject {
    /// The key, or that of the Namespace.
    pub(super) key: String,
    /// Set for a namespace with its objects.
    namespace: Option<String>,
}

/// What an image knows about a subject.
pub(super) enum Presence {
    Exists,
    /// The subject is gone or terminating, and was intact at this revision of the image's history.
    WholeAt(i64),
    Unknown,
}

impl Subject {
    pub(super) fn key(key: &str) -> Subject {
        Subject { key: key.to_owned(), namespace: None }
    }

    pub(super) fn namespace(image: &OnDisk, path: &Path, name: &str, prefix: &str) -> Subject {
        // The restore itself reports why there is no root.
        let root =
            KeyRoot(NamespaceKeys::find(&[(image, path)], "kube-system", prefix).ok().map(|keys| keys.root));
        Subject { key: root.key(NAMESPACES, name), namespace: Some(name.to_owned()) }
    }

    pub(super) fn describe(&self) -> String {
        self.namespace.as_ref().map_or_else(|| self.key.clone(), |name| format!("namespace {name}"))
    }

    pub(super) fn presence(&self, image: &OnDisk, path: &Path) -> Result<Presence, Failure> {
        let newest = image.live_keys(KeyRange::of_key(&self.key)).next_kv().map_err(of_file(path))?;
        if newest.is_some_and(|kv| !is_being_deleted(&kv.value)) {
            return Ok(Presence::Exists);
        }

        let root =
            self.namespace.as_ref().and_then(|_| KeyRoot::of_namespace(&self.key)).map(|(root, _)| root);
        let journal = deletions_in(image, path, Some(&self.key), root)?;
        let Some(index) = journal.changes.iter().rposition(|change| {
            change.key == self.key
                && change.deletes()
                && change.before.is_some()
                && !change.follows_termination()
        }) else {
            return Ok(Presence::Unknown);
        };

        let mut first = &journal.changes[index];
        if self.namespace.is_some() {
            let all = actions(&journal, seconds(SystemTime::now()));
            first = all
                .iter()
                .find(|action| action.all().any(|other| other == index))
                .map_or(first, |action| action.first(&journal));
        }
        Ok(Presence::WholeAt(first.revision - 1))
    }
}

/// Kubernetes would finish deleting an object that was terminating.
pub(super) fn is_restorable(version: &Version) -> bool {
    !version.tombstone && !is_being_deleted(&version.kv.value)
}

/// Warns the owner who restores the newest state that this state may include a mass deletion. The image's history has
/// the changes since its backup.
pub(crate) async fn warn_of_mass_deletions(origin: &ImageOrigin, local: &LocalImage) -> Result<(), Failure> {
    if origin.has_moment() || !local.has_changes {
        return Ok(());
    }

    let path = local.path().to_owned();
    let source = local.source.clone();
    let read = cancellable(move |reading| {
        deletions_in(&open_image_as(&path, |file| reading.of(file))?, &source, None, None)
    });
    let journal = read.await?;

    for action in actions(&journal, seconds(SystemTime::now()))
        .iter()
        .filter(|action| action.is_mass_deletion(&journal))
    {
        eprintln!(
            "Warning: shortly before the end of this backup, somebody {}. If that was a mistake, repeat this command with \
             --revision {}; `bramblectl changes` shows what happened.",
            action.effects(&journal).describe(&journal.root),
            action.first(&journal).revision - 1
        );
    }
    Ok(())
}

/// Returns the changes of the keys that were deleted, of `subject`, and of the Leases, which date them.
fn deletions_in(
    image: &Image<impl Source>,
    path: &Path,
    subject: Option<&str>,
    root: Option<KeyRoot>,
) -> Result<Journal, Failure> {
    let mut wanted: HashSet<Bytes> =
        subject.map(|key| Bytes::copy_from_slice(key.as_bytes())).into_iter().collect();
    let walked = image.walk(|item| {
        let is_of_note = |key: &str| key.contains("/leases/") || KeyRoot::of_namespace(key).is_some();
        if let Item::Record { tombstone, record, .. } = item
            && let Some(kv) = decode_key_value(&record)
            && (tombstone || std::str::from_utf8(&kv.key).is_ok_and(is_of_note))
        {
            wanted.insert(Bytes::copy_from_slice(&kv.key));
        }
        Ok::<(), ImageError>(())
    });
    walked.map_err(of_file(path))?;

    let mut writes = Vec::new();
    let walked = image.walk(|item| {
        writes
            .extend(Version::of(item, |key| wanted.contains(key)).map(|version| KeyWrite::of(version, None)));
        Ok::<(), ImageError>(())
    });
    walked.map_err(of_file(path))?;

    let writes: Vec<KeyWrite> = writes.into_iter().collect::<Result<_, _>>()?;
    let mut journal = Journal::new(root.unwrap_or_default(), RoutineChanges::Dropped);
    journal.start_from(0, writes, image.head().compacted, None);
    Ok(journal)
}
