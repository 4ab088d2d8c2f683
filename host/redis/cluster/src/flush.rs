//! `FLUSHDB` and `FLUSHALL`. A flush is part of its transaction's atomic commit: see `Txn::flush_spaces`.
//!
//! A token that may not write all keys allows only deletes row by row:
//!
//! | step | if the gateway dies after it |
//! |---|---|
//! | a. the transaction deletes the first [`PIECE_BYTES`] of keys. If those are all, it conflicts with new keys | the rows of their collections are unreachable |
//! | b. further commits delete the other keys that existed at its snapshot | the same |
//! | c. further commits delete the elements and expiries, except those of keys that were renamed past b | done |
//!
//! The next flush deletes what a dead gateway has left.

use std::collections::{BTreeSet, HashSet};
use std::ops::Bound::{Included, Unbounded};

use nokv_client::{BlockingNet, Bytes, Mutation, Span};
use nokv_core::formats::redis::{Head, Kind, SPACES, SYSTEM_BUILDING, collection_prefix, split_building};
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_proto::spaces::Selection;
use nokv_redis::planted::{self, Bug};
use nokv_redis::store::backend::{Backend, CommitError, Conditions, Table};
use nokv_redis::store::changes::{Changes, DeletedRange};

use crate::commit::store_error;
use crate::gateway::Gateway;

/// Step a deletes about this many bytes of keys.
const PIECE_BYTES: usize = 4 << 20;
const ROW_TABLES: [Table; 3] = [Table::Elements, Table::Scores, Table::Expiries];

/// Returns whether a range covers a whole table or a whole Redis database.
pub(crate) fn is_flush(range: &DeletedRange) -> bool {
    range.lower.len() <= 1 && range.upper.as_ref().is_none_or(|upper| upper.len() <= 1)
}

/// The spaces that `changes` flush, with a bit for each, if their flushing range deletes do exactly that.
pub(crate) fn flushed_spaces(changes: &Changes) -> Option<u32> {
    let mut spaces = 0;
    for range in changes.ranges().iter().filter(|range| is_flush(range)) {
        match range.table {
            Table::Keys(space) if range.lower.is_empty() && range.upper.is_none() => {
                spaces |= 1_u32.checked_shl(space.into())?
            }
            Table::Elements | Table::Scores | Table::Expiries => {}
            _ => return None,
        }
    }
    let matches = |table| {
        (0..SPACES as u8)
            .all(|space| changes.hides(table, &[space]) == Selection::keys(spaces).has_space(space))
    };
    (spaces != 0 && ROW_TABLES.into_iter().all(matches)).then_some(spaces)
}

impl<N: BlockingNet> Gateway<N> {
    /// Commits `mutations`, and carries out the flushing range deletes of `changes` row by row.
    pub(crate) fn flush_by_rows(
        &self,
        changes: &Changes,
        mutations: Vec<Mutation>,
        unchanged: &Conditions,
    ) -> std::result::Result<u64, CommitError> {
        let at = self.at().map_err(store_error)?;
        let mut deletes = Vec::new();
        let mut left = Vec::new();
        for range in changes.ranges().iter().filter(|range| is_flush(range)) {
            if !ROW_TABLES.contains(&range.table) {
                left.extend(self.delete_first_keys(range, at, &mut deletes).map_err(store_error)?);
            }
        }

        deletes.extend(mutations);
        // The later steps must not delete what this commit writes.
        let own: HashSet<Bytes> = deletes.iter().map(|mutation| mutation.key.clone()).collect();
        let commit = self.commit_mutations(changes, deletes, unchanged, 0)?;

        // The flush has committed, so it goes on whatever becomes of the shared state.
        let rest = self.unversioned();
        let finished = || {
            for span in left {
                rest.delete_each(at, span, |key| !own.contains(key))?;
            }
            rest.delete_flushed_rows(changes, at, &own)
        };
        finished().map_err(|error| {
            let what = format!("the flush has begun, but deleting the remaining keys failed: {error}");
            CommitError::Store(Error::OutcomeUnknown(what))
        })?;
        Ok(commit)
    }

