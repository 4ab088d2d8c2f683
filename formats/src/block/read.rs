//! Reads a data block in place, decoding lazily.

use core::cmp::Ordering;
use core::ops::Range;

use super::{
    BUCKET_MANY, BUCKET_NONE, HAS_EXPIRY, HAS_META, HAS_VERSION, HEADER_BYTES, KIND_MASK, RESTART, SAME_KEY,
    TAIL_BYTES, bucket_of, common_prefix,
};
use crate::bytes::Malformed;
use crate::entry::{EntryRef, Kind, NEVER, Seq, Version};
use crate::key::{CfId, KEY_BYTES_MAX, KeyRef};
use crate::value_ptr::VALUE_PTR_BYTES;
use crate::varint;

/// The parsed header and tail of a payload, cached with its bytes.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    entries_end: u32,
    restarts: u32,
    buckets: u32,
    seq_width: u8,
    continues: bool,
    seq_base: u64,
}

impl Layout {
    /// Stands in for the layout of bytes that are no block.
    pub const NO_ENTRIES: Self =
        Self { entries_end: 0, restarts: 0, buckets: 0, seq_width: 0, continues: false, seq_base: 0 };

    /// Checks header, tail and the flags of the first entry.
    pub fn parse(payload: &[u8]) -> Result<Self, Malformed> {
        let start = Self::parse_header(payload)?;
        let end = payload.len();
        let tail = *payload.last_chunk::<TAIL_BYTES>().ok_or(Malformed::new(end, "block tail"))?;
        let tail = u64::from_le_bytes(tail);
        let restarts = tail as u32;
        let buckets = (tail >> 32) as u32;

        let behind = u64::from(restarts) * 4 + u64::from(buckets) + TAIL_BYTES as u64;
        let entries_end = (end as u64).checked_sub(behind).filter(|at| *at > HEADER_BYTES as u64);
        let entries_end =
            entries_end.ok_or(Malformed::new(end - TAIL_BYTES, "block tail within the block"))?;
        if restarts == 0 {
            return Err(Malformed::new(HEADER_BYTES, "restart at the first entry"));
        }
        Self { entries_end: entries_end as u32, restarts, buckets, ..start }.with_first_entry(payload)
    }

    /// Parses a layout like [`Layout::parse`], but without reading the tail. The entries end where they would
    /// before the shortest tail.
    pub(super) fn parse_start(payload: &[u8]) -> Result<Self, Malformed> {
        let start = Self::parse_header(payload)?;
        start.ending_at(payload.len().saturating_sub(4 + TAIL_BYTES)).with_first_entry(payload)
    }

    /// Returns this layout with another end of the entries. `entries_end` must lie within the payload.
    pub(super) const fn ending_at(self, entries_end: usize) -> Self {
        Self { entries_end: entries_end as u32, ..self }
    }

    fn parse_header(payload: &[u8]) -> Result<Self, Malformed> {
        if u32::try_from(payload.len()).is_err() {
            return Err(Malformed::new(0, "block below 4 GiB"));
        }
        let header = *payload.first_chunk::<8>().ok_or(Malformed::new(0, "block header"))?;
        let header = u64::from_le_bytes(header);
        let seq_width = (header >> 56) as u8;
        if seq_width > 7 {
            return Err(Malformed::new(7, "width of a seq of at most 7 bytes"));
        }
        Ok(Self { seq_width, seq_base: header & Seq::MAX.0, ..Self::NO_ENTRIES })
    }

    fn with_first_entry(self, payload: &[u8]) -> Result<Self, Malformed> {
        let flags = payload.get(HEADER_BYTES).copied().unwrap_or(0);
        if flags & RESTART == 0 {
            return Err(Malformed::new(HEADER_BYTES, "restart at the first entry"));
        }
        Ok(Self { continues: flags & SAME_KEY != 0, ..self })
    }

    /// Does the first key continue from the block before?
    #[inline]
    pub const fn continues(&self) -> bool {
        self.continues
    }

