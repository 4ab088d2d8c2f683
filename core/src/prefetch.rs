//! Asks the processor for memory that is about to be read.
//!
//! A read is a chain of cache misses, and most of its time is the wait for them. Those that are asked for together are waited for
//! once. None of this changes a result, and on other processors than x86-64 it does nothing.
#![allow(unsafe_code)]

/// Does asking do anything in this build? If not, work that only prepares it is left out.
pub const WORKS: bool = cfg!(all(target_arch = "x86_64", target_feature = "sse"));
/// Bytes of a cache line.
pub const LINE_BYTES: usize = 64;
/// Keys that are looked for together. A processor has about so many misses under way.
pub const KEYS_MAX: usize = 16;
/// Behind so many bytes the processor itself sees that they are read in a row.
const BYTES_MAX: usize = 1536;

/// The line at `address`, which may be any number.
#[inline(always)]
pub fn line(address: usize) {
    #[cfg(all(target_arch = "x86_64", target_feature = "sse", not(miri)))]
    {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a hint; it may name any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::without_provenance(address)) };
    }
    let _ = address;
}

/// The first line of `value`.
#[inline(always)]
pub fn start_of<T: ?Sized>(value: &T) {
    line(core::ptr::from_ref(value).addr());
}

/// The lines of `bytes`, or the first ones if they are many.
#[inline]
pub fn bytes(bytes: &[u8]) {
    lines(bytes.as_ptr().addr(), bytes.len().min(BYTES_MAX));
}

/// All lines of the `len` bytes from `address` on, which may be any number.
#[inline]
pub(crate) fn lines(address: usize, len: usize) {
    let before = address % LINE_BYTES;
    for at in 0..(before + len).div_ceil(LINE_BYTES) {
        line((address - before).wrapping_add(at * LINE_BYTES));
    }
}
