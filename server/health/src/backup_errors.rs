//! Words the errors of backups for their findings. One failing destination makes the backups, the changes and the checks
//! of every member fail, so only the first finding quotes the error, and the others refer to that one.
use std::collections::BTreeMap;

use crate::observations::Observations;
use crate::text::without_piece_names;

const FAILING_DESTINATION: &str = "The store is not affected, but nothing new is saved to that destination. \
     Check the backup destination and its device or server. The member retries automatically.";
const REFUSED_LOGIN: &str =
    "The store is not affected, but nothing new is saved while the destination refuses the login.";

/// An error that a member reports.
#[derive(Clone, Copy)]
pub(crate) struct ReportedError<'a> {
    pub(crate) text: &'a str,
    pub(crate) is_refused_login: bool,
}

impl ReportedError<'_> {
    /// Returns the error without the URL of the file at which it has occurred.
    fn cause(&self) -> &str {
        match self.text.split_once(": ") {
            Some((file, cause)) if file.contains("://") => cause,
            _ => self.text,
        }
    }

    /// A refused login concerns no particular file. Its own remedy names the variables that a command would read, while
    /// a member gets its login as [`advice`] says.
    fn shown(&self) -> String {
        if !self.is_refused_login {
            return without_piece_names(self.text);
        }
        let cause = self.cause();
        cause.rsplit_once("; check ").map_or(cause, |(refusal, _remedy)| refusal).to_owned()
    }
}

/// Returns the advice for a destination that fails. It is the same for backups and changes, so that it is shown once.
pub(crate) fn advice(is_refused_login: bool, seen: &Observations) -> String {
    if !is_refused_login {
        FAILING_DESTINATION.to_owned()
    } else if seen.is_in_image {
        format!(
            "{REFUSED_LOGIN} Put a valid key or password into the containers' variables, and recreate them."
        )
    } else {
        format!("{REFUSED_LOGIN} Run `sudo bramblectl backup setup`, which asks for a valid key or password.")
    }
}

/// The causes that the findings of one assessment have quoted, each with the name of what has failed.
#[derive(Default)]
pub(crate) struct QuotedErrors(BTreeMap<String, String>);

impl QuotedErrors {
    /// Returns the end of a sentence that says that `subject` has failed.
    pub(crate) fn ending(&mut self, subject: String, error: ReportedError<'_>) -> String {
        if let Some(first) = self.0.get(error.cause()) {
            return format!(", with the same error as {first}");
        }
        self.0.insert(error.cause().to_owned(), subject);
        format!(": {}", error.shown())
    }
}
