//! Internal items for the other packages of NoKV. They are not part of the API: any release may change them.

pub use nokv_vfs_std::bulk::BulkFile;
pub use nokv_vfs_std::create;

pub use crate::hot::ClientKeys;
pub use crate::options::hosts::{Host, NODE_MEM_TABLE_BYTES_MIN};
#[cfg(feature = "period")]
pub use crate::options::period::parse_period;
pub use crate::options::size::{parse_size, show_size};
#[cfg(feature = "toml")]
pub use crate::options::toml::{TomlCause, TomlEntry, TomlError, options_of_toml, parse_toml, toml_entries};
pub use crate::origin::remove_empty_tree;
pub use crate::pacing::WritePace;
pub use crate::process_memory::{PROCESS_MEMORY, ProcessMemory, within_budget};
pub use crate::state::{RESTORED_FILE, State, mark_restored};
pub use crate::stats::LatencyHistogram;
pub use crate::transaction::{Attempts, ScannedRange, ScannedRow, StoredRows, TransactionState};

/// Holds the database of a Redis server whose `dir` has other files.
pub const SERVER_SUBDIR: &str = "nokv";

/// The release version, for packages outside the workspace.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub use crate::kept_copies::{EMBEDDED_DIR, PROMOTION_DIR, dumps, kept_copies, remaining_copies};
#[cfg(feature = "process")]
pub use crate::process::{cache_loan::CacheLoan, conditions, system, units};
