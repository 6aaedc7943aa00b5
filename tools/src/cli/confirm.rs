//! Asks a user at a terminal before a step that may lose something.
use std::io::{self, IsTerminal};

use super::report::Failure;

/// Returns whether a user can answer a question.
pub(crate) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints a warning, and asks whether to go on. Scripts get the warning, but no question.
pub(crate) fn confirm(warning: &str) -> Result<(), Failure> {
    eprintln!("{warning}");
    if !has_terminal() {
        return Ok(());
    }

    eprint!("Continue? [y/N] ");
    let mut typed = String::new();
    io::stdin().read_line(&mut typed)?;
    if ["y", "yes"].contains(&&*typed.trim().to_lowercase()) {
        Ok(())
    } else {
        Err(Failure::new("nothing was changed"))
    }
}

/// Like [`confirm`], for a command that catches Ctrl-C. A task of the runtime would keep the process from exiting.
pub(crate) async fn confirm_interruptibly(warning: String) -> Result<(), Failure> {
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(confirm(&warning))));
    answer.await?
}
