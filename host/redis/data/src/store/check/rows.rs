//! Checks that the head of one key agrees with its rows.

use nokv_core::formats::Malformed;
use nokv_core::formats::bloom::Filter;
use nokv_core::formats::redis::chunked::{self, CHUNK_BYTES};
use nokv_core::formats::redis::packed::Packed;
use nokv_core::formats::redis::value::{FieldExpiries, OwnedRows, StoredValue};
use nokv_core::formats::redis::{collection_prefix, score_to_bits};
use nokv_core::{Error, Result};

use super::buckets::Balance;
use super::{Findings, Key, Losses, Remedy, Rows, Severity, Source, streams};
use crate::store::backend::Table;
use crate::store::field_expiry::{BY_TIME_VALUE, RESUME, by_field, split_by_time, time_of};
use crate::types::bloom::BLOCK_BYTES;
use crate::types::list::STRIDE;

/// Why the check of a key has ended early.
pub(super) enum Stop {
    /// The data is inconsistent. In the report, the text follows the name of the key's type.
    Fault(String),
    Read(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Read(error)
    }
}

impl From<Malformed> for Stop {
    fn from(malformed: Malformed) -> Self {
        Self::Fault(format!("has an invalid {}", malformed.what))
    }
}

pub(super) type Verdict = std::result::Result<(), Stop>;

pub(super) fn require(holds: bool, otherwise: &str) -> Verdict {
    if holds { Ok(()) } else { Err(Stop::Fault(otherwise.to_owned())) }
}

pub(super) fn require_count(what: &str, found: u64, expected: u64) -> Verdict {
    if found == expected {
        Ok(())
    } else {
        Err(Stop::Fault(format!("has {found} {what} instead of {expected}")))
    }
}

pub(super) fn check(
    source: &dyn Source,
    key: &Key<'_>,
    losses: &Losses,
    findings: &mut Findings<'_>,
) -> Result<()> {
    let Some(head) = key.head else {
        // Other programs may store anything in space 0.
        return match StoredValue::decode(key.row.kind, &key.row.value) {
            Err(malformed) if key.space != 0 => findings.broken(key, format!("invalid {}", malformed.what)),
            _ => Ok(()),
        };
    };

    let verdict = match head.rows() {
        Some(rows) => Collection { source, key, rows }.check(head, losses),
        None => Packed::decode(head.kind(), &key.row.value).map(drop).map_err(Stop::from),
    };

    let is_touched = |(lower, upper): (Vec<u8>, Vec<u8>)| {
        [Table::Elements, Table::Scores].into_iter().any(|table| losses.touch(table, &lower, &upper))
    };
    match verdict {
        Err(Stop::Read(error)) => Err(error),
        Err(Stop::Fault(what)) => findings.broken(key, format!("{} {what}", head.description())),
        Ok(()) if head.rows().is_some_and(|rows| is_touched(rows.bounds(key.space))) => {
            let what = format!("{} is complete, but parts of it may be older", head.description());
            findings.add(Severity::Suspect, Some(key.space), Some(&key.row.key), what, Remedy::Nothing)
        }
        Ok(()) => Ok(()),
    }
}

struct Collection<'c> {
    source: &'c dyn Source,
    key: &'c Key<'c>,
    rows: OwnedRows,
}

