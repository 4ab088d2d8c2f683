//! Finds the rows that MVCC garbage collection may delete. The scans run on any thread and bypass the block
//! cache.
//!
//! Only a write creates garbage. So a scan takes its candidate keys from the memtables, and from the SSTables
//! whose version range includes a timestamp that no earlier scan has covered. Expiry is the exception: to
//! find the values that have expired, a scan must reread every key that may hold one.
//!
//! One unversioned row gives an SSTable the widest version range. So a scan also skips those whose sequence
//! numbers show that the previous scan has dealt with all their entries.

use nokv_db::core::engine::Entries;
use nokv_db::core::formats::{EntryRef, KeyRef, ValuePtr, cluster};
use nokv_db::core::read::merge::MergeCursor;
use nokv_db::core::read::range_set::RangeSet;
use nokv_db::core::read::scan::{SourceCursor, sources};
use nokv_db::core::table::CursorOptions;
use nokv_db::{CfId, Db, Error, Kind, MemIndex, Result, Seq, Vfs};
use nokv_percolator::unix_ms;
use nokv_proto::attached;

pub(crate) use self::expiring::ExpiringKeys;
pub(crate) use self::samples::{Sampler, Samples};
use crate::data::Page;
use crate::planted::{self, Bug};

mod expiring;
mod samples;

/// A disk is short of space when less than this many times its reserve is free.
pub(crate) const SHORT_OF_SPACE_RESERVES: u64 = 4;
/// Reading this many entries costs as much as replicating one delete.
const ENTRIES_PER_DELETE: usize = 25;
/// Every so many bytes of a key that is deleted, or of a value that is read, count as one more delete or
/// entry.
const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 256;
/// The cursor steps over at most this many entries, and bytes of values, to reach the next candidate key.
/// Then it seeks.
const STEPS_BEFORE_SEEK: usize = 8;
const BYTES_BEFORE_SEEK: usize = 1024;
/// The approximate overhead of an SSTable entry in bytes, in addition to its key and value.
const ENTRY_BYTES: usize = 16;

/// A scan of one column family.
pub(crate) struct GarbageScan<'a> {
    pub family: CfId,
    pub start: &'a [u8],
    pub end: Option<&'a [u8]>,
    /// Only keys with a version in `since..=upto` are examined.
    pub since: u64,
    pub upto: u64,
    /// The status records of [receipts](nokv_proto::receipt) stay above this timestamp, whatever `upto` is.
    pub receipts_upto: u64,
    /// The page ends when it has cost this many deletes.
    pub budget: usize,
    /// The number of times that the cost of deletes is halved, to speed up a GC that is behind. The cost of
    /// reading is not halved, so the read rate stays bounded.
    pub speedup_shift: u32,
}

/// The results of a scan other than its page of garbage keys.
#[derive(Debug)]
pub(crate) struct Findings {
    /// The size of the garbage, including its values in the value log.
    pub bytes: u64,
    /// The size of the garbage of each key that was found, in order.
    pub bytes_by_key: Vec<u64>,
    /// The earliest expiry time among the values that stay.
    pub expires_at: u64,
    /// A key range that includes every key that counts for `expires_at`.
    pub expiring: ExpiringKeys,
    /// The keys whose newest version is garbage because it has expired, in order. The region's counters
    /// include them.
    pub expired_keys: Vec<Vec<u8>>,
    /// Whether a status record has stayed only because of [`GarbageScan::receipts_upto`].
    pub has_kept_receipts: bool,
    pub seqs: SeenSeqs,
}

impl Findings {
    pub const fn new(expires_at: u64) -> Self {
        Self {
            bytes: 0,
            bytes_by_key: Vec::new(),
            expires_at,
            expiring: ExpiringKeys::Anywhere,
            expired_keys: Vec::new(),
            has_kept_receipts: false,
            seqs: SeenSeqs { known: Seq(0), next: Seq::MAX, next_since: 0 },
        }
    }

    fn note_expiry(&mut self, key: &[u8], at: u64) {
        self.expires_at = self.expires_at.min(at);
        self.expiring.add(key);
    }
}

/// Engine sequence numbers up to which the range has only old versions in the column family `default`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SeenSeqs {
    /// All versions up to this sequence number are below this scan's `since`.
    pub known: Seq,
    /// All versions up to this sequence number are below `next_since`. The scan lowers it.
    pub next: Seq,
    /// The `since` timestamp of the next scan.
    pub next_since: u64,
}

