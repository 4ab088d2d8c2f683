//! The clients of [a run with loads](crate::simulation::loads).
//!
//! Each load writes its number to all of the loader's keys, one key at a time. So data is whole if all keys
//! have one number.

use std::collections::BTreeMap;

use nokv_client::space::{FIRST_KEY, RESTORE_MARK};
use nokv_client::{Bytes, ClusterError, Mutation, NextStep, Position, Result, Span, delete, put};
use nokv_proto::ROLE_KEY;

use super::{Client, bytes_of, key, number, number_in};

const KEYS: u64 = 6;
const ROLE: Bytes = Bytes::from_static(ROLE_KEY);
const SYNCING: &[u8] = b"\x01\0\x01h";
const FOLLOWING: &[u8] = b"\0\0\x01h";

fn loaded_keys() -> Span {
    Span { start: key('p', 0), end: key('p', KEYS), ..Span::default() }
}

/// Repeats `$step` until it succeeds, as a loader does.
macro_rules! repeat {
    ($client:ident, $step:expr) => {
        loop {
            match $step {
                Ok(result) => break result,
                Err(_) => $client.pause(100).await,
            }
        }
    };
}

impl Client {
    /// Runs loads until fault injection ends.
    pub async fn load_again_and_again(mut self) {
        self.cluster = self.cluster.unfenced();
        // The load spans two regions, unless a fault prevents the split.
        let _ = self.cluster.split_at(key('p', KEYS / 2)).await;
        let mut load = 0;
        while self.rest(2_500).await {
            load += 1;
            self.load(load).await;
        }
        self.recorder.observed().loads.is_running = false;
    }

    async fn load(&mut self, load: u64) {
        let is_restore = self.rng.chance(400);
        let row = if is_restore { RESTORE_MARK } else { ROLE };
        self.set_state(put(row.clone(), SYNCING)).await;
        let closed_at = repeat!(self, self.cluster.timestamps(1).await);

        // A restore checks that the cluster is empty, and a sync deletes all keys. Both meet every region.
        repeat!(self, self.count_keys().await);
        for at in 0..KEYS {
            repeat!(self, self.commit(put(key('p', at), bytes_of(load))).await);
            self.pause(60).await;
        }

        self.recorder.observed().loads.whole = load;
        if !is_restore {
            self.set_state(put(ROLE, FOLLOWING)).await;
            self.pause(500).await;
        }
        let opened_at = repeat!(self, self.cluster.timestamps(1).await);
        self.recorder.observed().loads.closed.push(closed_at..=opened_at);
        self.set_state(delete(row)).await;
        self.recorder.count(if is_restore { "loads: restores" } else { "loads: full syncs" });
    }

    async fn set_state(&mut self, row: Mutation) {
        let version = repeat!(self, self.commit(row.clone()).await);
        repeat!(self, self.cluster.announce(version).await);
    }

    /// Writes in a transaction, so that an attempt with an unknown outcome cannot commit after a later one.
    async fn commit(&self, write: Mutation) -> Result<u64> {
        let mut txn = self.cluster.begin().await?;
        txn.write(write);
        txn.commit().await
    }

    async fn count_keys(&self) -> Result<usize> {
        Ok(self.numbers_in(Span { start: FIRST_KEY, ..Span::default() }).await?.1.len())
    }

    /// Reads a range at a new timestamp, and returns that too.
    async fn numbers_in(&self, span: Span) -> Result<(u64, BTreeMap<Bytes, u64>)> {
        let at = self.cluster.timestamps(1).await?;
        let mut numbers = BTreeMap::new();
        let mut rest = Some(span);
        while let Some(span) = rest {
            let page = self.cluster.scan(at, &span, 0).await?;
            numbers.extend(page.pairs.into_iter().map(|pair| (pair.key, number(pair.value))));
            rest = page.rest;
        }
        Ok((at, numbers))
    }

    fn check_whole(&self, symptom: &'static str, loads: &BTreeMap<Bytes, u64>) {
        let first = loads.values().next();
        if first.is_some() && (loads.len() as u64 != KEYS || loads.values().any(|load| Some(load) != first)) {
            self.recorder.fail(symptom, format!("{loads:?}"));
        }
    }

    fn count_refusal(&self, error: &ClusterError, counter: &str) {
        if matches!(error, ClusterError::Restoring | ClusterError::Syncing | ClusterError::Following) {
            self.recorder.count(counter);
        }
    }

    /// Gets and scans the loader's keys.
    pub async fn read_loads(mut self) {
        while self.rest(100).await {
            if let Err(error) = self.read_load().await {
                self.count_refusal(&error, "loads: reads refused");
            }
        }
    }

    async fn read_load(&mut self) -> Result<()> {
        if self.rng.chance(500) {
            let (_, loads) = self.numbers_in(loaded_keys()).await?;
            self.check_whole("a scan shows a part of a load", &loads);
            return Ok(());
        }

        let load = number(self.cluster.get(key('p', self.rng.below(KEYS))).await?);
        let whole = self.recorder.observed().loads.whole;
        if load > whole {
            self.recorder.fail("a get shows a part of a load", format!("{load} while {whole} is whole"));
        }
        Ok(())
    }

    /// Writes two keys that are usually in different regions.
    pub async fn write_beside_loads(mut self) {
        while self.rest(100).await {
            let keys = ['B', 'q'].map(|kind| put(key(kind, self.rng.below(20)), ""));
            match self.cluster.write(keys.into()).await {
                Ok(commit) => self.recorder.observed().loads.commits.push(commit),
                Err(error) => self.count_refusal(&error, "loads: writes refused"),
            }
        }
    }

    /// Keeps a copy of the loader's keys by the change feed, and begins again if it falls behind the history.
    pub async fn follow_loads(mut self) {
        while self.rest(100).await {
            let _ = self.copy_loads().await;
        }
    }

    async fn copy_loads(&mut self) -> Result<()> {
        let (at, mut copy) = self.numbers_in(loaded_keys()).await?;
        let from = Position::after(at).in_cluster(self.cluster.id());
        let mut feed = self.cluster.changes_since(&loaded_keys(), from).await?;
        while self.rest(100).await {
            match feed.next().await {
                Ok(changes) => {
                    copy.extend(changes.into_iter().map(|change| (change.key, number_in(&change.value))));
                    if feed.is_caught_up() {
                        self.check_whole("a feed calls a part of a load resolved", &copy);
                    }
                }
                Err(error) if error.next_step() == NextStep::TryAgain => {
                    self.count_refusal(&error, "loads: feeds refused");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
