//! The committed rows under a command's transaction, without the store's clocks, placement and administration.

use nokv_core::Result;

use super::backend::{CommitError, Conditions, Cursor, Measure, Stored, Table, Unchanged};
use super::changes::Changes;

/// Ordered tables with an atomic, conditional commit. Reads include expired rows.
pub(crate) trait RowStore {
    /// The sequence number of the latest visible write.
    fn seq(&self) -> u64;

    /// Reads a row.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>>;

    /// Reads a row and its value's length. A large value may come back empty.
    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>>;

    /// Reads a row's expiry time in Unix milliseconds; 0 = never.
    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>>;

    /// Reads a row's metadata.
    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>>;

    /// Returns true only if the row is known to be absent without a remote read.
    fn lacks(&self, table: Table, key: &[u8]) -> bool;

    /// Opens a cursor over `lower..upper`.
    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>>;

    /// Opens a forward cursor that may omit values.
    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>>;

    /// Returns whether `condition` holds.
    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool>;

    /// Writes `changes` atomically if all conditions hold. Returns the sequence number of the last write.
    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError>;
}