impl SeenSeqs {
    /// Leaves the entries from `seq` on to the next scan.
    fn leave(&mut self, seq: Seq) {
        self.next = self.next.min(Seq(seq.0.saturating_sub(1)));
    }
}

/// A cursor over the entries of all memtables and SSTables.
struct AllVersions<V: Vfs, I: MemIndex> {
    entries: Entries<SourceCursor<V, I>>,
    cleared: Option<RangeSet>,
    seq: Seq,
    steps: usize,
}

impl<V: Vfs, I: MemIndex> AllVersions<V, I> {
    /// Calls `visit` with each stored version of `key` that is not deleted, newest first. Keys must ascend.
    fn visit(&mut self, key: KeyRef<'_>, mut visit: impl FnMut(&EntryRef<'_>) -> Result<()>) -> Result<()> {
        // A step is cheaper than a seek, and the next candidate is often near.
        let mut steps = 0;
        let mut bytes = 0;
        while steps < STEPS_BEFORE_SEEK
            && let Some((entry, _)) = self.entries.entry()
            && self.entries.key() < key
            && bytes + entry.value.len() < BYTES_BEFORE_SEEK
        {
            bytes += entry.value.len();
            self.entries.next()?;
            steps += 1;
        }
        if !self.entries.valid() || self.entries.key() < key {
            self.entries.seek(key)?;
        }

        let cleared = self.cleared.as_ref().and_then(|ranges| ranges.newest_covering(key, self.seq));
        let mut deleted = cleared.unwrap_or_default();
        let mut previous = None;

        while let Some((entry, _)) = self.entries.entry()
            && self.entries.key() == key
        {
            if entry.seq <= self.seq {
                let is_shadowed = previous.replace(entry.version) == Some(entry.version);
                if entry.kind == Kind::Delete {
                    deleted = deleted.max(entry.seq);
                } else if entry.kind.has_value() && !is_shadowed && entry.seq > deleted {
                    visit(&entry)?;
                }
            }
            self.entries.next()?;
            steps += 1;
        }

        self.steps += steps;
        Ok(())
    }
}

