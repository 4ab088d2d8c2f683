//! Serves one page of a change feed: the oldest versions in a key range, in commit order.
//!
//! Versions are stored in key order, so the leader scans the whole range and keeps the oldest versions that
//! fit in the page. For a feed that is nearly caught up, it reads only the keys in [`RecentWrites`].
//!
//! 1. An SSTable is skipped if all its versions are too old, or if the client's hint shows that its entries
//!    were already seen.
//! 2. A hint is valid only for the leader and term that issued it. A store may reuse sequence numbers after a
//!    crash, but never leads the same term again.
//! 3. In a feed without co-located rows, a write to a Redis collection appears without a value, because the
//!    key has no plain one.
//! 4. A range tombstone appears as a delete of each row that it hides.

use std::collections::BTreeMap;

use nokv_db::core::engine::Entries;
use nokv_db::core::formats::redis::value::StoredValue;
use nokv_db::core::formats::{EntryRef, KeyRef, NEVER, ValuePtr, cluster};
use nokv_db::core::read::merge::MergeCursor;
use nokv_db::core::read::scan::SourceCursor;
use nokv_db::core::read::view::View;
use nokv_db::core::table::CursorOptions;
use nokv_db::{CfId, IterOptions, Kind, MemIndex, Result, Seq, Version, Vfs};
use nokv_percolator::Reader;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Change, ChangeList, Changes, FeedHint, FeedPosition, Region};
use nokv_proto::{Bytes, attached};

use super::{SnapshotReader, VERSION_HEAD_BYTES, is_hidden, value_of};
use crate::recent_writes::RecentWrites;
use crate::refusal::refused;
use crate::tombstones::selection_of;
use crate::{limits, rows};

/// After this many old versions of one key, a seek to the next key is cheaper than more steps.
const OLD_VERSIONS: usize = 8;

/// A commit timestamp and a key: the sort order of a change feed.
type CommitKey = (u64, Vec<u8>);

/// A version in its stored form. The value may be a pointer into the value log.
struct Stored {
    seq: Seq,
    kind: Kind,
    meta: u8,
    value: Vec<u8>,
    /// The size that this version will have in the response.
    bytes: usize,
}

/// A change feed page being built: the oldest versions at or after position `from` that fit in `room` bytes.
struct Page {
    from: CommitKey,
    /// Versions at or after this (commit timestamp, key) position are left for later change feed pages.
    next: CommitKey,
    /// A lower bound (exclusive) on the engine sequence numbers of the versions left for later change feed
    /// pages.
    seq: u64,
    versions: BTreeMap<CommitKey, Stored>,
    bytes: usize,
    room: usize,
    with_attached: bool,
}

impl Page {
    /// Leaves the entry with sequence number `seq` to a later page, by lowering the page's hint below it.
    fn leave(&mut self, seq: Seq) {
        self.seq = self.seq.min(seq.0.saturating_sub(1));
    }

    fn offer(&mut self, key: &[u8], entry: &EntryRef<'_>) {
        let &EntryRef { version, seq, kind, meta, value, .. } = entry;
        if (version.0, key) >= (self.next.0, &self.next.1[..]) {
            return self.leave(seq);
        }
        let pointer = (kind == Kind::Pointer).then(|| ValuePtr::decode(value).ok()).flatten();
        let bytes = limits::ROW_BYTES + key.len() + pointer.map_or(value.len(), |to| to.value_len as usize);
        self.versions.entry((version.0, key.to_vec())).or_insert_with(|| {
            self.bytes += bytes;
            Stored { seq, kind, meta, value: value.to_vec(), bytes }
        });
        while self.bytes > self.room
            && let Some(last) = self.versions.last_entry().filter(|last| *last.key() != self.from)
        {
            let (position, stored) = last.remove_entry();
            self.bytes -= stored.bytes;
            self.next = position;
            self.leave(stored.seq);
        }
    }
}

/// Returns cursors over the memtables, and over the SSTables that may hold a version in `start..end`
/// committed at or after `commit` and written after `seq`.
fn sources<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    (start, end): (&[u8], &[u8]),
    commit: u64,
    seq: Seq,
) -> Vec<SourceCursor<V, I>> {
    let start = KeyRef::new(CfId::DEFAULT, start);
    let end = KeyRef::new(if end.is_empty() { CfId::LOCK } else { CfId::DEFAULT }, end);
    let tables = view.tables.tables().filter(|table| {
        let props = &table.meta().props;
        let overlaps = props.smallest.as_ref() < end && start <= props.largest.as_ref();
        overlaps && props.version_max.0 >= commit && props.seq_max > seq
    });
    let options = CursorOptions { fill_cache: false, ..CursorOptions::SCAN };
    let memtables = view.memtables().map(|memtable| SourceCursor::Mem(memtable.index().cursor()));
    memtables.chain(tables.map(|table| SourceCursor::Table(table.cursor(options)))).collect()
}

