//! Checks that each collection number has one owner, and is never handed out again.
//!
//! Rows belong to a head. Until they are deleted, they may instead belong to a `building` record or to the
//! expiry row of a dropped key. A cluster also leaves rows without an owner while it flushes, and so does
//! another program that overwrites a head in space 0.

use std::collections::BTreeMap;

use nokv_core::Result;
use nokv_core::formats::redis::value::OwnedRows;
use nokv_core::formats::redis::{self, COLLECTION_PREFIX_BYTES, SYSTEM_BUILDING, SYSTEM_NEXT, packed};

use super::buckets::Buckets;
use super::expiries::Index;
use super::{Findings, Key, Remedy, Severity, Source, for_each_key};
use crate::store::backend::Table;

/// One pass examines at most this many doubtful numbers.
const WINDOW_MAX: usize = if cfg!(test) { 2 } else { 1 << 18 };
/// Numbers from here on are timestamps of a cluster, which the counter of an embedded database never reaches.
const TIMESTAMPS_FROM: u64 = 1 << 48;

/// A space and a collection number.
type Id = (u8, u64);

/// The references to one collection number, and the number of its rows.
#[derive(Default)]
struct Owners {
    heads: u32,
    /// A record or an expiry row will delete the rows.
    is_doomed: bool,
    rows: u64,
}

/// The numbers of the heads, to be compared with those of the rows.
pub(super) struct Claims {
    buckets: Buckets,
    /// The highest number that the counter has handed out.
    highest: u64,
}

/// Visits each collection that has elements, with their number.
fn for_each_collection(source: &dyn Source, visit: &mut dyn FnMut(Id, u64)) -> Result<()> {
    let mut current: Option<(Id, u64)> = None;
    for row in source.scan(Table::Elements)? {
        let Some(id) = id_of(&row?.key) else { continue };
        match &mut current {
            Some((of, rows)) if *of == id => *rows += 1,
            _ => current.replace((id, 1)).into_iter().for_each(|(id, rows)| visit(id, rows)),
        }
    }
    if let Some((id, rows)) = current {
        visit(id, rows);
    }
    Ok(())
}

/// Visits each row of the table of scores, except order rows: earlier releases leave those behind.
fn for_each_score(source: &dyn Source, visit: &mut dyn FnMut(Id)) -> Result<()> {
    for row in source.scan(Table::Scores)? {
        let key = row?.key;
        if let Some(id) = id_of(&key)
            && key.len() > COLLECTION_PREFIX_BYTES
        {
            visit(id);
        }
    }
    Ok(())
}

fn id_of(row: &[u8]) -> Option<Id> {
    let (space, rest) = row.split_first()?;
    Some((*space, u64::from_be_bytes(*rest.first_chunk()?)))
}

/// Visits the `building` records. An invalid one has no id.
fn for_each_record(
    source: &dyn Source,
    mut visit: impl FnMut(&[u8], Option<Id>) -> Result<()>,
) -> Result<()> {
    for row in source.scan(Table::System)? {
        let row = row?;
        if row.key.starts_with(SYSTEM_BUILDING) {
            visit(&row.key, redis::split_building(&row.key, &row.value).ok())?;
        }
    }
    Ok(())
}

/// Visits the collections whose rows will be deleted without a look at a head.
fn for_each_doomed(source: &dyn Source, index: &Index, visit: &mut dyn FnMut(Id)) -> Result<()> {
    for_each_record(source, |_, id| {
        id.into_iter().for_each(&mut *visit);
        Ok(())
    })?;
    index.for_each_leftover(source, &mut |row| {
        if let (Some(space), Ok((kind, number))) = (row.key.first(), redis::split_expiry_value(&row.value))
            && !kind.is_single()
            && number != packed::NUMBER
        {
            visit((*space, number));
        }
        Ok(())
    })
}

impl Claims {
    pub(super) fn new() -> Self {
        Self { buckets: Buckets::new(), highest: 0 }
    }

    fn note(&mut self, (_, number): Id) {
        if number < TIMESTAMPS_FROM {
            self.highest = self.highest.max(number);
        }
    }

    pub(super) fn add_head(&mut self, key: &Key<'_>) {
        let Some(id) = key.number().map(|number| (key.space, number)) else { return };
        self.note(id);
        self.buckets.add(id, Table::Elements);
        if key
            .head
            .is_some_and(|head| head.kind() == redis::Kind::SortedSet || head.field_expiries().is_some())
        {
            self.buckets.add(id, Table::Scores);
        }
    }

