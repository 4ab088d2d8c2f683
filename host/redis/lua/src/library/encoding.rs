//! Bounds of one call of `cjson.encode` or `cmsgpack.pack`.
//!
//! Tables may be shared, so a few of them can stand for an exponential number of values. An encoder checks
//! the size of its output before each value, and counts the slots of each table that it enters.

use crate::args::{Error, no_memory};
use crate::heap::Heap;
use crate::value::Value;

/// Slots that one call may visit beyond those that the heap can hold without sharing.
const SHARED_SLOTS_MAX: usize = 1 << 24;

/// The output of an encoder.
pub(super) struct Output<'h> {
    pub(super) heap: &'h Heap,
    pub(super) bytes: Vec<u8>,
    slots_left: usize,
}

impl<'h> Output<'h> {
    pub(super) fn new(heap: &'h Heap) -> Self {
        let shared = SHARED_SLOTS_MAX.min(heap.limit() / size_of::<Value>());
        Self { heap, bytes: Vec::new(), slots_left: shared + heap.bytes_used() / size_of::<Value>() }
    }

    /// Ends the program unless the output can grow by `more` bytes.
    pub(super) fn reserve(&self, more: usize) -> Result<(), Error> {
        if self.heap.has_room(self.bytes.len().saturating_add(more)) { Ok(()) } else { Err(no_memory()) }
    }

    /// Ends the program unless so many more slots may be visited.
    pub(super) fn visit(&mut self, slots: usize) -> Result<(), Error> {
        self.heap.spend(slots);
        self.slots_left = self.slots_left.checked_sub(slots).ok_or_else(|| {
            let most = SHARED_SLOTS_MAX.min(self.heap.limit() / size_of::<Value>());
            Error::Stop(
                format!("shared or sparse tables exceed the encoder's limit of {most} values").into_bytes(),
            )
        })?;
        Ok(())
    }
}
