//! File descriptors: clients share them with the store, and must not take the last ones.

use crate::store::backend::Backend;

/// File descriptors reserved for the server itself: listeners, the log, the runtime, and some to spare.
const OWN: usize = 32;

/// The number of file descriptors that the store and the server need, in addition to those of clients.
pub(crate) fn needed_by(backend: &dyn Backend) -> usize {
    backend.files_max() + OWN
}

/// Returns how many of `wanted` clients fit with `kept` descriptors reserved for files. Raises the process
/// limit as far as needed and permitted.
pub(crate) fn room_for(wanted: usize, kept: usize) -> usize {
    let limit = nokv_net::raise_descriptor_limit(wanted.saturating_add(kept) as u64);
    clients_within(usize::try_from(limit).unwrap_or(usize::MAX), wanted, kept)
}

/// Returns how many of `wanted` clients fit within `limit` descriptors, with `kept` reserved for files. If
/// the limit is too low for both, files get at most half of it.
fn clients_within(limit: usize, wanted: usize, kept: usize) -> usize {
    let room = limit.saturating_sub(kept).max(limit / 2);
    wanted.min(room.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_files() {
        assert_eq!(clients_within(20_000, 10_000, 700), 10_000);
        assert_eq!(clients_within(10_700, 10_000, 700), 10_000);
        assert_eq!(clients_within(10_699, 10_000, 700), 9_999);
        assert_eq!(clients_within(64, 10_000, 700), 32);
        assert_eq!(clients_within(1, 10, 700), 1);
        assert_eq!(clients_within(usize::MAX, usize::MAX, 700), usize::MAX - 700);
    }
}
