//! Preserves the settings and certificates created by `bramble init` when a restore replaces the data directory.
//! Otherwise the restarted member would serve the restored data without TLS, and all client certificates would become
//! permanently invalid.
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bramble_machine::layout;

use crate::cli::report::{CommandResult, Failure};

/// The files under `fixtures/`, each with its path relative to that directory.
#[derive(Default)]
pub struct Fixtures(Vec<(PathBuf, Vec<u8>)>);

impl Fixtures {
    /// Runs a command that may replace a data directory, and copies the files in `fixtures/` into the new directory.
    ///
    /// # Errors
    /// The command fails, or the files cannot be read or written.
    pub async fn keep_during(
        data_dir: Option<&Path>,
        command: impl Future<Output = CommandResult>,
    ) -> CommandResult {
        let Some(dir) = data_dir.filter(|dir| layout::has_settings(dir)) else { return command.await };
        // The directory being replaced may be the working directory.
        let folder = dir.canonicalize()?.join(layout::FIXTURES);
        let mut fixtures = Fixtures::default();
        let unread =
            |error| Failure::new(format!("cannot read {}: {error}; nothing was changed", folder.display()));
        fixtures.read(&folder, Path::new("")).map_err(unread)?;
        let result = command.await;
        if !folder.exists() {
            fixtures.write(&folder).map_err(|error| {
                Failure::new(format!(
                    "the data was restored, but {} cannot be written ({error}): copy it from the old data directory, \
                     which was kept beside this one, before you start the member",
                    folder.display()
                ))
            })?;
        }
        result
    }

    fn read(&mut self, root: &Path, folder: &Path) -> io::Result<()> {
        for entry in fs::read_dir(root.join(folder))? {
            let path = folder.join(entry?.file_name());
            if root.join(&path).is_dir() {
                self.read(root, &path)?;
            } else {
                self.0.push((path.clone(), fs::read(root.join(&path))?));
            }
        }
        Ok(())
    }

    /// Creates the directory atomically.
    fn write(&self, root: &Path) -> io::Result<()> {
        let new = root.with_extension("new");
        let sync = |folder: &Path| fs::File::open(folder)?.sync_all();
        for (name, bytes) in &self.0 {
            let path = new.join(name);
            let folder = path.parent().unwrap_or(&new);
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            sync(folder)?;
        }
        sync(&new)?;
        fs::rename(&new, root)?;
        root.parent().map_or(Ok(()), sync)
    }
}