    /// Adds the deletes of step a. Returns the part of the range that remains.
    fn delete_first_keys(
        &self,
        range: &DeletedRange,
        at: u64,
        deletes: &mut Vec<Mutation>,
    ) -> Result<Option<Span>> {
        let (whole, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
        let rest = self.delete_range(whole.clone(), at, PIECE_BYTES, deletes)?;
        if rest.is_none() && !self.is_loader && !planted::is(Bug::FlushesMissNewKeys) {
            self.reader.note_scanned(at, &whole, None);
        }
        Ok(rest)
    }

    /// Deletes the elements and expiries of a flush (step c). Skips the rows that the same command wrote
    /// (`own`).
    fn delete_flushed_rows(&self, changes: &Changes, at: u64, own: &HashSet<Bytes>) -> Result<()> {
        let used = self.used_collections(changes)?;
        let is_used = |key: &Bytes| {
            let mut below = used.range::<Bytes, _>((Unbounded, Included(key)));
            below.next_back().is_some_and(|prefix| key.starts_with(prefix))
        };
        for range in changes.ranges().iter().filter(|range| is_flush(range)) {
            // The keys are already deleted, and other clients may have created them again.
            let has_keys = !ROW_TABLES.contains(&range.table);
            let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
            self.delete_each(at, Span { with_attached: true, ..span }, |key| {
                (!has_keys || attached::split(key).is_some()) && !own.contains(key) && !is_used(key)
            })?;
        }
        Ok(())
    }

    /// The prefixes of the rows of the collections that are under construction, or that a flushed space still
    /// has.
    fn used_collections(&self, changes: &Changes) -> Result<BTreeSet<Bytes>> {
        self.catch_up();
        let mut prefixes = BTreeSet::new();
        let mut add = |space: u8, number: u64| -> Result<()> {
            for table in [Table::Elements, Table::Scores] {
                prefixes.insert(self.layout.key(table, &collection_prefix(space, number))?);
            }
            Ok(())
        };

        let mut records = self.scan(Table::System, SYSTEM_BUILDING, None, false)?;
        while records.advance()? && records.key().starts_with(SYSTEM_BUILDING) {
            let malformed = |m| Error::malformed("the record of a collection under construction", 0, m);
            let (space, number) =
                split_building(records.key(), &records.entry()?.value).map_err(malformed)?;
            add(space, number)?;
        }

        self.layout.follow_scans();
        for range in changes.ranges().iter().filter(|range| is_flush(range)) {
            let Table::Keys(space) = range.table else { continue };
            let mut keys = self.scan(range.table, &[], None, false)?;
            while keys.advance()? {
                let entry = keys.entry()?;
                if Kind::from_byte(entry.kind).is_some_and(|kind| !kind.is_single())
                    && let Ok(head) = Head::decode(&entry.value)
                {
                    add(space, head.collection)?;
                }
            }
        }

        // No later commit depends on these scans.
        self.reader.clear();
        Ok(prefixes)
    }

    /// Deletes the rows of `span` that exist at `at` and are `wanted`, with a commit for each page.
    fn delete_each(&self, at: u64, span: Span, wanted: impl Fn(&Bytes) -> bool) -> Result<()> {
        let mut rest = Some(Span { keys_only: true, ..span });
        while let Some(span) = rest {
            let page = self.reader.wait(self.shared.cluster().scan_stored(at, &span, 0))?;
            let keys = page.pairs.into_iter().map(|pair| pair.key).filter(&wanted);
            let deletes: Vec<Mutation> = keys.map(nokv_client::delete).collect();
            if !deletes.is_empty() {
                self.commit_page(deletes)?;
            }
            rest = page.rest;
        }
        Ok(())
    }

    /// Commits one page of deletes, under the fence if there is one. A loader that has lost its fence must
    /// not delete what its successor has written.
    fn commit_page(&self, deletes: Vec<Mutation>) -> Result<()> {
        if self.fence.is_some() {
            self.catch_up();
        }
        let Some(fence) = self.fenced(&Conditions::NONE)? else {
            return Ok(self.reader.wait(self.shared.cluster().write(deletes)).map(drop)?);
        };
        self.commit_after(&self.reader.cluster, deletes, &fence, 0).map(drop).map_err(|error| match error {
            CommitError::Conflict => Error::Conflict,
            CommitError::Store(error) => error,
        })
    }
}
