//! Gets a passphrase from the variables of the command, or from a user at a terminal.
use age::secrecy::SecretString;

use crate::cli::confirm::has_terminal;
use crate::cli::prompt::{self, DeferredSignals};
use crate::context::Context;

/// The environment variable that holds the passphrase for backups or for a private key.
pub(super) const VARIABLE: &str = bramble_setup::service::PASSPHRASE;
/// How often a passphrase is asked for, as by `sudo` and `ssh`.
const TRIES: usize = 3;

/// Why no passphrase has opened a key.
pub(super) enum Unopened {
    NoPassphrase,
    WrongPassphrase,
}

/// Opens a key with the passphrase among the variables, or else with one that the user types. `open` returns `None` for a
/// wrong one.
pub(super) fn open_with<T>(
    question: &str,
    open: impl Fn(SecretString) -> Option<T>,
    context: Context,
) -> Result<T, Unopened> {
    if let Some(passphrase) = context.passphrase() {
        match open(passphrase.into()) {
            Some(opened) => return Ok(opened),
            None if has_terminal() => {
                eprintln!("The passphrase that is set does not open this backup or key file.")
            }
            None => return Err(Unopened::WrongPassphrase),
        }
    }

    let typed_before = context.typed_passphrase().lock().clone();
    if let Some(opened) = typed_before.and_then(&open) {
        return Ok(opened);
    }

    // A try is slow, and Ctrl-C during it must end the next prompt.
    let _signals = DeferredSignals::begin();
    let mut reason = Unopened::NoPassphrase;
    for attempt in 0..TRIES {
        let remark = if attempt == 0 { "" } else { "That passphrase is wrong. Try again.\n" };
        let Ok(typed) = prompt::hidden(&format!("{remark}{question}: ")) else { break };

        let typed = SecretString::from(typed);
        if let Some(opened) = open(typed.clone()) {
            *context.typed_passphrase().lock() = Some(typed);
            return Ok(opened);
        }
        reason = Unopened::WrongPassphrase;
    }
    Err(reason)
}
