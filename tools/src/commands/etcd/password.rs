//! Reads a new password, either from a terminal (entered twice, without echo) or from standard input.
use std::io::BufRead;

use super::CallFailure;

/// Prompts for a user's new password twice.
///
/// # Errors
/// There is no terminal, the password is empty, or the two entries differ.
pub fn asked(user: &str) -> Result<String, CallFailure> {
    let ask = |prompt: String| {
        let failed = |error| CallFailure::arguments(format!("failed to ask password: {error}"));
        let alternative = "add --interactive=false to read the password from standard input";
        crate::cli::password::prompt(&prompt, alternative).map_err(failed)
    };
    let first = ask(format!("Password of {user}: "))?;
    if first.is_empty() {
        return Err(CallFailure::arguments("empty password"));
    }
    if first != ask(format!("Type password of {user} again for confirmation: "))? {
        return Err(CallFailure::arguments("given passwords are different"));
    }
    Ok(first)
}

/// Returns the first word of standard input, or an empty string if there is none.
pub fn piped() -> String {
    let mut line = String::new();
    // Unreadable input counts as an empty password, which the server then accepts or rejects.
    if std::io::stdin().lock().read_line(&mut line).is_err() {
        return String::new();
    }
    line.split_whitespace().next().unwrap_or_default().to_owned()
}
