//! What a gateway offers beside its tables: the non-blocking [`Router`] and [`Transaction`].

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nokv_client::internal::RowMeter;
use nokv_client::space::front::{self, NOTES};
use nokv_client::space::user_key;
use nokv_client::{BlockingNet, Bytes, Mutation, Span};
use nokv_db::Result;
use nokv_redis::internal::gateway::{
    self, Bus, Cancellation, ClusterTotals, DueKey, Expiries, Fence, KeyFeed, LateRegions, Lease, Loader,
    Location, Router, Target, Transaction,
};
use nokv_redis::internal::{Later, UnitBatch, UnitReport};
use nokv_redis::store::backend::{Backend, Clock, Table};
use nokv_redis_data::unit::{SpaceKey, Unit};
use parking_lot::MutexGuard;

use crate::counts;
use crate::feed::{self, RedisFeed};
use crate::gateway::Gateway;
use crate::layout::key_of;
use crate::rows::name_of;

/// The duration of a lease, and the limits up to which it takes single keys. A region refuses somewhat larger
/// leases.
const LEASE_MS: u64 = 1000;
const LEASE_SPANS_MAX: usize = 48;
const LEASE_BYTES_MAX: usize = 15 << 10;

fn of_client(spans: &[gateway::Span]) -> Vec<Span> {
    let convert =
        |span: gateway::Span| Span { start: span.start.into(), end: span.end.into(), ..Span::default() };
    spans.iter().cloned().map(convert).collect()
}

impl<N: BlockingNet> Router for Gateway<N> {
    fn now_ms(&self) -> u64 {
        self.shared.now_ms()
    }

    fn shared_version(&self) -> u64 {
        self.shared.cluster().shared_version()
    }

