//! Reads what the programs print.
use std::net::IpAddr;

/// The output of a command that has ended.
pub struct Printed {
    pub text: String,
    pub has_succeeded: bool,
    /// Whether the owner has answered a question with no.
    pub was_declined: bool,
}

/// Returns the first command in a text that begins with these words, apart from `sudo`. A command stands between
/// backticks, or at the end of a line.
pub fn command_in<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    let mut commands = text.lines().flat_map(commands_in_line);
    commands.find(|command| command.trim_start_matches("sudo ").starts_with(words))
}

fn commands_in_line(line: &str) -> Vec<&str> {
    if line.contains('`') {
        return line.split('`').skip(1).step_by(2).collect();
    }
    vec![line[line.find("sudo ").unwrap_or(0)..].trim()]
}

/// Returns whether a text has a URL with this address.
pub fn names(text: &str, address: IpAddr) -> bool {
    text.contains(&format!("{address}:"))
}

/// Returns the part of a text between the first `before` and the next `after`.
pub fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}

/// Returns a program's output, as an error if it lacks this text.
pub fn having(printed: String, text: &str) -> Result<String, String> {
    if printed.contains(text) { Ok(printed) } else { Err(printed) }
}