    /// How many restarts there are; at least one.
    #[inline]
    pub const fn restarts(&self) -> usize {
        self.restarts as usize
    }

    /// Where the entries end, from the start of the payload.
    #[inline]
    pub const fn entries_end(&self) -> usize {
        self.entries_end as usize
    }
}

/// A decoded entry: offsets are from the start of the payload.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    flags: u8,
    kind: Kind,
    meta: u8,
    /// The family for a restart entry; for another new key, the length of the prefix shared with the previous
    /// key.
    a: u32,
    key_at: u32,
    value_at: u32,
    next: u32,
    version: Version,
    seq: Seq,
    expires_at: u64,
}

impl Entry {
    /// Where the entry after it starts.
    #[inline]
    pub const fn next(&self) -> usize {
        self.next as usize
    }

    /// Returns whether this is a restart entry, which stores its full key.
    #[inline]
    pub const fn is_restart(&self) -> bool {
        self.flags & RESTART != 0
    }

    /// Returns whether the key equals that of the previous entry, which may be in the previous block.
    #[inline]
    pub const fn is_same_key(&self) -> bool {
        self.flags & SAME_KEY != 0
    }

    /// Returns whether the key equals that of the previous entry in this block.
    #[inline]
    pub const fn is_older(&self) -> bool {
        self.flags & (SAME_KEY | RESTART) == SAME_KEY
    }

    /// Family of a restart.
    #[inline]
    pub const fn cf(&self) -> CfId {
        CfId(self.a)
    }

    /// The prefix length shared with the previous key. Valid only for a non-restart entry with a new key.
    #[inline]
    pub const fn shared(&self) -> usize {
        self.a as usize
    }

    /// Commit order, as stored.
    #[inline]
    pub const fn seq(&self) -> Seq {
        self.seq
    }
}

/// An entry's flags and offsets, computed from its lengths alone.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) flags: u8,
    pub(super) a: u32,
    fields_at: u32,
    key_at: u32,
    pub(super) value_at: u32,
    pub(super) next: u32,
}

/// A payload with its layout.
#[derive(Debug, Clone, Copy)]
pub struct BlockRef<'a> {
    bytes: &'a [u8],
    layout: &'a Layout,
}

#[inline]
fn varint_u32(bytes: &[u8], at: usize) -> Option<(u32, usize)> {
    let first = *bytes.get(at)?;
    if first < 0x80 {
        return Some((u32::from(first), at + 1));
    }
    let second = *bytes.get(at + 1)?;
    if second < 0x80 && second != 0 {
        return Some((u32::from(first & 0x7f) | u32::from(second) << 7, at + 2));
    }
    let (value, used) = varint::decode(bytes.get(at..)?)?;
    Some((u32::try_from(value).ok()?, at + used))
}

impl<'a> BlockRef<'a> {
    /// Pairs a payload with its layout, which must have been parsed from `bytes`.
    #[inline]
    pub const fn new(bytes: &'a [u8], layout: &'a Layout) -> Self {
        Self { bytes, layout }
    }

    #[inline(always)]
    pub(super) fn head(&self, at: usize) -> Result<Head, Malformed> {
        self.head_at(at).ok_or(Malformed::new(at, "entry within its block"))
    }

    #[inline(always)]
    fn head_at(&self, at: usize) -> Option<Head> {
        let bytes = self.bytes;
        let end = self.layout.entries_end();
        if at >= end {
            return None;
        }
        let flags = *bytes.get(at)?;
        let mut p = at + 1;
        let (mut a, mut b) = (0, 0);
        if flags & (SAME_KEY | RESTART) != SAME_KEY {
            (a, p) = varint_u32(bytes, p)?;
            (b, p) = varint_u32(bytes, p)?;
        }
        let (value_len, p) = varint_u32(bytes, p)?;
        self.head_of(flags, [a, b], value_len as usize, p)
    }

