//! `snapshot restore --live`: selects keys of an image, by prefix, namespace or name, for a live write.
use std::collections::HashSet;
use std::path::Path;

use bramble_core::codec::decode_key_value;
use bramble_core::shell;
use bramble_core::snapshot::image::{ImageError, Item};
use bramble_core::types::{KeyRange, KeyValue};
use bytes::Bytes;

use super::cluster_keys::{ClusterKeys, get};
use super::kubernetes::{KeyRoot, NAMESPACES, NamespaceKeys, ROOT_MARKER, related_objects, root_of, uid_of};
use super::live_report::{LiveReport, RestoredNamespace};
use super::spool::Spool;
use super::versions::value_at;
use super::write::{EncryptionKeys, KeyStep, LiveWrite, Replaceable, SkipReason, WantedVersion, WriteReport};
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::session::Session;
use crate::commands::inspect::image_file::{OnDisk, of_file};

/// What to do with keys whose values differ between the cluster and the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnConflict {
    /// Refuse to restore anything.
    Refuse,
    /// Keep the cluster's values.
    Keep,
    /// Write the image's values.
    Overwrite,
}

/// Arguments of the restore.
pub(crate) struct LiveRestore<'a> {
    pub(crate) image: &'a OnDisk,
    pub(crate) path: &'a Path,
    pub(crate) session: &'a Session,
    /// How a command for this cluster begins.
    pub(crate) program: String,
    pub(crate) prefix: String,
    pub(crate) on_conflict: OnConflict,
    pub(crate) dry_run: bool,
    /// Whether the owner vouches for the keys of encrypted values.
    pub(crate) is_forced: bool,
    /// How to reach an earlier state. Set if the image is the newest of several states.
    pub(crate) earlier_advice: Option<String>,
}

