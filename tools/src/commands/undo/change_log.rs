//! Shows a change of an object as `git log -p` shows a commit.
use super::action_list::when;
use super::journal::{ChangeVerb, JournalEntry, KeyVersion};
use super::kubernetes::{ApiObject, Difference, SecretValues};
use crate::cli::report::{Failure, printable};

impl JournalEntry {
    /// Returns the fields that this change has edited, as far as both versions can be read.
    pub(super) fn differences(&self, values: SecretValues) -> Result<Vec<Difference>, Failure> {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return Ok(Vec::new()) };
        let object = |version: &KeyVersion| version.spooled().read().map(|value| ApiObject::of(&value));
        Ok(object(before)?
            .zip(object(after)?)
            .map(|(before, after)| before.edits_until(&after, values))
            .unwrap_or_default())
    }

    /// Returns the writer of this change as printable text.
    pub(super) fn writer_text(&self) -> Option<String> {
        Some(printable(self.writer.as_ref()?.to_string().as_bytes()))
    }

    /// Returns a line with the change's revision, time and writer, and further lines that say what it has done.
    pub(super) fn log_lines(&self, values: SecretValues, now_s: u64) -> Result<Vec<String>, Failure> {
        let writer = self.writer_text().unwrap_or_else(|| "-".to_owned());
        let mut lines = vec![format!("{}  {}  {writer}", self.revision, when(self.time, now_s))];

        let details = self
            .remarks()
            .into_iter()
            .chain(self.differences(values)?.iter().flat_map(Difference::lines).collect::<Vec<_>>());
        lines.extend(details.map(|line| format!("  {line}")));
        Ok(lines)
    }

    fn remarks(&self) -> Vec<String> {
        let number =
            |version: &Option<_>| version.as_deref().map_or(0, |version: &KeyVersion| version.number);
        let is_encrypted = self.facts().is_some_and(|facts| facts.encrypted_with.is_some());
        let is_terminating = self.facts().is_some_and(|facts| facts.is_terminating);

        let remark = match self.verb {
            ChangeVerb::Create if number(&self.after) > 1 => Some("the oldest version that was found"),
            ChangeVerb::Create => Some("created"),
            ChangeVerb::Terminate => Some("its deletion was requested"),
            ChangeVerb::Delete => Some("deleted"),
            ChangeVerb::Update if self.follows_termination() && !is_terminating => {
                Some("its deletion was cancelled")
            }
            ChangeVerb::Update if is_encrypted => Some("changed; the value is encrypted"),
            ChangeVerb::Update | ChangeVerb::Status => None,
        };

        let mut remarks: Vec<String> = remark.map(str::to_owned).into_iter().collect();
        let writes = number(&self.after) - number(&self.before);
        if self.before.is_some() && writes > 1 {
            remarks.push(format!("the result of {writes} writes; the versions in between are compacted"));
        }
        remarks
    }
}
