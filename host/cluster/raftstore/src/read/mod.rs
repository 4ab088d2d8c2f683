//! Executes reads of a region's data. They may run on any thread, once the replica has issued a [`Permit`].
//!
//! 1. A read uses one engine snapshot, which includes the region's descriptor. If the region has changed
//!    since the permit, the read is rejected instead of returning partial data.
//! 2. A read stops before the first key whose lock may hide a committed value.
//! 3. Range reads return [co-located rows](attached) only on request.

use nokv_db::core::formats::cluster;
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Snapshot, Version, Vfs};
use nokv_percolator::{Reader, blocks_read};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Pair, Pairs, PeerState, Region, RegionChanged};
use nokv_proto::{Bytes, attached};

use crate::data::decode_lock;
use crate::flush_locks::FlushLocks;
use crate::group::{Permit, Read};
use crate::limits;
use crate::planted::{self, Bug};
use crate::refusal::{lock_of, refused};
use crate::rows;
use crate::tombstones::Tombstones;

mod changes;
mod origin;
pub(crate) mod point;
mod sample;

/// After this many consecutive co-located rows (elements of a Redis collection), seeking past the rest is
/// cheaper than stepping.
pub(crate) const ATTACHED_STEPS: usize = 4;
/// The minimum size of a value whose buffer is shared. Copying a smaller value is cheaper.
const SHARED_BYTES_MIN: usize = 512;
/// The tag and the expiry time at the start of a stored version: all that a keys-only scan needs.
pub(crate) const VERSION_HEAD_BYTES: usize = 9;
const _: () = assert!(VERSION_HEAD_BYTES <= nokv_db::core::formats::compressed_value::HEAD_BYTES);
/// In a keys-only scan, every `STEP_BYTES` of a value count as a step, up to the size of one read from the
/// disk. So a page covers about 6 MiB of blocks, or 1,500 entries of the value log.
const STEP_BYTES: u64 = 64;
const DISK_READ_BYTES: u64 = 4 << 10;

/// Executes a permitted read and returns the response.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn run<V: Vfs, I: MemIndex>(db: &Db<V, I>, permit: &Permit) -> Result<Answer> {
    let snapshot = db.snapshot()?;
    let (region, state) = match region_for(permit, rows::state_at(db, &snapshot, permit.peer)?) {
        Ok(found) => found,
        Err(why) => return Ok(refused(why)),
    };
    // The fence has moved since it admitted the read, so it must judge the read again.
    if rows::fence_version_at(db, &snapshot)? > permit.fence_version {
        return Ok(refused(Why::retry_after_ms(0)));
    }

    let look = SnapshotReader {
        db,
        snapshot: &snapshot,
        tombstones: Tombstones(&state.tombstones),
        flushes: FlushLocks::of(&state),
    };
    if look.is_foreign(&permit.read)? {
        return Ok(refused(Why::RolledBack(true)));
    }
    match &permit.read {
        Read::Get(get) => {
            point::read_ahead(db, get)?;
            point::get(get, permit.handed, &state, |_| true, &|cf, key, at| db.get_at(&snapshot, cf, key, at))
        }
        Read::Scan(scan) => look.scan(scan, &region),
        Read::Changes(changes, recent) => look.changes(changes, recent, &region, &state, permit.peer),
    }
}

/// Returns the region of the replica with this stored state and the rest of that state, or why it cannot
/// serve the read any more.
fn region_for(permit: &Permit, state: Option<PeerState>) -> std::result::Result<(Region, PeerState), Why> {
    let at = match &permit.read {
        Read::Get(get) => get.at,
        Read::Scan(scan) => scan.at,
        // Use at least 1, because timestamp 0 would mean "latest" and skip the safe point check.
        Read::Changes(changes, _) => changes.from.as_ref().map_or(0, |from| from.after).max(1),
    };
    if at != 0
        && state.as_ref().is_some_and(|state| at < state.readable_from)
        && !planted::is(Bug::OldReadsAreServed)
    {
        return Err(Why::RolledBack(true));
    }
    // While a snapshot is being installed, the replica's data is incomplete and must not be read.
    match state
        .filter(|state| state.installing == 0)
        .and_then(|mut state| Some((state.region.take()?, state)))
    {
        Some((region, state)) if (region.id, region.version) == permit.region => Ok((region, state)),
        Some((region, _)) => Err(Why::RegionChanged(RegionChanged { regions: vec![region] })),
        None => Err(Why::UnknownRegion(permit.region.0)),
    }
}

struct SnapshotReader<'a, V: Vfs, I: MemIndex> {
    db: &'a Db<V, I>,
    snapshot: &'a Snapshot<V, I>,
    tombstones: Tombstones<'a>,
    flushes: FlushLocks<'a>,
}

/// Decodes a row of the column family `default`.
///
/// # Errors
/// [`Error::Corrupt`] if the row is not a version.
pub fn value_of(stored: &[u8], version: u64, meta: u8) -> Result<v1::Value> {
    decode_value(stored, version, meta, Bytes::copy_from_slice)
}