    /// Completes a head whose lengths end at `p`.
    #[inline(always)]
    fn head_of(&self, flags: u8, [a, b]: [u32; 2], value_len: usize, p: usize) -> Option<Head> {
        let end = self.layout.entries_end();
        let fields = usize::from(self.layout.seq_width)
            + usize::from(flags & HAS_VERSION)
            + usize::from(flags & HAS_META) / 16
            + usize::from(flags & HAS_EXPIRY) / 4;
        let key_at = p + fields;
        let value_at = key_at.checked_add(b as usize)?;
        let next = value_at.checked_add(value_len)?;
        if next > end {
            return None;
        }
        // All are at most `end`, which fits.
        Some(Head {
            flags,
            a,
            fields_at: p as u32,
            key_at: key_at as u32,
            value_at: value_at as u32,
            next: next as u32,
        })
    }

    #[inline(always)]
    fn fields(&self, at: usize, head: &Head) -> Result<Entry, Malformed> {
        let bad = |what| Malformed::new(at, what);
        let kind = match head.flags & KIND_MASK {
            1 => Kind::Put,
            2 => Kind::Pointer,
            3 => Kind::Delete,
            5 => Kind::Purge,
            _ => return Err(bad("kind of an entry")),
        };
        let value_len = (head.next - head.value_at) as usize;
        if kind != Kind::Put && value_len != if kind == Kind::Pointer { VALUE_PTR_BYTES } else { 0 } {
            return Err(bad("length of a value for its kind"));
        }

        let word = |p: usize| {
            let rest = self.bytes.get(p..).and_then(|rest| rest.first_chunk::<8>());
            rest.map(|word| u64::from_le_bytes(*word)).ok_or(bad("fields of an entry"))
        };
        let mut p = head.fields_at as usize;
        let width = u32::from(self.layout.seq_width);
        let seq = self.layout.seq_base + (word(p)? & ((1 << (8 * width)) - 1));
        if seq > Seq::MAX.0 {
            return Err(bad("seq of 56 bits"));
        }
        p += width as usize;

        let mut version = Version::MAX;
        let mut meta = 0;
        let mut expires_at = NEVER;
        if head.flags & (HAS_VERSION | HAS_META | HAS_EXPIRY) != 0 {
            if head.flags & HAS_VERSION != 0 {
                version = Version(word(p)?);
                p += 8;
                if version == Version::MAX {
                    return Err(bad("version below the maximum"));
                }
            }
            if head.flags & HAS_META != 0 {
                meta = self.bytes.get(p).copied().unwrap_or(0);
                p += 1;
                if meta == 0 {
                    return Err(bad("meta other than 0"));
                }
            }
            if head.flags & HAS_EXPIRY != 0 {
                expires_at = word(p)?;
                if expires_at == NEVER {
                    return Err(bad("expiry other than 0"));
                }
            }
        }

        Ok(Entry {
            flags: head.flags,
            kind,
            meta,
            a: head.a,
            key_at: head.key_at,
            value_at: head.value_at,
            next: head.next,
            version,
            seq: Seq(seq),
            expires_at,
        })
    }

    /// The entry at offset `at`, which is 8, a restart, or another entry's `next`.
    #[inline(always)]
    pub fn entry(&self, at: usize) -> Result<Entry, Malformed> {
        match self.short_entry(at) {
            Some(entry) => {
                debug_assert!(self.any_entry(at).is_ok_and(|any| (
                    any.flags,
                    any.a,
                    any.key_at,
                    self.view(&any)
                ) == (
                    entry.flags,
                    entry.a,
                    entry.key_at,
                    self.view(&entry)
                )));
                Ok(entry)
            }
            None => self.any_entry(at),
        }
    }

    #[inline(never)]
    fn any_entry(&self, at: usize) -> Result<Entry, Malformed> {
        self.fields(at, &self.head(at)?)
    }

