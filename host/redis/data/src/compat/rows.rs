//! Adapts the released [`Backend`] to [`RowStore`]. The adapter is inlined, so an operation is one virtual call.

use std::sync::Arc;

use nokv_core::Result;

use crate::store::backend::{Backend, CommitError, Conditions, Cursor, Measure, Stored, Table, Unchanged};
use crate::store::changes::Changes;
use crate::store::rows::RowStore;

impl RowStore for Arc<dyn Backend> {
    #[inline]
    fn seq(&self) -> u64 {
        Backend::seq(&**self)
    }

    #[inline]
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        Backend::get(&**self, table, key)
    }

    #[inline]
    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        Backend::get_metadata(&**self, table, key)
    }

    #[inline]
    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        Backend::expiry_of(&**self, table, key)
    }

    #[inline]
    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        Backend::measure(&**self, table, key)
    }

    #[inline]
    fn lacks(&self, table: Table, key: &[u8]) -> bool {
        Backend::lacks(&**self, table, key)
    }

    #[inline]
    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        Backend::scan(&**self, table, lower, upper, reverse)
    }

    #[inline]
    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        Backend::scan_keys(&**self, table, lower, upper)
    }

    #[inline]
    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        Backend::is_unchanged(&**self, condition)
    }

    #[inline]
    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        Backend::commit(&**self, changes, unchanged)
    }
}
