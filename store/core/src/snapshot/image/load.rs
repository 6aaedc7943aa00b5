//! Loads an image into an empty engine. As with any imported file, content that no member could have written is
//! rejected.
use bytes::Bytes;

use super::{Head, Image, ImageError, Item, Table, Totals};
use crate::engine::bulk::Bulk;
use crate::engine::{Engine, Family};
use crate::error::Fatal;
use crate::snapshot::Source;
use crate::snapshot::etcd::import::complete;
use crate::snapshot::etcd::records::Records;
use crate::snapshot::etcd::tables::{self, Auth};
use crate::snapshot::etcd::{Given, ImportError, Imported};

/// The reason why a state cannot be built from an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageLoadError {
    /// The file is damaged, or not an image.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The image has content that no member could have written.
    #[error(transparent)]
    Content(#[from] ImportError),
    /// The engine failed.
    #[error("{0}")]
    Fatal(#[from] Fatal),
}

/// Copies a row of a table.
pub(super) fn copy_row<E: Engine>(
    table: Table,
    name: &[u8],
    value: Bytes,
    auth: &mut Auth,
    out: &mut Bulk<'_, E>,
) -> Result<(), ImageLoadError> {
    match table {
        Table::Leases => tables::lease(name, &value)?,
        Table::Users => auth.note_user(&tables::user(name, &value)?),
        Table::Roles => tables::role(name, &value)?,
    }
    Ok(out.put(Family::Idx, tables::row(table.byte(), name), value)?)
}

/// Returns the fields of an import result that can be derived from the image's HEAD block and totals.
pub(super) fn imported_totals(head: &Head, totals: &Totals) -> Imported {
    let Totals { versions, leases, users, roles, .. } = *totals;
    Imported { file_revision: head.revision, versions, leases, users, roles, ..Imported::default() }
}

/// Builds the state of an image in `engine`, which must be empty. Leases are reset to their full TTL.
///
/// # Errors
/// [`ImageLoadError`]. The engine must not be used afterwards.
pub fn load<S: Source, E: Engine>(
    image: &Image<S>,
    engine: &E,
    given: Given,
) -> Result<Imported, ImageLoadError> {
    load_items(image.head(), Some(&image.ended().totals), engine, given, |each| image.walk(each))
}

/// Like [`load`], for the items that `walk` produces in image order. Without `totals`, some items are known to be
/// missing.
pub(super) fn load_items<E: Engine, F: From<ImageLoadError> + From<Fatal>>(
    head: &Head,
    totals: Option<&Totals>,
    engine: &E,
    given: Given,
    walk: impl FnOnce(&mut dyn FnMut(Item) -> Result<(), ImageLoadError>) -> Result<(), F>,
) -> Result<Imported, F> {
    let mut auth = Auth::recorded(head.auth);
    let mut out = Bulk::into(engine);
    // If the revision is bumped, the whole history is compacted.
    let mut records = Records::above(if given.raise > 0 { i64::MAX } else { head.compacted });
    engine.write_in_order(Family::Rev, |history| {
        walk(&mut |item| {
            match item {
                Item::Row { table, name, value } => copy_row(table, &name, value, &mut auth, &mut out)?,
                Item::Record { at, tombstone, record } => {
                    records.copy_at(at, tombstone, record, &mut out, &mut *history)?;
                }
                // The rows of live keys are derived from the records.
                Item::Key { .. } => {}
            }
            Ok(())
        })
    })?;

    auth.enabled &= totals.is_some() || auth.check().is_ok();
    auth.check().map_err(ImageLoadError::from)?;
    out.write()?;
    let loaded = complete(
        imported_totals(head, &totals.copied().unwrap_or_default()),
        head.compacted,
        &auth,
        out,
        given,
    );

    let done = loaded.map_err(ImageLoadError::from)?;
    let Some(totals) = totals.filter(|totals| totals.keys != done.keys) else { return Ok(done) };
    let what = format!("the image has {} keys, but its totals declare {}", done.keys, totals.keys);
    Err(ImageLoadError::from(ImportError::content("keys", what)).into())
}