    /// The common case of [`BlockRef::entry`]: a sound entry with a new key, key lengths of one byte each,
    /// and a value length of one or two.
    #[inline(always)]
    pub fn short_entry(&self, at: usize) -> Option<Entry> {
        let &[flags, a, b, low, high] = self.bytes.get(at..)?.first_chunk()?;
        if flags & SAME_KEY | (a | b) & 0x80 != 0 {
            return None;
        }
        let (value_len, fields_at) = match (usize::from(low), usize::from(high)) {
            (low @ ..0x80, _) => (low, at + 4),
            (low, high @ 1..0x80) => (low & 0x7f | high << 7, at + 5),
            _ => return None,
        };
        // With constant flags, the compiler drops the code for other kinds and for optional fields.
        if flags & !RESTART == Kind::Put as u8 {
            let head = self.head_of(Kind::Put as u8, [a.into(), b.into()], value_len, fields_at)?;
            return Some(Entry { flags, ..self.fields(at, &head).ok()? });
        }
        self.fields(at, &self.head_of(flags, [a.into(), b.into()], value_len, fields_at)?).ok()
    }

    /// Returns the `N` bytes that start at the key bytes of `entry`, and the length of those key bytes.
    /// `None` if they are longer than `N`, or the payload ends before `N` bytes.
    #[inline(always)]
    pub fn padded_key_bytes<const N: usize>(&self, entry: &Entry) -> Option<(&'a [u8; N], usize)> {
        let len = (entry.value_at - entry.key_at) as usize;
        let chunk = self.bytes.get(entry.key_at as usize..)?.first_chunk()?;
        (len <= N).then_some((chunk, len))
    }

    /// Returns whether the entry at `at` is an older version of the previous key. False at the end.
    #[inline]
    pub fn is_older(&self, at: usize) -> bool {
        at < self.layout.entries_end()
            && self.bytes.get(at).is_some_and(|flags| flags & (SAME_KEY | RESTART) == SAME_KEY)
    }

    /// The first offset at or after `at` where a new key starts, or the end.
    #[inline]
    pub fn skip_older(&self, mut at: usize) -> Result<usize, Malformed> {
        while self.is_older(at) {
            at = self.head(at)?.next as usize;
        }
        Ok(at)
    }

