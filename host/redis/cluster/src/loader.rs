//! A gateway as a [`Loader`]. Its transactions are large, so it avoids reads that a client's transaction would make.
//!
//! 1. Collection numbers are timestamps. A collection whose number is above the read timestamp has no stored rows.
//! 2. The first page of a scan extends to the end of its collection and is kept. Successive pops of a queue share it.

use std::sync::Arc;

use nokv_client::{BlockingNet, Page, Span};
use nokv_db::core::formats::redis::collection_prefix;
use nokv_db::{Error, Result};
use nokv_redis::internal::Later;
use nokv_redis::store::backend::{Backend, Conditions, Table};

use crate::gateway::Gateway;
use crate::messages::BusEvent;
use crate::rows::COLOCATED;
use crate::services::{Bus, Loader, Transaction};

/// Returns the space and the number of the collection of an element or score.
fn collection_of(table: Table, row: &[u8]) -> Option<(u8, u64)> {
    let (space, rest) = row.split_first().filter(|_| matches!(table, Table::Elements | Table::Scores))?;
    Some((*space, u64::from_be_bytes(*rest.first_chunk()?)))
}

impl<N: BlockingNet> Gateway<N> {
    /// Returns `unchanged` with the condition of the fence, or `None` without a fence.
    pub(crate) fn fenced(&self, unchanged: &Conditions) -> Result<Option<Conditions>> {
        let Some(fence) = &self.fence else { return Ok(None) };
        if self.get(Table::System, fence.key)?.is_none_or(|row| row.value[..] != fence.value[..]) {
            let why = "REPLICAOF, another gateway or another import has taken over";
            return Err(Error::Unavailable(why.to_owned()));
        }
        let mut conditions = unchanged.clone();
        conditions.push(Table::System, fence.key, self.seq());
        Ok(Some(conditions))
    }

    /// Returns whether this is a loader, and `row` belongs to a collection that is newer than its snapshot.
    pub(crate) fn is_unborn(&self, table: Table, row: &[u8]) -> bool {
        self.is_loader
            && collection_of(table, row)
                .is_some_and(|(_, number)| self.at().is_ok_and(|at| number & !COLOCATED > at))
    }

    /// If this is a loader and `lower..upper` lies in one collection, returns the range of all its rows.
    pub(crate) fn whole_collection(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Option<Span>> {
        let Some((space, number)) = collection_of(table, lower).filter(|_| self.is_loader) else {
            return Ok(None);
        };
        let (first, end) =
            (collection_prefix(space, number), collection_prefix(space, number.saturating_add(1)));
        if upper.is_none_or(|upper| upper <= lower || upper > &end[..]) {
            return Ok(None);
        }
        Ok(Some(self.layout.span(table, &first, Some(&end))?.0))
    }
}

/// Returns the first page of `wanted`, if `page`, which is the first page of `scanned`, covers its beginning.
pub(crate) fn part_of_page(scanned: &Span, page: &Page, wanted: &Span) -> Option<Page> {
    let (start, end) = match &page.rest {
        Some(rest) if scanned.reverse => (&rest.end, &scanned.end),
        Some(rest) => (&scanned.start, &rest.start),
        None => (&scanned.start, &scanned.end),
    };
    let is_covered = match wanted.reverse {
        true => *start < wanted.end && wanted.end <= *end,
        false => *start <= wanted.start && wanted.start < *end,
    };
    if !is_covered || (scanned.reverse, scanned.keys_only) != (wanted.reverse, wanted.keys_only) {
        return None;
    }
    let rest = match wanted.reverse {
        true => Span { end: start.clone(), ..wanted.clone() },
        false => Span { start: end.clone(), ..wanted.clone() },
    };
    let pairs = page.pairs.iter().filter(|pair| wanted.start <= pair.key && pair.key < wanted.end);
    Some(Page { at: page.at, pairs: pairs.cloned().collect(), rest: (rest.start < rest.end).then_some(rest) })
}

impl<N: BlockingNet> Loader for Gateway<N> {
    fn transaction(&self) -> Result<Arc<dyn Transaction>> {
        let shared = &self.shared;
        let deadline_ms = shared.now_ms() + shared.cluster().deadline_ms();
        let mut begun =
            self.reader.wait(async { shared.snapshots.begin(Vec::new(), None, deadline_ms).await })?;
        // These are below the read timestamp.
        begun.numbers = 0..0;
        let transaction = Self::of(shared.clone(), begun, None, deadline_ms);
        Ok(Arc::new(transaction.into_loader(self.fence.clone())))
    }

    fn announce(&self, version: u64) -> Result<()> {
        self.reader.wait(self.shared.cluster().announce(version))?;
        self.shared.event_bus.publish(BusEvent::StateChanged);
        Ok(())
    }

    fn wait(&self, work: Later<()>) {
        self.shared.cluster().net().block_on(work);
    }
}

#[cfg(test)]
mod tests {
    use nokv_client::{Bytes, Pair};

    use super::*;

    fn span(start: u8, end: u8, reverse: bool) -> Span {
        Span { start: vec![start].into(), end: vec![end].into(), reverse, ..Span::default() }
    }

    /// The keys of a range of a store that holds all even bytes, in scan order.
    fn keys(span: &Span) -> Vec<Bytes> {
        let mut keys: Vec<Bytes> =
            (span.start[0]..span.end[0]).filter(|key| key % 2 == 0).map(|key| vec![key].into()).collect();
        if span.reverse {
            keys.reverse();
        }
        keys
    }

    #[test]
    fn a_part_of_a_page_and_its_rest_are_exactly_the_wanted_keys() {
        let mut served = 0;
        for (scanned, covered, rest) in [
            (span(3, 12, false), span(3, 7, false), Some(span(7, 12, false))),
            (span(3, 12, true), span(8, 12, true), Some(span(3, 8, true))),
            (span(3, 12, false), span(3, 12, false), None),
        ] {
            let pairs = keys(&covered).into_iter().map(|key| Pair { key, value: None }).collect();
            let page = Page { at: 1, pairs, rest };
            for (start, end) in (0..15).flat_map(|start| (start + 1..16).map(move |end| (start, end))) {
                assert_eq!(part_of_page(&scanned, &page, &span(start, end, !scanned.reverse)), None);
                let wanted = span(start, end, scanned.reverse);
                let Some(part) = part_of_page(&scanned, &page, &wanted) else { continue };
                let found =
                    part.pairs.into_iter().map(|pair| pair.key).chain(part.rest.iter().flat_map(keys));
                assert_eq!(found.collect::<Vec<_>>(), keys(&wanted));
                assert_ne!(part.rest, Some(wanted));
                served += 1;
            }
        }
        assert_eq!(served, 42 + 42 + 72);
    }
}
