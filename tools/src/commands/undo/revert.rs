//! Takes back edits of objects through the API server, which validates the result and keeps the status.
//!
//! A patch is made from the object as the store has it now, and has that revision as its precondition. It counts as done only if
//! the store shows its result.
use std::collections::BTreeMap;

use bramble_core::types::KeyRange;
use bytes::Bytes;

use super::cluster_keys::ClusterKeys;
use super::kubernetes::{
    ApiObject, Conflict, Difference, KeyRoot, Kubectl, ObjectPatch, SecretValues, reverted,
};
use super::spool::SpooledValue;
use super::unshipped::ClusterPosition;
use super::write::{KeyStep, SkipReason, WantedVersion, WriteReport};
use crate::cli::report::Failure;
use crate::client::session::Session;

/// How often a controller may write an object between the read and the patch.
const ATTEMPTS: usize = 10;
/// The number of objects with which a kubectl is tried. The API server may be unable to show one of them.
const PROBES_MAX: usize = 3;

/// The versions around one edit, or around several in a row.
pub(super) struct EditSpan {
    pub(super) before: SpooledValue,
    pub(super) after: SpooledValue,
}

pub(super) struct WantedEdit {
    /// Oldest first, and never empty.
    pub(super) spans: Vec<EditSpan>,
    /// What `--overwrite` writes.
    pub(super) whole: WantedVersion,
}

/// What an object needs now.
enum EditStep {
    Patch(PlannedPatch),
    Same,
    /// The object stays as it is, for this reason.
    Keep(String),
    Skip(SkipReason),
}

struct PlannedPatch {
    patch: ObjectPatch,
    revision: i64,
    differences: Vec<Difference>,
    is_confidential: bool,
}

/// An object in the store.
struct CurrentObject {
    object: ApiObject,
    revision: i64,
}

pub(super) struct Reverts<'a> {
    pub(super) session: &'a Session,
    pub(super) root: &'a KeyRoot,
    pub(super) edits: BTreeMap<Bytes, WantedEdit>,
    pub(super) values: SecretValues,
}

