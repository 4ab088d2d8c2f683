//! Joins the Redis server's [chunked strings](chunked) for readers of the default column family.
//!
//! 1. The head and its chunks are read at one sequence number.
//! 2. An entry counts as a head only if it decodes as one and the database has the Redis server's families.
//! 3. Reads of stored entries, such as [`Db::get_stored`], return the head.

use nokv_core::engine::{Engine, ReadMode, prefix_end};
use nokv_core::formats::redis::{FAMILY_ELEMENTS, Head, chunked, collection_prefix};
use nokv_core::formats::{CfId, KeyRef, Version};
use nokv_core::read::point::Value;
use nokv_core::read::scan::{Scan, ScanRange};
use nokv_core::table::CursorOptions;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::{Db, Entry, IterOptions};

/// The metadata byte of a head.
pub(crate) const HEAD_META: u8 = chunked::KIND as u8;

/// Decodes a value that has [`HEAD_META`]. Also returns the column family of the chunks.
#[cold]
pub(crate) fn head_of<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    cf: CfId,
    value: &[u8],
) -> Option<(Head, CfId)> {
    let head = chunked::head_of(HEAD_META, value).filter(|_| cf == CfId::DEFAULT)?;
    Some((head, engine.families().get(FAMILY_ELEMENTS)?))
}

/// Reads the string of `head` from the state that `scan` sees.
#[cold]
pub(crate) fn join<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    scan: &Scan<V, I>,
    (head, cf): (Head, CfId),
) -> Result<Value> {
    let corrupt = |malformed| Error::malformed("a chunked string", 0, malformed);
    let mut string = chunked::zeroed(&head).map_err(corrupt)?;
    let prefix = collection_prefix(0, head.collection);
    let range = ScanRange {
        lower: KeyRef::new(cf, &prefix).to_buf(),
        upper: prefix_end(&prefix).map(|end| KeyRef::new(cf, &end).to_buf()),
    };
    let mut chunks =
        Scan::new(scan.view().clone(), range, scan.seq(), engine.now_ms(), CursorOptions::default())?;
    chunks.seek_first()?;
    while let (Some(key), Some(chunk)) = (chunks.key(), engine.scan_value(&chunks)?) {
        let part = key.user_key.get(prefix.len()..).unwrap_or_default();
        chunked::copy_chunk(&mut string, part, &chunk).map_err(corrupt)?;
        chunks.next()?;
    }
    Ok(Value::owned(string))
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns whether a stored entry is the head of a chunked string, which other reads replace by the string.
    #[doc(hidden)]
    #[inline]
    pub fn is_chunked(&self, cf: CfId, meta: u8, value: &[u8]) -> bool {
        meta == HEAD_META && head_of(&*self.inner.engine, cf, value).is_some()
    }

    /// Reads a key of the default column family again, with an iterator, which pins the chunks of the head that it sees.
    #[cold]
    pub(crate) fn get_joined(
        &self,
        mode: ReadMode<'_, V, I>,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Entry>> {
        let (lower, upper) = (Some(key.to_vec()), Some([key, &[0]].concat()));
        let mut iter =
            self.iter_from(mode, IterOptions { lower, upper, ..IterOptions::default() })?.up_to(version);
        iter.rewind()?;
        iter.entry()
    }
}

#[cfg(all(test, not(nokv_lite)))]
mod tests {
    use super::*;
    use crate::Options;

    #[test]
    fn reads_join_the_chunks_of_their_own_snapshot() -> Result<()> {
        let dir = tempfile::tempdir().expect("a directory");
        let (db, cf, mut head) = (Db::open(Options::new(dir.path()))?, CfId::DEFAULT, Vec::new());
        let flags = Head::CHUNKED_STRING;
        Head { collection: 7, count: 1, longest: 0, flags, ends: None, bytes: Some(2050) }.encode(&mut head);
        db.set_versioned_entry(cf, b"s", Version(1), &head, HEAD_META)?;
        db.set_versioned_entry(cf, b"user", Version(1), b"own", HEAD_META)?;
        assert_eq!(db.get(b"s")?.as_deref(), Some(&head[..]), "no Redis server has used the database");

        let elements = db.create_cf(FAMILY_ELEMENTS)?;
        let row = [&collection_prefix(0, 7)[..], &chunked::part_at(2048)[..]].concat();
        db.set_cf(elements, &row, b"ab")?;
        let (snapshot, mut iter, mut tx) = (db.snapshot()?, db.iter(IterOptions::default())?, db.begin()?);
        db.set_cf(elements, &row, b"cd")?;
        let [old, new] = [b"ab", b"cd"].map(|end| [vec![0; 2048], end.to_vec()].concat());

        assert_eq!(db.get(b"s")?.as_deref(), Some(&new[..]));
        let entry = db.get_entry(cf, b"s")?.expect("an entry");
        assert_eq!((entry.meta, &entry.value[..]), (0, &new[..]));
        let both = db.multi_get(cf, &[&b"s"[..], &b"user"[..]])?;
        assert_eq!((both[0].as_deref(), both[1].as_deref()), (Some(&new[..]), Some(&b"own"[..])));
        assert_eq!(db.get_at(&snapshot, cf, b"s", Version::MAX)?.expect("an entry").value[..], old[..]);
        assert_eq!(tx.get(cf, b"s")?.as_deref(), Some(&old[..]));
        assert_eq!(iter.next().expect("a key")?.1[..], old[..]);
        assert!(iter.with_value(&mut |value| assert_eq!(value, &old[..]))?);

        assert_eq!(db.get_stored(cf, b"s")?.expect("an entry").value[..], head[..]);
        assert_eq!(db.iter_stored(IterOptions::default())?.next().expect("a key")?.1[..], head[..]);
        Ok(())
    }
}
