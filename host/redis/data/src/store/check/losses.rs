//! The key ranges in which a repair of the engine has lost entries, by Redis table.

use nokv_core::Result;
use nokv_core::formats::redis::SPACES;
use nokv_core::formats::redis::losses::LostRange;
use nokv_core::formats::{CfId, KeyRef};

use super::{Findings, Remedy, Severity};
use crate::store::backend::Table;

/// A table, its column family, and its key prefix there.
pub(in crate::store) type Location = (Table, CfId, Option<u8>);

/// The key ranges in which a repair of the engine has lost entries.
#[derive(Default)]
pub(in crate::store) struct Losses {
    /// The lost ranges, ascending and disjoint.
    ranges: Vec<LostRange>,
    tables: Vec<Location>,
}

impl Losses {
    pub(in crate::store) fn new(mut all: Vec<LostRange>, tables: Vec<Location>) -> Self {
        all.sort_unstable();
        let mut ranges: Vec<LostRange> = Vec::new();
        for range in all {
            match ranges.last_mut().filter(|last| range.first <= last.last) {
                Some(last) => last.last = range.last.max(std::mem::take(&mut last.last)),
                None => ranges.push(range),
            }
        }
        Self { ranges, tables }
    }

    /// The lost ranges that overlap `lower..upper`.
    fn within<'a>(&'a self, lower: KeyRef<'_>, upper: KeyRef<'_>) -> &'a [LostRange] {
        let rest = &self.ranges[self.ranges.partition_point(|range| range.last.as_ref() < lower)..];
        &rest[..rest.partition_point(|range| range.first.as_ref() < upper)]
    }

    /// Returns whether elements or scores in `lower..upper` may have been lost.
    pub(super) fn touch(&self, table: Table, lower: &[u8], upper: &[u8]) -> bool {
        let is_touched = |cf| !self.within(KeyRef::new(cf, lower), KeyRef::new(cf, upper)).is_empty();
        self.tables.iter().any(|(of, cf, _)| *of == table && is_touched(*cf))
    }

    /// Returns whether a newer value of a Redis key, or its delete, may have been lost.
    pub(super) fn may_have_key(&self, space: u8, name: &[u8]) -> bool {
        let has = |[first, last]: &[Option<&[u8]>; 2]| {
            first.is_none_or(|first| first <= name) && last.is_none_or(|last| name <= last)
        };
        self.of_table(Table::Keys(space)).iter().any(has)
    }

    /// The lost ranges in a table, each with its bounds as keys of that table. `None` is an end of the table.
    fn of_table(&self, table: Table) -> Vec<[Option<&[u8]>; 2]> {
        let Some((_, cf, prefix)) = self.tables.iter().find(|(of, ..)| *of == table) else {
            return Vec::new();
        };
        let end = prefix.map(|byte| [byte + 1]);
        let upper = match &end {
            Some(end) => KeyRef::new(*cf, end),
            None => KeyRef::new(CfId(cf.0.saturating_add(1)), &[]),
        };
        let ranges = self.within(KeyRef::new(*cf, prefix.as_slice()), upper).iter();
        ranges
            .map(|range| {
                [&range.first, &range.last].map(|key| {
                    if key.cf == *cf { key.user_key.strip_prefix(prefix.as_slice()) } else { None }
                })
            })
            .collect()
    }

    /// Reports the ranges of Redis keys. The names of the keys that were in them are unknown.
    pub(super) fn report(&self, findings: &mut Findings<'_>) -> Result<()> {
        for space in 0..SPACES as u8 {
            for [first, last] in self.of_table(Table::Keys(space)) {
                let (key, what) = if first.is_some() && first == last {
                    (first, "it may be missing or older".to_owned())
                } else {
                    let quoted = |key: &[u8]| format!("\"{}\"", key.escape_ascii());
                    let from = first.map_or_else(|| "the first".to_owned(), quoted);
                    let to = last.map_or_else(|| "the last".to_owned(), quoted);
                    (None, format!("the keys from {from} to {to} may be missing or older"))
                };
                findings.add(Severity::Suspect, Some(space), key, what, Remedy::Nothing)?;
            }
        }
        if !self.of_table(Table::System).is_empty() {
            let what = "functions, and the order of the databases after SWAPDB, may be missing or older";
            findings.add(Severity::Suspect, None, None, what.to_owned(), Remedy::Nothing)?;
        }
        Ok(())
    }
}
