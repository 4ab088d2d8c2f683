//! The value that a read returns, which may share a block instead of copying from it.

use alloc::vec::Vec;
use core::ops::{Deref, Range};

use super::Block;
use crate::sync::Arc;

/// Values from this length on are pinned in their block, not copied.
pub const PINNED_BYTES_MIN: usize = 1024;

/// A value that is either owned or pinned in its block.
#[derive(Clone)]
pub struct Value(Repr);

#[derive(Clone)]
enum Repr {
    /// A buffer and the value's start offset in it.
    Owned(Vec<u8>, usize),
    Pinned(Arc<Block>, Range<usize>),
    Lent(Arc<Loan>, Range<usize>),
}

/// A block shared with the rows of one iterator. Unlike the block's own reference count, the loan's counts
/// only that iterator and its rows.
struct Loan(Arc<Block>);

/// Larger blocks are not lent.
const LENT_BLOCK_BYTES_MAX: usize = 16 << 10;

/// Lets the small values of one iterator share their block. It lends one block at a time, and copies while
/// rows of an earlier one are kept. So kept rows pin at most one block, and none before [`PINNED_BYTES_MIN`]
/// bytes were read.
#[doc(hidden)]
#[derive(Default)]
pub struct Lender {
    loan: Option<Arc<Loan>>,
    copied_bytes: usize,
    /// The address of the previous value's block.
    last_block: usize,
}

impl Lender {
    #[inline(always)]
    pub(crate) fn value(&mut self, value: &[u8], block: &Arc<Block>) -> Value {
        let last_block = core::mem::replace(&mut self.last_block, Arc::as_ptr(block).addr());
        if let Some(loan) = &self.loan
            && let Some(range) = loan.0.range_of(value)
        {
            return Value(Repr::Lent(loan.clone(), range));
        }
        self.copied_bytes = self.copied_bytes.saturating_add(value.len());
        // Changing the block costs as much as a copy, which does not pay while the rows alternate between
        // runs.
        if last_block == self.last_block {
            self.lend_next_values_of(value, block);
        }
        Value::of_block(value, block)
    }

    #[inline(never)]
    fn lend_next_values_of(&mut self, value: &[u8], block: &Arc<Block>) {
        if self.copied_bytes >= PINNED_BYTES_MIN
            && value.len() < PINNED_BYTES_MIN
            && block.len() <= LENT_BLOCK_BYTES_MAX
        {
            match &mut self.loan {
                None => self.loan = Some(Arc::new(Loan(block.clone()))),
                Some(loan) if Arc::strong_count(loan) == 1 => {
                    if let Some(loan) = Arc::get_mut(loan) {
                        loan.0 = block.clone();
                    }
                }
                Some(_) => {}
            }
        }
    }
}

impl Value {
    /// Wraps an owned buffer.
    #[inline]
    pub const fn owned(bytes: Vec<u8>) -> Self {
        Self(Repr::Owned(bytes, 0))
    }

    /// Wraps `bytes[start..]`. `start` must be in bounds.
    pub(crate) const fn tail(bytes: Vec<u8>, start: usize) -> Self {
        Self(Repr::Owned(bytes, start))
    }

    /// Creates the value of an entry of `block`: pinned if it is large, else copied.
    #[inline(always)]
    pub(crate) fn of_block(value: &[u8], block: &Arc<Block>) -> Self {
        if value.len() >= PINNED_BYTES_MIN
            && let Some(range) = block.range_of(value)
        {
            return Self(Repr::Pinned(block.clone(), range));
        }
        Self::owned(value.to_vec())
    }

    /// Converts the value to a vector. A pinned value is copied; an owned one is moved to the front of its
    /// buffer.
    pub fn into_vec(self) -> Vec<u8> {
        match self.0 {
            Repr::Owned(mut bytes, start) => {
                bytes.drain(..start);
                bytes
            }
            Repr::Pinned(..) | Repr::Lent(..) => self.to_vec(),
        }
    }

    /// Drops the first `len` bytes, or all if there are fewer, without a copy.
    #[doc(hidden)]
    #[must_use]
    pub fn without_prefix(mut self, len: usize) -> Self {
        let len = len.min(self.len());
        match &mut self.0 {
            Repr::Owned(_, start) => *start += len,
            Repr::Pinned(_, range) | Repr::Lent(_, range) => range.start += len,
        }
        self
    }

    /// Does it hold a block of the cache?
    pub const fn is_pinned(&self) -> bool {
        !matches!(self.0, Repr::Owned(..))
    }
}

impl Deref for Value {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Owned(bytes, start) => &bytes[*start..],
            Repr::Pinned(block, range) => &block[range.clone()],
            Repr::Lent(loan, range) => &loan.0[range.clone()],
        }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl core::fmt::Debug for Value {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl Eq for Value {}

impl<T: AsRef<[u8]> + ?Sized> PartialEq<T> for Value {
    fn eq(&self, other: &T) -> bool {
        **self == *other.as_ref()
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::owned(bytes)
    }
}

impl From<Value> for Vec<u8> {
    fn from(value: Value) -> Self {
        value.into_vec()
    }
}

impl core::borrow::Borrow<[u8]> for Value {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl core::hash::Hash for Value {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}
