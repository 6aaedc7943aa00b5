//! Asks for a password.
use std::io::{self, IsTerminal};

use super::program_name::stands_in_for_etcd;

/// Reads from the terminal without echo. etcdctl reads a line of standard input instead, if that is redirected. Without a
/// terminal, the error ends with `alternative`.
pub(crate) fn prompt(text: &str, alternative: &str) -> io::Result<String> {
    if !stands_in_for_etcd() || io::stdin().is_terminal() {
        return super::prompt::hidden(text).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::other(format!("{error}; {alternative}")),
            _ => error,
        });
    }

    println!("{text}");
    io::stdin().lines().next().unwrap_or_else(|| Ok(String::new()))
}
