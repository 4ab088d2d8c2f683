//! Decides when a cluster may store hashes with field expiries. Earlier releases cannot read them.
//!
//! 1. All stores must support `Feature::FieldExpiry`, and all gateways on the message bus must announce
//!    [`MARKER`].
//! 2. A leader gives a hash its first field expiry only if the gateway's request starts with [`MARKER`].
//!    Otherwise the command falls back to a transaction, which waits for the answer.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_redis::store::backend::{Stored, Table};
use nokv_redis::store::field_expiry::first_of;

/// The protobuf field 31 with the value `true`. It is written first in a `RedisCard` or `RedisProgram`, and
/// decoders skip it.
pub(crate) const MARKER: &[u8] = &[0xf8, 0x01, 0x01];

/// Whether a gateway may write a newer format, as it has learned from the message bus.
#[derive(Default)]
pub(crate) struct Permission {
    is_given: AtomicBool,
    /// A command has waited in vain for the cluster version, so later ones do not wait for it.
    pub(crate) has_timed_out: AtomicBool,
}

impl Permission {
    pub(crate) fn is_given(&self) -> bool {
        self.is_given.load(Ordering::Relaxed)
    }

    /// Updates the permission from a bus response. `all_know` says that the stores and the listed gateways
    /// support the format; `has_gathered` says that the list is complete.
    pub(crate) fn update(&self, all_know: bool, has_gathered: bool) {
        if has_gathered || !all_know {
            self.is_given.store(all_know, Ordering::Relaxed);
        }
    }
}

/// Returns whether a row is the head of a hash whose contents depend on the time.
pub(crate) fn depends_on_time(table: Table, stored: &Stored) -> bool {
    matches!(table, Table::Keys(_)) && first_of(stored.kind, &stored.value).is_some()
}
