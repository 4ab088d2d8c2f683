//! Evenly spaced keys of a memtable, for random sampling. Samplers build them; writers do nothing for them.

use alloc::vec::Vec;

use nokv_formats::KeyBuf;

use super::Memtable;
use crate::access::budget::ReadTier;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::Arc;

/// The number of keys from one fence to the next.
pub(crate) const FENCE_STRIDE: usize = 128;
/// A rebuild waits until it costs at most this many steps for each write since the last one, plus a stride
/// for each use.
const STEPS_PER_WRITE: usize = 16;

#[derive(Default)]
pub(super) struct Fences {
    keys: Arc<Vec<KeyBuf>>,
    /// The memtable's entries when the keys were chosen.
    entries: usize,
    uses: usize,
}

impl<I: MemIndex> Memtable<I> {
    /// Every [`FENCE_STRIDE`]th key, as of a recent time.
    pub(crate) fn fences(&self, tier: ReadTier) -> Result<Arc<Vec<KeyBuf>>> {
        let entries = self.index.len();
        {
            let mut fences = self.fences.lock();
            fences.uses = fences.uses.saturating_add(1);
            let written = entries.saturating_sub(fences.entries);
            if written == 0
                || fences.uses.saturating_add(written / (FENCE_STRIDE / STEPS_PER_WRITE)) < fences.keys.len()
            {
                return Ok(fences.keys.clone());
            }
        }
        tier.check_may_wait()?;

        let mut cursor = self.index.cursor();
        let mut keys = Vec::new();
        let mut walked = 0_usize;
        cursor.seek_first()?;
        while cursor.valid() {
            walked += 1;
            if walked.is_multiple_of(FENCE_STRIDE) {
                keys.push(cursor.key().to_buf());
            }
            cursor.next_key()?;
        }
        let keys = Arc::new(keys);
        *self.fences.lock() = Fences { keys: keys.clone(), entries, uses: 0 };
        Ok(keys)
    }
}
