//! The row cache: results of point reads, "absent" included, in front of the memtables and tables.
//!
//! A hit reads one bucket and one row, takes no lock and writes nothing. Rows are appended to a ring, which evicts the
//! oldest. A writer removes nothing: it raises the *stamp* of its key's bucket to its seq, before that seq is published.
//!
//! 1. A row that was read at seq `r` answers a read at seq `s` if the bucket's stamp and the family's floor are at most
//!    `min(r, s)`. No write between the two seqs has then touched the key. Filling therefore cannot race with writes.
//! 2. What changes many keys at once raises the floor: a range delete, an ingest.
//! 3. `head` passes a word before the word is overwritten. A reader checks `head` after it has copied a row.
//!
//! ```text
//! bucket := stamp, slot * 7
//! slot   := tag (12 bits), words of the row (8), position in the ring (44); 0 if empty
//! row    := seq of the read, seq of the entry (0 if absent), expiry, shape, key, value
//! shape  := bytes of the value (16 bits), bytes of the key (8), meta (8), family (32)
//! ```

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::key::key_hash;
use nokv_formats::{CfId, KeyRef, Kind, NEVER, Seq, Version};

use crate::planted::{self, Bug};
use crate::prefetch;
use crate::read::point::{Hit, PINNED_BYTES_MIN, Value};
use crate::sync::{AtomicU64, Mutex, Ordering, fence};

const WORD_BYTES: usize = 8;
const HEAD_WORDS: usize = 4;
const KEY_BYTES_MAX: usize = 255;
const POSITION_BITS: u32 = 44;
const POSITION_MASK: u64 = (1 << POSITION_BITS) - 1;
const TAG_SHIFT: u32 = 52;
/// The ring takes at most this fraction of the block cache's capacity, and the buckets an eighth of the ring's.
const CACHE_SHARE: usize = 16;
const RING_WORDS_PER_BUCKET: usize = 64;
const RING_WORDS_MIN: usize = 512;
/// Families whose ids are equal modulo this share a floor.
const FLOORS: usize = 16;

const _: () = assert!(HEAD_WORDS + (KEY_BYTES_MAX + 1 + PINNED_BYTES_MIN) / WORD_BYTES <= u8::MAX as usize);

#[derive(Default)]
#[repr(align(64))]
struct Bucket {
    stamp: AtomicU64,
    slots: [AtomicU64; 7],
}

/// What each fill writes, apart from what each read needs.
#[derive(Default)]
#[repr(align(128))]
struct Filling {
    /// Words appended so far, plus one lap, so that an empty slot is always too old.
    head: AtomicU64,
    lock: Mutex<()>,
}

/// All methods may be called from any thread.
pub(crate) struct RowCache {
    buckets: Box<[Bucket]>,
    ring: Box<[AtomicU64]>,
    floors: [AtomicU64; FLOORS],
    filling: Filling,
}

/// Up to eight bytes, padded with zeros.
#[inline]
fn word_of(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    }
}

#[inline]
fn load(word: &AtomicU64) -> u64 {
    word.load(Ordering::Relaxed)
}

/// The top bits of a slot for this hash. The bucket is chosen by the hash's low bits.
#[inline]
const fn has_tag(slot: u64, hash: u64) -> bool {
    slot != 0 && (slot ^ hash) >> TAG_SHIFT == 0
}

impl RowCache {
    /// The words of the ring beside a block cache of `cache_bytes`. `None` if that is too small to share.
    pub(crate) fn ring_words(cache_bytes: usize) -> Option<usize> {
        let words = 1 << (cache_bytes / CACHE_SHARE / WORD_BYTES).checked_ilog2()?;
        (words >= RING_WORDS_MIN).then_some(words)
    }

    /// A cache that answers nothing until [`RowCache::set_floors`] lowers its floors.
    pub(crate) fn new(ring_words: usize) -> Self {
        Self {
            buckets: (0..ring_words / RING_WORDS_PER_BUCKET).map(|_| Bucket::default()).collect(),
            ring: (0..ring_words).map(|_| AtomicU64::new(0)).collect(),
            floors: core::array::from_fn(|_| AtomicU64::new(u64::MAX)),
            filling: Filling { head: AtomicU64::new(ring_words as u64), lock: Mutex::new(()) },
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.buckets) + size_of_val(&*self.ring)
    }

    /// Invalidates the rows that were read before `last`, the last seq assigned. The caller holds the commit lock.
    pub(crate) fn set_floors(&self, last: Seq) {
        self.floors.iter().for_each(|floor| floor.store(last.0, Ordering::Relaxed));
    }

    #[inline]
    fn bucket(&self, hash: u64) -> &Bucket {
        &self.buckets[hash as usize & (self.buckets.len() - 1)]
    }

    #[inline]
    fn floor(&self, cf: CfId) -> &AtomicU64 {
        &self.floors[cf.0 as usize % FLOORS]
    }

