//! The list-append workload. Lists only grow, so each read reveals the order of all earlier appends.

use std::collections::BTreeSet;

use nokv_client::{Bytes, ClusterError, Result, Value, put};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};

use super::{Client, is_outcome_unknown, key, number_in};
use crate::history::lists::{End, Step, Txn};

/// The number of lists in use at a time. After every `TURN` transactions, a new list replaces the oldest.
pub(super) const LISTS: u64 = 10;
const TURN: u64 = 25;

/// Returns the key of a list in the list-append workload. A new list's key sorts next to that of the list it
/// replaces.
fn key_of(list: u64) -> Bytes {
    [&key('l', list % LISTS)[..], &list.to_be_bytes()].concat().into()
}

fn read(key: u64, bytes: &[u8]) -> Step {
    Step::Read { key, list: bytes.chunks(8).map(number_in).collect() }
}

fn content(value: Option<Value>) -> Bytes {
    value.unwrap_or_default().value
}

/// A coprocessor whose request is an 8-byte element followed by a key. It appends the element and returns the
/// previous list.
#[derive(Debug)]
pub struct Appender;

impl Evaluator for Appender {
    fn run(&self, program: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let (element, key) = program.split_at_checked(8)?;
        let old = content(rows.get(key).ok()?);
        rows.write(vec![put(key.to_vec(), [&old, element].concat())]).ok()?;
        Some((rows, old))
    }
}

impl Client {
    fn any_list(&mut self) -> u64 {
        self.recorder.observed().lists.len() as u64 / TURN + self.rng.below(LISTS)
    }

    fn note_txn(&self, steps: Vec<Step>, begun: u64, result: Result<()>) -> Result<()> {
        let mut observed = self.recorder.observed();
        let end = match &result {
            Ok(()) => End::Committed(observed.tick()),
            Err(error) if is_outcome_unknown(error) => End::Unknown,
            Err(_) => End::Aborted,
        };
        observed.lists.push(Txn { steps, begun, end });
        result
    }

    pub(super) async fn use_lists(&mut self) -> Result<()> {
        let begun = self.recorder.observed().tick();
        let mut steps = Vec::new();
        let mut txn = self.cluster.begin().await?;
        for _ in 0..=self.rng.below(3) {
            let key = self.any_list();
            let old = content(txn.get(key_of(key)).await?);
            steps.push(read(key, &old));
            if self.rng.chance(500) {
                let value = self.recorder.observed().tick();
                txn.put(key_of(key), [&old[..], &value.to_le_bytes()].concat().into());
                steps.push(Step::Append { key, value });
            }
        }
        let result = txn.commit().await;
        self.note_txn(steps, begun, result.map(drop))
    }

    /// Appends through a coprocessor request. Like the Redis gateway, it falls back to a transaction if the
    /// leader declines.
    pub(super) async fn append_at_leader(&mut self) -> Result<()> {
        let key = self.any_list();
        let value = self.recorder.observed().tick();
        let append = Step::Append { key, value };
        let program = [&value.to_le_bytes()[..], &key_of(key)].concat();
        match self.cluster.run_coprocessor(key_of(key), program.into(), true, 0).await {
            Ok(Some(old)) => {
                self.recorder.count("clients: programs that ran at a leader");
                self.note_txn(vec![read(key, &old), append], value, Ok(()))
            }
            Ok(None) => {
                let _ = self.note_txn(vec![append], value, Err(ClusterError::RolledBack));
                self.use_lists().await
            }
            Err(error) => self.note_txn(vec![append], value, Err(error)),
        }
    }

    pub(super) async fn read_lists(&self) -> Result<()> {
        let list_of = |(Step::Append { key, .. } | Step::Read { key, .. }): &Step| *key;
        let lists: BTreeSet<u64> =
            self.recorder.observed().lists.iter().flat_map(|txn| &txn.steps).map(list_of).collect();
        let begun = self.recorder.observed().tick();
        let keys: Vec<Bytes> = lists.iter().copied().map(key_of).collect();
        let found = self.cluster.get_many(&keys).await?;
        let steps = lists.into_iter().zip(found).map(|(key, value)| read(key, &content(value)));
        self.note_txn(steps.collect(), begun, Ok(()))
    }
}
