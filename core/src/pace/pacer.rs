//! Turns the pace into sleeps. A job reports what it has written, and then waits until the pace has covered
//! that.
//!
//! 1. The pace covers flushes first, so their waits do not depend on other jobs.
//! 2. A sleep is short. The job then asks again, and so follows a change of the pace.

use super::Backlog;

const SECOND_NS: u64 = 1_000_000_000;
const SLEEP_NS_MAX: u64 = 10_000_000;
/// Unused pace is saved up to this many bytes, and one sleep's worth.
const CREDIT_BYTES: u64 = 256 << 10;
/// The shortest interval over which the write rate is measured.
const SAMPLE_NS: u64 = 100_000_000;
/// A database counts as idle if fewer bytes than this are written in a second. A cluster node writes a little
/// without any client.
const IDLE_BYTES: u64 = 4 << 10;

/// The order in which jobs get the pace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Flush,
    /// Compactions and value-log GC.
    Merge,
}

/// A job's position in the queue of its priority.
#[derive(Debug, Clone, Copy)]
pub struct Turn {
    priority: Priority,
    reported_bytes: u64,
}

/// The totals of one priority. `covered_bytes <= reported_bytes`.
#[derive(Debug, Default)]
struct Queue {
    reported_bytes: u64,
    covered_bytes: u64,
}

/// [`Backlog::written_bytes`] at some time.
#[derive(Debug, Default, Clone, Copy)]
struct Sample {
    at_ns: u64,
    written_bytes: u64,
}

#[derive(Debug, Default)]
struct WriteRate {
    last: Sample,
    /// The last time at which another [`IDLE_BYTES`] had arrived.
    last_busy: Sample,
    bytes_per_second: u64,
}

impl WriteRate {
    /// Returns the rate, which is 0 only for an idle database.
    fn update(&mut self, now: Sample) -> u64 {
        let elapsed_ns = now.at_ns.saturating_sub(self.last.at_ns);
        if elapsed_ns >= SAMPLE_NS {
            let rate =
                scale(now.written_bytes.saturating_sub(self.last.written_bytes), SECOND_NS, elapsed_ns);
            // It rises at once, so that a burst finds the work at speed. It falls over about a second.
            let decayed = scale(self.bytes_per_second, SECOND_NS.saturating_sub(elapsed_ns), SECOND_NS);
            self.bytes_per_second = rate.max(decayed);
            self.last = now;
        }
        if now.written_bytes.saturating_sub(self.last_busy.written_bytes) >= IDLE_BYTES {
            self.last_busy = now;
        }
        let is_idle = now.at_ns.saturating_sub(self.last_busy.at_ns) >= SECOND_NS;
        if is_idle { 0 } else { self.bytes_per_second }
    }
}

/// Shares the pace among the jobs of one database. Times count from its open.
#[derive(Debug, Default)]
pub struct Pacer {
    write_rate: WriteRate,
    /// By priority.
    queues: [Queue; 2],
    credit_bytes: u64,
    advanced_to_ns: u64,
}

impl Pacer {
    /// The current pace: see [`Backlog::pace`]. Call it about once a second while no job runs, to keep the
    /// rate current.
    pub fn pace(&mut self, now_ns: u64, backlog: &Backlog) -> Option<u64> {
        backlog.pace(self.write_rate.update(Sample { at_ns: now_ns, written_bytes: backlog.written_bytes }))
    }

    /// Reports that a job has written `bytes`.
    pub fn report(&mut self, priority: Priority, bytes: u64, now_ns: u64, backlog: &Backlog) -> Turn {
        // ORDER: first, or a long time without work would cover any amount.
        self.advance(now_ns, backlog);
        let queue = &mut self.queues[priority as usize];
        queue.reported_bytes += bytes;
        Turn { priority, reported_bytes: queue.reported_bytes }
    }

    /// The nanoseconds to sleep before the next poll; `None` once the job may continue.
    pub fn poll(&mut self, turn: Turn, now_ns: u64, backlog: &Backlog) -> Option<u64> {
        let pace = self.advance(now_ns, backlog)?;
        match turn.reported_bytes.saturating_sub(self.queues[turn.priority as usize].covered_bytes) {
            0 => None,
            bytes => Some(scale(bytes, SECOND_NS, pace).clamp(SLEEP_NS_MAX / 10, SLEEP_NS_MAX)),
        }
    }

    /// Spends the time since the last call on the queues, and returns the pace.
    fn advance(&mut self, now_ns: u64, backlog: &Backlog) -> Option<u64> {
        let elapsed_ns = now_ns.saturating_sub(self.advanced_to_ns);
        self.advanced_to_ns += elapsed_ns;
        let Some(pace) = self.pace(now_ns, backlog) else {
            self.cover(u64::MAX);
            return None;
        };
        let unused_bytes = self.cover(self.credit_bytes.saturating_add(scale(pace, elapsed_ns, SECOND_NS)));
        self.credit_bytes = unused_bytes.min(CREDIT_BYTES + scale(pace, SLEEP_NS_MAX, SECOND_NS));
        Some(pace)
    }

    /// Grants a budget of `bytes` to the queues in priority order, and returns what is left of it.
    fn cover(&mut self, mut bytes: u64) -> u64 {
        for queue in &mut self.queues {
            let part = bytes.min(queue.reported_bytes - queue.covered_bytes);
            queue.covered_bytes += part;
            bytes -= part;
        }
        bytes
    }
}

/// `value * numerator / denominator`, saturating.
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(numerator) / u128::from(denominator)).unwrap_or(u64::MAX)
}
