//! Decides whether a text names one destination for backups, and whether all of it would be honoured.
//!
//! A lenient reading loses backups without a word: two URLs become one odd path, and `owner@nas:backups` a local file. So every
//! flag and command that takes a destination asks here, and the error has the right spelling.
mod error;
mod scheme;
mod scp;
#[cfg(test)]
mod tests;
mod url;

use std::path::Path;

use super::backup_url::BackupUrl;
pub use error::DestinationError;
pub use scheme::StorageKind;
use scp::ScpAddress;

/// Checks a destination that must be a URL, and returns its kind of storage.
///
/// # Errors
/// The text is no URL, is several, or has a part that the storage would ignore.
pub fn check(text: &str) -> Result<StorageKind, DestinationError> {
    let text = text.trim();
    refuse_several(text)?;
    if BackupUrl(text).has_password() {
        return Err(DestinationError::Password);
    }

    match scheme::split(text) {
        Some((scheme, rest)) => url::check(scheme, rest),
        None => Err(mistaken_url(text).unwrap_or_else(|| url_for_path(text))),
    }
}

/// Checks a destination that must be a local file or directory. It does not look at the disk.
///
/// # Errors
/// The path is probably meant as another machine's, as a URL, or as a list.
pub fn check_path(path: &Path) -> Result<(), DestinationError> {
    let text = path.to_string_lossy();
    let text = text.trim();
    refuse_several(text)?;
    if scheme::split(text).is_some() {
        return Err(DestinationError::NotPath);
    }
    mistaken_url(text).map_or(Ok(()), Err)
}

/// Checks a destination that may be a URL, scp's `USER@HOST:/PATH` or a directory. Returns the URL, or `None` for a directory.
///
/// # Errors
/// As for [`check`] and [`check_path`].
pub fn url_unless_directory(text: &str) -> Result<Option<String>, DestinationError> {
    let text = text.trim();
    let url = match ScpAddress::parse(text).filter(ScpAddress::has_user).and_then(|address| address.url()) {
        Some(url) => url,
        None if text.contains("://") => text.to_owned(),
        None => return check_path(Path::new(text)).map(|()| None),
    };

    check(&url)?;
    Ok(Some(url))
}

/// A comma or a space may be part of a name, so it separates destinations only if another one follows.
fn refuse_several(text: &str) -> Result<(), DestinationError> {
    let is_separator = |letter: char| letter.is_whitespace() || [',', ';', '|'].contains(&letter);
    let is_destination = |word: &str| {
        ["/", "./", "~/"].iter().any(|start| word.starts_with(start)) || ScpAddress::parse(word).is_some()
    };

    if text.split(is_separator).skip(1).any(is_destination) || text.starts_with(',') || text.ends_with(',') {
        return Err(DestinationError::Several);
    }
    Ok(())
}

/// Says how to write a text that has no scheme, but is not meant as a local path.
fn mistaken_url(text: &str) -> Option<DestinationError> {
    if text.starts_with(r"\\") {
        return Some(DestinationError::Share);
    }
    if let Some(url) = scheme::with_separator(text) {
        return Some(advise(&url));
    }

    let address = ScpAddress::parse(text)?;
    Some(match address.url() {
        Some(url) => advise(&url),
        None => DestinationError::RelativeOnServer { login: address.login.to_owned() },
    })
}

fn url_for_path(path: &str) -> DestinationError {
    if !path.starts_with('/') {
        return DestinationError::NotUrl;
    }
    let encoded = path.replace('%', "%25").replace('?', "%3F").replace('#', "%23");
    advise(&format!("file://{encoded}"))
}

/// Advises this URL only if it would be accepted.
fn advise(url: &str) -> DestinationError {
    match check(url) {
        Ok(_) => DestinationError::Misspelt { url: BackupUrl(url).shown_with_options() },
        Err(error) => error,
    }
}
