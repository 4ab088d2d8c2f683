//! Checks leases (locks with a TTL) and key expiry. Times are the simulator's true time in milliseconds,
//! never cluster time.
//!
//! A history covers one key, whose value is the id of the lease owner. An owner acquires the key when it is
//! absent and renews it while holding it, always with the same TTL. The key is never deleted, and owner ids
//! are not reused.
//!
//! 1. The key lives for at least its TTL, counted from when the write was sent. No other owner acquires it in
//!    that time.
//! 2. The key expires at most one second late, plus any time during which the control region had no leader.
//! 3. Once a read has seen an owner's key expired, that owner never holds the key again.
//!
//! Rules 1 and 2 do not apply across the loss of a majority, because the cluster measures that downtime with
//! wall clocks.

use std::ops::Range;

/// How long a key may outlive its TTL, in milliseconds.
const LATE_MS: u64 = 1_000;

/// Periods in which the control region could not advance cluster time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outages {
    pub leaderless: Vec<Range<u64>>,
    /// Times at which a majority of the control region's replicas was down.
    pub full_stops: Vec<u64>,
}

impl Outages {
    fn has_stop(&self, from: u64, to: u64) -> bool {
        self.full_stops.iter().any(|at| (from..=to).contains(at))
    }

    fn leaderless_ms(&self, from: u64, to: u64) -> u64 {
        self.leaderless.iter().map(|gap| gap.end.min(to).saturating_sub(gap.start.max(from))).sum()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Read {
    pub owner: Option<u64>,
    pub sent: u64,
    pub answered: u64,
}

/// A write that committed or whose outcome is unknown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Write {
    pub owner: u64,
    pub sent: u64,
    /// The simulated time, in milliseconds, by which the client had obtained this write's timestamp. The
    /// key's TTL counts from that timestamp.
    pub stamped: u64,
    /// The pair (simulated time of the acknowledgement in milliseconds, commit timestamp). `None` if the
    /// write's outcome is unknown.
    pub committed: Option<(u64, u64)>,
}

/// The recorded reads and writes of one key that serves as a lease (a lock with a TTL).
#[derive(Debug, Default)]
pub(crate) struct Lease {
    pub ttl_ms: u64,
    pub reads: Vec<Read>,
    pub writes: Vec<Write>,
}

/// The result of a check. An error holds the symptom and its details.
type Verdict = Result<(), (&'static str, String)>;

impl Lease {
    /// Checks that the key expires neither early nor late and never has two owners (rules 1 and 2).
    pub fn check_durations(&self, outages: &Outages) -> Verdict {
        // Allow for a clock drift of 0.1 percent, and for expiries being rounded to whole milliseconds.
        let least_ms = self.ttl_ms - self.ttl_ms / 1000 - 1;
        for write in &self.writes {
            let Some((acknowledged, commit)) = write.committed else { continue };
            let is_early = |at: u64| at < write.sent + least_ms && !outages.has_stop(write.sent, at);
            let mut later = self.reads.iter().filter(|read| read.sent > acknowledged);
            if let Some(read) = later.find(|read| read.owner.is_none() && is_early(read.answered)) {
                return Err(("a key expires early", format!("{} ms: {write:?}, {read:?}", self.ttl_ms)));
            }

            let takes_over = |next: &&Write| {
                next.owner != write.owner
                    && next.committed.is_some_and(|(at, its)| its > commit && is_early(at))
            };
            if let Some(next) = self.writes.iter().find(takes_over) {
                return Err(("a lock has two owners", format!("{} ms: {write:?}, {next:?}", self.ttl_ms)));
            }
        }

        for read in &self.reads {
            let own = self
                .writes
                .iter()
                .filter(|write| Some(write.owner) == read.owner && write.stamped <= read.answered);
            let Some(write) = own.max_by_key(|write| write.stamped) else { continue };
            let end =
                write.stamped + self.ttl_ms + LATE_MS + outages.leaderless_ms(write.sent, read.answered);
            if read.sent > end && !outages.has_stop(write.sent, read.answered) {
                return Err(("a key expires late", format!("{} ms: {write:?}, {read:?}", self.ttl_ms)));
            }
        }
        Ok(())
    }

    /// Checks that an expired key never reappears with the same owner (rule 3).
    pub fn check_no_return(&self) -> Verdict {
        let seen = self.reads.iter().filter_map(|read| Some((read.owner?, read.sent, read.answered)));
        let written =
            self.writes.iter().filter_map(|write| Some((write.owner, write.sent, write.committed?.0)));
        let mut owners = std::collections::BTreeMap::<u64, (u64, u64)>::new();
        for (owner, sent, answered) in seen.chain(written) {
            let (first, last) = owners.entry(owner).or_insert((answered, sent));
            *first = answered.min(*first);
            *last = sent.max(*last);
        }
        for gone in self.reads.iter().filter(|read| read.owner.is_none()) {
            if let Some(owner) =
                owners.iter().find(|(_, (first, last))| *first < gone.sent && gone.answered < *last)
            {
                return Err((
                    "an expired key comes back",
                    format!("{gone:?}, between two observations of {owner:?}"),
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn write(owner: u64, sent: u64) -> Write {
        Write { owner, sent, stamped: sent + 2, committed: Some((sent + 5, sent)) }
    }

    const fn read(owner: Option<u64>, sent: u64) -> Read {
        Read { owner, sent, answered: sent + 2 }
    }

    fn symptom(writes: &[Write], reads: &[Read], outages: &Outages) -> Option<&'static str> {
        let lease = Lease { ttl_ms: 500, reads: reads.to_vec(), writes: writes.to_vec() };
        lease.check_durations(outages).and(lease.check_no_return()).err().map(|(symptom, _)| symptom)
    }

    #[test]
    fn the_checker_names_each_violated_lease_guarantee() {
        let none = &Outages::default();
        let first = write(1, 100);
        assert_eq!(symptom(&[first, write(2, 600)], &[read(Some(1), 1_600), read(None, 2_000)], none), None);
        assert_eq!(symptom(&[first], &[read(None, 590)], none), Some("a key expires early"));
        assert_eq!(symptom(&[first, write(2, 590)], &[], none), Some("a lock has two owners"));
        assert_eq!(symptom(&[first], &[read(Some(1), 1_603)], none), Some("a key expires late"));
        assert_eq!(
            symptom(&[first], &[read(None, 600), read(Some(1), 610)], none),
            Some("an expired key comes back")
        );
    }

    #[test]
    fn outages_excuse_only_what_they_can_cause() {
        let first = [write(1, 100)];
        let gap = &Outages { leaderless: vec![0..300, 5_000..9_000], full_stops: vec![50] };
        assert_eq!(symptom(&first, &[read(Some(1), 1_800)], gap), None);
        assert_eq!(symptom(&first, &[read(Some(1), 1_803)], gap), Some("a key expires late"));
        assert_eq!(symptom(&first, &[read(None, 400)], gap), Some("a key expires early"));
        let stop = &Outages { full_stops: vec![200], ..Outages::default() };
        assert_eq!(symptom(&first, &[read(None, 400)], stop), None);
        assert_eq!(
            symptom(&first, &[read(None, 400), read(Some(1), 410)], stop),
            Some("an expired key comes back")
        );
    }
}