    fn synchronize(&self, deadline_ms: u64) -> Later<Result<()>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            shared.observe(shared.cluster().until(deadline_ms).timestamps(1).await?);
            Ok(())
        })
    }

    fn count_copies(&self, wanted: u32, mut report: Box<dyn FnMut(u32) -> bool>) -> Later<()> {
        const PAUSE_MS_MAX: u64 = 100;
        let cluster = self.shared.cluster().clone();
        let mut copies = cluster.write_copies();
        let mut known = 0;
        let mut pause_ms = 1;
        Box::pin(async move {
            loop {
                match copies.count(wanted).await {
                    Ok(count) => known = count,
                    Err(error) => tracing::debug!(%error, "cannot count the replicas for WAIT"),
                }
                if !report(known) {
                    return;
                }
                cluster.net().sleep(pause_ms).await;
                pause_ms = (2 * pause_ms).min(PAUSE_MS_MAX);
            }
        })
    }

    fn announce(&self, version: u64, deadline_ms: u64) -> Later<Result<bool>> {
        let cluster = self.shared.cluster().until(deadline_ms);
        Box::pin(async move {
            match cluster.announce(version).await {
                // The next gateway with all rights that reads the change announces it.
                Err(nokv_client::ClusterError::Denied { .. }) => Ok(false),
                announced => Ok(announced.map(|()| true)?),
            }
        })
    }

    fn keep_notes(&self, notes: Vec<(Vec<u8>, Vec<u8>)>, ttl_ms: u64, deadline_ms: u64) -> Later<Result<()>> {
        // Notes expire, and Redis allows `SCRIPT LOAD` above `maxmemory`.
        let cluster = self.shared.cluster().until(deadline_ms).on_reserve(true);
        let expires_at = self.unix_ms().unwrap_or_default() + ttl_ms;
        Box::pin(async move {
            let mut puts = Vec::with_capacity(notes.len());
            for (name, note) in notes {
                puts.push(Mutation { expires_at, ..nokv_client::put(NOTES.key(&name)?, note) });
            }
            Ok(cluster.write(puts).await.map(drop)?)
        })
    }

    fn timeout_ms(&self) -> u64 {
        self.shared.cluster().deadline_ms()
    }

    fn sleep(&self, ms: u64) -> Later<()> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.cluster().net().sleep(ms).await })
    }

    fn evaluate(&self, target: Target<'_>, batch: UnitBatch<Cow<'_, Unit>>) -> Later<Result<UnitReport>> {
        match key_of(Table::Keys(target.key.0), target.key.1) {
            Ok(key) => self.shared.batcher.send(target, key, batch),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn begin(
        &self,
        keys: Vec<SpaceKey>,
        version: Option<u64>,
        deadline_ms: u64,
        meter: Option<RowMeter>,
    ) -> Later<Result<Arc<dyn Transaction>>> {
        // A command reports a key that is too long itself.
        let keys = keys.iter().filter_map(|(space, key)| key_of(Table::Keys(*space), key).ok()).collect();
        let shared = self.shared.clone();
        let begun = self.shared.snapshots.begin(keys, version, deadline_ms, meter);
        Box::pin(async move { Ok(Arc::new(Self::of(shared, begun.await?, version, deadline_ms)) as _) })
    }

    fn note_watched(&self, now_ms: u64) {
        self.shared.batcher.watched.set(now_ms);
    }

    fn newest_timestamp(&self) -> u64 {
        self.shared.newest.load(Ordering::Relaxed)
    }

    fn changes(&self, after: u64, measures: bool) -> Later<Result<Box<dyn KeyFeed>>> {
        let feed = RedisFeed::open(self.shared.cluster().clone(), after, measures);
        Box::pin(async { Ok(Box::new(feed.await?) as _) })
    }

    fn totals(&self) -> Later<Result<Option<ClusterTotals>>> {
        Box::pin(counts::totals(self.shared.cluster().clone()))
    }

    fn measure(&self) -> Later<Result<(u64, u64)>> {
        Box::pin(feed::measure(self.shared.cluster().clone()))
    }

    fn locate(&self, space: u8, key: &[u8]) -> Option<Location> {
        if !self.shared.batcher.is_enabled() {
            return None;
        }
        let key = key_of(Table::Keys(space), key).ok()?;
        let region = self.shared.cluster().known_region(&key)?;
        // Elements that are not co-located sort after all Redis keys, with those of new collections last.
        let has_elements = self.shared.layout.colocates()
            || region.end.is_empty()
            || region.end >= key_of(Table::Elements, &[space + 1]).ok()?;
        Some(Location { region: region.id, has_elements })
    }

    fn lease(
        &self,
        previous: Option<Lease>,
        keys: &[SpaceKey],
        mut spans: Vec<gateway::Span>,
        deadline_ms: u64,
    ) -> Later<Option<Lease>> {
        let old = previous.as_ref().map_or(&[][..], |lease| &lease.spans);
        spans.retain(|span| !old.contains(span));
        spans.extend_from_slice(old);

        for start in keys.iter().filter_map(|(space, key)| key_of(Table::Keys(*space), key).ok()) {
            let span = start.to_vec()..[&start[..], &[0]].concat();
            let bytes: usize =
                spans.iter().chain([&span]).map(|span| span.start.len() + span.end.len()).sum();
            if spans.len() >= LEASE_SPANS_MAX {
                break;
            }
            if bytes <= LEASE_BYTES_MAX && !spans.contains(&span) {
                spans.push(span);
            }
        }

        let cluster = self.shared.cluster().until(deadline_ms.min(self.now_ms() + 2 * LEASE_MS));
        Box::pin(async move {
            let mut lease = match previous {
                Some(lease) => lease,
                None if spans.is_empty() => return None,
                None => {
                    let id = cluster.timestamps(1).await.ok()?;
                    let cluster = cluster.clone();
                    Lease {
                        id,
                        spans: Vec::new(),
                        release: Box::new(move |spans| cluster.release_ranges(&of_client(spans), id)),
                    }
                }
            };

            lease.spans = spans;
            // A lease only reduces conflicts, so the transaction goes on without it.
            let _ = cluster.lease_ranges(&of_client(&lease.spans), lease.id, LEASE_MS).await;
            Some(lease)
        })
    }

    fn report_crossing(&self, low: (u8, &[u8]), high: (u8, &[u8]), units: usize) {
        if let [Ok(low), Ok(high)] = [low, high].map(|(space, key)| key_of(Table::Keys(space), key))
            && low < high
        {
            self.shared.cluster().report_crossing(low, high, units as u32);
        }
    }

    fn loader(&self, fence: Option<Fence>) -> Arc<dyn Loader> {
        Arc::new(self.standalone().into_loader(fence))
    }

    fn bus(&self) -> &dyn Bus {
        &self.shared.event_bus
    }

    fn release_snapshot(&self) {
        self.unpin();
    }

    fn expiries(&self) -> &dyn Expiries {
        self
    }

    fn drain(&self) {
        self.shared.cluster().net().block_on(self.shared.expiry_index.drain());
        self.shared.cluster().net().block_on(self.shared.event_bus.drain());
    }
}

impl<N: BlockingNet> Expiries for Gateway<N> {
    fn take_new_expiries(&self) -> Vec<(u8, u64)> {
        self.shared.expiry_index.take_earliest()
    }

    fn awaits_entries(&self) -> bool {
        self.shared.batcher.has_writes()
    }

    fn late_regions(&self) -> MutexGuard<'_, LateRegions> {
        self.shared.late_regions.lock()
    }

    fn index_recent_expiries(&self, ms: u64) {
        self.shared.unindexed.index_recent(ms);
    }

    fn index_overdue_expiries(&self) {
        self.shared.unindexed.index_overdue();
    }

    fn is_index_unavailable(&self, positions: Vec<Vec<u8>>) -> Later<bool> {
        let unindexed = self.shared.unindexed.clone();
        Box::pin(async move { unindexed.is_index_unavailable(&positions).await })
    }

    fn scan_for_due_keys(&self, from: Vec<u8>) -> Later<(Vec<DueKey>, Option<Vec<u8>>)> {
        let unindexed = self.shared.unindexed.clone();
        Box::pin(async move {
            let (due, next) = unindexed.scan_due(from.into()).await;
            (due, next.map(Vec::from))
        })
    }
}

