//! Explains why the backups do not have a requested revision or time, and names the nearest ones that they have.
use bramble_core::shell;

use super::Choice;
use super::timeline::{NoState, Position, Timeline};
use crate::cli::point_in_time::{seconds, show};
use crate::cli::report::{Failure, FailureKind};

/// A failure to read a state.
#[derive(Debug)]
pub struct StateError {
    /// The cause, and the flags that help.
    pub failure: Failure,
    /// The states that the message advises.
    pub nearest: Vec<Choice>,
    /// Those among them whose users and roles are not saved.
    pub(super) with_later_users: Vec<Choice>,
}

impl From<Failure> for StateError {
    fn from(failure: Failure) -> StateError {
        StateError::advising(failure, Vec::new())
    }
}

impl Choice {
    pub(crate) fn of_revision(revision: i64) -> Choice {
        Choice { at: None, revision: Some(revision) }
    }

    /// Returns the flags that make this choice.
    pub(crate) fn flags(self) -> String {
        let revision = self.revision.map(|revision| format!("--revision {revision}"));
        let at = self.at.map(|at| format!("--at {}", show(seconds(at))));
        Vec::from_iter(revision.into_iter().chain(at)).join(" ")
    }
}

impl StateError {
    pub(super) fn advising(failure: Failure, nearest: Vec<Choice>) -> StateError {
        StateError { failure, nearest, with_later_users: Vec::new() }
    }

    /// `place` names the sources. `cause` is why one of them is lost, if that matters.
    pub(super) fn of(
        problem: NoState,
        timeline: &Timeline,
        choice: Choice,
        place: &str,
        cause: Option<Failure>,
    ) -> StateError {
        match problem {
            NoState::Unreadable => {
                cause.unwrap_or_else(|| Failure::new(format!("{place} has no readable backup"))).into()
            }
            NoState::TooEarly => {
                let oldest = timeline.backup(0);
                let text = format!(
                    "{place} has no backup that old: the oldest was made at {}, with revision {}",
                    oldest.made_at(),
                    oldest.revision
                );
                let mut revisions = vec![oldest.oldest_revision(), oldest.revision];
                revisions.dedup();
                revisions.retain(|revision| *revision > 0);
                let nearest = revisions
                    .into_iter()
                    .map(|revision| timeline.choice_of(Position { era: 0, revision }))
                    .collect();
                StateError::advising(Failure::new(text), nearest)
            }
            NoState::NoRevision { below, above } => {
                StateError::no_revision(place, choice.revision.unwrap_or(0), [below, above], cause)
            }
            NoState::Ambiguous(candidates) => {
                let nearest: Vec<_> =
                    candidates.iter().map(|candidate| timeline.choice_of(candidate.position)).collect();
                let lines: String = candidates
                    .iter()
                    .zip(&nearest)
                    .map(|(candidate, choice)| {
                        format!("\n  `{}`, dated {}", choice.flags(), show(candidate.at_s))
                    })
                    .collect();
                let text = format!(
                    "the member's clock was set back, so the state of {} is not certain. `bramblectl changes` lists \
                     the changes in their true order. The time may mean:{lines}",
                    show(choice.at.map_or(0, seconds))
                );
                StateError::advising(Failure::of_kind(FailureKind::NeedsFlag, text), nearest)
            }
        }
    }

    pub(super) fn no_revision(
        place: &str,
        revision: i64,
        nearest: [Option<i64>; 2],
        cause: Option<Failure>,
    ) -> StateError {
        let nearest: Vec<_> = nearest.into_iter().flatten().map(Choice::of_revision).collect();
        let flags: Vec<_> = nearest.iter().map(|choice| format!("`{}`", choice.flags())).collect();

        let mut failure = match cause {
            Some(cause) => cause.reworded(|text| format!("revision {revision} cannot be read: {text}")),
            None => Failure::new(format!("{place} has no state with revision {revision}")),
        };
        failure.kind = FailureKind::NoSuchRevision;
        if !flags.is_empty() {
            failure.text += &format!(". The nearest that can be read: {}", flags.join(" and "));
        }
        StateError::advising(failure, nearest)
    }

    /// Adds advice for a command that does not have the flags which the message names.
    pub(crate) fn with_advice_to_fetch(mut self) -> Failure {
        if self.failure.kind == FailureKind::NeedsFlag {
            self.failure.text += ". If this command does not have that flag, first run `bramblectl snapshot fetch \
                URL FILE` with the flag, and then pass that file to this command";
        }
        self.failure
    }

    /// Adds this process's command for each of the nearest states.
    pub(super) fn with_commands(mut self) -> Failure {
        let words: Vec<_> =
            std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
        let sudo = if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
        let command = |flags: &str| {
            let words = with_choice(&words, flags);
            format!("\n  {sudo}bramblectl {words}")
        };

        self.nearest.retain(|choice| !self.with_later_users.contains(choice));
        if !self.nearest.is_empty() {
            self.failure.text += "\nTo use such a state:";
        }
        for choice in self.nearest {
            self.failure.text += &command(&choice.flags());
        }

        for choice in self.with_later_users {
            let flags = choice.flags();
            self.failure.text += &format!(
                "\nThe users and roles of `{flags}` are not saved. To use it with later ones, which may allow more:"
            );
            self.failure.text += &command(&format!("{flags} --later-users"));
        }
        self.failure
    }
}

/// Returns arguments with the flags of another choice, and without a password, quoted for a shell.
fn with_choice(words: &[String], choice: &str) -> String {
    let (flags, operands) = words.split_at(words.iter().position(|word| word == "--").unwrap_or(words.len()));
    let mut kept = Vec::new();
    let mut flags = flags.iter();

    while let Some(word) = flags.next() {
        let (name, value) =
            word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        if !["--at", "--revision", "--password", "--user"].contains(&name) {
            kept.push(shell::quoted(word));
            continue;
        }

        let value = value.or_else(|| flags.next().map(String::as_str)).unwrap_or_default();
        if name == "--user" {
            kept.push(shell::command("--user {}", &[&value.split(':').next().unwrap_or_default()]));
        }
    }

    kept.push(choice.to_owned());
    kept.extend(operands.iter().map(|word| shell::quoted(word)));
    kept.join(" ")
}

/// The refusal of a state whose users are not saved.
pub(super) fn unknown_users(revision: i64) -> Failure {
    Failure::of_kind(
        FailureKind::NeedsFlag,
        format!(
            "the users and roles of revision {revision} are not saved, and the later ones may allow more than the \
             store did then. To restore the later users and roles anyway, add --later-users. A restore with --live \
             changes no users, and needs no flag"
        ),
    )
}

/// The refusal of a damaged backup that has lost the user root.
pub(super) fn lost_users() -> Failure {
    Failure::of_kind(
        FailureKind::NeedsFlag,
        "the user root is lost with the damaged part of the backup, so a store with the remaining data would serve \
         every client without a login. To restore it anyway, add --later-users",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_has_the_new_choice_and_no_password() {
        for (given, expected) in [
            ("cat url --at 14:04 key", "cat url key --revision 7"),
            ("cat --revision=9 --at=1h url -- --at", "cat url --revision 7 -- --at"),
            ("--user root:secret cat url key", "--user root cat url key --revision 7"),
            ("--user=root --password secret cat url a=b;c", "--user root cat url 'a=b;c' --revision 7"),
        ] {
            let words: Vec<_> = given.split(' ').map(str::to_owned).collect();
            assert_eq!(with_choice(&words, "--revision 7"), expected);
        }
    }
}
