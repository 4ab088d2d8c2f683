//! Finds the transactions that the survivors have only in part, or whose outcome they do not have.
//!
//! Each copy of a region ends at its own moment, so a transaction that spans regions can be cut in two ways.
//! Both leave a [link](links) whose other end is missing:
//!
//! | the survivors have | they lack | found by |
//! |---|---|---|
//! | the commit of the primary key | the prewrite of another key | the keys listed in the status record |
//! | the commit of another key | the commit of the primary key | the link at that key |
//!
//! In the second case the primary's lock may have survived. It is still not applied: only the lost status
//! record lists the transaction's other regions, so a transaction that was completed from its locks could be
//! partial unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::Bytes;
use nokv_core::formats::redis::SPACES;
use nokv_db::{CfId, Result, Version};
use nokv_percolator::{FinalStatus, MutationKind};
use nokv_proto::spaces::Selection;
use nokv_raftstore::data::{Data, decode_lock};
use nokv_raftstore::internal::links;

use super::read::cursor;
use super::survivors::Replica;
use super::{
    KeyRange, Losses, PartialTransaction, Survivors, UncheckedTransaction, UndecidedLock, push_range,
};

/// The memory for each list of the report, in bytes. Further items are only counted.
const LIST_BYTES_MAX: usize = 32 << 20;
/// The size of a list item without its keys and value.
const ITEM_BYTES: usize = 256;

struct Audit<'a> {
    survivors: &'a Survivors,
    losses: Losses,
    /// The partial transactions found so far, by start timestamp and primary key.
    partial: BTreeMap<(u64, Bytes), PartialTransaction>,
    /// The memory charged to the list of locks.
    lock_bytes: usize,
    /// The memory charged to the lists of partial and unchecked transactions.
    partial_bytes: usize,
}

impl Survivors {
    /// Lists what is known to be lost. Calls `tick` for each row that it reads.
    pub(super) fn audit(&self, tick: &mut dyn FnMut()) -> Result<Losses> {
        let losses = Losses {
            missing: self.missing(),
            outdated: self.outdated.clone(),
            repaired: self.repaired.clone(),
            ..Losses::default()
        };
        let mut audit =
            Audit { survivors: self, losses, partial: BTreeMap::new(), lock_bytes: 0, partial_bytes: 0 };

        let copies = || self.parts.iter().filter_map(|part| Some((&part.range, part.replica.as_ref()?)));
        let collected = copies().map(|(_, replica)| replica.outcomes_from).max().unwrap_or_default();
        let mut flushed = [0; SPACES];
        for (_, replica) in copies() {
            flushed = std::array::from_fn(|space| flushed[space].max(replica.last_flushes[space]));
        }

        for (range, replica) in copies() {
            // A flush has no links. This copy may be from before one that another copy has.
            let lacks_flush = (0..SPACES).any(|space| {
                replica.last_flushes[space] < flushed[space]
                    && !Selection::rows(1 << space).ranges(&range.start, &range.end).is_empty()
            });

            // A copy lacks only transactions that started above its safe point, and their links may be
            // collected. If part of a region has a newer copy, even a transaction within that region may be
            // cut, and it has no links.
            if !self.has_links || replica.readable_from < collected || replica.range != *range || lacks_flush
            {
                push_range(&mut audit.losses.unchecked, range);
            }
            audit.locks(replica, range, tick)?;
            audit.links(replica, range, tick)?;
        }

        // A partial transaction has committed, whatever its surviving locks say.
        let committed: BTreeSet<u64> = audit.partial.keys().map(|(start, _)| *start).collect();
        for lock in &mut audit.losses.locks {
            lock.is_committed = committed.contains(&lock.start);
        }
        Ok(Losses { partial: audit.partial.into_values().collect(), ..audit.losses })
    }

    /// Returns whether the best copy of `key` has the write of a transaction that committed, as a lock or as
    /// a version.
    fn has_write(&self, key: &[u8], start: u64, commit: u64) -> Result<bool> {
        let Some(Replica { db, readable_from, .. }) = self.replica_of(key) else { return Ok(false) };
        // A region refuses prewrites below its safe point, so this copy was past the prewrite. GC may have
        // followed.
        if start < *readable_from {
            return Ok(true);
        }
        let row_at = |cf, version| -> Result<_> {
            Ok(db.get_versioned_entry(cf, key, Version(version))?.filter(|row| row.version.0 == version))
        };
        // If the primary's commit entry was discarded and proposed again, the version has another commit
        // timestamp.
        Ok(row_at(CfId::DEFAULT, commit)?.is_some()
            || db.lock(key)?.is_some_and(|lock| lock.start == start)
            || row_at(CfId::WRITE, start)?.is_some_and(|row| row.meta == links::AT_SECONDARY))
    }