    /// The seq from which on no write has touched a key of this bucket and family.
    #[inline]
    fn unchanged_since(&self, bucket: &Bucket, cf: CfId) -> u64 {
        load(&bucket.stamp).max(load(self.floor(cf)))
    }

    /// Records a write. Publishing its seq makes the stamp visible.
    #[inline]
    pub(crate) fn note_write(&self, op: &Op<'_>, seq: Seq) {
        if op.kind == Kind::RangeDelete {
            self.floor(op.key.cf).fetch_max(seq.0, Ordering::Relaxed);
        } else if !(planted::is(Bug::StaleRowServed) && op.kind == Kind::Delete) {
            self.bucket(key_hash(op.key)).stamp.fetch_max(seq.0, Ordering::Relaxed);
        }
    }

    /// The slot with this hash's tag and the words of its row, which may be overwritten at any time.
    #[inline]
    fn find(&self, bucket: &Bucket, hash: u64) -> Option<(u64, &[AtomicU64])> {
        let slot =
            bucket.slots.iter().map(|slot| slot.load(Ordering::Acquire)).find(|s| has_tag(*s, hash))?;
        let (start, words) =
            (slot as usize & (self.ring.len() - 1), usize::from((slot >> POSITION_BITS) as u8));
        Some((slot, self.ring.get(start..start + words)?))
    }