impl LiveRestore<'_> {
    pub(crate) async fn restore_prefix(&self) -> CommandResult {
        let spool = Spool::new()?;
        let range = KeyRange::of_prefix(&self.prefix);
        let mut write = self.begin(&spool, self.root_of_prefix()?).await?;
        let mut report = self.compare(&mut write, &spool, [range.clone()].iter()).await?;

        report.extra = self.count_extra(&range, &report.keys, |_| true).await?;
        report.check_conflicts()?;
        self.finish(write, report).await
    }

    pub(crate) async fn restore_namespace(&self, name: &str) -> CommandResult {
        let spool = Spool::new()?;
        let keys = NamespaceKeys::find(&[(self.image, self.path)], name, &self.prefix)?;
        let root = KeyRoot(Some(keys.root.clone()));
        let key = Bytes::from(root.key(NAMESPACES, name));
        let mut write = self.begin(&spool, root).await?;
        let mut report = self.compare(&mut write, &spool, keys.ranges.values()).await?;
        self.check_namespace(name, report.keys.steps.get(&key), &report.keys)?;

        let saved = write.saved(&key);
        let uid = saved.and_then(|saved| saved.uid.as_ref());
        let is_recreated = write.current(&key).zip(saved).is_some_and(|(now, saved)| now.replaces(saved));
        let related =
            related_objects(self.image, self.path, self.session, &keys, uid, &write.owners()).await?;
        report.namespace = Some(RestoredNamespace { name: name.to_owned(), is_recreated, related });
        report.extra =
            self.count_extra(&KeyRange::of_prefix(&keys.root), &report.keys, |key| keys.selects(key)).await?;

        if let Err(refusal) = report.check_conflicts() {
            let cause = if is_recreated { "was recreated after the backup" } else { "exists in the cluster" };
            return Err(refusal.reworded(|text| format!("namespace {name} {cause}, and {text}")));
        }
        self.finish(write, report).await
    }

    /// Restores a key as it was at revision `rev`, or else as the image has it. Succeeds only if the cluster has the key
    /// afterwards.
    pub(crate) async fn restore_key(&self, key: &str, rev: Option<i64>) -> CommandResult {
        let Some(kv) = value_at(self.image, self.path, key.as_bytes(), rev)? else {
            let at = rev.map(|rev| format!(" at revision {rev}")).unwrap_or_default();
            return Err(Failure::new(format!(
                "the backup has no key {key}{at}; nothing was restored. `bramblectl history BACKUP KEY` finds the key in \
                 earlier revisions and backups"
            )));
        };

        let spool = Spool::new()?;
        let root = KeyRoot(root_of(self.image, self.path, key)?.map(str::to_owned));
        let mut write = self.begin(&spool, root.clone()).await?;
        add(&mut write, &spool, &kv)?;
        let report = LiveReport::new(self, write.compare(self.on_conflict == OnConflict::Overwrite).await?);

        let step = &report.keys.steps[&kv.key];
        if let KeyStep::Skip(reason) = step {
            let name = root.describe(&kv.key);
            return Err(Failure::new(format!(
                "{name} cannot be restored: {}",
                reason.explain(&self.program)
            )));
        }
        if report.keys.missing().len() == 1 && root.name_of(&kv.key).is_some_and(|name| name.is_container()) {
            let flag = shell::command("--exact-key={}", &[&key]);
            eprintln!(
                "Note: this restores only the namespace or CRD itself, and not the objects that were \
                 deleted with it. To get those:\n  \
                 {} undo {flag}",
                self.program
            );
        }
        report.check_conflicts()?;
        self.finish(write, report).await
    }

    /// Returns the root of the Kubernetes cluster that the prefix is in, or that it includes.
    fn root_of_prefix(&self) -> Result<KeyRoot, Failure> {
        if let Some(root) = root_of(self.image, self.path, &self.prefix)? {
            return Ok(KeyRoot(Some(root.to_owned())));
        }

        let roots = KeyRoot::all_in(self.image, &self.prefix).map_err(of_file(self.path))?;
        Ok(KeyRoot::preferred(roots.iter().map(String::as_str)))
    }

    async fn begin<'b>(&'b self, spool: &'b Spool, root: KeyRoot) -> Result<LiveWrite<'b>, Failure> {
        let mut definitions: HashSet<String> = HashSet::new();
        if root.0.is_none() {
            return Ok(LiveWrite::new(self.session, spool, root, definitions, EncryptionKeys::Vouched));
        }

        // CRDs that are deleted in the image count too.
        let walked = self.image.walk(|item| {
            if let Item::Record { record, .. } = item
                && let Some(kv) = decode_key_value(&record)
                && let Some(name) = root.name_of(&kv.key).filter(|name| name.is_definition())
            {
                definitions.insert(name.name.to_owned());
            }
            Ok::<(), ImageError>(())
        });
        walked.map_err(of_file(self.path))?;

        let encryption_keys = self.encryption_keys(&root).await?;
        Ok(LiveWrite::new(self.session, spool, root, definitions, encryption_keys))
    }

    async fn encryption_keys(&self, root: &KeyRoot) -> Result<EncryptionKeys, Failure> {
        if self.is_forced {
            return Ok(EncryptionKeys::Vouched);
        }

        // An encrypted Namespace shows no UID. Its whole value is compared instead, because it hardly ever changes.
        let identity = |value: Bytes| uid_of(&value).map_or(value, Bytes::from);
        let system = format!("{}{ROOT_MARKER}", root.prefix());
        let saved = value_at(self.image, self.path, system.as_bytes(), None)?.map(|kv| identity(kv.value));
        let is_same = saved == get(self.session, system).await?.map(identity);
        Ok(if is_same { EncryptionKeys::OfThisCluster } else { EncryptionKeys::OfOtherCluster })
    }

    /// Selects the keys in these ranges, except events, and compares them with the cluster.
    async fn compare(
        &self,
        write: &mut LiveWrite<'_>,
        spool: &Spool,
        ranges: impl Iterator<Item = &KeyRange>,
    ) -> Result<LiveReport, Failure> {
        let mut events = 0;
        for range in ranges {
            let mut saved = self.image.live_keys(range.clone());
            while let Some(kv) = saved.next_kv().map_err(of_file(self.path))? {
                if write.root().name_of(&kv.key).is_some_and(|name| name.is_event()) {
                    events += 1;
                } else {
                    add(write, spool, &kv)?;
                }
            }
        }

        let mut report =
            LiveReport::new(self, write.compare(self.on_conflict == OnConflict::Overwrite).await?);
        report.events = events;
        if report.keys.steps.is_empty() && events == 0 {
            return Err(self.nothing_selected());
        }
        Ok(report)
    }

    fn nothing_selected(&self) -> Failure {
        let advice = self.earlier_advice.as_ref().map(|advice| format!(".\n{advice}")).unwrap_or_default();
        Failure::new(format!(
            "--prefix {:?} selects no key of the backup; nothing was restored. `bramblectl keys BACKUP` lists its keys, and \
             `bramblectl history BACKUP KEY` finds a key in older backups{advice}",
            self.prefix
        ))
    }

    /// Counts the selected keys that only the cluster has.
    async fn count_extra(
        &self,
        range: &KeyRange,
        saved: &WriteReport,
        is_selected: impl Fn(&[u8]) -> bool,
    ) -> Result<u64, Failure> {
        let mut extra = 0;
        let mut keys = ClusterKeys::of(self.session, range).keys_only();
        while let Some(kv) = keys.next().await? {
            let is_event = saved.root.name_of(&kv.key).is_some_and(|name| name.is_event());
            extra += u64::from(is_selected(&kv.key) && !is_event && !saved.steps.contains_key(&kv.key));
        }
        Ok(extra)
    }

    /// Refuses to restore a part of a namespace that will not be active. `step` is that of the Namespace itself.
    fn check_namespace(&self, name: &str, step: Option<&KeyStep>, keys: &WriteReport) -> Result<(), Failure> {
        let create = shell::command("kubectl create namespace {}", &[&name]);
        let skipped = keys.skipped();
        let is_inactive = |reason: &&&SkipReason| {
            matches!(reason, SkipReason::NamespaceMissing(_) | SkipReason::NamespaceTerminating(_))
        };

        let why = match (skipped.keys().find(is_inactive), step) {
            (None, _) => return Ok(()),
            (Some(SkipReason::NamespaceMissing(_)), Some(KeyStep::Skip(SkipReason::Terminating))) => format!(
                "namespace {name} was already terminating in this backup, so objects may be missing; use an older backup, \
                 or run `{create}` and restore what is left with --only-missing"
            ),
            (Some(SkipReason::NamespaceMissing(_)), Some(KeyStep::Skip(reason))) => {
                format!("namespace {name} cannot be restored: {}", reason.explain(&self.program))
            }
            (Some(SkipReason::NamespaceMissing(_)), None) => format!(
                "namespace {name} is neither in the cluster nor among the selected keys; leave out --prefix, or run \
                 `{create}` first"
            ),
            (Some(reason), _) => reason.explain(&self.program),
        };
        Err(Failure::new(format!("{why}; nothing was restored")))
    }

    async fn finish(&self, mut write: LiveWrite<'_>, mut report: LiveReport) -> CommandResult {
        if !self.dry_run {
            write.carry_out(&mut report.keys).await?;
        }
        done(report)
    }
}

fn add(write: &mut LiveWrite<'_>, spool: &Spool, kv: &KeyValue) -> Result<(), Failure> {
    let value = spool.keep(&kv.value)?;
    write.add(
        &kv.key,
        WantedVersion {
            value,
            lease: kv.lease,
            replaceable: Replaceable::Absence,
            last_generation: 0,
            undoes_deletion: false,
            later_status: None,
        },
    )
}
