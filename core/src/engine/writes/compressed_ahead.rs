//! Values that another thread has compressed ahead of their write.
//!
//! The writing thread offers them in a thread-local list, so that no layer above the engine has to pass them
//! on. An offer is used only for equal bytes, so a wrong or missing one changes nothing but the cost.

use core::cell::RefCell;

use nokv_formats::CfId;

use crate::engine::Engine;
use crate::index::MemIndex;
use crate::table::compress::Compression;
use crate::vfs::Vfs;

/// The maximum number of offers of a thread, which bounds the search for one.
const OFFERS_MAX: usize = 64;

thread_local! {
    static OFFERS: RefCell<Vec<CompressedValue>> = const { RefCell::new(Vec::new()) };
}

/// A value with its compressed form.
pub struct CompressedValue {
    codec: Compression,
    value: Vec<u8>,
    compressed: Vec<u8>,
}

impl CompressedValue {
    /// Lets a write of this thread use the compressed form, until [`CompressedValue::withdraw_all`].
    pub fn offer(self) {
        OFFERS.with_borrow_mut(|offers| {
            if offers.len() == OFFERS_MAX {
                offers.remove(0);
            }
            offers.push(self);
        });
    }

    /// Drops the unused offers of this thread.
    pub fn withdraw_all() {
        OFFERS.with_borrow_mut(Vec::clear);
    }

    /// The bytes that it holds.
    pub const fn memory(&self) -> usize {
        self.value.capacity() + self.compressed.capacity()
    }
}

/// Takes the compressed form of `value`, if this thread has offered it.
pub(in crate::engine) fn take(codec: Compression, value: &[u8]) -> Option<Vec<u8>> {
    let take = |offers: &mut Vec<CompressedValue>| {
        let at = offers.iter().position(|offer| offer.codec == codec && offer.value == value)?;
        Some(offers.remove(at).compressed)
    };
    OFFERS.try_with(|offers| take(&mut offers.borrow_mut())).ok()?
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Compresses `value`, if its write to `cf` would.
    pub fn compress_ahead(&self, cf: CfId, value: &[u8]) -> Option<CompressedValue> {
        let families = self.family_options.all();
        let family = families.of(cf);
        if value.len() < family.value_threshold_bytes.unwrap_or(self.options.separate_from()) {
            return None;
        }
        let codec = family.compression.unwrap_or(self.options.table.compression);
        let compressed = self.value_compression.compress(codec, value)?;
        Some(CompressedValue { codec, value: value.to_vec(), compressed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_precompressed_value_serves_one_write_of_equal_bytes_with_the_same_codec() {
        CompressedValue { codec: Compression::Lz4, value: b"aaaa".into(), compressed: b"a".into() }.offer();
        assert_eq!([take(Compression::Lz4, b"aaab"), take(Compression::Zstd, b"aaaa")], [None, None]);
        assert_eq!([(); 2].map(|()| take(Compression::Lz4, b"aaaa")), [Some(b"a".into()), None]);
    }
}