impl GarbageScan<'_> {
    /// Returns, for each key with garbage, the highest version that is garbage. In the column family
    /// `default`, `upto` is the safe point; in `write`, every row up to it is garbage.
    pub(crate) fn run<V: Vfs, I: MemIndex>(
        &self,
        db: &Db<V, I>,
        findings: &mut Findings,
    ) -> Result<Page<(Vec<u8>, u64)>> {
        // Take the snapshot first, so that the view contains every entry that the snapshot sees.
        let snapshot = db.snapshot()?;
        let view = db.engine().view();
        let start = KeyRef::new(self.family, self.start);
        let end =
            self.end.map_or(KeyRef::new(CfId(self.family.0 + 1), &[]), |end| KeyRef::new(self.family, end));
        let mut seqs = if self.family == CfId::DEFAULT { findings.seqs } else { Findings::new(0).seqs };
        seqs.next = seqs.next.min(snapshot.seq());

        let tables = view.tables.tables().filter(|table| {
            let props = &table.meta().props;
            let overlaps = props.smallest.as_ref() < end && start <= props.largest.as_ref();
            let is_unseen = overlaps
                && props.version_max.0 >= self.since
                && (seqs.known.0 == 0 || props.seq_max > seqs.known);
            // A table with only unversioned rows has nothing for a later scan either.
            if is_unseen && (self.upto.saturating_add(1)..u64::MAX).contains(&props.version_min.0) {
                seqs.leave(props.seq_min);
            }
            is_unseen && props.version_min.0 <= self.upto
        });

        // The memtables and these tables supply the candidate keys. A candidate's versions may be in any
        // table.
        let options = CursorOptions { fill_cache: false, ..CursorOptions::SCAN };
        let memtables = view.memtables().map(|memtable| SourceCursor::Mem(memtable.index().cursor()));
        let recent: Vec<SourceCursor<V, I>> =
            memtables.chain(tables.map(|table| SourceCursor::Table(table.cursor(options)))).collect();
        let mut recent = Entries::new(MergeCursor::new(recent));
        let entries = Entries::new(MergeCursor::new(sources(&view, options)));
        let mut all = AllVersions { entries, cleared: view.ranges()?, seq: snapshot.seq(), steps: 0 };

        let mut found = Vec::new();
        let mut deletes = 0;
        let mut next = None;
        let mut is_new_key = true;
        let mut is_examined = false;

        recent.seek(start)?;
        while let Some((entry, _)) = recent.entry()
            && recent.key() < end
        {
            let key = recent.key();
            // A page ends only between keys, because the next one resumes at a key.
            if is_new_key && self.cost(deletes, all.steps) >= self.budget.max(1) {
                next = Some(key.user_key.to_vec());
                break;
            }

            if entry.kind.has_value() && entry.version.0 >= seqs.next_since {
                seqs.leave(entry.seq);
            }

            is_examined &= !is_new_key;
            if !is_examined && entry.kind.has_value() && (self.since..=self.upto).contains(&entry.version.0) {
                is_examined = true;
                let bytes_before = findings.bytes;
                if let Some(version) = self.examine(db, &mut all, key, findings)? {
                    found.push((key.user_key.to_vec(), version));
                    findings.bytes_by_key.push(findings.bytes - bytes_before);
                    deletes += 1 + key.user_key.len() / KEY_BYTES;
                }
            }

            all.steps += 1;
            is_new_key = recent.next()?;
        }

        if self.family == CfId::DEFAULT {
            findings.seqs = seqs;
        }
        Ok(Page { found, work: self.cost(deletes, all.steps), next })
    }

    /// Returns the cost of `deletes` deletes and `steps` entries read, in units of one delete.
    const fn cost(&self, deletes: usize, steps: usize) -> usize {
        (deletes >> self.speedup_shift) + steps / ENTRIES_PER_DELETE
    }

    /// Returns the highest version of `key` that is garbage.
    fn examine<V: Vfs, I: MemIndex>(
        &self,
        db: &Db<V, I>,
        all: &mut AllVersions<V, I>,
        key: KeyRef<'_>,
        findings: &mut Findings,
    ) -> Result<Option<u64>> {
        let mut is_newest = true;
        let mut is_visible = self.family == CfId::DEFAULT;
        let mut highest = None;
        let mut value_bytes = 0;
        let is_receipt = self.family == CfId::WRITE && nokv_proto::receipt::is_receipt(key.user_key);

        all.visit(key, |entry| {
            let is_newest = std::mem::take(&mut is_newest);
            if entry.version.0 > self.upto {
                return Ok(());
            }
            if is_receipt && entry.version.0 > self.receipts_upto && !planted::is(Bug::ReceiptsGoEarly) {
                findings.has_kept_receipts = true;
                return Ok(());
            }

            // The first version at or below the safe point is still visible. It stays unless it is deleted or
            // has expired.
            if std::mem::take(&mut is_visible) {
                let row = db.engine().value_of(key, entry)?;
                value_bytes = row.len();
                if self.is_alive(key.user_key, &row, is_newest, findings)?
                    && !planted::is(Bug::SweepsTakeTheNewest)
                {
                    return Ok(());
                }
                if is_newest && !matches!(cluster::Version::decode(&row), Ok(cluster::Version::Deleted)) {
                    findings.expired_keys.push(key.user_key.to_vec());
                }
            }

            highest.get_or_insert(entry.version.0);
            let pointer = (entry.kind == Kind::Pointer).then(|| ValuePtr::decode(entry.value).ok()).flatten();
            let bytes = pointer.map_or(entry.value.len(), |to| to.stored_len() as usize);
            findings.bytes += (ENTRY_BYTES + key.user_key.len() + bytes) as u64;
            Ok(())
        })?;

        all.steps += value_bytes / VALUE_BYTES;
        Ok(highest)
    }

    /// Whether the version that is visible at the safe point must stay: it is no tombstone, and has not
    /// expired.
    fn is_alive(&self, key: &[u8], row: &[u8], is_newest: bool, findings: &mut Findings) -> Result<bool> {
        let now_ms = unix_ms(self.upto);
        Ok(match cluster::Version::decode(row).map_err(|m| Error::malformed("family default", 0, m))? {
            cluster::Version::Deleted => false,
            cluster::Version::Value { expires_at: 0, .. } => {
                // MVCC GC does not delete the row that holds a Redis collection's expiry time. The Redis
                // server does, because it must also delete the collection's elements and emit an event.
                if let Some(at) = attached::expiry(key) {
                    let at = if at <= now_ms && is_newest { attached::OVERDUE } else { at };
                    findings.note_expiry(key, at.max(attached::OVERDUE));
                }
                true
            }
            cluster::Version::Value { expires_at: at, .. } if at <= now_ms => false,
            cluster::Version::Value { expires_at: at, .. } => {
                findings.note_expiry(key, at);
                true
            }
        })
    }
}
