//! Lets the owner choose among the edits that a name fits.
use super::journal::Journal;
use super::kubernetes::SecretValues;
use super::selection::Selector;
use crate::cli::confirm::ask_for_text;
use crate::cli::report::Failure;

/// The number of changes that are listed. `history` shows the older ones.
const LISTED_MAX: usize = 10;

pub(super) struct EditChoice<'a> {
    pub(super) journal: &'a Journal,
    pub(super) selector: &'a Selector<'a>,
    /// Changes of one key, newest first.
    pub(super) candidates: &'a [usize],
    pub(super) values: SecretValues,
    pub(super) now_s: u64,
}

impl EditChoice<'_> {
    /// Asks on the terminal, and returns the chosen change.
    pub(super) async fn ask(&self) -> Result<usize, Failure> {
        eprintln!("{}", self.list(|_| None)?);
        let answer = ask_for_text("Which revision is to be undone? ").await?;

        let is_chosen = |index: &usize| answer.trim().parse() == Ok(self.journal.changes[*index].revision);
        let chosen = self.candidates.iter().copied().find(is_chosen);
        chosen.ok_or_else(|| Failure::new("none of these revisions was chosen; nothing was written"))
    }

    /// Returns the failure that lists the changes. `command` returns the one that undoes an ID.
    pub(super) fn refusal(&self, command: impl Fn(&str) -> String) -> Failure {
        match self.list(|index| Some(command(&self.selector.id_of_revision(index).to_string()))) {
            Ok(list) => Failure::new(format!(
                "{list}\nNothing was written. Run the command of the change that you mean."
            )),
            Err(failure) => failure,
        }
    }

    fn list(&self, command_of: impl Fn(usize) -> Option<String>) -> Result<String, Failure> {
        let name = self.journal.root.describe(&self.journal.changes[self.candidates[0]].key);
        let shown = if self.candidates.len() > LISTED_MAX {
            format!(", most recently in these {LISTED_MAX} revisions")
        } else {
            String::new()
        };
        let mut lines = vec![match self.candidates.len() {
            1 => format!("the only known change of {name} seems to be a controller's:"),
            number => format!("{name} was changed {number} times{shown}:"),
        }];

        for index in self.candidates.iter().copied().take(LISTED_MAX).rev() {
            lines.extend(self.journal.changes[index].log_lines(self.values, self.now_s)?);
            lines.extend(command_of(index).map(|command| format!("  {command}")));
        }
        Ok(lines.join("\n"))
    }
}