    /// Returns whether the best copy of `primary` has, or once had, the commit record of a transaction.
    fn has_commit(&self, primary: &[u8], start: u64) -> Result<bool> {
        Ok(self.replica_of(primary).is_some_and(|replica| start < replica.outcomes_from)
            || matches!(self.status(primary, start)?, Some(FinalStatus::Committed(_))))
    }
}

impl Audit<'_> {
    /// Lists the locks in `range` whose transaction status has not survived.
    fn locks(&mut self, replica: &Replica, range: &KeyRange, tick: &mut dyn FnMut()) -> Result<()> {
        for row in cursor(&replica.db, CfId::LOCK, range, false)? {
            tick();
            let (key, row) = row?;
            let lock = decode_lock(&row)?;
            if lock.kind == MutationKind::Check || self.survivors.status(&lock.primary, lock.start)?.is_some()
            {
                continue;
            }
            self.lock_bytes += ITEM_BYTES + key.len() + row.len();
            if self.lock_bytes > LIST_BYTES_MAX {
                self.losses.locks_omitted += 1;
                continue;
            }
            let value = (lock.kind == MutationKind::Put).then(|| lock.value.into());
            let key = key.into();
            let primary = lock.primary.into();
            let start = lock.start;
            self.losses.locks.push(UndecidedLock { key, value, primary, start, is_committed: false });
        }
        Ok(())
    }

    /// Checks the links in `range`, and lists the transactions for which the other end of a link is missing.
    fn links(&mut self, replica: &Replica, range: &KeyRange, tick: &mut dyn FnMut()) -> Result<()> {
        for row in replica.db.versions(&replica.db.snapshot()?, CfId::WRITE, &range.start, range.upper())? {
            tick();
            let row = row?;
            if ![links::AT_PRIMARY, links::AT_SECONDARY].contains(&row.meta) {
                continue;
            }

            let start = row.version.0;
            let (commit, others) = links::decode(&row.value)?;
            let mut present = vec![&row.key[..]];
            let mut missing = Vec::new();
            for &other in others.iter().filter(|other| !other.is_empty()) {
                let is_there = match row.meta {
                    links::AT_PRIMARY => self.survivors.has_write(other, start, commit)?,
                    _ => self.survivors.has_commit(other, start)?,
                };
                if is_there { present.push(other) } else { missing.push(other) }
            }

            if let Some(first) = missing.first() {
                let primary = if row.meta == links::AT_PRIMARY { &row.key[..] } else { first };
                self.add_partial(primary, start, commit, &present, &missing);
            } else if others.iter().any(|other| other.is_empty()) {
                // An empty key means that the status record could not list all of the transaction's regions.
                self.add_unchecked(&row.key, start);
            }
        }
        Ok(())
    }

    fn add_unchecked(&mut self, primary: &[u8], start: u64) {
        self.partial_bytes += ITEM_BYTES + primary.len();
        if self.partial_bytes > LIST_BYTES_MAX {
            self.losses.partial_omitted += 1;
            return;
        }
        let primary = Bytes::copy_from_slice(primary);
        self.losses.unchecked_transactions.push(UncheckedTransaction { start, primary });
    }

    fn add_partial(&mut self, primary: &[u8], start: u64, commit: u64, present: &[&[u8]], missing: &[&[u8]]) {
        self.partial_bytes += present.iter().chain(missing).map(|key| ITEM_BYTES + key.len()).sum::<usize>();
        let id = (start, Bytes::copy_from_slice(primary));
        if self.partial_bytes > LIST_BYTES_MAX {
            self.losses.partial_omitted += u64::from(!self.partial.contains_key(&id));
            return;
        }
        let owned = |keys: &[&[u8]]| keys.iter().map(|key| Bytes::copy_from_slice(key)).collect::<Vec<_>>();
        // Each secondary part of a transaction leads to the same missing primary key.
        let new = || PartialTransaction { start, commit, present: Vec::new(), missing: owned(missing) };
        self.partial.entry(id).or_insert_with(new).present.extend(owned(present));
    }
}
