//! Asks a user at a terminal before a step that may lose something.
use std::io::{self, IsTerminal};

use super::prompt;
use super::report::Failure;

/// Returns whether a user can answer a question.
pub(crate) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints a warning, and asks whether to go on. Scripts get the warning, but no question.
pub(crate) fn confirm(warning: &str) -> Result<(), Failure> {
    eprintln!("{warning}");
    if !has_terminal() || ask("Continue?")? { Ok(()) } else { Err(Failure::new("nothing was changed")) }
}

/// Asks a question whose answer is no unless the user says yes.
pub(crate) fn ask(question: &str) -> io::Result<bool> {
    let typed = prompt::visible(&format!("{question} [y/N] "))?;
    Ok(["y", "yes"].contains(&&*typed.trim().to_lowercase()))
}

/// Like [`confirm`], for a command that catches Ctrl-C.
pub(crate) async fn confirm_interruptibly(warning: String) -> Result<(), Failure> {
    in_own_thread(move || confirm(&warning)).await?
}

/// Asks a user at a terminal a question whose answer is no unless they say yes.
pub(crate) async fn ask_interruptibly(question: &'static str) -> Result<bool, Failure> {
    Ok(in_own_thread(|| ask(question)).await??)
}

/// A task of the runtime would keep the process from exiting.
async fn in_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    Ok(answer.await?)
}
