//! The iterator over all stored entries, for tools.

use std::sync::Arc;

use nokv_core::engine::{Engine, InternalScan, Pin, PinOwner};
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::{MemIndex, Result, Vfs};

use super::{BuiltinIndex, StdFs};

/// One raw stored entry, as returned by [`InternalIter`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InternalEntry {
    /// The internal key: see [`split_internal_key`].
    pub key: Vec<u8>,
    /// The type of the entry, such as put, delete or value-log pointer.
    pub kind: Kind,
    /// The application-defined metadata byte.
    pub meta: u8,
    /// Expiry time in Unix milliseconds; 0 if the entry never expires.
    pub expires_at: u64,
    /// The value, or its encoded value-log pointer if the entry's kind is [`Kind::Pointer`].
    pub value: Vec<u8>,
}

/// An iterator over every stored entry of every column family, including overwritten entries and tombstones,
/// in internal key order.
pub struct InternalIter<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    scan: InternalScan<V, I>,
    fresh: bool,
    _pin: Pin<V, I>,
}

impl<V: Vfs, I: MemIndex> InternalIter<V, I> {
    pub(crate) fn new(engine: &Arc<Engine<V, I>>, scan: InternalScan<V, I>) -> Self {
        let pin = engine.pin_view(PinOwner::InternalIterator, scan.view().clone(), scan.seq());
        Self { scan, fresh: true, _pin: pin }
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for InternalIter<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InternalIter").field("seq", &self.scan.seq()).finish_non_exhaustive()
    }
}

impl<V: Vfs, I: MemIndex> Iterator for InternalIter<V, I> {
    type Item = Result<InternalEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let moved = if std::mem::take(&mut self.fresh) { self.scan.seek_first() } else { self.scan.next() };
        if let Err(error) = moved {
            return Some(Err(error));
        }
        let (key, entry) = self.scan.entry()?;
        Some(Ok(InternalEntry {
            key: internal_key(key, &entry),
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value: entry.value.to_vec(),
        }))
    }
}

/// The parts of an internal key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InternalKey<'a> {
    /// Column family.
    pub cf: CfId,
    /// The user's key.
    pub user_key: &'a [u8],
    /// MVCC version; `MAX` for unversioned entries.
    pub version: Version,
    /// Sequence number, which gives the commit order.
    pub seq: Seq,
}

/// Encodes an internal key as `cf u32, user key, version u64, seq u64`, big-endian. Only tools use this form;
/// it is never stored.
fn internal_key(key: KeyRef<'_>, entry: &EntryRef<'_>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.user_key.len() + 20);
    bytes.extend_from_slice(&key.cf.0.to_be_bytes());
    bytes.extend_from_slice(key.user_key);
    bytes.extend_from_slice(&entry.version.0.to_be_bytes());
    bytes.extend_from_slice(&entry.seq.0.to_be_bytes());
    bytes
}

/// Parses an internal key. Returns `None` if `key` is too short.
pub fn split_internal_key(key: &[u8]) -> Option<InternalKey<'_>> {
    let (cf, rest) = key.split_first_chunk::<4>()?;
    let (rest, seq) = rest.split_last_chunk::<8>()?;
    let (user_key, version) = rest.split_last_chunk::<8>()?;
    Some(InternalKey {
        cf: CfId(u32::from_be_bytes(*cf)),
        user_key,
        version: Version(u64::from_be_bytes(*version)),
        seq: Seq(u64::from_be_bytes(*seq)),
    })
}
