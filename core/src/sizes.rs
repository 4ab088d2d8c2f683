//! Arithmetic on the sizes of entries and tables. Pure.

use nokv_formats::{EntryRef, Kind, TableProps, ValuePtr};

/// The approximate overhead of an entry in a block, besides its key and value.
pub(crate) const ENTRY_BYTES: u64 = 8;

/// The size of a table's entries before compression.
pub(crate) fn raw_bytes(props: &TableProps) -> u64 {
    sum([props.raw_key_bytes, props.raw_value_bytes, props.entries().saturating_mul(ENTRY_BYTES)])
}

/// The stored length of an entry's value, if that is in the value log. Reads and compactions report a
/// malformed pointer.
pub(crate) fn separated_bytes(entry: &EntryRef<'_>) -> u64 {
    match entry.kind {
        Kind::Pointer => ValuePtr::decode(entry.value).map_or(0, |ptr| ptr.stored_len().into()),
        _ => 0,
    }
}

pub(crate) fn sum(numbers: impl IntoIterator<Item = u64>) -> u64 {
    numbers.into_iter().fold(0, u64::saturating_add)
}

/// `part / whole` of `bytes`, and at most all of them.
pub(crate) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole)) / u128::from(whole.max(1))) as u64
}
