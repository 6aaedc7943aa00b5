//! What the commands that read images share: opening one, naming it in errors, and space for temporary files.
use std::path::Path;
use std::sync::Arc;

use bramble_core::disk::File;
use bramble_core::snapshot::image::{Image, ImageFileError, Label};
use bramble_machine::clock::SET_FROM_S;
use tempfile::TempDir;

use crate::cli::interruption::Interruption;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::unpack::FileKind;
use crate::repository::ImageOrigin;

/// An image in a file.
pub(crate) type OnDisk = Image<Arc<dyn File>>;

/// Opens any backup as an image. Its temporary files have no names any more when this returns.
pub(super) async fn open(origin: &ImageOrigin, context: Context) -> Result<OnDisk, Failure> {
    let scratch = std::env::temp_dir();
    let origin = origin.for_keys();
    let local = if FileKind::of(&origin.file) == FileKind::Image && !origin.has_moment() {
        origin.local(&scratch, context).await?
    } else {
        Interruption::catch("nothing was read")?.run(origin.local(&scratch, context)).await?
    };
    local.open()
}

/// Adds the file's path to an error.
pub(crate) fn of_file(
    path: &Path,
) -> impl Fn(bramble_core::snapshot::image::ImageError) -> ImageFileError + '_ {
    |source| ImageFileError::Image { path: path.to_owned(), source }
}

/// Creates a temporary directory that is removed on drop.
pub(crate) fn scratch(what: &str, within: &Path) -> Result<TempDir, Failure> {
    let made = tempfile::Builder::new().prefix(&format!("bramblectl-{what}-")).tempdir_in(within);
    made.map_err(|error| {
        let within = within.display();
        Failure::from(error).reworded(|text| {
            format!("cannot create a directory in {within}: {text}; choose another location")
        })
    })
}

/// Returns when the image was made, in UTC; `None` if the member's clock was not set.
pub(crate) fn made_at(label: &Label) -> Option<String> {
    let at = std::time::UNIX_EPOCH.checked_add(std::time::Duration::from_secs(label.made_at_s))?;
    (label.made_at_s >= SET_FROM_S).then(|| humantime::format_rfc3339_seconds(at).to_string())
}
