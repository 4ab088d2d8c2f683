//! The bank workload: transfers between accounts. Every snapshot must have the same total. Each transfer also
//! increments a per-client counter, which reveals lost or duplicated commits.

use nokv_client::{Bytes, Result, Span, put};

use super::{Client, bytes_of, is_outcome_unknown, key, number};

pub(super) const ACCOUNTS: u64 = 10;
const BALANCE: u64 = 100;

impl Client {
    /// Creates the accounts and returns the commit timestamp.
    pub async fn open_accounts(self) -> Result<u64> {
        self.cluster
            .write((0..ACCOUNTS).map(|account| put(key('a', account), bytes_of(BALANCE))).collect())
            .await
    }

    pub(super) async fn transfer(&mut self) -> Result<()> {
        let from = self.rng.below(ACCOUNTS);
        let to = (from + 1 + self.rng.below(ACCOUNTS - 1)) % ACCOUNTS;
        let keys = [key('a', from), key('a', to), key('c', self.id)];
        let mut txn = self.cluster.begin().await?;
        let old: Vec<u64> = txn.get_many(&keys).await?.into_iter().map(number).collect();
        let sum = self.rng.below(10).min(old[0]);
        for (key, new) in keys.into_iter().zip([old[0] - sum, old[1] + sum, old[2] + 1]) {
            txn.put(key, bytes_of(new));
        }
        // Sometimes add a check-only mutation, to test lock cleanup by the stores. Readers never resolve its
        // lock; stores do so once the lock is older than the GC lifetime.
        if self.plan.has(super::Part::ShortHistory) && self.rng.chance(200) {
            txn.check(key('a', self.rng.below(ACCOUNTS)));
        }
        let result = txn.commit().await;
        let mut observed = self.recorder.observed();
        let (done, open) = observed.transfers.entry(self.id).or_default();
        *done += u64::from(result.is_ok());
        *open += u64::from(result.as_ref().is_err_and(is_outcome_unknown));
        result.map(drop)
    }

    /// Reads all accounts in one snapshot, by batch get or by range scan, and checks the total.
    pub(super) async fn add_up(&mut self) -> Result<()> {
        if self.rng.chance(600) {
            let at = self.cluster.timestamps(1).await?;
            return self.scan(at, 0).await;
        }
        let keys: Vec<Bytes> = (0..ACCOUNTS).map(|account| key('a', account)).collect();
        let found: Vec<u64> = self.cluster.get_many(&keys).await?.into_iter().map(number).collect();
        self.check_sum(&found);
        Ok(())
    }

    async fn scan(&mut self, at: u64, pause_ms: u64) -> Result<()> {
        let span =
            Span { start: key('a', 0), end: key('b', 0), reverse: self.rng.chance(500), ..Span::default() };
        let mut rest = Some(span);
        let mut found = Vec::new();
        while let Some(span) = rest {
            self.pause(pause_ms).await;
            let page = self.cluster.scan(at, &span, 1 + self.rng.below(ACCOUNTS) as u32).await?;
            found.extend(page.pairs.into_iter().map(|pair| number(pair.value)));
            rest = page.rest;
        }
        self.check_sum(&found);
        Ok(())
    }

    fn check_sum(&self, found: &[u64]) {
        if (found.len() as u64, found.iter().sum()) != (ACCOUNTS, ACCOUNTS * BALANCE) {
            self.recorder.fail("accounts do not add up", format!("{found:?}"));
        }
    }

    /// Scans snapshots so slowly that a short GC lifetime runs out. Without a snapshot pin the scan may fail,
    /// but it must never return wrong data.
    pub async fn back_up(mut self) {
        while self.rest(1_000).await {
            let Ok(at) = self.cluster.timestamps(1).await else { continue };
            let _hold = self.rng.chance(500).then(|| self.cluster.pin_snapshot(at));
            self.recorder.observed().is_backing_up = true;
            if self.scan(at, 4_000).await.is_ok() {
                self.recorder.count("clients: slow snapshots read whole");
            }
            self.recorder.observed().is_backing_up = false;
        }
    }

    pub(super) async fn count_transfers(&self) -> Result<()> {
        let transfers = self.recorder.observed().transfers.clone();
        for (id, (done, open)) in transfers {
            let found = number(self.cluster.get(key('c', id)).await?);
            if !(done..=done + open).contains(&found) {
                let details = format!(
                    "{found} are stored, {done} were acknowledged and {open} have an unknown outcome"
                );
                self.recorder.fail("transfers are lost or doubled", details);
            }
        }
        Ok(())
    }
}
