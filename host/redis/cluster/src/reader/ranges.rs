//! The rows of collections that a transaction has scanned at one timestamp, with the ranges that they cover.

use std::collections::BTreeMap;

use nokv_client::{Bytes, Page, Span, Value};
use nokv_proto::v1::Pair;

/// A range whose rows are all known.
struct Covered {
    end: Bytes,
    rows: usize,
}

#[derive(Default)]
pub(super) struct Ranges {
    rows: BTreeMap<Bytes, Value>,
    /// The covered ranges by start key. They neither overlap nor touch.
    covered: BTreeMap<Bytes, Covered>,
}

impl Ranges {
    /// The covered range that contains `key` or ends at it.
    fn around(&self, key: &Bytes) -> Option<(&Bytes, &Covered)> {
        self.covered.range::<Bytes, _>(..=key).next_back().filter(|(_, covered)| *key <= covered.end)
    }

    /// The row of `key`, if it is known whether there is one.
    pub(super) fn get(&self, key: &Bytes) -> Option<Option<&Value>> {
        self.around(key).filter(|(_, covered)| *key < covered.end).map(|_| self.rows.get(key))
    }

    /// About how many known rows lead up to the beginning of `span`.
    pub(super) fn rows_before(&self, span: &Span) -> usize {
        self.around(if span.reverse { &span.end } else { &span.start }).map_or(0, |(_, covered)| covered.rows)
    }

    /// Up to `limit` rows from the beginning of `span`, if that is covered.
    pub(super) fn page(&self, at: u64, span: &Span, limit: usize) -> Option<Page> {
        let (start, covered) = self.around(if span.reverse { &span.end } else { &span.start })?;
        let start = start.max(&span.start);
        let end = (&covered.end).min(&span.end);
        let mut rows = (start < end).then(|| self.rows.range::<Bytes, _>(start..end))?;
        let pair = |(key, value): (&Bytes, &Value)| Pair { key: key.clone(), value: Some(value.clone()) };
        let (pairs, rest) = if span.reverse {
            let pairs: Vec<Pair> = rows.by_ref().rev().take(limit).map(pair).collect();
            let end = rows.next().and(pairs.last()).map_or(start, |last| &last.key).clone();
            (pairs, Span { end, ..span.clone() })
        } else {
            let pairs = rows.by_ref().take(limit).map(pair).collect();
            (pairs, Span { start: rows.next().map_or(end, |(next, _)| next).clone(), ..span.clone() })
        };
        Some(Page { at, pairs, rest: (rest.start < rest.end).then_some(rest) })
    }

    /// Adds the first page of `span`.
    pub(super) fn add(&mut self, span: Span, page: Page) {
        let (mut start, mut end) = match page.rest {
            Some(rest) if span.reverse => (rest.end, span.end),
            Some(rest) => (span.start, rest.start),
            None => (span.start, span.end),
        };
        let before = self.rows.len();
        self.rows.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default())));
        let mut rows = self.rows.len() - before;
        while let Some((first, old)) = self.covered.range::<Bytes, _>(..=&end).next_back()
            && old.end >= start
        {
            let first = first.clone();
            start = start.min(first.clone());
            end = end.max(old.end.clone());
            rows += old.rows;
            self.covered.remove(&first);
        }
        self.covered.insert(start, Covered { end, rows });
    }
}

#[cfg(test)]
mod tests {
    use nokv_testkit::Rng;

    use super::*;

    fn key(byte: usize) -> Bytes {
        vec![byte as u8].into()
    }

    #[test]
    fn scans_through_the_cache_equal_scans_of_the_store_and_fetch_only_once() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let stored: Vec<Bytes> = (0..60).filter(|_| rng.one_in(2)).map(key).collect();
            let mut store = Ranges::default();
            let mut cache = Ranges::default();
            let pairs = stored.iter().map(|key| Pair { key: key.clone(), value: None }).collect();
            store.add(
                Span { start: key(0), end: key(99), ..Span::default() },
                Page { at: 1, pairs, rest: None },
            );
            for _ in 0..10 {
                let first = rng.index(60);
                let span = Span {
                    start: key(first),
                    end: key(first + 1 + rng.index(20)),
                    reverse: rng.one_in(2),
                    ..Span::default()
                };
                let mut expected = Vec::from_iter(
                    stored.iter().filter(|key| (&span.start..&span.end).contains(key)).cloned(),
                );
                if span.reverse {
                    expected.reverse();
                }
                for may_fetch in [true, false] {
                    let mut found = Vec::new();
                    let mut rest = Some(span.clone());
                    while let Some(span) = rest.clone() {
                        if let Some(page) = cache.page(1, &span, 1 + rng.index(4)) {
                            found.extend(page.pairs.into_iter().map(|pair| pair.key));
                            rest = page.rest;
                        } else {
                            assert!(may_fetch);
                            cache.add(span.clone(), store.page(1, &span, 1 + rng.index(4)).expect("covered"));
                        }
                    }
                    assert_eq!(found, expected);
                }
                for key in (0..99).map(key) {
                    assert!(cache.get(&key).is_none_or(|row| row.is_some() == stored.contains(&key)));
                }
            }
        }
    }
}
