//! Point reads, on top of any consistent way to look up rows.

use std::sync::Arc;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::formats::KeyRef;
use nokv_db::core::read::ReadBudget;
use nokv_db::core::read::fetch::overlapped;
use nokv_db::{CfId, Db, Entry, Error, MemIndex, Result, Version, Vfs};
use nokv_percolator::{Reader, blocks_read};
use nokv_proto::RESTORE_MARK;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, PeerState, Values};

use super::{bound, origin, region_for, value_of_entry};
use crate::data::{NonBlocking, decode_lock};
use crate::flush_locks::FlushLocks;
use crate::group::{Permit, Read};
use crate::planted::{self, Bug};
use crate::refusal::{lock_of, refused};
use crate::tombstones::Tombstones;
use crate::{limits, rows};

/// The maximum number of keys in a read that runs on a thread which must not wait.
pub(crate) const QUICK_KEYS_MAX: usize = 16;
/// The most bytes that [`try_run`] reads.
const QUICK_BYTES_MAX: u64 = 256 << 10;
/// How often [`try_run`] starts over because the engine was written meanwhile.
const ATTEMPTS: usize = 3;

/// Returns the newest entry of a key at or below a version. All calls of one read must see the same state.
pub(crate) type Lookup<'a> = &'a dyn Fn(CfId, &[u8], Version) -> Result<Option<Entry>>;

/// Executes a permitted read like [`run`](super::run), but returns `None` instead of waiting for the disk or
/// doing more than a little work. The caller then passes the permit to `run`, on a thread that may wait.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn try_run<V: Vfs, I: MemIndex>(db: &Db<V, I>, permit: &Permit) -> Result<Option<Answer>> {
    let Read::Get(get) = &permit.read else { return Ok(None) };
    if get.keys.len() > QUICK_KEYS_MAX {
        return Ok(None);
    }

    let budget = Arc::new(ReadBudget::new(u64::MAX, QUICK_BYTES_MAX));
    let lookup: Lookup<'_> = &|cf, key, version| db.try_entry(&budget, cf, key, version);
    let attempt = || {
        let state = rows::state_of(lookup(rows::FAMILY, &rows::state_key(permit.peer), Version::MAX)?)?;
        match region_for(permit, state) {
            Ok((_, state)) => get_unless_foreign(get, permit.handed, &state, |_| true, lookup),
            Err(why) => Ok(refused(why)),
        }
    };

    // A non-blocking read cannot use a snapshot. Lookups between which no write was published are as good as
    // one.
    for _ in 0..ATTEMPTS {
        let before = db.published_seq();
        match attempt() {
            Err(Error::WouldBlock) => break,
            Ok(_) if db.published_seq() != before => budget.refill(),
            answer => return answer.map(Some),
        }
    }
    Ok(None)
}

/// Loads the blocks of cold keys together, since a read at a snapshot would wait for each in turn. A request
/// of cached keys pays only for a sample.
pub(super) fn read_ahead<V: Vfs, I: MemIndex>(db: &Db<V, I>, get: &Get) -> Result<()> {
    const SAMPLE_EVERY: usize = 8;
    // A value is charged when it is missed, and again when it is read.
    let budget = Arc::new(ReadBudget::new(u64::MAX, 3 * limits::ANSWER_BYTES as u64));
    let read = |key: &[u8]| {
        let mode = ReadMode::NonBlocking(&budget);
        let key = KeyRef::new(CfId::DEFAULT, key);
        db.engine().get_with_expired_in(mode, key, bound(get.at)).map(drop)
    };
    let is_cold = |key: &[u8]| matches!(read(key), Err(Error::WouldBlock));
    if !get.keys.iter().skip(2).step_by(SAMPLE_EVERY).any(|key| is_cold(key)) {
        return Ok(());
    }
    overlapped(get.keys.len(), &mut |at, budget| budget.map_or(Ok(()), |_| read(&get.keys[at])))
}

/// Like [`get`], but refuses a timestamp that precedes a restore.
pub(crate) fn get_unless_foreign(
    request: &Get,
    max_issued_ts: u64,
    state: &PeerState,
    may_be_locked: impl Fn(&[u8]) -> bool,
    lookup: Lookup<'_>,
) -> Result<Answer> {
    let mark = || lookup(CfId::DEFAULT, RESTORE_MARK, Version::MAX)?.map(value_of_entry).transpose();
    if origin::precedes_restore(request.at, mark)? {
        return Ok(refused(Why::RolledBack(true)));
    }
    get(request, max_issued_ts, state, may_be_locked, lookup)
}

/// Reads the keys of `get`. Looks for a lock only on those that `may_be_locked`.
pub(super) fn get(
    get: &Get,
    max_issued_ts: u64,
    state: &PeerState,
    may_be_locked: impl Fn(&[u8]) -> bool,
    lookup: Lookup<'_>,
) -> Result<Answer> {
    let reader = Reader { at: (get.at != 0).then_some(get.at), pushed: &get.pushed };
    let found = Vec::with_capacity(get.keys.len().min(QUICK_KEYS_MAX));
    // The leader has cleared `ordered`, unless it admits untimed gets.
    let mut values = Values { values: found, pass: 0, admits_untimed: get.ordered };
    let mut bytes = 0;

    for key in &get.keys {
        // The response is full. The client requests the remaining keys again.
        if bytes >= limits::ANSWER_BYTES {
            break;
        }

        if let Some(lock) = FlushLocks::of(state).on(key).filter(|lock| blocks_read(lock, &reader)) {
            return Ok(refused(Why::Locked(lock_of(key, &lock))));
        }
        if may_be_locked(key)
            && let Some(entry) = lookup(CfId::LOCK, key, Version::MAX)?
        {
            let lock = decode_lock(&entry.value)?;
            if blocks_read(&lock, &reader) && !planted::is(Bug::LocksAreIgnored) {
                return Ok(refused(Why::Locked(lock_of(key, &lock))));
            }
        }

        let value = lookup(CfId::DEFAULT, key, bound(get.at))?.map(value_of_entry).transpose()?;
        let mut value =
            value.map(|value| Tombstones(&state.tombstones).apply(key, value, get.at)).unwrap_or_default();
        // The leader may have chosen a commit timestamp that the TSO has not issued. The client must advance
        // the TSO first.
        if value.version > max_issued_ts && !planted::is(Bug::NobodyPasses) {
            values.pass = values.pass.max(value.version);
        }

        bytes += limits::ROW_BYTES + value.value.len();
        if get.keys_only {
            value.value = Default::default();
        }
        values.values.push(value);
    }
    Ok(Answer::Values(values))
}
