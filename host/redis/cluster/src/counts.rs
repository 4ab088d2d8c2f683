//! Counts keys for a transaction on the connection thread, where a scan would start over after each page.
//!
//! A count is fetched like a missing row. It keeps no page, and only each page has a deadline.

use nokv_client::{BlockingNet, Span};
use nokv_db::{Error, Result};
use nokv_redis::store::backend::Table;

use crate::gateway::Gateway;

/// The read timestamp, the table, and the time that decides expiry.
type CountId = (u64, Table, u64);

/// The counts of one transaction.
#[derive(Default)]
pub(crate) struct Counts {
    known: Vec<(CountId, Result<u64>)>,
    pub(crate) missing: Vec<CountId>,
    /// The time that counting took. It extends the deadline of the other reads.
    pub(crate) spent_ms: u64,
}

impl<N: BlockingNet> Gateway<N> {
    /// See [`nokv_redis::store::backend::Backend::count_keys`].
    pub(crate) fn fetched_count(&self, table: Table, now: u64) -> Result<Option<u64>> {
        let id = (self.at()?, table, now);
        let mut counts = self.counts.lock();
        if let Some((_, count)) = counts.known.iter().find(|(known, _)| *known == id) {
            return count.clone().map(Some);
        }
        if self.reader.is_blocking() {
            return Ok(None);
        }
        if !counts.missing.contains(&id) {
            counts.missing.push(id);
        }
        Err(Error::WouldBlock)
    }

    /// Takes the counts that reads have missed. An error is kept for the read that needs the count.
    pub(crate) async fn fetch_counts(&self) {
        let missing = std::mem::take(&mut self.counts.lock().missing);
        for id in missing {
            self.pin();
            let started_ms = self.shared.now_ms();
            let count = self.count_pages(id).await;
            let mut counts = self.counts.lock();
            counts.known.push((id, count));
            counts.spent_ms += self.shared.now_ms().saturating_sub(started_ms);
        }
    }

    async fn count_pages(&self, (at, table, now): CountId) -> Result<u64> {
        let (span, _) = self.layout.span(table, &[], None)?;
        let (mut rest, mut count) = (Some(Span { keys_only: true, ..span }), 0);
        while let Some(span) = rest {
            let page = self.reader.cluster.scan(at, &span, 0).await?;
            self.reader.note_scanned(at, &span, page.rest.as_ref());
            for pair in &page.pairs {
                let expires_at = pair.value.as_ref().map_or(0, |value| value.expires_at);
                count += u64::from(expires_at == 0 || expires_at > now);
            }
            rest = page.rest;
        }
        Ok(count)
    }
}
