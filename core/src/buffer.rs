//! Byte buffers that reads fill.

use alloc::vec::Vec;

/// `buffer.resize(len, 0)`, as a function that is not generic. A debug build compiles generic callers in the
/// crate that uses them, unoptimised, where `resize` would write byte by byte and take most of the time of
/// opening a database.
#[cfg_attr(debug_assertions, inline(never))]
#[cfg_attr(not(debug_assertions), inline)]
pub(crate) fn resize_zeroed(buffer: &mut Vec<u8>, len: usize) {
    buffer.resize(len, 0);
}
