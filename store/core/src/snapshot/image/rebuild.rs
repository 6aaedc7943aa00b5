//! Makes the image of another revision: a later one from an image and its [changes](super::changes), or an earlier one
//! from an image's own history.
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;

use super::change_batch::{ChangeBatch, lease_of, row_of_ended_lease};
use super::load::{copy_row, imported_totals};
use super::pieces::walk_piece;
use super::{Ended, Head, Image, ImageLoadError, Item, JoinError, Label, Provenance, Table, Totals};
use crate::engine::bulk::Bulk;
use crate::engine::{Engine, Family};
use crate::snapshot::etcd::Given;
use crate::snapshot::etcd::import::complete;
use crate::snapshot::etcd::records::Records;
use crate::snapshot::etcd::tables::Auth;
use crate::snapshot::{Export, Source};
use crate::store;

type Visitor<'a> = &'a mut dyn FnMut(Item) -> Result<(), ImageLoadError>;

/// All that an image has besides its records.
struct Outline {
    head: Head,
    /// Whether the state is from before the image was made.
    is_earlier: bool,
    label: Label,
    /// The rows of the tables, by the table's byte and the row's name.
    rows: BTreeMap<(u8, Bytes), (Table, Bytes)>,
}

impl Outline {
    /// Begins at a revision in the history of an image.
    fn at(revision: i64, head: &Head, ended: &Ended) -> Outline {
        assert!((head.compacted..=head.revision).contains(&revision), "it is in the history");
        Outline {
            head: Head { revision, ..head.clone() },
            is_earlier: revision < head.revision,
            label: ended.label.clone(),
            rows: BTreeMap::new(),
        }
    }

    fn add_row(&mut self, item: Item) {
        if let Item::Row { table, name, value } = item {
            self.rows.entry((table.byte(), name)).or_insert((table, value));
        }
    }

    /// Moves on to the end of a batch, and returns its records.
    fn advance(&mut self, batch: ChangeBatch) -> io::Result<Vec<Item>> {
        if batch.since != self.head.revision {
            return Err(io::Error::other(format!(
                "the changes after revision {} do not continue revision {}",
                batch.since, self.head.revision
            )));
        }

        self.head.revision = batch.revision;
        self.label.made_at_s = batch.times.last().map_or(self.label.made_at_s, |note| note.seen_at_s);
        if let Some(auth) = batch.auth {
            self.head.auth = auth;
            self.rows.retain(|_, (table, _)| *table == Table::Leases && !batch.has_all_leases);
        }
        batch.tables.into_iter().for_each(|row| self.add_row(row));
        Ok(batch.records)
    }
}

/// Like [`join_pieces`](super::join_pieces), but writes the image that `batches` lead to from `revision`,
/// which must be in the history of the pieces.
///
/// # Errors
/// [`JoinError`]. The data written to `out` must not be used in that case.
pub fn join_with_changes<E: Engine<View: Send + Sync>>(
    pieces: impl IntoIterator<Item = io::Result<Vec<u8>>>,
    (head, ended): (&Head, &Ended),
    revision: i64,
    batches: impl IntoIterator<Item = io::Result<ChangeBatch>>,
    origin: Provenance,
    engine: E,
    out: &mut dyn io::Write,
) -> Result<(), JoinError> {
    let walk = |each: Visitor<'_>| pieces.into_iter().try_for_each(|piece| walk_piece(piece?, each));
    rebuild(Outline::at(revision, head, ended), walk, batches, origin, engine, out)
}

/// Writes an image as it was at `revision`, which must be in its history, and with `later` applied to that.
///
/// # Errors
/// [`JoinError`]. The data written to `out` must not be used in that case.
pub fn rebuild_image<S: Source, E: Engine<View: Send + Sync>>(
    image: &Image<S>,
    revision: i64,
    later: Option<ChangeBatch>,
    engine: E,
    out: &mut dyn io::Write,
) -> Result<(), JoinError> {
    let outline = Outline::at(revision, image.head(), image.ended());
    let origin = Provenance { incarnation: image.incarnation(), roster: image.roster() };
    rebuild(outline, |each: Visitor<'_>| Ok(image.walk(each)?), later.map(Ok), origin, engine, out)
}

fn rebuild<E: Engine<View: Send + Sync>>(
    mut outline: Outline,
    walk_base: impl FnOnce(Visitor<'_>) -> Result<(), JoinError>,
    batches: impl IntoIterator<Item = io::Result<ChangeBatch>>,
    origin: Provenance,
    engine: E,
    out: &mut dyn io::Write,
) -> Result<(), JoinError> {
    let mut rows = Bulk::into(&engine);
    // This verifies that each version follows the key's previous one, so changes of another store are refused.
    let mut records = Records::above(outline.head.compacted);

    engine.write_in_order(Family::Rev, |history| {
        let mut leases = BTreeSet::new();
        walk_base(&mut |item| {
            if outline.is_earlier
                && matches!(&item, Item::Record { at, .. } if at.main <= outline.head.revision)
            {
                leases.extend(lease_of(&item));
            }
            match item {
                Item::Record { at, tombstone, record } if at.main <= outline.head.revision => {
                    records.copy_at(at, tombstone, record, &mut rows, &mut *history)?;
                }
                other => outline.add_row(other),
            }
            Ok(())
        })?;

        // A key without its lease would never expire.
        leases.into_iter().for_each(|id| outline.add_row(row_of_ended_lease(id)));

        for batch in batches {
            for item in outline.advance(batch?)? {
                let Item::Record { at, tombstone, record } = item else { continue };
                let copied = records.copy_at(at, tombstone, record, &mut rows, &mut *history);
                copied.map_err(ImageLoadError::from)?;
            }
        }
        Ok::<(), JoinError>(())
    })?;

    // Only now is it known which tables are the last.
    let Outline { head, label, rows: tables, .. } = outline;
    let mut auth = Auth::recorded(head.auth);
    for ((_, name), (table, value)) in tables {
        copy_row(table, &name, value, &mut auth, &mut rows)?;
    }
    auth.check().map_err(ImageLoadError::from)?;
    rows.write()?;
    complete(imported_totals(&head, &Totals::default()), head.compacted, &auth, rows, Given::default())
        .map_err(ImageLoadError::from)?;

    let (_writer, reader) = store::open(engine)?;
    Ok(origin.export(reader.view(), label).write_to(out)?)
}
