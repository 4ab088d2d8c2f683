//! Draws a random key of a range from the engine's indexes, for `RANDOMKEY`.

use nokv_db::core::formats::KeyRef;
use nokv_db::core::splitmix;
use nokv_db::{CfId, MemIndex, Result, Version, Vfs};
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Pair, Pairs};
use nokv_proto::{Bytes, attached};

use super::{SnapshotReader, value_of_entry};

/// Maximum draws for one request.
const DRAWS_MAX: u64 = 16;

impl<V: Vfs, I: MemIndex> SnapshotReader<'_, V, I> {
    /// Draws a random live key of the range. If all draws hit elements of collections, returns the key of one
    /// of those collections.
    pub(super) fn sample(&self, lower: &[u8], upper: Option<&[u8]>, seed: u64) -> Result<Answer> {
        let from = KeyRef::new(CfId::DEFAULT, lower);
        let mut found = None;
        for draw in 0..DRAWS_MAX {
            let drawn = self.db.engine().sample_key(
                self.snapshot.read_mode(),
                from,
                upper,
                splitmix::nth(seed, draw),
            )?;
            let Some(row) = drawn else { continue };
            let key = attached::owner(&row);
            if key >= lower
                && let Some(entry) = self.db.get_at(self.snapshot, CfId::DEFAULT, key, Version::MAX)?
                && !self.tombstones.apply(key, value_of_entry(entry)?, 0).deleted
            {
                found = Some(Pair { key: Bytes::copy_from_slice(key), value: None });
                if key == row {
                    break;
                }
            }
        }
        Ok(Answer::Pairs(Pairs { pairs: Vec::from_iter(found), ..Pairs::default() }))
    }
}
