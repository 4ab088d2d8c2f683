//! What commands may ask of the store besides its rows: clocks, limits and shared notes.

use nokv_db::internal::WritePace;

use super::Keyspace;

/// Shifts a time by `by_ms`. Only 0, which means never, maps to 0.
fn shifted(ms: u64, by_ms: i64) -> u64 {
    if ms == 0 { 0 } else { ms.saturating_add_signed(by_ms).max(1) }
}

impl Keyspace {
    /// Wall time minus the time of the store's clock.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.txn.backend().clock_offset_ms()
    }

    /// Converts a client's Unix time to the store's clock. Only 0 maps to 0.
    pub fn store_time(&self, unix_ms: u64) -> u64 {
        shifted(unix_ms, self.clock_offset_ms().saturating_neg())
    }

    /// Converts a time on the store's clock to Unix time, for a reply.
    pub fn wall_time(&self, store_ms: u64) -> u64 {
        shifted(store_ms, self.clock_offset_ms())
    }

    /// Wall time in Unix microseconds, if the store supplies it.
    pub(crate) fn wall_us(&self) -> Option<u64> {
        self.txn.backend().wall_us()
    }

    /// The maximum value length, if it is below Redis's string limit.
    pub(crate) fn value_bytes_max(&self) -> Option<usize> {
        self.txn.backend().value_bytes_max()
    }

    /// Returns whether a read may store its result. That must not make the read fail or wait, nor a replica
    /// differ from its master.
    pub(crate) fn may_cache(&self) -> bool {
        // The master's commands run at time 0.
        if self.own.is_some() {
            return self.txn.now() == 0;
        }
        let backend = self.txn.backend();
        backend.failure().is_none() && backend.write_pace() == WritePace::Free && backend.spare_bytes() > 0
    }

    /// Returns whether a scan caches the rows that follow it.
    pub(crate) fn reads_ahead(&self) -> bool {
        self.txn.backend().reads_ahead()
    }

    /// Hints that the next cursor will read about this many rows.
    pub(crate) fn expect_scan(&self, rows: u64) {
        self.txn.backend().expect_scan(rows);
    }
}
