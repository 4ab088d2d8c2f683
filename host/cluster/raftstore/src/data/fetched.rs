//! The rows that a job of the read pool has fetched for a waiting command.
//!
//! 1. They are kept until the command has run, so no cache can drop them in between.
//! 2. A row is used only if the engine shows that nothing has written its key since before the fetch. So it
//!    is what a new read would give, whatever has happened to the region meanwhile.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_db::core::formats::Seq;
use nokv_proto::Bytes;
use nokv_proto::v1::Value;

/// The result of [`Applied::value_head`](crate::group::coprocessor::Applied::value_head).
pub(crate) type Head = Option<(Value, u64)>;

/// The newest versions of some keys. One job fills them in, and the command reads them afterwards.
pub(crate) struct FetchedRows {
    /// The engine's published seq before the first read.
    pub(super) since: Seq,
    rows: BTreeMap<Bytes, OnceLock<Head>>,
    has_needed_disk: AtomicBool,
}

impl FetchedRows {
    pub(crate) fn new(keys: &[Bytes], since: Seq) -> Self {
        let rows = keys.iter().map(|key| (key.clone(), OnceLock::new())).collect();
        Self { since, rows, has_needed_disk: AtomicBool::new(false) }
    }

    /// Keeps the row of one of the keys, unless it has one.
    pub(crate) fn keep(&self, key: &[u8], head: Head) {
        if let Some(row) = self.rows.get(key) {
            row.get_or_init(|| head);
        }
    }

    /// The row of `key` as it was fetched, which may be outdated.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Head> {
        self.rows.get(key)?.get()
    }

    /// Records that a read for the command had to wait for the disk.
    pub(crate) fn note_disk_read(&self) {
        self.has_needed_disk.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_needed_disk(&self) -> bool {
        self.has_needed_disk.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_db::core::formats::cluster;
    use nokv_db::core::read::ReadBudget;
    use nokv_db::{CfId, Db, Options, Version};
    use nokv_vfs_mem::MemFs;

    use super::*;
    use crate::data::{CachedRows, Data};
    use crate::group::coprocessor::Applied;

    #[test]
    fn a_fetched_row_is_used_until_anything_writes_its_key() {
        for flushes in [false, true] {
            let db: Db<MemFs> = Db::open_on(MemFs::new(), Options::new("db")).expect("a database");
            let set = |key: &[u8], version| {
                let mut row = Vec::new();
                cluster::Version::Value { value: b"stored", expires_at: 0 }.encode(&mut row);
                db.set_versioned_entry(CfId::DEFAULT, key, Version(version), &row, 0).expect("a write");
            };
            let keys = ["absent", "dropped", "kept", "replaced"].map(Bytes::from);
            keys[1..].iter().for_each(|key| set(key, 5));

            // The fetched rows differ from the stored ones, so that the test sees which are used.
            let fetched = Arc::new(FetchedRows::new(&keys, db.published_seq()));
            fetched.keep(&keys[0], None);
            for key in &keys[1..] {
                fetched.keep(key, Some((Value { version: 4, ..Value::default() }, 0)));
            }
            set(b"absent", 6);
            set(b"replaced", 6);
            db.del_range("d".."e").expect("a write");
            if flushes {
                db.flush().expect("a flush");
                keys.iter().for_each(|key| drop(db.value(key)));
            }

            let rows =
                CachedRows::new(Arc::new(db.clone()), ReadBudget::new(u64::MAX, u64::MAX)).with(fetched);
            let version = |key: &Bytes| rows.value(key).expect("a read").map_or(0, |value| value.version);
            // The flush drops the deleted row, and then the engine cannot vouch for any key.
            let expected = [6, 0, if flushes { 5 } else { 4 }, 6];
            assert_eq!(keys.each_ref().map(version), expected);
            assert_eq!(keys.each_ref().map(|key| rows.newest(key).expect("a read")), expected);
        }
    }
}
