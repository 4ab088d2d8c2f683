//! Reads the expiry index for a cleanup transaction, without waiting for [late regions](nokv_redis::internal::gateway::LateRegions).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use nokv_client::{BlockingNet, Bytes, NextStep, Page, Span};
use nokv_db::core::formats::redis::split_expiry_key;
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_redis::internal::gateway::{DueKey, region_timeout_ms};

use crate::gateway::Shared;
use crate::reader::Reader;
use crate::rows::{Expiry, owner_of};

struct Entry {
    index_key: Bytes,
    /// The first row that the transaction needs from the key's region.
    row: Bytes,
    due: DueKey,
}

impl Entry {
    fn of(index_key: &Bytes) -> Result<Self> {
        let expiry_key = &attached::owner(index_key)[1..];
        let (time, name) =
            split_expiry_key(expiry_key).map_err(|why| Error::malformed("an expiry", 0, why))?;
        let space = expiry_key[0];
        let row = if attached::is_index_entry(index_key) {
            Expiry::of(expiry_key)?.colocated
        } else {
            owner_of(space, name)?
        };
        Ok(Self { index_key: index_key.clone(), row, due: DueKey { time, space, name: name.to_vec() } })
    }
}

impl<N: BlockingNet> Shared<N> {
    /// Reads one page of the expiry index. Only the entries that are due at `at` have their values.
    pub(crate) fn scan_due(&self, reader: &Reader<N>, at: u64, span: &Span, limit: u32) -> Result<Page> {
        let began_ms = self.now_ms();
        let mut page = reader.scan(at, span, limit)?;
        let deadline_ms = self.now_ms() + region_timeout_ms(self.now_ms() - began_ms);

        let mut entries = page.pairs.iter().map(|pair| Entry::of(&pair.key)).collect::<Result<Vec<_>>>()?;
        entries.retain(|entry| entry.due.time <= nokv_client::unix_ms(at));
        let future = page.pairs.split_off(entries.len());

        let mut deferred = BTreeSet::new();
        for entry in self.fetch_by_region(reader, at, entries, deadline_ms)? {
            // Without a route, the transaction reads the row again, and reports the error.
            if let Some(region) = self.region_of(&entry) {
                self.late_regions.lock().defer(region, [entry.due], self.now_ms());
                deferred.insert(entry.index_key);
            }
        }
        page.pairs.retain(|pair| !deferred.contains(&pair.key));
        self.expiry_index.resolve(&mut page.pairs, &mut |keys| reader.live(at, keys))?;
        page.pairs.extend(future);
        Ok(page)
    }

    fn region_of(&self, entry: &Entry) -> Option<u64> {
        self.cluster().known_region(&entry.row).map(|region| region.id)
    }

    /// Fetches the rows into the reader's cache. Returns the entries of the regions that are late, or miss
    /// the deadline.
    fn fetch_by_region(
        &self,
        reader: &Reader<N>,
        at: u64,
        entries: Vec<Entry>,
        deadline_ms: u64,
    ) -> Result<Vec<Entry>> {
        let mut late = Vec::new();
        let mut by_region = BTreeMap::<Option<u64>, Vec<Entry>>::new();
        for entry in entries {
            match self.region_of(&entry) {
                Some(region) if self.late_regions.lock().contains(region) => late.push(entry),
                region => by_region.entry(region).or_default().push(entry),
            }
        }

        let hurried = reader.cluster.until(deadline_ms);
        let is_awaited = |region| self.late_regions.lock().is_awaited(region, self.now_ms());
        let reads = by_region.iter().map(async |(region, entries)| {
            let cluster = if region.is_some_and(is_awaited) { &reader.cluster } else { &hurried };
            let rows = Vec::from_iter(entries.iter().map(|entry| entry.row.clone()));
            cluster.stored(at, &rows).await
        });
        let results = reader.wait(async { Ok(join_all(reads).await) })?;

        for (entries, result) in by_region.into_values().zip(results) {
            match result {
                Ok(values) => {
                    let rows = entries.into_iter().map(|entry| entry.row);
                    reader.remember(at, rows.zip(values.into_iter().map(Ok)));
                }
                Err(error) if error.next_step() == NextStep::TryAgain => late.extend(entries),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(late)
    }
}
