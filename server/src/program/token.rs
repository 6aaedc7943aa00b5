//! Keeps a join token from the other accounts of this machine. That of `init` admits several members, so it is still
//! valid after this one has joined.
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use bramble_setup::settings::secret_files::file_variable;

use crate::config::invited::{TOKEN_VARIABLE, take_token};

/// The permission bits of other accounts.
const OTHERS: u32 = 0o007;

/// Replaces the process with one that has the token in its environment, because every account can read a command line.
/// Returns at once if there is no token.
///
/// # Errors
/// The program cannot be started again.
pub(super) fn move_to_environment(argv: &[String]) -> io::Result<()> {
    let mut words = argv.to_vec();
    let is_join = words.get(1).is_some_and(|command| command == "join");
    match take_token(&mut words) {
        Some(token) if is_join => {
            let mut command = Command::new(std::env::current_exe()?);
            // A file would take precedence over the token that was typed.
            command.env(file_variable(TOKEN_VARIABLE), "");
            Err(command.arg0(&words[0]).args(&words[1..]).env(TOKEN_VARIABLE, token).exec())
        }
        _ => Ok(()),
    }
}

/// Closes the file to which the output is redirected, if there is one, to other accounts.
///
/// # Errors
/// They can still read it.
pub(super) fn make_output_private() -> io::Result<()> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    let mode = metadata.permissions().mode();

    if metadata.is_file() && mode & OTHERS != 0 {
        output.set_permissions(Permissions::from_mode(mode & !OTHERS))?;
    }
    Ok(())
}
