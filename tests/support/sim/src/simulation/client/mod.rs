//! A client of a simulation run. Each submodule implements one workload.

use std::sync::Arc;

use nokv_client::space::FIRST_KEY;
use nokv_client::{Bytes, Cluster, ClusterError, Net, NextStep, Result, Span, Value};

use super::plan::{OPERATIONS, Part, Plan};
use super::recorder::Recorder;
use crate::Rng;
use crate::clients::SimNet;

mod accounts;
mod keys;
mod leases;
mod lists;
mod loads;
mod operator;

pub(super) use self::lists::Appender;

/// The length of one work-and-idle cycle in milliseconds. With [`Part::Lulls`], clients work for the first
/// `WORK_MS` of each cycle and are idle for the rest.
const PERIOD_MS: u64 = 7_000;
const WORK_MS: u64 = 4_000;

#[derive(Clone)]
pub(super) struct Client {
    pub id: u64,
    pub cluster: Cluster<SimNet>,
    pub plan: Arc<Plan>,
    pub recorder: Recorder,
    pub rng: Rng,
}

pub(super) fn key(kind: char, number: u64) -> Bytes {
    format!("\x01{kind}{number:02}").into()
}

/// Decodes the first 8 bytes of a value as a little-endian number. Returns 0 if the value is shorter.
fn number_in(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn number(value: Option<Value>) -> u64 {
    value.map_or(0, |value| number_in(&value.value))
}

fn bytes_of(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// Returns whether the write that failed with this error may still have been applied.
const fn is_outcome_unknown(error: &ClusterError) -> bool {
    matches!(error.next_step(), NextStep::Look)
}

impl Client {
    /// Runs random operations until fault injection ends, with random pauses of less than `pause_ms`.
    pub async fn work(mut self, pause_ms: u64) {
        while self.rest(pause_ms).await {
            let part = self.plan.pick(OPERATIONS, &mut self.rng).unwrap_or(Part::Keys);
            let commits = matches!(part, Part::Transfers | Part::Lists);
            if commits && self.plan.has(Part::DyingClients) && self.rng.chance(15) {
                self.spawn_dying(part);
            } else if self.operation(part).await.is_ok() {
                self.recorder.observed().answered += 1;
            } else {
                self.recorder.count("clients: operations that failed or were aborted");
            }
        }
    }

    fn spawn_dying(&mut self, part: Part) {
        let cluster = self.cluster.net().dying_after(1 + self.rng.below(3)).client(super::options());
        let mut dying = Self { cluster, rng: Rng::new(self.rng.next()), ..self.clone() };
        self.cluster.net().spawn(Box::pin(async move {
            // The operation records its own outcome in the history.
            let _ = dying.operation(part).await;
            if dying.cluster.net().is_dead() {
                dying.recorder.count("fault: clients that died in a commit");
            }
        }));
    }

    pub async fn operation(&mut self, part: Part) -> Result<()> {
        let writes = self.rng.chance(550);
        match part {
            Part::Transfers if writes => self.transfer().await,
            Part::Transfers => self.add_up().await,
            Part::Lists => self.use_lists().await,
            Part::Programs => self.append_at_leader().await,
            Part::Timestamps => self.take_timestamps().await,
            Part::Leases if writes => self.take_lock().await,
            Part::Leases => self.watch_lock().await,
            _ if writes => self.write_key().await,
            _ => self.read_any_key().await,
        }
    }

    async fn take_timestamps(&mut self) -> Result<()> {
        let before = self.recorder.observed().timestamp;
        let count = 1 + self.rng.below(100);
        let first = self.cluster.timestamps(count as u32).await?;
        if first <= before {
            self.recorder.fail("timestamps fall back", format!("{first} came after {before}"));
        }
        let mut observed = self.recorder.observed();
        observed.timestamp = observed.timestamp.max(first + count - 1);
        Ok(())
    }

    /// Sleeps for a random time below `ms` milliseconds, then until the workload's idle phase, if any, is
    /// over. Returns false once fault injection has ended.
    async fn rest(&mut self, ms: u64) -> bool {
        self.pause(ms).await;
        let into_ms = self.cluster.net().now_ms() % PERIOD_MS;
        if into_ms > WORK_MS && self.plan.has(Part::Lulls) && !self.recorder.is_over() {
            self.cluster.net().sleep(PERIOD_MS - into_ms).await;
        }
        !self.recorder.is_over()
    }

    async fn pause(&mut self, below_ms: u64) {
        self.cluster.net().sleep(self.rng.below(below_ms)).await;
    }

    /// Reads the data of every workload one last time, after all writers have stopped.
    pub async fn read_all(mut self) -> Result<()> {
        self.read_keys().await?;
        self.read_lists().await?;
        self.read_locks().await?;
        self.add_up().await?;
        self.count_transfers().await
    }

    /// Scans all keys of the cluster. For each rolled-back transaction, a page of the scan resolves one of
    /// its locks and skips the others.
    pub async fn scan_all(self) -> Result<()> {
        let mut rest = Some(Span { start: FIRST_KEY, keys_only: true, ..Span::default() });
        while let Some(span) = rest {
            rest = self.cluster.scan(0, &span, 0).await?.rest;
        }
        Ok(())
    }
}
