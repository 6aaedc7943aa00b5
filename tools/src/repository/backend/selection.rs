//! Selects the backend for a URL.
use std::sync::Arc;
use std::time::Duration;

use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::backups::destination::StorageKind;

use super::local::LocalFolder;
use super::location::StorageUrl;
use super::{Backend, BackendError, STALL_TIMEOUT};
#[cfg(feature = "remote")]
use super::{objects, sftp::Sftp, webdav::WebDav};
use crate::cli::report::Failure;
use crate::context::Context;

/// Opens the backend for a URL without sending a request.
pub(in crate::repository) fn open(text: &str, context: Context) -> Result<Arc<dyn Backend>, Failure> {
    open_with(text, STALL_TIMEOUT, context)
        .map_err(|error| Failure::from(error).reworded(|why| format!("{}: {why}", BackupUrl(text).shown())))
}

pub(super) fn open_with(
    text: &str,
    stall: Duration,
    context: Context,
) -> Result<Arc<dyn Backend>, BackendError> {
    let place = StorageUrl::parse(text, stall, context)?;
    Ok(match place.kind {
        StorageKind::File => Arc::new(LocalFolder::new(&place)),
        #[cfg(feature = "remote")]
        StorageKind::S3 => objects::s3(&place)?,
        #[cfg(feature = "remote")]
        StorageKind::Google => objects::google(&place)?,
        #[cfg(feature = "remote")]
        StorageKind::Azure => objects::azure(&place)?,
        #[cfg(feature = "remote")]
        StorageKind::WebDav => Arc::new(WebDav::new(&place)?),
        // A URL without a path refers to the user's login directory.
        #[cfg(feature = "remote")]
        StorageKind::Sftp => Arc::new(Sftp::new(&place, if place.has_path { "/" } else { "./" })),
        #[cfg(not(feature = "remote"))]
        _ => {
            return Err(BackendError::permanent(crate::repository::without_remote(
                "backups to network storage",
            )));
        }
    })
}
