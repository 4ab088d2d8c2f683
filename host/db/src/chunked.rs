//! Joins the Redis server's [chunked strings](chunked) for readers of the default column family.
//!
//! 1. The head and its chunks are read at one sequence number.
//! 2. An entry counts as a head only if it decodes as one and the database has the Redis server's families.
//! 3. Reads of stored entries, such as [`Db::get_stored`], return the head.

use std::sync::Arc;

use nokv_core::engine::{Engine, ReadMode};
use nokv_core::formats::redis::value::{OwnedRows, StoredValue};
use nokv_core::formats::redis::{FAMILY_ELEMENTS, chunked};
use nokv_core::formats::{CfId, KeyRef, Seq, Version};
use nokv_core::read::point::Value;
use nokv_core::read::scan::{Scan, ScanRange};
use nokv_core::read::view::View;
use nokv_core::table::CursorOptions;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::{Db, Entry, IterOptions};

/// The metadata byte of a head: the entry under the user's key that points to the chunks.
pub(crate) const HEAD_META: u8 = chunked::KIND as u8;

/// The location and the length of a chunked string.
pub(crate) struct Chunks {
    cf: CfId,
    rows: OwnedRows,
    len: Option<u64>,
}

/// Decodes a value that has [`HEAD_META`]. Returns `None` if it is not the head of a chunked string.
#[cold]
pub(crate) fn head_of<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, cf: CfId, value: &[u8]) -> Option<Chunks> {
    if cf != CfId::DEFAULT {
        return None;
    }
    let value = StoredValue::collection(HEAD_META, value)?;
    let StoredValue::ChunkedString { rows, len } = value else { return None };
    Some(Chunks { cf: engine.families().get(FAMILY_ELEMENTS)?, rows, len })
}

/// Reads the chunks of a string from `view`, as of `seq`, and joins them.
#[cold]
pub(crate) fn join<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    view: &Arc<View<V, I>>,
    seq: Seq,
    Chunks { cf, rows, len }: Chunks,
) -> Result<Value> {
    let corrupt = |malformed| Error::malformed("a chunked string", 0, malformed);
    let mut string = chunked::zeroed(len).map_err(corrupt)?;

    let (prefix, end) = rows.bounds(0);
    let range =
        ScanRange { lower: KeyRef::new(cf, &prefix).to_buf(), upper: Some(KeyRef::new(cf, &end).to_buf()) };
    let mut chunks = Scan::new(view.clone(), range, seq, engine.now_ms(), CursorOptions::default())?;
    chunks.seek_first()?;

    let mut stored = 0;
    while let (Some(key), Some(chunk)) = (chunks.key(), engine.scan_value(&chunks)?) {
        let part = key.user_key.get(prefix.len()..).unwrap_or_default();
        chunked::copy_chunk(&mut string, part, &chunk).map_err(corrupt)?;
        stored += chunk.len();
        chunks.next()?;
    }

    // A missing chunk reads as zeros, unless a repair may have lost it and no Redis server has started since.
    let lower = KeyRef::new(cf, &prefix);
    let upper = KeyRef::new(cf, &end);
    if stored < string.len()
        && let Some(losses) = engine.repair_losses()?
        && losses.iter().any(|lost| lost.first.as_ref() < upper && lower <= lost.last.as_ref())
    {
        return Err(Error::corrupt(engine.dir(), 0, "a string of the Redis server has lost chunks"));
    }
    Ok(Value::owned(string))
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns whether a stored entry is the head of a chunked string, which other reads replace by the
    /// string.
    #[doc(hidden)]
    #[inline]
    pub fn is_chunked(&self, cf: CfId, meta: u8, value: &[u8]) -> bool {
        meta == HEAD_META && head_of(&*self.inner.engine, cf, value).is_some()
    }

    /// Reads a key of the default column family again, with an iterator, which pins the chunks of the head
    /// that it sees.
    #[cold]
    pub(crate) fn get_joined(
        &self,
        mode: ReadMode<'_, V, I>,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Entry>> {
        let lower = Some(key.to_vec());
        let upper = Some([key, &[0]].concat());
        let mut iter =
            self.iter_from(mode, IterOptions { lower, upper, ..IterOptions::default() })?.up_to(version);
        iter.rewind()?;
        iter.entry()
    }
}
