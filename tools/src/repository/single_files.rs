//! Chooses a backup in a local folder.
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::Choice;
use crate::cli::report::Failure;
use crate::files::unpack::FileKind;

/// Returns a source as a URL, if it is one, or is the folder of a repository.
pub(crate) fn as_url(source: &Path) -> Option<String> {
    if let Some(url) = super::url(source) {
        return Some(url.to_owned());
    }
    let paths = paths_in(source).ok()?;
    let has_pieces = |folder: &Path| folder.join("pieces").is_dir();
    let is_repository = has_pieces(source) || paths.iter().any(|path| has_pieces(path));
    if !is_repository || paths.iter().any(|path| ScheduledFile::of(path).is_some()) {
        return None;
    }
    url::Url::from_file_path(source.canonicalize().ok()?).ok().map(String::from)
}

fn paths_in(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    folder.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}

/// A file that a member has written into its `--backup-dir`.
struct ScheduledFile<'a> {
    path: &'a Path,
    cluster: &'a str,
    revision: i64,
    /// The digits of its date and time.
    when: String,
}

impl ScheduledFile<'_> {
    fn of(path: &Path) -> Option<ScheduledFile<'_>> {
        let name = path.file_name()?.to_str()?;
        let (rest, when) = name.strip_prefix("bramble-")?.strip_suffix(".image")?.rsplit_once('-')?;
        let (cluster, revision) = rest.rsplit_once('-')?;
        Some(ScheduledFile { path, cluster, revision: revision.parse().ok()?, when: digits(when) })
    }
}

fn digits(text: &str) -> String {
    text.chars().filter(char::is_ascii_digit).collect()
}

/// Returns the newest scheduled backup, or else the backup that was modified last.
pub(super) fn newest_in(folder: &Path, choice: Choice) -> Result<PathBuf, Failure> {
    let failed = |why: &dyn std::fmt::Display| Failure::new(format!("{}: {why}", folder.display()));
    let paths = paths_in(folder).map_err(|error| failed(&error))?;
    let scheduled: Vec<_> = paths.iter().filter_map(|path| ScheduledFile::of(path)).collect();

    let newest = if !scheduled.is_empty() {
        newest_scheduled(scheduled, choice)
    } else if choice.revision.is_some() {
        return Err(failed(&"the names of these files show no revision; use --at, or name a file"));
    } else {
        last_modified(&paths, choice.at)
    };
    let none = "there is no scheduled backup, image or snapshot that matches; a data directory is read by \
                `bramblectl import`";
    newest.map(Path::to_owned).ok_or_else(|| failed(&none))
}

/// Only names are compared, so that a damaged backup is not skipped. The latest date selects the cluster, and then the
/// revision counts, because the clock may have been ahead.
fn newest_scheduled(mut files: Vec<ScheduledFile<'_>>, choice: Choice) -> Option<&Path> {
    let until = choice.at.map(|at| digits(&humantime::format_rfc3339_seconds(at).to_string()));
    files.retain(|file| {
        until.as_ref().is_none_or(|until| file.when <= *until)
            && choice.revision.is_none_or(|until| file.revision <= until)
    });

    let cluster = files.iter().max_by_key(|file| (&file.when, file.cluster))?.cluster;
    let own = files.iter().filter(|file| file.cluster == cluster);
    own.max_by_key(|file| (file.revision, &file.when)).map(|file| file.path)
}

fn last_modified(paths: &[PathBuf], until: Option<SystemTime>) -> Option<&Path> {
    let is_backup = |path: &&PathBuf| {
        FileKind::of(path) != FileKind::Unknown && path.extension().is_none_or(|end| end != "part")
    };
    let dated = paths
        .iter()
        .filter(is_backup)
        .filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    dated.filter(|(at, _)| until.is_none_or(|until| *at <= until)).max().map(|(_, path)| path.as_path())
}
