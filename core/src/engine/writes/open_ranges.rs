//! Shortens range deletes that have no end.
//!
//! A stored range delete has an end, so a batch holds an open one as the range up to the highest possible key,
//! and a delete of that key. That is right wherever the batch goes, but takes 128 KiB. If the family has
//! nothing from [`SHORT_END`] on, the range up to there has the same effect.

use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::{CfId, KeyRef, Kind};

use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::keys::LAST_KEY;
use crate::table::CursorOptions;
use crate::vfs::Vfs;
use crate::write::batch::{WriteBatch, plain};

const SHORT_END: &[u8] = &[u8::MAX; 32];

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Commits a shorter batch that has the effect of `batch`, with `commit`. Returns `None` if there is none,
    /// or if a write has outdated it: `batch` itself is then to be committed.
    ///
    /// # Errors
    /// A read error, or that of `commit`.
    #[inline]
    pub fn commit_shortened<T>(
        &self,
        batch: &WriteBatch,
        commit: impl FnOnce(&mut WriteBatch) -> Result<T>,
    ) -> Result<Option<T>> {
        if !batch.has_open_range {
            return Ok(None);
        }
        // ORDER: before the families are read, so that the preconditions cover all later writes.
        let hold = self.snapshots.hold(&self.publisher);
        let Some((mut short, families)) = self.shortened(batch)? else { return Ok(None) };
        for cf in families {
            short.require_range_unchanged(cf, SHORT_END, None, hold.seq);
        }
        match commit(&mut short) {
            // Otherwise it is the conflict of a precondition of the caller.
            Err(Error::Conflict) if !batch.is_conditional() || self.shortened(batch)?.is_none() => Ok(None),
            committed => committed.map(Some),
        }
    }

    /// Returns `batch` with short ends, and the families in which that holds until the next write.
    ///
    /// # Errors
    /// A read error.
    pub fn shortened(&self, batch: &WriteBatch) -> Result<Option<(WriteBatch, Vec<CfId>)>> {
        if !batch.has_open_range {
            return Ok(None);
        }
        let mut short = batch.without_ops();
        let mut families = Vec::new();
        let mut ops = batch.iter().peekable();
        while let Some(op) = ops.next() {
            if op.key.user_key >= SHORT_END {
                return Ok(None);
            }
            let deletes_last_key = |next: &Op<'_>| *next == plain(Kind::Delete, op.key.cf, &LAST_KEY, &[]);
            if op.kind == Kind::RangeDelete && op.value == LAST_KEY && ops.next_if(deletes_last_key).is_some()
            {
                families.push(op.key.cf);
                short.push(&Op { value: SHORT_END, ..op })?;
            } else {
                short.push(&op)?;
            }
        }

        // Hidden values count too, because a read of an older version may see what others hide.
        let mut stored = self.internal_scan(CursorOptions::default())?;
        for cf in &families {
            stored.seek(KeyRef::new(*cf, SHORT_END))?;
            while let Some((key, entry)) = stored.entry()
                && key.cf == *cf
            {
                if entry.kind.has_value() {
                    return Ok(None);
                }
                stored.next()?;
            }
        }
        Ok(Some((short, families)))
    }
}
