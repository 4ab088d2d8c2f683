//! A bounded pool of buffers from finished scans. It never waits: under contention a scan allocates its own.

use alloc::vec::Vec;

use crate::read::merge::MergeBuffers;
use crate::sync::Mutex;

/// Limits on the number and size of pooled scan buffers.
const SCAN_BUFFERS_MAX: usize = 16;
const SCAN_BUFFER_BYTES_MAX: usize = 64 << 10;

/// Buffers for later scans.
#[derive(Default)]
pub(crate) struct ScanBuffers(Mutex<Vec<MergeBuffers>>);

impl ScanBuffers {
    #[inline]
    pub(crate) fn take(&self) -> Option<MergeBuffers> {
        self.0.try_lock().and_then(|mut kept| kept.pop())
    }

    #[inline]
    pub(crate) fn put(&self, buffers: MergeBuffers) {
        let bytes = buffers.memory_bytes();
        if bytes > 0
            && bytes <= SCAN_BUFFER_BYTES_MAX
            && let Some(mut kept) = self.0.try_lock()
            && kept.len() < SCAN_BUFFERS_MAX
        {
            kept.push(buffers);
        }
    }
}