    pub(super) fn check(
        mut self,
        source: &dyn Source,
        index: &Index,
        findings: &mut Findings<'_>,
    ) -> Result<()> {
        let mut rows = 0;
        let mut last = None;
        for_each_collection(source, &mut |id, count| {
            self.note(id);
            self.buckets.remove(id, Table::Elements);
            rows += count;
        })?;
        for_each_score(source, &mut |id| {
            if last.replace(id) != Some(id) {
                self.note(id);
                self.buckets.remove(id, Table::Scores);
            }
            rows += 1;
        })?;
        findings.summary.rows = rows;

        for_each_doomed(source, index, &mut |id| {
            self.note(id);
            self.buckets.add(id, Table::System);
        })?;
        for_each_record(source, |name, id| {
            let remedy = Remedy::DeleteRow(Table::System, name.to_vec());
            let Some((space, number)) = id else {
                return findings
                    .of_data(format!("the record \"{}\" is invalid", name.escape_ascii()), remedy);
            };
            let what = format!("collection {number} is being built or deleted");
            findings.add(Severity::Garbage, Some(space), None, what, remedy)
        })?;

        // Only the numbers in buckets that differ are examined, a bounded window at a time.
        let mut from = (!self.buckets.is_balanced()).then_some((0, 0));
        while let Some(first) = from {
            let window;
            (window, from) = self.window(source, index, first)?;
            report(source, &window, findings)?;
        }

        if source.is_cluster() { Ok(()) } else { self.check_next(source, findings) }
    }

    /// The owners of the lowest doubtful numbers from `first` on, and the first number that is left for
    /// another pass.
    fn window(
        &self,
        source: &dyn Source,
        index: &Index,
        first: Id,
    ) -> Result<(BTreeMap<Id, Owners>, Option<Id>)> {
        let mut window = BTreeMap::<Id, Owners>::new();
        let mut end = None;
        let mut update = |id: Id, change: &dyn Fn(&mut Owners)| {
            if id >= first && end.is_none_or(|end| id < end) && self.buckets.differs_at(id) {
                change(window.entry(id).or_default());
                if window.len() > WINDOW_MAX {
                    end = window.pop_last().map(|(id, _)| id);
                }
            }
        };

        for_each_key(source, &mut |key| {
            if let Some(number) = key.number() {
                update((key.space, number), &|owners| owners.heads = owners.heads.saturating_add(1));
            }
            Ok(())
        })?;
        for_each_doomed(source, index, &mut |id| update(id, &|owners| owners.is_doomed = true))?;
        for_each_collection(source, &mut |id, rows| update(id, &|owners| owners.rows += rows))?;
        for_each_score(source, &mut |id| update(id, &|owners| owners.rows += 1))?;
        Ok((window, end))
    }

    /// Checks that the stored counter is above every collection number in use.
    fn check_next(&self, source: &dyn Source, findings: &mut Findings<'_>) -> Result<()> {
        let next =
            source.get(Table::System, SYSTEM_NEXT)?.map_or(Ok(1), |row| redis::decode_next(&row.value));
        if next.is_ok_and(|next| next > self.highest) {
            return Ok(());
        }
        let what =
            format!("collection numbers up to {} are in use, and would be handed out again", self.highest);
        let value = (self.highest + 1).to_le_bytes().to_vec();
        findings.of_data(what, Remedy::PutRow(Table::System, SYSTEM_NEXT.to_vec(), value))
    }
}

/// Reports the rows without an owner, and the numbers with more than one.
fn report(source: &dyn Source, window: &BTreeMap<Id, Owners>, findings: &mut Findings<'_>) -> Result<()> {
    for (&(space, collection), owners) in window.iter().filter(|(_, it)| it.heads == 0 && !it.is_doomed) {
        let severity = if source.is_cluster() || space == 0 { Severity::Garbage } else { Severity::Fault };
        let what = format!("{} rows of collection {collection} belong to no key", owners.rows);
        let remedy = Remedy::DeleteRows { space, rows: OwnedRows { collection, weight: 0 } };
        findings.add(severity, Some(space), None, what, remedy)?;
    }

    // The keys are scanned again only if some number has more than one owner.
    if window.values().all(|owners| owners.heads.saturating_add(owners.is_doomed.into()) <= 1) {
        return Ok(());
    }
    for_each_key(source, &mut |key| {
        let Some(number) = key.number() else { return Ok(()) };
        match window.get(&(key.space, number)) {
            Some(Owners { heads: 2.., .. }) => {
                findings.broken(key, format!("another key has the same rows, those of collection {number}"))
            }
            // A repair deletes the record or the expiry row, as it does all garbage.
            Some(Owners { is_doomed: true, .. }) => {
                let what = format!("its rows, those of collection {number}, are marked for deletion");
                findings.add(Severity::Fault, Some(key.space), Some(&key.row.key), what, Remedy::Nothing)
            }
            _ => Ok(()),
        }
    })
}
