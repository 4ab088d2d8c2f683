//! Hashes with field expiries.

use nokv_redis::store::backend::{Stored, Table};
use nokv_redis::store::field_expiry::first_of;

/// Returns whether a row is the head of a hash whose contents depend on the time.
pub(crate) fn depends_on_time(table: Table, stored: &Stored) -> bool {
    matches!(table, Table::Keys(_)) && first_of(stored.kind, &stored.value).is_some()
}