impl Reverts<'_> {
    /// Gives up patching the edits that are not taken back yet, and returns the whole versions that `--overwrite`
    /// writes instead.
    pub(super) async fn take_for_overwrite(&mut self) -> Result<BTreeMap<Bytes, WantedVersion>, Failure> {
        let mut versions = BTreeMap::new();
        for (key, edit) in std::mem::take(&mut self.edits) {
            if matches!(self.step_of(&key, &edit).await?, EditStep::Same) {
                self.edits.insert(key, edit);
            } else {
                versions.insert(key, edit.whole);
            }
        }
        Ok(versions)
    }

    /// Adds what each object needs to a report. Returns a kubectl if there are patches, and one can send them.
    pub(super) async fn compare(&self, report: &mut WriteReport) -> Result<Option<Kubectl>, Failure> {
        let mut patches: Vec<(&Bytes, PlannedPatch)> = Vec::new();
        for (key, edit) in &self.edits {
            let step = self.step_of(key, edit).await?;
            record(key, &step, report);
            if let EditStep::Patch(planned) = step {
                patches.push((key, planned));
            }
        }

        let store_revision =
            async || ClusterPosition::of(self.session).await.map_or(0, |position| position.revision);
        let mut reason = String::new();
        for (_, planned) in patches.iter().take(PROBES_MAX) {
            match Kubectl::find(&planned.patch, store_revision).await {
                Ok(kubectl) => return Ok(Some(kubectl)),
                Err(why) => reason = why,
            }
        }

        for (key, planned) in patches {
            report.steps.insert(key.clone(), KeyStep::Skip(SkipReason::NoKubectl(reason.clone())));
            report.commands.insert(key.clone(), planned.command());
        }
        Ok(None)
    }

    /// Sends the patches that the report announces.
    pub(super) async fn carry_out(&self, kubectl: Kubectl, report: &mut WriteReport) -> Result<(), Failure> {
        for (key, edit) in &self.edits {
            if report.steps.get(key) == Some(&KeyStep::Patch) {
                self.patch(kubectl, key, edit, report).await?;
            }
        }
        Ok(())
    }

    async fn patch(
        &self,
        kubectl: Kubectl,
        key: &Bytes,
        edit: &WantedEdit,
        report: &mut WriteReport,
    ) -> Result<(), Failure> {
        let mut step = self.step_of(key, edit).await?;
        for _ in 0..ATTEMPTS {
            let EditStep::Patch(planned) = step else {
                record(key, &step, report);
                return Ok(());
            };
            let answer = kubectl.apply(&planned.patch).await;
            step = self.step_of(key, edit).await?;

            let remaining = if let EditStep::Patch(again) = &step { Some(again.revision) } else { None };
            let reason = match (answer, remaining) {
                (Ok(revision), _) => {
                    report.written.extend((revision > planned.revision).then(|| (key.clone(), revision)));
                    if matches!(step, EditStep::Same) {
                        return Ok(());
                    }
                    SkipReason::NotKept
                }
                (Err(_), Some(now)) if now == planned.revision && planned.is_confidential => {
                    SkipReason::Refused(
                        "its message is hidden, because it may contain the Secret's values; add --values \
                         to see it"
                            .to_owned(),
                    )
                }
                (Err(message), Some(now)) if now == planned.revision => SkipReason::Refused(message),
                // The object has changed meanwhile.
                (Err(_), _) => continue,
            };
            record(key, &EditStep::Skip(reason), report);
            return Ok(());
        }

        report.changed_meanwhile.insert(key.clone());
        Ok(())
    }

    async fn current(&self, key: &[u8]) -> Result<Option<CurrentObject>, Failure> {
        let Some(kv) = ClusterKeys::of(self.session, &KeyRange::of_key(key)).next().await? else {
            return Ok(None);
        };
        Ok(ApiObject::of(&kv.value).map(|object| CurrentObject { object, revision: kv.mod_revision }))
    }

    async fn step_of(&self, key: &[u8], edit: &WantedEdit) -> Result<EditStep, Failure> {
        let keep = |reason: &str| Ok(EditStep::Keep(reason.to_owned()));
        let Some(current) = self.current(key).await? else {
            return keep("it is deleted, or cannot be read any more");
        };
        let now = &current.object;

        let mut versions: Vec<ApiObject> = Vec::new();
        for value in edit.spans.iter().flat_map(|span| [&span.before, &span.after]) {
            match ApiObject::of(&value.read()?) {
                Some(version) if version.uid() != now.uid() => {
                    return keep("it was deleted, and another object has its name now");
                }
                Some(version) if version.api_version() == now.api_version() => versions.push(version),
                _ => return keep("it is stored in another API version or format now"),
            }
        }

        Ok(match without_edits(&versions, now) {
            Ok(wanted) if wanted.json == now.json => EditStep::Same,
            Ok(_) if now.is_terminating() => return keep("it is being deleted"),
            Ok(wanted) => self
                .plan(key, &current, &wanted)
                .map_or(EditStep::Skip(SkipReason::UnknownField), EditStep::Patch),
            Err(Conflict(path)) => EditStep::Keep(format!("{path} was changed again")),
        })
    }

    fn plan(&self, key: &[u8], current: &CurrentObject, wanted: &ApiObject) -> Option<PlannedPatch> {
        let CurrentObject { object, revision } = current;
        Some(PlannedPatch {
            patch: ObjectPatch::between(self.root.name_of(key)?, *revision, object, wanted)?,
            revision: *revision,
            differences: object.edits_until(wanted, self.values),
            is_confidential: object.is_confidential(self.values),
        })
    }

    /// Adds to a report how an object differs from a version that is written as a whole. If the object cannot be replaced, because
    /// others depend on it, adds the command that gives it the content of that version.
    pub(super) async fn explain_replacement(
        &self,
        key: &Bytes,
        value: &SpooledValue,
        report: &mut WriteReport,
    ) -> Result<(), Failure> {
        let is_in_use = match report.steps.get(key) {
            Some(KeyStep::Overwrite) if self.root.name_of(key).is_some() => false,
            Some(KeyStep::Skip(SkipReason::InUse)) => true,
            _ => return Ok(()),
        };
        let (Some(current), Some(saved)) = (self.current(key).await?, ApiObject::of(&value.read()?)) else {
            return Ok(());
        };
        report.differences.insert(key.clone(), current.object.edits_until(&saved, self.values));

        if is_in_use
            && let Ok(wanted) = without_edits(&[saved, current.object.clone()], &current.object)
            && let Some(planned) = self.plan(key, &current, &wanted)
        {
            report.commands.insert(key.clone(), planned.command());
        }
        Ok(())
    }
}

/// `versions` has the one before and the one after each edit.
fn without_edits(versions: &[ApiObject], now: &ApiObject) -> Result<ApiObject, Conflict> {
    let last = versions[versions.len() - 1].editable();
    let mut original = last.clone();
    for [before, after] in versions.as_chunks().0.iter().rev() {
        original = reverted(&before.editable(), &after.editable(), &original)?;
    }
    Ok(ApiObject { json: reverted(&original, &last, &now.json)? })
}

impl PlannedPatch {
    fn command(&self) -> String {
        if self.is_confidential {
            "# The command for this object contains the Secret's values. To print it, add --values."
                .to_owned()
        } else {
            self.patch.command()
        }
    }
}

fn record(key: &Bytes, step: &EditStep, report: &mut WriteReport) {
    let step = match step {
        EditStep::Patch(planned) => {
            report.differences.insert(key.clone(), planned.differences.clone());
            KeyStep::Patch
        }
        EditStep::Same => KeyStep::Same,
        EditStep::Keep(reason) => {
            report.conflicts.insert(key.clone(), reason.clone());
            KeyStep::Keep
        }
        EditStep::Skip(reason) => KeyStep::Skip(reason.clone()),
    };
    report.steps.insert(key.clone(), step);
}
