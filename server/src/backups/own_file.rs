//! Saves and restores single files without `bramblectl`, for a program that embeds a member.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::replacement::Replacement;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::Incarnation;
use bramble_core::repair::{LEAP, former_cluster};
use bramble_core::snapshot::etcd::Given;
use bramble_core::snapshot::image::{ImageFileError, ImageFileWriter, build_from_image, open_image};
use bramble_machine::part_file::directory_of;
use bramble_setup::layout;
use bramble_setup::startup::new_card::card_plan::{CardPlan, Course};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::FolderError;
use super::mount::check_mounted;
use crate::error::{Error, NotNow};
use crate::threads::{Threads, run_blocking};

/// Why [`Handle::backup`](crate::Handle::backup) or [`Node::restore`](crate::Node::restore) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupFileError {
    /// The member cannot provide its state.
    #[error(transparent)]
    Member(#[from] Error),
    /// The file or the data directory cannot be used.
    #[error(transparent)]
    File(#[from] ImageFileError),
    /// The disk for it is not mounted.
    #[error(transparent)]
    Folder(#[from] FolderError),
}

/// Writes the image that arrives in `chunks`. An incomplete one fails the verification, and leaves no file.
pub(crate) async fn save_file(
    file: PathBuf,
    data_dir: PathBuf,
    reserve_bytes: u64,
    mut chunks: mpsc::Receiver<Bytes>,
    threads: &dyn Threads,
) -> Result<i64, BackupFileError> {
    let save = move || {
        check_mounted(directory_of(&file))?;
        let mut writer = ImageFileWriter::create(&file, &data_dir, reserve_bytes)?;
        while let Some(chunk) = chunks.blocking_recv() {
            writer.append(&chunk)?;
        }
        Ok(writer.finish()?)
    };
    run_blocking(threads, save).await.ok_or(Error::from(NotNow::Stopped))?
}

/// Creates a store in a directory that has none. Returns its revision.
pub(crate) async fn restore_file(
    file: PathBuf,
    data_dir: PathBuf,
    threads: &dyn Threads,
) -> Result<i64, BackupFileError> {
    let restore = move || {
        check_mounted(&data_dir)?;
        Ok(build_store(&file, &data_dir)?)
    };
    run_blocking(threads, restore).await.ok_or(Error::from(NotNow::Stopped))?
}

fn build_store(file: &Path, data_dir: &Path) -> Result<i64, ImageFileError> {
    let image = open_image(file)?;
    let replacement = Replacement::for_import(data_dir)?;
    let mut former = former_cluster(data_dir)?;
    let store_dir = replacement.store_dir();
    let built = build_from_image(&image, file, &store_dir, Given { raise: LEAP }, &former)?;

    // The `bramble` program must not serve the data of a cluster from `bramble init` without TLS.
    if layout::has_tls(&image.ended().label.version) && !layout::has_authority(data_dir) {
        Marker::Secure.create(&RealDisk, &store_dir)?;
    }

    // The first start asks the backup's members, which may have newer data.
    if let Some(id) = image.incarnation()
        && former.others.is_empty()
    {
        former.roster = image.roster();
        former.incarnation = Incarnation { id, replaces: 0 };
        former.own_urls.clear();
        let example = former.roster.members.first().cloned();
        CardPlan { course: Course::Founds, own: None, example }.write(&RealDisk, &store_dir)?;
    }

    replacement.commit(Some(&former))?;
    Ok(built.revision)
}
