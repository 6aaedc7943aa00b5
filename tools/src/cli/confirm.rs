//! Gets the consent to a step that may lose something: from a user at a terminal, or from `--yes`.
use std::io::{self, IsTerminal};

use clap::Args;

use super::prompt;
use super::report::Failure;

/// Returns whether a user can answer a question.
pub(crate) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// The flag of every command that asks before it goes on.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Consent {
    /// Answers yes where the command would ask whether to continue; without a terminal, the answer is no
    #[arg(short, long)]
    yes: bool,
}

impl Consent {
    /// Returns whether the answer is yes without a question.
    pub(crate) fn is_given(self) -> bool {
        self.yes
    }

    /// Returns whether the answer can be yes.
    pub(crate) fn is_possible(self) -> bool {
        self.yes || has_terminal()
    }

    /// Prints a warning, and fails unless the operator wants to go on.
    pub(crate) fn confirm(self, warning: &str) -> Result<(), Failure> {
        eprintln!("{warning}");
        if !self.is_possible() {
            return Err(Failure::new(
                "nothing was changed, because there is no terminal to ask on. To continue anyway, add `--yes`",
            ));
        }
        if self.yes || ask("Continue?")? { Ok(()) } else { Err(Failure::new("nothing was changed")) }
    }

    /// Like [`Consent::confirm`], for a command that catches Ctrl-C.
    pub(crate) async fn confirm_interruptibly(self, warning: String) -> Result<(), Failure> {
        in_own_thread(move || self.confirm(&warning)).await?
    }
}

/// Asks a question whose answer is no unless the user says yes.
pub(crate) fn ask(question: &str) -> io::Result<bool> {
    let typed = prompt::visible(&format!("{question} [y/N] "))?;
    Ok(["y", "yes"].contains(&&*typed.trim().to_lowercase()))
}

/// Asks a user at a terminal a question whose answer is no unless they say yes.
pub(crate) async fn ask_interruptibly(question: &'static str) -> Result<bool, Failure> {
    Ok(in_own_thread(|| ask(question)).await??)
}

/// Asks a user at a terminal for a line of text.
pub(crate) async fn ask_for_text(question: &'static str) -> Result<String, Failure> {
    Ok(in_own_thread(|| prompt::visible(question)).await??)
}

/// A task of the runtime would keep the process from exiting.
async fn in_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    Ok(answer.await?)
}
