//! Reads what the counters need of a Redis key. Of a string, that is only its expiry and its length.

use std::sync::Arc;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::formats::{KeyRef, Kind, redis};
use nokv_db::core::read::ReadBudget;
use nokv_db::{CfId, Db, Entry, MemIndex, Result, Version, Vfs};
use nokv_proto::v1::Value;

use crate::read::{VERSION_HEAD_BYTES, value_of, value_of_entry};

/// Returns the newest version of `key`, and how many bytes of its value were left unread. With a `budget`,
/// the read does not wait for the disk.
pub(crate) fn value_head<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    budget: Option<&Arc<ReadBudget>>,
    key: &[u8],
) -> Result<Option<(Value, u64)>> {
    let engine = db.engine();
    let key = KeyRef::new(CfId::DEFAULT, key);
    let mode = || budget.map_or(ReadMode::Latest, ReadMode::NonBlocking);
    let mut found = engine.get_unread_in(mode(), key, Version::MAX)?;

    // A value in the value log is not read yet. The meta byte names its Redis type, and only of a plain string
    // is the head enough.
    if let Some(hit) = found.as_ref().filter(|hit| hit.kind == Kind::Pointer) {
        if hit.meta == redis::Kind::String as u8
            && let Some((head, unread)) =
                engine.pointer_head(key, &hit.value, VERSION_HEAD_BYTES, budget.map(Arc::as_ref))
            && let Ok(value) = value_of(&head, hit.version.0, hit.meta)
            && !value.deleted
        {
            return Ok(Some((value, unread)));
        }
        found = engine.get_with_expired_in(mode(), key, Version::MAX)?;
    }
    found.map(|hit| value_of_entry(Entry::from(hit)).map(|value| (value, 0))).transpose()
}
