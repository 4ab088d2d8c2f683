//! CPU cache prefetch hints.
//!
//! A lookup spends most of its time on cache misses, and prefetching overlaps them. Hints never change a
//! result, and are no-ops except on x86-64.
#![allow(unsafe_code)]

/// Whether this target supports prefetching. If not, callers skip the preparation too.
pub const WORKS: bool = cfg!(all(target_arch = "x86_64", target_feature = "sse"));
/// Bytes of a cache line.
pub const LINE_BYTES: usize = 64;
/// Keys per prefetch batch: about the number of outstanding misses that a CPU supports.
pub const KEYS_MAX: usize = 16;
/// The most bytes that one call prefetches. Beyond this, the hardware prefetcher detects the sequential
/// access.
const BYTES_MAX: usize = 1536;

/// Prefetches the cache line at `address`, which need not be valid.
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

/// Prefetches the first cache line of `value`.
#[inline(always)]
pub fn start_of<T: ?Sized>(value: &T) {
    line(core::ptr::from_ref(value).addr());
}

/// Prefetches `bytes`, or only a prefix if the slice is long.
#[inline]
pub fn bytes(bytes: &[u8]) {
    lines(bytes.as_ptr().addr(), bytes.len().min(BYTES_MAX));
}

/// Prefetches `len` bytes at `address`, which need not be valid.
#[inline]
pub(crate) fn lines(address: usize, len: usize) {
    let before = address % LINE_BYTES;
    for at in 0..(before + len).div_ceil(LINE_BYTES) {
        line((address - before).wrapping_add(at * LINE_BYTES));
    }
}