    /// How many words were appended since the start of a slot's row.
    #[inline]
    fn age(&self, slot: u64) -> u64 {
        load(&self.filling.head).wrapping_sub(slot) & POSITION_MASK
    }

    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        prefetch::start_of(self.bucket(hash));
    }

    /// Prefetches the row of this hash, if there seems to be one.
    #[inline]
    pub(crate) fn prefetch_row(&self, hash: u64) -> bool {
        let found = self.find(self.bucket(hash), hash);
        found.inspect(|(_, row)| prefetch::lines(row.as_ptr().addr(), size_of_val(*row))).is_some()
    }

    /// The result of reading `key` at `seq`, if it is known. `now_ms` is asked only about an entry that expires.
    #[inline]
    pub(crate) fn get(
        &self,
        key: KeyRef<'_>,
        hash: u64,
        seq: Seq,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<Option<Hit>> {
        let bucket = self.bucket(hash);
        let (slot, row) = self.find(bucket, hash)?;
        prefetch::lines(row.as_ptr().addr(), size_of_val(row));
        let (head, rest) = row.split_first_chunk::<HEAD_WORDS>()?;
        let [read_seq, entry_seq, expires_at, shape] = head.each_ref().map(load);
        if self.unchanged_since(bucket, key.cf) > read_seq.min(seq.0)
            || self.age(slot) > self.ring.len() as u64
        {
            // Free the slot, so that the next reads need not fetch the row to learn this.
            if let Some(stale) = bucket.slots.iter().find(|stale| load(stale) == slot) {
                stale.store(0, Ordering::Relaxed);
            }
            return None;
        }
        let name = key.user_key;
        let (key_words, value_words) = rest.split_at_checked(name.len().div_ceil(WORD_BYTES))?;
        if (shape as u32, usize::from((shape >> 40) as u8)) != (key.cf.0, name.len())
            || !key_words.iter().map(load).eq(name.chunks(WORD_BYTES).map(word_of))
        {
            return None;
        }
        let words: Vec<[u8; WORD_BYTES]> = value_words.iter().map(|word| load(word).to_le_bytes()).collect();
        let mut value = words.into_flattened();
        value.truncate((shape >> 48) as usize);
        fence(Ordering::Acquire);
        // A merge may have dropped an expired entry, so only the sources can answer for one.
        if self.age(slot) > self.ring.len() as u64 || (expires_at != NEVER && expires_at <= now_ms()) {
            return None;
        }
        Some((entry_seq != 0).then(|| Hit {
            version: Version::MAX,
            seq: Seq(entry_seq),
            kind: Kind::Put,
            meta: (shape >> 32) as u8,
            expires_at,
            value: Value::owned(value),
        }))
    }

    /// Offers the result of reading `key` at `seq`. An absent key must be absent at any time of the clock.
    pub(crate) fn fill(&self, key: KeyRef<'_>, hash: u64, seq: Seq, hit: Option<&Hit>) {
        let (bucket, name) = (self.bucket(hash), key.user_key);
        let value = hit.map_or(&[][..], |hit| &hit.value);
        let is_plain = |hit: &Hit| hit.kind == Kind::Put && hit.version == Version::MAX && hit.seq.0 != 0;
        if name.len() > KEY_BYTES_MAX
            || value.len() >= PINNED_BYTES_MIN
            || !hit.is_none_or(is_plain)
            || self.unchanged_since(bucket, key.cf) > seq.0
        {
            return;
        }
        let Some(_filling) = self.filling.lock.try_lock() else { return };
        let (entry_seq, expires_at, meta) =
            hit.map_or((0, NEVER, 0), |hit| (hit.seq.0, hit.expires_at, hit.meta));
        let shape = (value.len() as u64) << 48
            | (name.len() as u64) << 40
            | u64::from(meta) << 32
            | u64::from(key.cf.0);
        let words = HEAD_WORDS + name.len().div_ceil(WORD_BYTES) + value.len().div_ceil(WORD_BYTES);
        let (lap, mut position) = (self.ring.len() as u64, load(&self.filling.head));
        if position % lap + words as u64 > lap {
            position = position.next_multiple_of(lap);
        }
        // ORDER: a reader that sees one of the new words also sees the new head.
        self.filling.head.store(position + words as u64, Ordering::Relaxed);
        fence(Ordering::Release);
        let bytes = name.chunks(WORD_BYTES).chain(value.chunks(WORD_BYTES)).map(word_of);
        let row = [seq.0, entry_seq, expires_at, shape].into_iter().chain(bytes);
        self.ring[(position % lap) as usize..]
            .iter()
            .zip(row)
            .for_each(|(at, word)| at.store(word, Ordering::Relaxed));
        let victim = bucket.slots.iter().max_by_key(|slot| match load(slot) {
            slot if has_tag(slot, hash) => u64::MAX,
            0 => u64::MAX - 1,
            slot => self.age(slot),
        });
        let slot =
            hash >> TAG_SHIFT << TAG_SHIFT | (words as u64) << POSITION_BITS | position & POSITION_MASK;
        victim.into_iter().for_each(|victim| victim.store(slot, Ordering::Release));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache() -> RowCache {
        let cache = RowCache::new(RING_WORDS_MIN);
        cache.set_floors(Seq(0));
        cache
    }

    fn key(name: &[u8]) -> KeyRef<'_> {
        KeyRef::new(CfId::DEFAULT, name)
    }

    fn fill(cache: &RowCache, name: &[u8], seq: u64, value: Option<&[u8]>, expires_at: u64) {
        let hit = value.map(|value| Hit {
            version: Version::MAX,
            seq: Seq(1),
            kind: Kind::Put,
            meta: 7,
            expires_at,
            value: Value::owned(value.to_vec()),
        });
        cache.fill(key(name), key_hash(key(name)), Seq(seq), hit.as_ref());
    }

    fn get(cache: &RowCache, name: &[u8], seq: u64) -> Option<Option<Vec<u8>>> {
        let found = cache.get(key(name), key_hash(key(name)), Seq(seq), || 1000)?;
        Some(
            found.inspect(|hit| assert_eq!((hit.seq, hit.meta), (Seq(1), 7))).map(|hit| hit.value.into_vec()),
        )
    }

    fn write(cache: &RowCache, kind: Kind, name: &[u8], seq: u64) {
        let op = Op { kind, key: key(name), version: Version::MAX, meta: 0, expires_at: NEVER, value: b"z" };
        cache.note_write(&op, Seq(seq));
    }

    #[test]
    fn a_row_answers_only_the_seqs_between_two_writes() {
        for kind in [Kind::Put, Kind::Delete, Kind::RangeDelete] {
            let cache = cache();
            write(&cache, kind, b"k", 5);
            fill(&cache, b"k", 4, Some(b"late"), NEVER);
            assert_eq!(get(&cache, b"k", 9), None);
            fill(&cache, b"k", 7, None, NEVER);
            assert_eq!([get(&cache, b"k", 5), get(&cache, b"k", 9)], [Some(None), Some(None)]);
            assert_eq!(get(&cache, b"k", 4), None);
            fill(&cache, b"k", 7, None, NEVER);
            write(&cache, kind, b"k", 10);
            assert_eq!(get(&cache, b"k", 10), None);
        }
    }

    #[test]
    fn an_expired_row_and_another_key_of_the_same_hash_are_misses() {
        let cache = cache();
        fill(&cache, b"old", 1, Some(b"v"), 1000);
        fill(&cache, b"new", 1, Some(b"v"), 1001);
        assert_eq!([get(&cache, b"old", 1), get(&cache, b"new", 1)], [None, Some(Some(b"v".to_vec()))]);
        for other in [key(b"new\0"), key(b"nex"), KeyRef::new(CfId(16), b"new")] {
            assert!(cache.get(other, key_hash(key(b"new")), Seq(1), || 0).is_none());
        }
    }

    #[test]
    fn rows_of_every_length_are_whole_or_gone_while_the_ring_wraps() {
        let cache = cache();
        let row = |n: usize| (alloc::vec![n as u8; n % 300], alloc::vec![!n as u8; n]);
        for n in 0..1100 {
            let (name, value) = row(n);
            fill(&cache, &name, 1, Some(&value), NEVER);
            let fits = name.len() <= KEY_BYTES_MAX && n < PINNED_BYTES_MIN;
            assert!(!fits || get(&cache, &name, 1) == Some(Some(value)));
            for (name, value) in (n.saturating_sub(40)..n).map(row) {
                assert!(get(&cache, &name, 1).is_none_or(|found| found == Some(value)));
            }
        }
    }
}