impl Collection<'_> {
    fn parts(&self, table: Table, with_values: bool) -> Result<Rows<'_>> {
        self.source.parts(table, self.key.space, (self.key.row, self.rows), with_values)
    }

    fn check(&self, head: StoredValue<'_>, losses: &Losses) -> Verdict {
        match head {
            StoredValue::String { .. } | StoredValue::Json { .. } | StoredValue::Packed { .. } => Ok(()),
            StoredValue::ChunkedString { len, stored, .. } => {
                self.chunks(chunked::checked_len(len)?, stored, losses)
            }
            StoredValue::List { count, positions, has_gaps, has_stale_rows, .. } => {
                let (first, last) = positions.ok_or(Malformed::new(0, "head"))?;
                self.list(count, (first, last), has_stale_rows)?;
                let span = count.checked_sub(1).and_then(|steps| steps.checked_mul(STRIDE));
                require(has_gaps || span == last.checked_sub(first), "has elements at wrong positions")
            }
            StoredValue::Set { count, .. } | StoredValue::Hash { count, expiries: None, .. } => {
                let found = self.parts(Table::Elements, false)?.try_fold(0, |n, row| row.map(|_| n + 1))?;
                require_count("elements", found, count)?;
                require(count > 0, "is empty")?;
                // The score table may hold only the order row, which is a hint and has an empty key.
                let mut others = self.parts(Table::Scores, false)?;
                others.try_for_each(|row| {
                    require(row?.key.is_empty(), "has index rows that its head does not know")
                })
            }
            StoredValue::Hash { count, expiries: Some(expiries), .. } => self.expiring_hash(count, expiries),
            StoredValue::SortedSet { count, score_bounds, .. } => self.sorted_set(count, score_bounds),
            StoredValue::Stream { count, state, has_stale_rows, .. } => {
                let state = state.ok_or(Malformed::new(0, "head"))?;
                streams::check(self.parts(Table::Elements, true)?, count, &state, has_stale_rows)
            }
            StoredValue::Bloom { count, .. } => self.bloom(count),
        }
    }

    fn chunks(&self, len: usize, stored: u32, losses: &Losses) -> Verdict {
        let prefix = collection_prefix(self.key.space, self.rows.collection);
        let row_at = |offset| [&prefix[..], &chunked::part_at(offset)].concat();
        let require_zeros = |from: usize, to: usize| {
            // If a later write of the key is lost, its delete of the chunks may have survived.
            if from < to
                && (losses.touch(Table::Elements, &row_at(from), &row_at(to.next_multiple_of(CHUNK_BYTES)))
                    || losses.may_have_key(self.key.space, &self.key.row.key))
            {
                return Err(Stop::Fault(format!("may have lost the bytes {from} to {}", to - 1)));
            }
            Ok(())
        };
        let mut covered = 0;
        let mut found = 0;
        for row in self.parts(Table::Elements, true)? {
            let row = row?;
            let at = chunked::offset_of(&row.key).ok_or(Malformed::new(0, "index of a chunk"))?;
            let end = at.saturating_add(row.value.len());
            require(row.value.len() <= CHUNK_BYTES && end <= len, "has a chunk beyond its end")?;
            require_zeros(covered, at)?;
            covered = end;
            found += 1;
        }
        require_zeros(covered, len)?;
        require(chunked::require_chunks(found, stored).is_ok(), "has lost chunks")
    }

    fn list(&self, count: u64, (first, last): (u64, u64), has_stale_rows: bool) -> Verdict {
        let mut found = 0;
        let mut outside = 0;
        let mut ends = None;
        for row in self.parts(Table::Elements, false)? {
            let position = row?.key.try_into().map_err(|_| Malformed::new(0, "position"))?;
            let position = u64::from_be_bytes(position);
            if (first..=last).contains(&position) {
                found += 1;
                ends = Some((ends.map_or(position, |(first, _)| first), position));
            } else {
                outside += 1;
            }
        }
        require_count("elements", found, count)?;
        require(ends == Some((first, last)), "lacks its first or last element")?;
        require(has_stale_rows || outside == 0, "has elements beyond its ends")
    }

    fn sorted_set(&self, count: u64, bounds: Option<(u64, u64)>) -> Verdict {
        let mut members = 0;
        let mut scores = 0;
        let mut balance = Balance::default();
        for row in self.parts(Table::Elements, true)? {
            let row = row?;
            let score = row.value.try_into().ok().map(f64::from_le_bytes).filter(|score| !score.is_nan());
            let bits = score_to_bits(score.ok_or(Malformed::new(0, "score"))?);
            require(
                bounds.is_none_or(|(low, high)| (low..=high).contains(&bits)),
                "has a score out of its bounds",
            )?;
            balance.add([&bits.to_be_bytes()[..], &row.key].concat(), 1);
            members += 1;
        }
        require_count("elements", members, count)?;
        require(count > 0, "is empty")?;
        for row in self.parts(Table::Scores, false)? {
            balance.remove(&row?.key);
            scores += 1;
        }
        require_count("rows in its index of scores", scores, count)?;
        require(balance.is_even(), "has other scores than its index")
    }

    fn expiring_hash(&self, count: u64, expiries: FieldExpiries) -> Verdict {
        let mut fields = self.parts(Table::Elements, false)?;
        let mut found = 0;
        let mut expiring = 0;
        let mut has_resume_row = false;
        let mut has_all_fields = true;
        let mut balance = Balance::default();
        let by_field = by_field(&[]);

        for row in self.parts(Table::Scores, true)? {
            let row = row?;
            if let Some(field) = row.key.strip_prefix(&by_field[..]) {
                balance.remove((time_of(&row.value)?, field));
                expiring += 1;
                // Both scans are in the order of the fields.
                let mut passed = fields.by_ref().inspect(|_| found += 1);
                let next =
                    passed.find(|it| it.as_ref().map_or(true, |it| &it.key[..] >= field)).transpose()?;
                has_all_fields &= next.is_some_and(|it| it.key == field);
            } else if row.key == RESUME {
                has_resume_row = true;
            } else if !row.key.is_empty() {
                let (time, field) = split_by_time(&row.key)?;
                require(
                    row.value == BY_TIME_VALUE && time >= expiries.first_ms,
                    "has an invalid field expiry",
                )?;
                balance.add((time, field), 1);
            }
        }

        require_count("elements", fields.try_fold(found, |n, row| row.map(|_| n + 1))?, count)?;
        require_count("field expiries", expiring, expiries.fields)?;
        require(has_all_fields, "has an expiry for a field that it lacks")?;
        require(balance.is_even(), "has other field expiries than its index")?;
        require(
            has_resume_row == expiries.has_resume_row,
            "disagrees with its head about the next field to expire",
        )
    }

    fn bloom(&self, count: u64) -> Verdict {
        let mut found = 0;
        let mut is_described = false;
        for row in self.parts(Table::Elements, true)? {
            let row = row?;
            if row.key.is_empty() {
                is_described = Filter::decode(&row.value).map(|_| true)?;
            } else {
                require(row.value.len() as u64 == BLOCK_BYTES, "has an invalid block")?;
            }
            found += 1;
        }
        require_count("rows", found, count)?;
        require(is_described, "has no description")
    }
}
