//! The single measure of load. It drives splits, leader transfers and replica moves.
//!
//! It comes from counts, so a simulation measures the same. Counts do not show how long a script computes, so
//! the utilization of a store's event loop says whether its work is too much.

use nokv_proto::v1::{Mutation, RegionReport};

/// The work of serving one small command.
pub(crate) const COMMAND: u64 = 100;
/// The work of applying one small row.
const ROW: u64 = COMMAND;
/// Sending `SENT_BYTES`, or storing `STORED_BYTES`, counts as much work as one command.
const SENT_BYTES: u64 = 8 << 10;
const STORED_BYTES: u64 = 2 << 10;

/// The work that a region causes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Work {
    /// The work of serving commands, which only the leader does.
    pub serving: u64,
    /// The work of applying writes, which every replica does, including the leader.
    pub applying: u64,
}

impl Work {
    pub(crate) const fn total(self) -> u64 {
        self.serving + self.applying
    }

    pub(crate) const fn add_sent_bytes(&mut self, bytes: u64) {
        self.serving += bytes * COMMAND / SENT_BYTES;
    }

    pub(crate) fn add_writes(&mut self, rows: &[Mutation]) {
        let bytes = rows.iter().map(|row| (row.key.len() + row.value.len()) as u64).sum();
        self.add_sent_bytes(bytes);
        self.applying += rows.len() as u64 * ROW + bytes * COMMAND / STORED_BYTES;
    }

    pub(crate) const fn per_second(self, window_ms: u64) -> Self {
        Self { serving: self.serving * 1000 / window_ms, applying: self.applying * 1000 / window_ms }
    }

    /// Adds this rate to a report.
    pub(crate) fn report(self, report: RegionReport) -> RegionReport {
        let commands = |work| u32::try_from(work / COMMAND).unwrap_or(u32::MAX);
        RegionReport {
            serving_work: Some(commands(self.serving)),
            applying_work: commands(self.applying),
            ..report
        }
    }

    pub(crate) fn reported(report: &RegionReport) -> Self {
        let work = |commands| u64::from(commands) * COMMAND;
        match report.serving_work {
            Some(serving) => Self { serving: work(serving), applying: work(report.applying_work) },
            // An older leader does not say how many of its commands write.
            None => {
                Self { serving: work(report.commands_per_second), applying: work(report.commands_per_second) }
            }
        }
    }
}