/// Converts a write of a Redis collection's header into a change without a value. Other changes are
/// returned unchanged.
fn without_head(change: Change) -> Change {
    let is_head = attached::without_home(&change.key, change.meta as u8, &change.value)
        .is_some_and(|(kind, head)| StoredValue::collection(kind, head).is_some());
    if is_head {
        Change {
            key: change.key,
            commit: change.commit,
            expires_at: change.expires_at,
            collection: true,
            ..Change::default()
        }
    } else {
        change
    }
}

impl<V: Vfs, I: MemIndex> SnapshotReader<'_, V, I> {
    pub(super) fn changes(
        &self,
        asked: &Changes,
        recent: &RecentWrites,
        region: &Region,
        state: &v1::PeerState,
        peer: u64,
    ) -> Result<Answer> {
        let from = asked.from.clone().unwrap_or_default();
        if from.after >= asked.at {
            return Ok(refused(Why::Invalid(
                "the feed position must be before the read timestamp".to_owned(),
            )));
        }

        let end = [&asked.end, &region.end].into_iter().filter(|end| !end.is_empty()).min();
        let lower = Some(asked.start.to_vec());
        let upper = end.map(|end| end.to_vec());
        let reader = Reader { at: Some(asked.at), pushed: &asked.pushed };
        let range = IterOptions { lower, upper, ..Default::default() };
        if let Some(refusal) =
            self.fence(asked.with_attached, &range)?.or_else(|| self.flush_lock(&reader, &range))
        {
            return Ok(refusal);
        }

        let latest = Reader { at: None, pushed: &[] };
        let has_locks = self.first_lock(&latest, &range, asked.with_attached())?.is_some();
        if has_locks && let Some(lock) = self.first_lock(&reader, &range, asked.with_attached())? {
            return Ok(refused(Why::Locked(lock)));
        }

        let v1::AppliedState { term, index, .. } =
            rows::applied_at(self.db, self.snapshot, peer)?.unwrap_or_default();
        let hint = asked.hint.filter(|hint| (hint.peer, hint.term) == (peer, term));
        let seen = Seq(hint.map_or(0, |hint| hint.seq));
        let mut page = Page {
            from: (from.after + 1, from.key.to_vec()),
            next: (asked.at.saturating_add(1), Vec::new()),
            seq: self.snapshot.seq().0,
            versions: BTreeMap::new(),
            bytes: 0,
            room: limits::CHANGES_BYTES_MAX.min(asked.bytes as usize),
            with_attached: asked.with_attached(),
        };

        // Holding this engine view keeps value log segments from being deleted until the values have been
        // read.
        let view = self.db.engine().view();
        let mut end = end.cloned().unwrap_or_default();
        // Skip the scan if the replica has applied nothing since the client's hint.
        if rows::applied_seq_at(self.db, self.snapshot, peer)? > seen {
            let ranges = match recent.keys_above(from.after, seen, &asked.start, &end) {
                Some(keys) => {
                    keys.into_iter().map(|key| (key.clone(), [&key[..], &[0]].concat().into())).collect()
                }
                None => vec![(asked.start.clone(), end.clone())],
            };
            end = self.walk(&view, &ranges, seen, &mut page)?.unwrap_or(end);
        }
        if let Some(stop) = self.add_flushed((&asked.start, &end), &mut page)? {
            page.versions.retain(|(_, key), _| *key < stop);
            end = stop;
        }

        let is_final = !has_locks
            && self.flushes.0.is_empty()
            && page.next.0 > asked.at
            && page.seq == self.snapshot.seq().0
            && self.tombstones.last_commit() <= asked.at;
        let members = if is_final { state.members.as_ref() } else { None };

        let is_plain = !asked.with_attached() && !asked.end.is_empty();
        let changes = page.versions.into_iter().map(|(position, stored)| {
            self.change(position, &stored).map(|change| if is_plain { without_head(change) } else { change })
        });
        let cluster = self.cluster()?;
        Ok(Answer::ChangeList(ChangeList {
            changes: changes.collect::<Result<_>>()?,
            end,
            next: Some(FeedPosition { after: page.next.0 - 1, key: page.next.1.into(), cluster }),
            hint: Some(FeedHint { peer, term, seq: page.seq }),
            mark: members.and_then(|members| crate::region::mark(region, members, peer, term, index)),
        }))
    }

    /// Scans the sorted `ranges` and fills the page. If the scan reaches its step limit, returns the key at
    /// which it stopped.
    fn walk(
        &self,
        view: &View<V, I>,
        ranges: &[(Bytes, Bytes)],
        seen: Seq,
        page: &mut Page,
    ) -> Result<Option<Bytes>> {
        let (Some((first, _)), Some((_, last))) = (ranges.first(), ranges.last()) else { return Ok(None) };
        let mut entries = Entries::new(MergeCursor::new(sources(view, (first, last), page.from.0, seen)));
        // Data left by an earlier replica on this store is covered by a range tombstone, and must be skipped.
        let cleared = view.ranges()?;
        let now = self.snapshot.seq();
        let mut steps = 0;

        for (start, end) in ranges {
            let mut old = 0;
            let mut is_new_key = true;
            entries.seek(KeyRef::new(CfId::DEFAULT, start))?;

            while let Some((entry, _)) = entries.entry() {
                let key = entries.key();
                if key.cf != CfId::DEFAULT || (!end.is_empty() && *key.user_key >= **end) {
                    break;
                }
                if is_new_key {
                    if steps >= limits::SCAN_STEPS_MAX {
                        return Ok(Some(Bytes::copy_from_slice(key.user_key)));
                    }
                    old = 0;
                }

                let cleared_at = || cleared.as_ref().and_then(|ranges| ranges.newest_covering(key, now));
                if (entry.version.0, key.user_key) < (page.from.0, &page.from.1[..])
                    || is_hidden(key.user_key, page.with_attached)
                {
                    old += 1;
                } else if entry.kind.has_value() && entry.seq <= now && cleared_at() < Some(entry.seq) {
                    page.offer(key.user_key, &entry);
                }

                steps += 1;
                is_new_key = if old < OLD_VERSIONS {
                    entries.next()?
                } else {
                    let behind = [key.user_key, &[0]].concat();
                    entries.seek(KeyRef::new(CfId::DEFAULT, &behind))?;
                    true
                };
            }
        }
        Ok(None)
    }

    /// Adds the deletes that range tombstones stand for. If a scan reaches its step limit, returns the lowest
    /// key at which one stopped.
    fn add_flushed(&self, (start, end): (&[u8], &[u8]), page: &mut Page) -> Result<Option<Bytes>> {
        let mut deleted = Vec::new();
        let mut stop = None::<Bytes>;
        cluster::Version::Deleted.encode(&mut deleted);

        'tombstones: for tombstone in self.tombstones.0 {
            let commit = tombstone.commit;
            let mut steps = 0;
            if !(page.from.0..=page.next.0).contains(&commit) {
                continue;
            }

            // The delete is in no SSTable, so it does not lower the page's hint.
            let version = Version(commit);
            let seq = Seq::MAX;
            let delete =
                EntryRef { version, seq, kind: Kind::Put, meta: 0, expires_at: NEVER, value: &deleted };
            let start = if commit == page.from.0 { start.max(&page.from.1) } else { start };

            for (lower, upper) in selection_of(tombstone).ranges(start, stop.as_deref().unwrap_or(end)) {
                let range = IterOptions {
                    lower: Some(lower),
                    upper: Some(upper),
                    no_cache: true,
                    ..Default::default()
                };
                let mut iter = self.db.iter_at_version(Some(self.snapshot), range, version)?;
                iter.rewind()?;
                while let (Some(key), Some(stored)) = (iter.key(), iter.version())
                    && (commit, key) < (page.next.0, &page.next.1[..])
                {
                    if steps == limits::SCAN_STEPS_MAX {
                        stop = Some(Bytes::copy_from_slice(key));
                        continue 'tombstones;
                    }
                    if self.tombstones.deleted_at(key, stored.0, commit) == Some(commit)
                        && !is_hidden(key, page.with_attached)
                        && iter.value_head(VERSION_HEAD_BYTES)?[..] != deleted[..]
                    {
                        page.offer(key, &delete);
                    }
                    steps += 1;
                    iter.next_entry()?;
                }
            }
        }
        Ok(stop)
    }

    fn change(&self, (commit, key): CommitKey, stored: &Stored) -> Result<Change> {
        let &Stored { seq, kind, meta, ref value, .. } = stored;
        let entry = EntryRef { version: Version(commit), seq, kind, meta, expires_at: NEVER, value };
        let row = self.db.engine().value_of(KeyRef::new(CfId::DEFAULT, &key), &entry)?;
        let v1::Value { value, meta, expires_at, deleted, .. } = value_of(&row, commit, meta)?;
        Ok(Change { key: key.into(), commit, deleted, value, meta, expires_at, collection: false })
    }
}