    /// The key bytes that `entry` stores.
    #[inline]
    pub fn key_bytes(&self, entry: &Entry) -> &'a [u8] {
        self.bytes.get(entry.key_at as usize..entry.value_at as usize).unwrap_or(&[])
    }

    /// The entry as the engine sees it.
    #[inline(always)]
    pub fn view(&self, entry: &Entry) -> EntryRef<'a> {
        EntryRef {
            version: entry.version,
            seq: entry.seq,
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value: self.bytes.get(entry.value_at as usize..entry.next as usize).unwrap_or(&[]),
        }
    }

    /// Offset of the entry of restart `i`.
    #[inline]
    pub fn restart(&self, i: usize) -> Result<usize, Malformed> {
        let at = self.layout.entries_end() + 4 * i;
        let stored = self.bytes.get(at..).and_then(|rest| rest.first_chunk::<4>());
        match stored.map(|stored| u32::from_le_bytes(*stored) as usize) {
            Some(offset) if i < self.layout.restarts() && offset < self.layout.entries_end() => Ok(offset),
            _ => Err(Malformed::new(at, "restart within its block")),
        }
    }

    #[inline]
    fn restart_head(&self, i: usize) -> Result<Head, Malformed> {
        let at = self.restart(i)?;
        let head = self.head(at)?;
        if head.flags & RESTART == 0 || (head.value_at - head.key_at) as usize > KEY_BYTES_MAX {
            return Err(Malformed::new(at, "restart entry"));
        }
        Ok(head)
    }

    #[inline]
    pub(super) fn head_key(&self, head: &Head) -> &'a [u8] {
        self.bytes.get(head.key_at as usize..head.value_at as usize).unwrap_or(&[])
    }

    /// The last restart whose key is at most `key`; 0 if there is none.
    pub fn seek_restart(&self, key: KeyRef<'_>) -> Result<usize, Malformed> {
        let (mut low, mut high) = (0, self.layout.restarts());
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            let head = self.restart_head(middle)?;
            if KeyRef::new(CfId(head.a), self.head_key(&head)) <= key {
                low = middle;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// The last restart that lies before offset `at`; 0 if there is none.
    pub fn restart_before(&self, at: usize) -> Result<usize, Malformed> {
        let (mut low, mut high) = (0, self.layout.restarts());
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if self.restart(middle)? < at { low = middle } else { high = middle }
        }
        Ok(low)
    }

    /// The entries from restart `i` to the next one; none where the restarts are damaged.
    #[inline]
    pub fn run(&self, i: usize) -> &'a [u8] {
        let end = self.restart(i + 1).unwrap_or(self.layout.entries_end());
        self.restart(i).ok().and_then(|start| self.bytes.get(start..end)).unwrap_or_default()
    }

    /// The restart runs that may contain a key with this hash: none, one or all.
    #[inline]
    pub fn runs_of(&self, hash: u64) -> Result<Range<usize>, Malformed> {
        Ok(match self.bucket(hash)? {
            Some(BUCKET_NONE) => 0..0,
            Some(BUCKET_MANY) | None => 0..self.layout.restarts(),
            Some(run) => usize::from(run)..usize::from(run) + 1,
        })
    }

    /// The first entry of exactly `key`, whose hash is `hash`.
    pub fn find(&self, key: KeyRef<'_>, hash: u64) -> Result<Option<Entry>, Malformed> {
        self.find_with_prefetch(key, hash, |_| ())
    }

    /// As [`BlockRef::find`], but first passes the runs to be read to `next` for prefetching. Of several runs
    /// only the first keys are read; a single run is scanned.
    pub fn find_with_prefetch(
        &self,
        key: KeyRef<'_>,
        hash: u64,
        next: impl Fn(Range<usize>),
    ) -> Result<Option<Entry>, Malformed> {
        let runs = self.runs_of(hash)?;
        let run = match runs.len() {
            0 => return Ok(None),
            1 => runs.start,
            _ => {
                next(runs);
                self.seek_restart(key)?
            }
        };
        next(run..run + 1);

        let mut at = self.restart(run)?;
        let mut head = self.restart_head(run)?;
        let target = key.user_key;
        let first = self.head_key(&head);
        match KeyRef::new(CfId(head.a), first).cmp(&key) {
            Ordering::Equal => return self.fields(at, &head).map(Some),
            Ordering::Greater => return Ok(None),
            Ordering::Less => {}
        }

        // A restart run holds one family, and this one is below the key's.
        if head.a != key.cf.0 {
            return Ok(None);
        }

        // Compare each key only from where it diverges from the previous one. The previous key is below the
        // target and shares `matched` bytes with it. A key with a longer shared prefix is also below the
        // target, and one with a shorter prefix is above it.
        let mut matched = common_prefix(first, target);
        loop {
            at = head.next as usize;
            if at == self.layout.entries_end() {
                return Ok(None);
            }
            head = self.head(at)?;
            if head.flags & RESTART != 0 {
                return Ok(None);
            }

            if head.flags & SAME_KEY != 0 || head.a as usize > matched {
                continue;
            }
            if (head.a as usize) < matched {
                return Ok(None);
            }

            let suffix = self.head_key(&head);
            let rest = target.get(matched..).unwrap_or(&[]);
            let same = common_prefix(suffix, rest);
            match (suffix.get(same), rest.get(same)) {
                (None, None) => return self.fields(at, &head).map(Some),
                (Some(s), Some(t)) if s > t => return Ok(None),
                (Some(_), None) => return Ok(None),
                _ => matched += same,
            }
        }
    }

    #[inline]
    fn bucket(&self, hash: u64) -> Result<Option<u8>, Malformed> {
        if self.layout.buckets == 0 {
            return Ok(None);
        }
        let at =
            self.layout.entries_end() + 4 * self.layout.restarts() + bucket_of(hash, self.layout.buckets);
        self.bytes.get(at).copied().map(Some).ok_or(Malformed::new(at, "bucket within its block"))
    }
}
