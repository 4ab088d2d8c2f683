//! The lease workload: clients acquire and renew locks with a TTL, and observe them expire.

use nokv_client::{Bytes, Mutation, Net, Result, Value, put, unix_ms};

use super::{Client, bytes_of, is_outcome_unknown, key, number_in};
use crate::history::leases::{Lease, Read, Write};

/// The TTL of each of the workload's locks, in milliseconds.
const TTL_MS: [u64; 4] = [60, 300, 1_200, 4_000];

/// A key that the lock holder writes in the same transaction as the lock. It sorts first, so it is often in
/// another region.
fn guarded(lock: u64) -> Bytes {
    key('A', lock)
}

impl Client {
    fn now_ms(&self) -> u64 {
        self.cluster.net().now_ms()
    }

    fn record(&self, lock: u64, note: impl FnOnce(&mut Lease)) {
        let new = || Lease { ttl_ms: TTL_MS[lock as usize], ..Lease::default() };
        note(self.recorder.observed().leases.entry(lock).or_insert_with(new));
    }

    /// Records a read of a lock, and returns the lock's owner.
    fn saw(&self, lock: u64, sent: u64, value: Option<Value>) -> Option<u64> {
        let read = Read { owner: value.map(|value| number_in(&value.value)), sent, answered: self.now_ms() };
        self.record(lock, |lease| lease.reads.push(read));
        read.owner
    }

    pub(super) async fn watch_lock(&mut self) -> Result<()> {
        let lock = self.rng.below(TTL_MS.len() as u64);
        let sent = self.now_ms();
        let value = self.cluster.get(key('e', lock)).await?;
        self.saw(lock, sent, value);
        Ok(())
    }

    /// Acquires a lock if it is free. If the lock is about to expire, usually renews it on behalf of its
    /// owner.
    pub(super) async fn take_lock(&mut self) -> Result<()> {
        let lock = self.rng.below(TTL_MS.len() as u64);
        let sent = self.now_ms();
        let mut txn = self.cluster.begin().await?;
        let stamped = self.now_ms();
        let now = unix_ms(txn.start());
        let value = txn.get(key('e', lock)).await?;
        let is_ending = value.as_ref().is_some_and(|value| value.expires_at < now + 50);

        let owner = match self.saw(lock, sent, value) {
            None => self.recorder.observed().tick(),
            Some(owner) if is_ending && self.rng.chance(700) => {
                self.pause(150).await;
                owner
            }
            Some(_) => return Ok(()),
        };

        txn.write(Mutation {
            expires_at: now + TTL_MS[lock as usize],
            ..put(key('e', lock), bytes_of(owner))
        });
        if self.rng.chance(400) {
            txn.put(guarded(lock), bytes_of(owner));
        }

        let result = txn.commit().await;
        if result.as_ref().err().is_none_or(is_outcome_unknown) {
            let committed = result.as_ref().ok().map(|commit| (self.now_ms(), *commit));
            self.record(lock, |lease| lease.writes.push(Write { owner, sent, stamped, committed }));
        }
        result.map(|_| self.recorder.count("clients: locks taken or renewed"))
    }

    pub(super) async fn read_locks(&mut self) -> Result<()> {
        let used: Vec<u64> = self.recorder.observed().leases.keys().copied().collect();
        for lock in used {
            let sent = self.now_ms();
            let mut values = self.cluster.get_many(&[key('e', lock), guarded(lock)]).await?;
            self.saw(lock, sent, values.remove(0));
        }
        Ok(())
    }

    /// The cluster's estimate of the wall time, in Unix milliseconds.
    pub async fn wall_ms(self) -> Result<u64> {
        let now = self.cluster.timestamps(1).await?;
        Ok(self.cluster.clock_offset().to_wall(unix_ms(now)))
    }
}
