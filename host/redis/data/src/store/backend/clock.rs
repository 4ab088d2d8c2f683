//! A store's time, by which its rows expire.

/// The clock of a store. Without one of its own, the server's applies.
pub trait Clock {
    /// The current time in milliseconds, if the backend has its own clock. Stored expiry times use that
    /// clock.
    fn unix_ms(&self) -> Option<u64> {
        None
    }

    /// The time of the last [`begin`](super::Backend::begin). The transaction checks all expiries against this time.
    fn snapshot_ms(&self) -> Option<u64> {
        self.unix_ms()
    }

    /// Wall time minus the time of the backend's clock.
    fn clock_offset_ms(&self) -> i64 {
        0
    }

    /// Wall time in Unix microseconds, if the backend supplies it. `None` means to use the local clock.
    fn wall_us(&self) -> Option<u64> {
        None
    }

    /// Retains entries that expire at or after `unix_ms` until they are deleted explicitly. Entries with an
    /// earlier expiry may be dropped once they have expired, as may all entries that expired before the first
    /// call.
    fn keep_expired_from(&self, unix_ms: u64);

    /// The time up to which expired keys may have left the store without a write.
    fn expiry_cut_ms(&self) -> u64 {
        0
    }
}
