//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use crate::pacing::WritePace;
pub use crate::process_memory::{PROCESS_MEMORY, ProcessMemory, within_budget};
pub use crate::stats::LatencyHistogram;
pub use crate::transaction::{Attempts, ScannedRange, ScannedRow, StoredRows, TransactionState};