impl<N: BlockingNet> Transaction for Gateway<N> {
    fn allow_blocking(&self) {
        self.pin();
        self.reader.allow_blocking();
    }

    fn fetch_missing(self: Arc<Self>) -> Option<Later<()>> {
        let rows = self.reader.fetch_missing(self.fetch_deadline_ms());
        if rows.is_none() && self.counts.lock().missing.is_empty() {
            return None;
        }
        Some(Box::pin(async move {
            if let Some(rows) = rows {
                rows.await;
            }
            self.fetch_counts().await;
        }))
    }

    fn read_note(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let note = self.reader.live(self.at()?, &[NOTES.key(name)?])?.pop().flatten();
        let now = self.snapshot_ms();
        Ok(note
            .filter(|note| note.expires_at == 0 || Some(note.expires_at) > now)
            .map(|note| note.value.into()))
    }

    fn version_of(&self, key: &[u8]) -> Result<u64> {
        Ok(self.read(&[key_of(Table::System, key)?])?.pop().flatten().map_or(0, |value| value.version))
    }

    fn speculate(&self, run: &mut dyn FnMut()) -> Result<()> {
        self.reader.speculate(run)
    }

    fn stop_guessing(&self) {
        self.reader.stop_guessing();
    }

    fn run_ahead(&self, ms: u64) {
        let mut snapshot = self.snapshot.lock();
        snapshot.unix_ms += ms;
        snapshot.is_ahead = true;
    }

    fn scanned(&self) -> Vec<gateway::Span> {
        self.reader.scanned().into_iter().map(|(span, _)| span.start.into()..span.end.into()).collect()
    }

    fn expiries_read(&self) -> HashMap<Vec<u8>, u64> {
        let now_ms = self.snapshot_ms().unwrap_or_default();
        let mut earliest = HashMap::new();
        for (key, time) in self.reader.expiring().into_iter().filter(|(_, time)| *time > now_ms) {
            if let Some((_, name)) = name_of(&key) {
                let known = earliest.entry(name.to_vec()).or_insert(time);
                *known = time.min(*known);
            }
        }
        earliest
    }

    fn versions_read(&self) -> Vec<(u64, SpaceKey)> {
        let named = |(row, version): (Bytes, u64)| {
            nokv_proto::spaces::key_of(&row).map(|(space, name)| (version, (space, name.to_vec())))
        };
        let mut versions: Vec<_> = self.reader.versions().into_iter().filter_map(named).collect();
        versions.sort_unstable();
        versions
    }

    fn nonempty_spaces(&self) -> Result<Vec<u8>> {
        let mut used = Vec::new();
        if self.scan_keys(Table::Keys(0), &[], None)?.advance()? {
            used.push(0);
        }
        // Redis spaces 1 and up are contiguous, so one scan skips all the empty ones.
        let from =
            |space: u8| Span { keys_only: true, with_expired: true, ..front::KEYS.span(b"", &[space], None) };
        let mut rest = Some(from(1));
        while let Some(span) = rest {
            let page = self.reader.scan(self.at()?, &span, 1)?;
            let found = page.pairs.first().and_then(|pair| user_key(&pair.key).first().copied());
            used.extend(found);
            rest = found.map_or(page.rest, |space| space.checked_add(1).map(from));
        }
        Ok(used)
    }

    fn commit_for(&self, clients: Vec<Cancellation>) {
        *self.clients.lock() = clients;
    }

    fn skip_late_regions(&self) {
        self.snapshot.lock().skips_late_regions = true;
    }

    fn use_lease(&self, lease: &Lease) {
        self.snapshot.lock().lease = lease.id;
    }
}
