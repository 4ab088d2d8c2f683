//! The totals of a region's Redis keys: what one key adds to them, their row, and the scan that computes
//! them.
//!
//! They cover the newest version of each key, even if it has expired. `group/redis/counting.rs` keeps them
//! current.

use nokv_db::core::formats::redis::SPACES;
use nokv_db::core::formats::redis::counters::Totals;
use nokv_db::core::formats::redis::value::{StoredValue, totals_of};
use nokv_db::{Db, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_proto::spaces::{self, Selection};
use nokv_proto::v1::{RegionCounters, Value};
use nokv_proto::{Bytes, Message, attached};

use crate::read::{ATTACHED_STEPS, VERSION_HEAD_BYTES, value_of};
use crate::rows;
use crate::tombstones::Tombstones;

/// Returns what a version of the Redis key with this cluster key and name adds to the totals.
pub(crate) fn share_of(key: &[u8], name: &[u8], version: &Value) -> Totals {
    if version.deleted || version.version == 0 {
        return Totals::ZERO;
    }
    let head = attached::without_home(key, version.meta as u8, &version.value);
    let collection = head.and_then(|(kind, head)| StoredValue::collection(kind, head));
    totals_of(name, collection.as_ref(), version.value.len() as u64, version.expires_at)
}

pub(crate) fn encode_totals(totals: &[Totals]) -> Vec<Bytes> {
    let encode = |totals: &Totals| {
        let mut bytes = Vec::new();
        totals.encode(&mut bytes);
        bytes.into()
    };
    totals.iter().map(encode).collect()
}

/// A decoded [`RegionCounters`].
#[derive(Debug, Clone, Default)]
pub(crate) struct CounterRow {
    pub region_version: u64,
    pub partial_since: u64,
    pub totals: [Totals; SPACES],
    pub newest: u64,
    pub has_compact_sizes: bool,
}

impl CounterRow {
    pub(crate) fn decode(stored: &[u8]) -> Result<Self> {
        let damaged =
            || Error::corrupt(format!("family {}", rows::FAMILY_NAME), 0, "the counters of a region");
        let RegionCounters { region_version, partial_since, totals, newest, has_compact_sizes } =
            RegionCounters::decode(stored).map_err(|_| damaged())?;
        let mut row = Self { region_version, partial_since, newest, has_compact_sizes, ..Self::default() };
        for (to, from) in row.totals.iter_mut().zip(totals) {
            *to = Totals::decode(&from).map_err(|_| damaged())?;
        }
        Ok(row)
    }

    pub(crate) fn to_message(&self) -> RegionCounters {
        let used = self.totals.iter().rposition(|totals| *totals != Totals::ZERO).map_or(0, |last| last + 1);
        let Self { region_version, partial_since, newest, has_compact_sizes, .. } = *self;
        RegionCounters {
            region_version,
            partial_since,
            totals: encode_totals(&self.totals[..used]),
            newest,
            has_compact_sizes,
        }
    }
}

/// A replica's counters and the true totals, from one engine snapshot.
#[derive(Debug)]
pub(crate) struct Recounted {
    pub stored: CounterRow,
    pub totals: [Totals; SPACES],
    /// The highest version of a Redis key.
    pub newest: u64,
}

/// Scans a replica's Redis keys. Returns `None` if it has no valid counters, or once `is_wanted` fails.
pub(crate) fn recount<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    peer: u64,
    is_wanted: impl Fn() -> bool,
) -> Result<Option<Box<Recounted>>> {
    let snapshot = db.snapshot()?;
    let state =
        rows::state_at(db, &snapshot, peer)?.filter(|state| state.installing == 0).unwrap_or_default();
    let Some(region) = &state.region else { return Ok(None) };

    let row = db.get_at(&snapshot, rows::FAMILY, rows::counters_key(region.id), Version::MAX)?;
    let row = row.map(|row| CounterRow::decode(&row.value)).transpose()?;
    let Some(stored) = row.filter(|row| row.region_version == region.version) else { return Ok(None) };

    let mut found = Box::new(Recounted { stored, totals: Default::default(), newest: 0 });
    for (lower, upper) in Selection::ALL_KEYS.ranges(&region.start, &region.end) {
        let options =
            IterOptions { lower: Some(lower), upper: Some(upper), no_cache: true, ..Default::default() };
        let cf = options.cf;
        let mut other_rows = 0;
        let mut iter = db.iter_at_version(Some(&snapshot), options, Version::MAX)?;
        iter.rewind()?;
        while let (Some(key), Some(Version(version)), Some(meta)) = (iter.key(), iter.version(), iter.meta())
        {
            if !is_wanted() {
                return Ok(None);
            }
            let Some((space, name)) = spaces::key_of(key) else {
                // Step over a few co-located rows, but seek past those of a large collection.
                other_rows += 1;
                if other_rows > ATTACHED_STEPS {
                    iter.seek(attached::behind(attached::owner(key)), cf)?;
                } else {
                    iter.next_entry()?;
                }
                continue;
            };

            other_rows = 0;
            found.newest = found.newest.max(version);
            if Tombstones(&state.tombstones).deleted_at(key, version, 0).is_none() {
                // Of a string, only the length matters.
                let len = iter.value_len()? as usize;
                let head = iter.value_head(if meta == 0 { VERSION_HEAD_BYTES } else { len })?;
                let mut share = share_of(key, name, &value_of(&head, version, meta)?);
                share.bytes += (len - head.len()) as i64;
                found.totals[usize::from(space)] += share;
            }
            iter.next_entry()?;
        }
    }
    Ok(Some(found))
}

/// For the simulator: describes how a replica's complete counters differ from its keys, if they do.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn check_counters<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64) -> Result<Option<String>> {
    let complete = recount(db, peer, || true)?.filter(|found| found.stored.partial_since == 0);
    let wrong =
        complete.filter(|found| found.stored.totals != found.totals || found.stored.newest < found.newest);
    Ok(wrong.map(|found| format!("{found:?}")))
}
