//! Limits the memory of the rows that a transaction reads from the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::router::{CACHE_BYTES_MAX, RowMeter};
use crate::server::request::Meter;

/// Charges the rows of a transaction to one client's attempt.
pub(super) fn rows_of(meter: Arc<Meter>) -> RowMeter {
    Arc::new(move |bytes| meter.add_rows(bytes, CACHE_BYTES_MAX))
}

/// Limits the rows of a read that several clients share. If they are larger, each client reads and pays for
/// its own.
pub fn rows_up_to(bytes_max: usize) -> RowMeter {
    let read = AtomicUsize::new(0);
    Arc::new(move |bytes| read.fetch_add(bytes, Ordering::Relaxed) + bytes <= bytes_max)
}
