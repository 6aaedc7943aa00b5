//! Finds the changes that the arguments name.
use super::{RECENT_S, UndoRun};
use crate::cli::confirm::has_terminal;
use crate::cli::point_in_time::{seconds, show};
use crate::cli::report::Failure;
use crate::commands::undo::choice::EditChoice;
use crate::commands::undo::journal::Journal;
use crate::commands::undo::kubernetes::SecretValues;
use crate::commands::undo::past::Past;
use crate::commands::undo::selection::{ChangeSet, SelectedChanges, Selector};
use crate::commands::undo::target::{NamedKey, UndoTarget, find_key};

impl UndoRun<'_> {
    pub(super) async fn select(
        &self,
        past: &Past<'_>,
        selector: &Selector<'_>,
        target: Option<&UndoTarget>,
    ) -> Result<Option<SelectedChanges>, Failure> {
        let journal = &past.journal;
        let key = match target {
            Some(UndoTarget::Name(name)) => {
                let keys = journal.changes.iter().map(|change| NamedKey {
                    key: &change.key,
                    kind: change.facts().and_then(|facts| facts.kind.as_deref()),
                });
                find_key(&journal.root, keys, name, self.arguments.namespace.as_deref())?
            }
            Some(UndoTarget::Key(key)) => Some(key.clone()),
            Some(UndoTarget::Actions(_)) | None => None,
        };

        let mut indexes = ChangeSet::new();
        match (target, key, self.start_of_undo(past)?) {
            (Some(UndoTarget::Actions(ids)), ..) => {
                for id in ids {
                    indexes.extend(selector.named_by(id)?);
                }
                indexes.retain(|index| self.arguments.is_in_namespace(journal, &journal.changes[*index].key));
            }
            (None, _, Some(at_s)) => {
                indexes = selector.since(at_s, |key| self.arguments.is_in_namespace(journal, key))?
            }
            (_, Some(key), Some(at_s)) => {
                let container = journal.root.name_of(&key).and_then(|name| name.as_container());
                let is_inside = |other: &[u8]| {
                    let name = journal.root.name_of(other);
                    name.is_some_and(|name| name.containers().any(|outer| Some(outer) == container))
                };
                indexes = selector.since(at_s, |other| other == key || is_inside(other))?;
            }
            (_, Some(key), None) => {
                return Ok(self
                    .choose(journal, selector, &key)
                    .await?
                    .map(|index| selector.one_change(index)));
            }
            (_, None, _) => {}
        }
        Ok((!indexes.is_empty()).then(|| selector.without_upgrades(indexes)))
    }

    /// Returns the second of `--at`, if all changes in it and after it are known.
    fn start_of_undo(&self, past: &Past) -> Result<Option<u64>, Failure> {
        match self.arguments.at.map(seconds) {
            Some(at_s) if at_s <= past.complete_since_s() => Err(Failure::new(format!(
                "the history begins at about {}, so the state before {} is unknown; nothing was written. {}",
                show(past.complete_since_s()),
                show(at_s),
                past.notes.join(" ")
            ))),
            at_s => {
                // A time of day may mean yesterday.
                at_s.inspect(|at_s| eprintln!("Going back to {}", show(*at_s)));
                Ok(at_s)
            }
        }
    }

    /// Returns the change that the owner means by the name of a key.
    async fn choose(
        &self,
        journal: &Journal,
        selector: &Selector<'_>,
        key: &[u8],
    ) -> Result<Option<usize>, Failure> {
        let mut candidates = selector.candidates(key);
        let since_s = self.arguments.since.map_or(self.now_s.saturating_sub(RECENT_S), seconds);
        let is_recent = |index: &usize| journal.changes[*index].time.may_be_from(since_s);
        if candidates.iter().any(is_recent) {
            candidates.retain(is_recent);
        }

        match candidates[..] {
            [] => Ok(None),
            [last] if !journal.is_patched(&journal.changes[last]) && selector.is_reversal(last) => {
                Err(Failure::new(format!(
                    "{} is back at its version from before the previous edit already, so its last write \
                     looks like an undo; nothing was written. To take back that last write all the \
                     same:\n  \
                     {}",
                    journal.root.describe(key),
                    self.command_for(&selector.id_of_revision(last).to_string())
                )))
            }
            [last] if selector.is_listed(last) => Ok(Some(last)),
            _ => {
                let values = SecretValues::of_flag(self.arguments.values);
                let choice =
                    EditChoice { journal, selector, candidates: &candidates, values, now_s: self.now_s };
                if has_terminal() && !self.arguments.consent.is_given() {
                    choice.ask().await.map(Some)
                } else {
                    Err(choice.refusal(|id| self.command_for(id)))
                }
            }
        }
    }
}