/// Like [`value_of`], but takes over the entry's buffer. A value in a cached block is copied, so that a slow
/// client cannot hold on to the block.
pub(crate) fn value_of_entry(entry: Entry) -> Result<v1::Value> {
    if entry.value.is_pinned() || entry.value.len() < SHARED_BYTES_MIN {
        return value_of(&entry.value, entry.version.0, entry.meta);
    }
    let stored = Bytes::from(entry.value.into_vec());
    decode_value(&stored, entry.version.0, entry.meta, |value| stored.slice_ref(value))
}

fn decode_value(
    stored: &[u8],
    version: u64,
    meta: u8,
    keep: impl FnOnce(&[u8]) -> Bytes,
) -> Result<v1::Value> {
    let what = cluster::Version::decode(stored).map_err(|m| Error::malformed("family default", 0, m))?;
    let meta = meta.into();
    Ok(match what {
        cluster::Version::Deleted => v1::Value { version, deleted: true, ..Default::default() },
        cluster::Version::Value { value, expires_at } => {
            v1::Value { value: keep(value), version, meta, expires_at, deleted: false }
        }
    })
}

/// Returns whether range reads omit this key, as they do for co-located rows (elements of a Redis collection)
/// unless asked for them.
fn is_hidden(key: &[u8], with_attached: bool) -> bool {
    key == attached::FENCE || (!with_attached && attached::split(key).is_some())
}

/// Converts a read timestamp (0: latest) to the highest engine version to read.
const fn bound(at: u64) -> Version {
    if at == 0 { Version::MAX } else { Version(at) }
}

