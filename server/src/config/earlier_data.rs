//! Prevents a member from starting with an empty store when its settings point to another directory that holds data.
use std::io;
use std::path::{Path, PathBuf};

use bramble_core::data_dir::{DirectoryState, member_folder};
use bramble_core::disk::real::RealDisk;
use bramble_setup::layout::ProgramName;

use super::error::ConfigError;
use super::origin::{Given, Source};
use super::settings::Config;
use super::sources::{Notice, Sources};
use super::{check, values};

/// Whether a directory holds a Bramble or etcd member's data, which includes the membership.
pub(super) fn knows_its_cluster(dir: &Path) -> bool {
    state(dir).has_run() || member_folder::has_data(dir)
}

/// Returns what a directory holds. If it is unusable, the start reports that later.
pub(super) fn state(dir: &Path) -> DirectoryState {
    DirectoryState::inspect(&RealDisk, dir).unwrap_or_default()
}

pub(super) fn has_any_data(dir: &Path) -> bool {
    state(dir).has_store() || knows_its_cluster(dir)
}

/// Returns a directory with data, other than the one that is `used`, which an operator who names no directory may mean.
pub(super) fn beside_default(used: &Path, name: &str, called_etcd: bool) -> Option<PathBuf> {
    let of_other_program = check::program_name(called_etcd).other_dir(name);
    if of_other_program != used && has_any_data(&of_other_program) {
        return Some(of_other_program);
    }

    // A restore without flags does not know the member's name.
    let restored = ProgramName::Etcd.own_dir("default");
    (restored != used && state(&restored) == DirectoryState::Restored).then_some(restored)
}

/// Checks the config file's data directory and `--wal-dir`.
///
/// # Errors
/// Fails if either directory holds data that would be ignored if a new store were created.
pub(super) fn check(
    sources: &Sources,
    config: &Config,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    notices.extend(lasting_consent(sources, &config.data_dir));
    directory_of_file(sources, &config.data_dir, notices)?;
    wal(sources, &config.data_dir)
}

/// Warns of each flag that was needed only for the first start, and that would now hide a loss of the member's data.
fn lasting_consent(sources: &Sources, data_dir: &Path) -> Vec<Notice> {
    let if_blank = sources.get("if-blank").filter(|given| given.text == "new");
    let skips_silent =
        sources.get("wait-for-all-members").filter(|given| values::boolean(&given.text) == Some(false));

    let warning = |Given { text, origin }: &Given| {
        Notice::Warn(format!(
            "{origin} is still set to {text}, so this member would serve an empty store if it lost its data. Remove it"
        ))
    };
    if_blank.into_iter().chain(skips_silent).filter(|_| state(data_dir).has_run()).map(warning).collect()
}

/// With a config file, etcd ignores environment variables and flags, so etcd's data is in the directory that the file
/// specifies.
fn directory_of_file(sources: &Sources, used: &Path, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let Some(file) = sources.text("config-file") else { return Ok(()) };
    let cause = sources.get("data-dir").or_else(|| sources.get("name")).map(|given| &given.origin);
    let Some(cause) = cause.filter(|origin| !matches!(origin.source, Source::File(_))) else { return Ok(()) };
    let name = sources.in_file("name").unwrap_or("default");
    let candidates = match sources.in_file("data-dir") {
        Some(dir) => vec![PathBuf::from(dir)],
        None => vec![ProgramName::Etcd.own_dir(name), ProgramName::Bramble.own_dir(name)],
    };

    let is_other = |dir: &PathBuf| dir.canonicalize().ok() != used.canonicalize().ok() && has_any_data(dir);
    let Some(other) = candidates.into_iter().find(is_other) else { return Ok(()) };
    let other = other.display();
    let here = used.display();
    let conflict = format!(
        "{cause} selects the data directory {here}, but {file} by itself would select {other}, which holds \
         data"
    );

    // etcd data in `used` does not show that the directory is in use, because Debian starts etcd once there during
    // package installation.
    if state(used).has_store() {
        notices.push(Notice::Warn(format!("{conflict} too; this member uses {here}")));
        return Ok(());
    }

    Err(ConfigError::Contradiction(format!(
        "{conflict}. Unlike etcd, Bramble lets variables and flags override the file. To use that data, \
         remove {cause} or make it agree with the file; to use {here}, write `data-dir: {here}` into the \
         file"
    )))
}

/// A WAL without its database means that `--data-dir` is wrong.
fn wal(sources: &Sources, data_dir: &Path) -> Result<(), ConfigError> {
    let given = sources.get("wal-dir").filter(|given| !given.text.is_empty());
    let Some(Given { text: wal, origin }) = given.filter(|_| !has_any_data(data_dir)) else { return Ok(()) };
    let is_segment = |entry: std::fs::DirEntry| entry.path().extension().is_some_and(|end| end == "wal");
    let found = match std::fs::read_dir(wal).map(|entries| entries.flatten().any(is_segment)) {
        Ok(true) => "holds etcd's WAL".to_owned(),
        Ok(false) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => format!("cannot be read ({error}) and may hold etcd's WAL"),
    };

    Err(ConfigError::Contradiction(format!(
        "{origin}: {wal} {found}, but the data directory {} is empty. Set --data-dir to the matching etcd data \
         directory; to start without data, remove {origin}",
        data_dir.display()
    )))
}
