//! One buffered write of a transaction, packed into a single allocation.

use std::borrow::Borrow;
use std::cmp::Ordering;

use nokv_core::formats::batch::Op;
use nokv_core::formats::{CfId, KeyRef, Kind, NEVER, Version, varint};

/// The key is deleted with all its versions, before the put if there is one.
const DELETES: u8 = 1;
const PUTS: u8 = 2;
const EXPIRES: u8 = 4;
/// The value had expired when the transaction began.
const EXPIRED: u8 = 8;

/// The size of a row's header: a byte of flags with the stamp above it, then the length of the sort key.
const HEADER_BYTES: usize = 8 + 4;
const CF_BYTES: usize = 4;

/// A key whose bytes sort by column family first.
pub(super) fn sort_key(cf: CfId, key: &[u8]) -> Vec<u8> {
    [&cf.0.to_be_bytes(), key].concat()
}

/// The inverse of [`sort_key`].
pub(super) fn split_sort_key(sort_key: &[u8]) -> KeyRef<'_> {
    KeyRef::new(CfId(u32::from_be_bytes(array_at(sort_key, 0))), &sort_key[CF_BYTES..])
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[at..at + N]);
    array
}

/// A number that never falls as keys ascend: the column family, and the first seven bytes of the key.
fn prefix_of(key: KeyRef<'_>) -> u64 {
    let Ok(cf) = u8::try_from(key.cf.0) else { return u64::MAX };
    (0..7).fold(cf.into(), |prefix, at| prefix << 8 | u64::from(key.user_key.get(at).copied().unwrap_or(0)))
}

/// One buffered write. Rows compare by their keys alone.
pub(super) struct Row {
    /// The start of the key as a number, which decides most comparisons without a cache miss.
    prefix: u64,
    /// The header, the sort key, the expiry time if there is one, and the value.
    bytes: Box<[u8]>,
}

impl Row {
    /// Creates a put, or a delete if `value` is `None`.
    pub(super) fn new(key: KeyRef<'_>, value: Option<&[u8]>, expires_at: u64, is_expired: bool) -> Self {
        let expiry = &expires_at.to_le_bytes()[..if expires_at == NEVER { 0 } else { 8 }];
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags =
            value.map_or(DELETES, |_| PUTS) | flag(!expiry.is_empty(), EXPIRES) | flag(is_expired, EXPIRED);
        let flags = u64::from(flags).to_le_bytes();
        let key_len = ((CF_BYTES + key.user_key.len()) as u32).to_le_bytes();
        let value = value.unwrap_or_default();

        let mut bytes =
            Vec::with_capacity(HEADER_BYTES + CF_BYTES + key.user_key.len() + expiry.len() + value.len());
        bytes.extend_from_slice(&flags);
        bytes.extend_from_slice(&key_len);
        bytes.extend_from_slice(&key.cf.0.to_be_bytes());
        for part in [key.user_key, expiry, value].into_iter().filter(|part| !part.is_empty()) {
            bytes.extend_from_slice(part);
        }
        Self { prefix: prefix_of(key), bytes: bytes.into() }
    }

    fn has(&self, flags: u8) -> bool {
        self.bytes[0] & flags != 0
    }

    /// Makes this row replace `earlier`. If that row deleted the key's other versions, this one does too.
    pub(super) fn replace(&mut self, earlier: &Self) {
        if earlier.has(DELETES | EXPIRED) {
            self.bytes[0] |= DELETES;
        }
    }

    pub(super) fn stamp(&self) -> u64 {
        u64::from_le_bytes(array_at(&self.bytes, 0)) >> 8
    }

    pub(super) fn set_stamp(&mut self, stamp: u64) {
        self.bytes[1..8].copy_from_slice(&stamp.to_le_bytes()[..7]);
    }

    #[inline]
    fn key_and_rest(&self) -> (&[u8], &[u8]) {
        self.bytes[HEADER_BYTES..].split_at(u32::from_le_bytes(array_at(&self.bytes, 8)) as usize)
    }

    #[inline]
    pub(super) fn sort_key(&self) -> &[u8] {
        self.key_and_rest().0
    }

    #[inline]
    pub(super) fn key(&self) -> KeyRef<'_> {
        split_sort_key(self.sort_key())
    }

    /// Returns the value that the transaction reads; `None` for a delete or an expired put.
    #[inline]
    pub(super) fn value(&self) -> Option<&[u8]> {
        if !self.has(PUTS) || self.has(EXPIRED) {
            return None;
        }
        Some(&self.key_and_rest().1[if self.has(EXPIRES) { 8 } else { 0 }..])
    }

    /// The expiry time of a put; [`NEVER`] if it has none.
    #[inline]
    pub(super) fn expires_at(&self) -> u64 {
        if self.has(EXPIRES) { u64::from_le_bytes(array_at(self.key_and_rest().1, 0)) } else { NEVER }
    }

    /// The operations to commit, oldest first.
    #[inline]
    pub(super) fn ops(&self) -> impl DoubleEndedIterator<Item = Op<'_>> {
        let (key, rest) = self.key_and_rest();
        let put = Op {
            kind: Kind::Put,
            key: split_sort_key(key),
            version: Version::MAX,
            meta: 0,
            expires_at: self.expires_at(),
            value: &rest[if self.has(EXPIRES) { 8 } else { 0 }..],
        };
        let delete = Op { kind: Kind::Delete, expires_at: NEVER, value: &[], ..put };
        self.has(DELETES).then_some(delete).into_iter().chain(self.has(PUTS).then_some(put))
    }

    /// The size of its operations in a batch.
    pub(super) fn size(&self) -> Size {
        let with_length = |bytes: &[u8]| varint::len(bytes.len() as u64) + bytes.len();
        self.ops().fold(Size::default(), |size, op| {
            let expiry = if op.expires_at == NEVER { 0 } else { varint::len(op.expires_at) };
            let value = if op.kind == Kind::Put { with_length(op.value) } else { 0 };
            let bytes = 1 + varint::len(op.key.cf.0.into()) + with_length(op.key.user_key) + expiry + value;
            Size { ops: size.ops + 1, bytes: size.bytes + bytes as u64 }
        })
    }
}

/// A number of operations, and the length of their encoding.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) ops: u64,
    pub(super) bytes: u64,
}

impl Borrow<[u8]> for Row {
    fn borrow(&self) -> &[u8] {
        self.sort_key()
    }
}

impl Ord for Row {
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| self.key().cmp(&other.key()))
    }
}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key() == other.sort_key()
    }
}

impl Eq for Row {}