impl<V: Vfs, I: MemIndex> SnapshotReader<'_, V, I> {
    /// Rejects an older client's scan across the marker key [`attached::FENCE`], if that key exists. Such a
    /// client's backup would silently miss co-located rows (elements of Redis collections).
    fn fence(&self, with_attached: Option<bool>, range: &IterOptions) -> Result<Option<Answer>> {
        let is_fenced = with_attached.is_none()
            && range.lower.as_deref() <= Some(attached::FENCE)
            && range.upper.as_deref().is_none_or(|upper| attached::FENCE < upper)
            && self.db.get_at(self.snapshot, CfId::DEFAULT, attached::FENCE, Version::MAX)?.is_some();
        let why =
            "this client would miss elements of Redis collections: use the release that the cluster runs";
        Ok(is_fenced.then(|| refused(Why::Invalid(why.to_owned()))))
    }

    /// Refuses a read of a range that a flush has locked.
    fn flush_lock(&self, reader: &Reader<'_>, range: &IterOptions) -> Option<Answer> {
        let start = range.lower.as_deref().unwrap_or_default();
        let end = range.upper.as_deref();
        let mut locks = self.flushes.overlapping(start, end.unwrap_or_default());
        let (key, lock) = locks.find(|(_, lock)| blocks_read(lock, reader))?;
        Some(refused(Why::Locked(lock_of(&key, &lock))))
    }

    /// Returns the first lock that blocks the read, in scan direction.
    fn first_lock(
        &self,
        reader: &Reader<'_>,
        options: &IterOptions,
        with_attached: bool,
    ) -> Result<Option<v1::Lock>> {
        let options = IterOptions { cf: CfId::LOCK, ..options.clone() };
        for row in self.db.iter_at(self.snapshot, options)? {
            let (key, row) = row?;
            let lock = decode_lock(&row)?;
            if blocks_read(&lock, reader)
                && !is_hidden(&key, with_attached)
                && !planted::is(Bug::ScansPassLocks)
            {
                return Ok(Some(lock_of(&key, &lock)));
            }
        }
        Ok(None)
    }

    /// Returns keys in `range` that the transaction `scan.locks_of` has locked, as many as one command can
    /// commit.
    fn locked_keys(&self, scan: &v1::Scan, range: IterOptions) -> Result<Answer> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let locks = self.db.iter_at(self.snapshot, IterOptions { cf: CfId::LOCK, ..range })?;
        for row in locks.take(limits::SCAN_STEPS_MAX) {
            let (key, row) = row?;
            let lock = decode_lock(&row)?;
            let is_own = lock.start == scan.locks_of && lock.primary[..] == scan.locks_primary[..];
            if !is_own || is_hidden(&key, scan.with_attached()) {
                continue;
            }
            bytes += key.len() + lock.value.len();
            if bytes > limits::ANSWER_BYTES || pairs.len() == limits::ANSWER_PAIRS_MAX {
                break;
            }
            pairs.push(Pair { key: key.into(), value: None });
        }
        Ok(Answer::Pairs(Pairs { pairs, ..Pairs::default() }))
    }

    fn scan(&self, scan: &v1::Scan, region: &Region) -> Result<Answer> {
        let lower = scan.start.clone().max(region.start.clone());
        let end = [&scan.end, &region.end].into_iter().filter(|end| !end.is_empty()).min().cloned();
        let mut options = IterOptions {
            lower: Some(lower.to_vec()),
            upper: end.as_ref().map(|end| end.to_vec()),
            reverse: scan.reverse,
            ..Default::default()
        };

        let reader = Reader { at: (scan.at != 0).then_some(scan.at), pushed: &scan.pushed };
        if let Some(refusal) = self.fence(scan.with_attached, &options)? {
            return Ok(refusal);
        }
        if scan.locks_of != 0 {
            return self.locked_keys(scan, options);
        }
        if scan.sample_seed != 0 {
            return self.sample(&lower, end.as_deref(), scan.sample_seed);
        }
        if let Some(refusal) = self.flush_lock(&reader, &options) {
            return Ok(refusal);
        }

        let most = if scan.limit == 0 { limits::ANSWER_PAIRS_MAX } else { scan.limit as usize };
        let most = most.min(limits::ANSWER_PAIRS_MAX);
        let mut iter = self.db.iter_at_version(Some(self.snapshot), options.clone(), bound(scan.at))?;
        let mut pairs = Vec::<Pair>::new();
        let mut bytes = 0;
        let mut steps = 0;
        let mut hidden = 0;
        iter.rewind()?;

        while iter.valid()
            && pairs.len() < most
            && bytes < limits::ANSWER_BYTES
            && steps < limits::SCAN_STEPS_MAX
        {
            let key = iter.key().unwrap_or_default();
            hidden = if is_hidden(key, scan.with_attached()) { hidden + 1 } else { 0 };
            if hidden > ATTACHED_STEPS
                && let Some((owner, [_, ..])) = attached::split(key)
            {
                let past =
                    if scan.reverse { [owner, attached::MARK].concat() } else { attached::behind(owner) };
                iter.seek(&past, CfId::DEFAULT)?;
                steps += 1;
                continue;
            }

            let version = iter.version().map_or(0, |version| version.0);
            if self.tombstones.deleted_at(key, version, scan.at).is_some() {
                steps += (iter.value_len()?.min(DISK_READ_BYTES) / STEP_BYTES) as usize;
            } else if hidden == 0 && scan.keys_only {
                let head = iter.value_head(VERSION_HEAD_BYTES)?;
                let value = decode_value(&head, version, iter.meta().unwrap_or(0), |_| Bytes::new())?;
                steps += (iter.value_len()?.min(DISK_READ_BYTES) / STEP_BYTES) as usize;
                if !value.deleted {
                    bytes += key.len();
                    pairs.push(Pair { key: key.to_vec().into(), value: Some(value) });
                }
            } else if hidden == 0
                && let Some(entry) = iter.entry()?
            {
                let mut value = value_of(&entry.value, entry.version.0, entry.meta)?;
                // Count a value towards the page size even if it is omitted below for being too old (version
                // at most `values_above`), because reading it cost the same.
                bytes += value.value.len();
                if value.version <= scan.values_above {
                    value.value = Default::default();
                }
                if !value.deleted {
                    bytes += key.len();
                    pairs.push(Pair { key: key.to_vec().into(), value: Some(value) });
                }
            }

            steps += 1;
            if scan.reverse { iter.prev_entry()? } else { iter.next_entry()? }
        }

        let stopped_at = iter.valid().then(|| iter.key().unwrap_or_default().to_vec());
        // Look for locks only among the keys of this page, or every page would read all locks of the range.
        match &stopped_at {
            Some(key) if scan.reverse => options.lower = Some([&key[..], &[0]].concat()),
            Some(key) => options.upper = Some(key.clone()),
            None => {}
        }
        let lock = self.first_lock(&reader, &options, scan.with_attached())?;
        if let Some(lock) = &lock {
            pairs.retain(|pair| if scan.reverse { pair.key > lock.key } else { pair.key < lock.key });
        }

        Ok(match (stopped_at, lock) {
            (_, Some(lock)) if pairs.is_empty() => refused(Why::Locked(lock)),
            (_, Some(lock)) => Answer::Pairs(go_on(pairs, &lock.key, scan.reverse)),
            (Some(key), None) => Answer::Pairs(go_on(pairs, &key, scan.reverse)),
            (None, None) => Answer::Pairs(end_of_region(pairs, scan, region)),
        })
    }
}

/// Builds a scan page that stops before `key`, where the next page resumes.
fn go_on(pairs: Vec<Pair>, key: &[u8], reverse: bool) -> Pairs {
    let next = if reverse { [key, &[0]].concat() } else { key.to_vec() };
    Pairs { pairs, more: true, next: next.into() }
}

/// Builds the last scan page of a region. It sets `more` if the range continues in the neighbouring region.
fn end_of_region(pairs: Vec<Pair>, scan: &v1::Scan, region: &Region) -> Pairs {
    let (next, more) = if scan.reverse {
        (&region.start, region.start > scan.start)
    } else {
        (&region.end, !region.end.is_empty() && (scan.end.is_empty() || region.end < scan.end))
    };
    Pairs { pairs, more, next: if more { next.clone() } else { Default::default() } }
}
