//! A released name. A restore leaves the settings and certificates in `fixtures/` in place by itself.
use std::path::Path;

use crate::cli::report::CommandResult;

/// The files under `fixtures/`.
#[derive(Default)]
pub struct Fixtures(());

impl Fixtures {
    /// Runs a command that may replace the store in a data directory.
    ///
    /// # Errors
    /// The command fails.
    #[deprecated(note = "await the command itself")]
    pub async fn keep_during(
        _data_dir: Option<&Path>,
        command: impl Future<Output = CommandResult>,
    ) -> CommandResult {
        command.await
    }
}
