//! A copy of one other gateway's subscriber counts. Its changes also go into the server's sums.

use std::collections::BTreeMap;

use crate::server::remote::{Subscribers, Subscription};

/// Estimates the memory of an entry. Its name is stored twice: here and in the sums.
pub(super) fn bytes_of((_, name): &Subscription) -> usize {
    128 + 2 * name.len()
}

/// An inclusive range of request numbers.
#[derive(Default)]
struct RequestRange {
    first: u64,
    last: u64,
}

#[derive(Default)]
pub(super) struct Mirror {
    /// Each count, with the request that set it.
    counts: BTreeMap<Subscription, (u32, u64)>,
    pub(super) bytes: usize,
    /// The first and last of the requests that have arrived without a gap.
    received: RequestRange,
    /// Whether no change of the counts was missed.
    pub(super) is_complete: bool,
}

impl Mirror {
    pub(super) const fn note_request(&mut self, request: u64) {
        if request != self.received.last.wrapping_add(1) {
            self.received.first = request;
            self.is_complete = false;
        }
        self.received.last = request;
    }

    pub(super) fn get(&self, name: &Subscription) -> Option<u32> {
        self.counts.get(name).map(|(count, _)| *count)
    }

    /// Sets a count of the last request. Ignores a new name if the copy would exceed `bytes_max`.
    pub(super) fn set(&mut self, sums: &mut Subscribers, name: Subscription, count: u32, bytes_max: usize) {
        let old = self.counts.remove(&name).map_or(0, |(old, _)| old);
        let bytes = bytes_of(&name);
        if old > 0 {
            self.bytes -= bytes;
        } else if self.bytes + bytes > bytes_max {
            return;
        }
        sums.update(&name, old, count);
        if count > 0 {
            self.bytes += bytes;
            self.counts.insert(name, (count, self.received.last));
        }
    }

    /// Removes the counts that no request from `since` on has set.
    pub(super) fn sweep(&mut self, sums: &mut Subscribers, since: u64) {
        self.is_complete = self.received.first <= since;
        self.counts.retain(|name, (count, request)| {
            if *request < since {
                sums.update(name, *count, 0);
                self.bytes -= bytes_of(name);
            }
            *request >= since
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::remote::Topic;

    #[test]
    fn a_gap_is_repaired_by_a_full_report_within_the_memory_limit() {
        let mut mirror = Mirror::default();
        let mut sums = Subscribers::default();
        let channel = |name: u8| (Topic::Channel, vec![name]);
        let bytes_max = 2 * bytes_of(&channel(0));
        mirror.note_request(1);
        (0..3).for_each(|name| mirror.set(&mut sums, channel(name), 1, bytes_max));
        mirror.sweep(&mut sums, 1);
        assert_eq!([0, 1, 2].map(|name| sums.get(Topic::Channel, &[name])), [1, 1, 0]);
        mirror.note_request(3);
        assert!(!mirror.is_complete);
        mirror.set(&mut sums, channel(1), 5, bytes_max);
        mirror.sweep(&mut sums, 3);
        assert_eq!([0, 1, 2].map(|name| sums.get(Topic::Channel, &[name])), [0, 5, 0]);
        assert_eq!((mirror.is_complete, mirror.bytes), (true, bytes_max / 2));
    }
}
