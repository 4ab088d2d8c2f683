//! Shrinks a commit that the optimized format has made too large.
//!
//! A change of one element can put 2 KiB into a commit: a packed row, an order row or a chunk. A conversion
//! adds all rows. Each such collection gets a number that no committed head has, and its rows are written
//! ahead with the protocol of [`crate::store::build`]. Its head and the deletion of its `building` record
//! remain in the commit.

use nokv_core::formats::redis::{self, Head, Kind};
use nokv_core::read::point::Value;
use nokv_core::{Error, ErrorKind, Result};

use super::changed;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Table, Unchanged};
use crate::store::build::{ROW_TABLES, WRITE_BYTES, record_name};
use crate::store::changes::{Changes, Put};
use crate::store::keyspace::{Found, Keyspace};

/// The size below which rows are not worth moving out of the commit: a head and a record take as much.
const BYTES_MIN: usize = 64;

/// The next batch of rows.
#[derive(Default)]
struct Piece {
    changes: Changes,
    bytes: u64,
    records: Vec<Vec<u8>>,
}

impl Keyspace {
    /// Shrinks the commit by writing the rows of its collections ahead, as the module describes.
    pub(super) fn write_layouts_ahead(&mut self) -> Result<()> {
        let mut piece = Piece::default();
        let mut created = std::mem::take(&mut self.builds().created);
        created.sort_unstable();
        for of in changed(self.txn().changes()).collect::<Vec<_>>() {
            let bytes = |key: &[u8], put: Option<&Put>| key.len() + put.map_or(0, |put| put.value.len());
            if of.sum(self.txn().changes(), bytes) < BYTES_MIN {
                continue;
            }

            let is_new = created.binary_search(&of.head.collection).is_ok();
            let is_unwritten =
                is_new && !self.txn().changes().has_written(Table::System, &record_name(of.head.collection));
            if is_unwritten && !self.is_shared() {
                self.txn().spare_new_collection(of.space, of.head.collection);
            }
            let changes = self.txn().changes();
            let (lower, upper) = of.bounds();
            if ROW_TABLES.iter().any(|table| !changes.ranges_in(*table, &lower, Some(&upper)).is_empty()) {
                continue;
            }

            if is_new {
                self.move_rows(&mut piece, of.space, of.head.collection)?;
            } else if self.is_shared() {
                // A cluster deletes the old rows of a copy one by one, and its chunks are smaller than whole
                // strings. The order row is only a hint.
                self.txn().take_writes(Table::Scores, &lower, &[&lower[..], &[0]].concat());
            } else if of.head.has(Head::CHUNKED_STRING) || self.txn().changes().has_put(Table::Scores, &lower)
            {
                let number = self.new_number().and_then(|number| self.rebuild(&of, number, true))?;
                self.move_rows(&mut piece, of.space, number)?;
            }
        }

        for (space, key, kind) in packed_keys(self.txn().changes()) {
            let number = self.unpack_written(space, &key, kind).map_err(|fail| match fail {
                Fail::Store(error) => error,
                fail => Error::Other { kind: ErrorKind::Corrupt, message: fail.line().into_owned() },
            })?;
            self.move_rows(&mut piece, space, number)?;
        }
        self.write_piece(&mut piece)
    }

    /// Unpacks a collection that the transaction has saved, and returns its number. Its weight stays the
    /// same.
    fn unpack_written(&mut self, space: u8, key: &[u8], kind: Kind) -> Answer<u64> {
        let put = self.txn().changes().get(Table::Keys(space), key).flatten().ok_or(Fail::NO_SUCH_KEY)?;
        let value = Value::owned(put.value.clone());
        let expires_at = put.expires_at;
        let mut of =
            self.collection_of(self.db_of(space), key, &Found { kind, expires_at, value, weight: 0 })?;
        for (table, row, value) in self.take_packed(&mut of) {
            self.txn().set(table, &row, value);
        }
        self.check_numbers()?;
        self.save_conversion(&of)?;
        self.txn().put(Table::Keys(space), key, Put { value: of.to_value(), kind: kind as u8, expires_at });
        Ok(of.head.collection)
    }

    /// Moves the writes of a collection's rows out of the transaction.
    fn move_rows(&mut self, piece: &mut Piece, space: u8, number: u64) -> Result<()> {
        let record = record_name(number);
        if !self.txn().changes().has_written(Table::System, &record) {
            self.builds().finished.push((space, number));
            // ORDER: the record is written before the rows, and deleted in the batch that writes the head.
            piece.changes.put(Table::System, &record, Put { value: vec![space], kind: 0, expires_at: 0 });
            piece.bytes += WRITE_BYTES + record.len() as u64;
            self.txn().delete(Table::System, &record);
            piece.records.push(record);
        }

        let [lower, upper] = [number, number + 1].map(|number| redis::collection_prefix(space, number));
        for table in ROW_TABLES {
            for (key, put) in self.txn().take_writes(table, &lower, &upper) {
                piece.bytes +=
                    WRITE_BYTES + (key.len() + put.as_ref().map_or(0, |put| put.value.len())) as u64;
                match put {
                    Some(put) => piece.changes.put(table, &key, put),
                    None => piece.changes.delete(table, &key),
                }
                if piece.bytes > self.builds().piece_bytes() {
                    self.write_piece(piece)?;
                }
            }
        }
        Ok(())
    }

    /// Commits a piece ahead of the transaction, and requires that its `building` records stay unchanged.
    fn write_piece(&mut self, piece: &mut Piece) -> Result<()> {
        let Piece { mut changes, records, .. } = std::mem::take(piece);
        if !changes.is_empty() {
            changes.note_command(!self.txn().changes().uses_reserve());
            let since = self.txn().write_ahead(&changes)?;
            for key in records {
                self.txn().require(Unchanged { table: Table::System, key, since });
            }
        }
        Ok(())
    }
}

/// Returns the packed collections that are written. Flushed spaces are left out, because all elements there
/// are new anyway.
fn packed_keys(changes: &Changes) -> Vec<(u8, Vec<u8>, Kind)> {
    let mut keys = Vec::new();
    for (table, writes) in changes.tables() {
        let Table::Keys(space) = table else { continue };
        keys.extend(writes.iter().filter(|(key, _)| !changes.hides(table, key)).filter_map(|(key, put)| {
            let put = put
                .as_ref()
                .filter(|put| put.value.len() > BYTES_MIN && redis::packed::is_packed(&put.value))?;
            Some((space, key.clone(), Kind::from_byte(put.kind).filter(|kind| !kind.is_single())?))
        }));
    }
    keys
}
