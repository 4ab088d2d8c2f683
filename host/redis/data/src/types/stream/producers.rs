//! Idempotent producers: the entries that `XADD IDMP` has added recently, so that a repeated request adds
//! nothing.
//!
//! ```text
//! part in redis.elements                 value: u64s, little-endian
//!   0x03, 0x00                           duration in seconds, window, requests recorded, duplicates
//!   0x03, 0x01, producer                 requests recorded, milliseconds of the newest entry
//!   0x03, 0x02, producer, 0x00, request  entry id, ordinal among the producer's requests
//!   0x03, 0x02, producer, 0x01, ordinal  request
//! producer, request := the 128-bit hash of the name; ordinal := u64, big-endian
//! ```
//! 1. A producer keeps its last `window` requests. One whose entry ID is older than the duration is ignored.
//! 2. Adding a producer deletes the expired ones among the next few rows. Rows are in hash order, so these
//!    are a random sample.
//! 3. These rows follow all other parts of a stream. Releases that do not know them copy and delete them with
//!    the stream, and never read them.

use nokv_core::formats::Malformed;
use nokv_core::formats::key::{CfId, KeyRef, key_hash};

use super::Id;
use super::groups::delete_rows;
use crate::fail::Answer;
use crate::store::backend::Table;
use crate::store::keyspace::{Collection, Keyspace};

pub(crate) const SETTINGS: [u8; 2] = [3, 0];
const PRODUCERS: [u8; 2] = [3, 1];
const OF_PRODUCERS: [u8; 2] = [3, 2];
pub(crate) const END: [u8; 2] = [3, 3];
const REQUEST: u8 = 0;
const ORDINAL: u8 = 1;

/// Redis's default for both the duration and the window.
const DEFAULT: u64 = 100;
/// How many producers are checked for expiry when a new one is added. About one stored producer in this many
/// is expired but not yet deleted.
const SAMPLE: usize = 3;

/// The hash of a producer's or a request's name.
pub(crate) type Name = [u8; 16];

pub(crate) fn name_of(bytes: &[u8]) -> Name {
    let half = |seed| u128::from(key_hash(KeyRef::new(CfId(seed), bytes)));
    (half(0) << 64 | half(1)).to_be_bytes()
}

/// The name that `IDMPAUTO` gives an entry. The order of its fields does not matter.
pub(crate) fn name_of_fields(fields: &[&[u8]]) -> Name {
    let pair = |pair: &[&[u8]]| name_of(&pair.iter().flat_map(|part| name_of(part)).collect::<Vec<_>>());
    fields.chunks(2).map(pair).map(u128::from_be_bytes).fold(0, u128::wrapping_add).to_be_bytes()
}

fn decode<const N: usize>(value: &[u8]) -> Answer<[u64; N]> {
    let (numbers, rest) = value.as_chunks::<8>();
    match <[[u8; 8]; N]>::try_from(numbers) {
        Ok(numbers) if rest.is_empty() => Ok(numbers.map(u64::from_le_bytes)),
        _ => Err(Malformed::new(0, "row of an idempotent producer").into()),
    }
}

fn get<const N: usize>(keys: &mut Keyspace, row: &[u8]) -> Answer<Option<[u64; N]>> {
    keys.txn().get(Table::Elements, row)?.map(|stored| decode(&stored.value)).transpose()
}

fn encode(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn set(keys: &mut Keyspace, row: &[u8], numbers: &[u64]) {
    keys.txn().set(Table::Elements, row, encode(numbers));
}

/// Returns whether the key suffix `part` belongs to a row of this module.
pub(crate) fn is_part(part: &[u8]) -> bool {
    part.first() == SETTINGS.first()
}

/// Returns whether a key suffix and a value have the shape of one of this module's rows.
pub(crate) fn is_row(part: &[u8], value: &[u8]) -> bool {
    const NAME: usize = size_of::<Name>();
    let Some((prefix, rest)) = part.split_first_chunk() else { return false };
    match (*prefix, rest.split_at_checked(NAME)) {
        (SETTINGS, _) => {
            rest.is_empty() && decode(value).is_ok_and(|[duration, window, _, _]| duration.min(window) > 0)
        }
        (PRODUCERS, Some((_, []))) => decode::<2>(value).is_ok(),
        (OF_PRODUCERS, Some((_, [REQUEST, request @ ..]))) => {
            request.len() == NAME && decode::<3>(value).is_ok()
        }
        (OF_PRODUCERS, Some((_, [ORDINAL, ordinal @ ..]))) => ordinal.len() == 8 && value.len() == NAME,
        _ => false,
    }
}

/// The two rows, as key suffix and value, that store a request loaded from a dump.
pub(crate) fn request_parts(
    (producer, request): (Name, Name),
    id: Id,
    ordinal: u64,
) -> [(Vec<u8>, Vec<u8>); 2] {
    let part = |kind: u8, rest: &[u8]| [&OF_PRODUCERS[..], &producer, &[kind], rest].concat();
    [
        (part(REQUEST, &request), encode(&[id.ms, id.seq, ordinal])),
        (part(ORDINAL, &ordinal.to_be_bytes()), request.to_vec()),
    ]
}

/// The row, as key suffix and value, that stores a producer loaded from a dump.
pub(crate) fn producer_part(producer: Name, requests: u64, newest_ms: u64) -> (Vec<u8>, Vec<u8>) {
    ([&PRODUCERS[..], &producer].concat(), encode(&[requests, newest_ms]))
}

fn row_of(of: &Collection<'_>, producer: &[u8], kind: u8, rest: &[u8]) -> Vec<u8> {
    of.element(&[&OF_PRODUCERS[..], producer, &[kind], rest].concat())
}

/// A stream's idempotency settings and counters. [`Producers::save`] stores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Producers {
    pub(crate) duration_s: u64,
    pub(crate) window: u64,
    pub(crate) recorded: u64,
    pub(crate) duplicates: u64,
}

impl Producers {
    pub(crate) fn load(keys: &mut Keyspace, of: &Collection<'_>) -> Answer<Self> {
        let [duration_s, window, recorded, duplicates] =
            get(keys, &of.element(&SETTINGS))?.unwrap_or([DEFAULT, DEFAULT, 0, 0]);
        Ok(Self { duration_s, window, recorded, duplicates })
    }

    pub(crate) fn save(&self, keys: &mut Keyspace, of: &Collection<'_>) {
        set(keys, &of.element(&SETTINGS), &[self.duration_s, self.window, self.recorded, self.duplicates]);
    }

    /// The row, as key suffix and value, that stores the settings and counters; `None` if they are all
    /// defaults.
    pub(crate) fn part(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let numbers = [self.duration_s, self.window, self.recorded, self.duplicates];
        (numbers != [DEFAULT, DEFAULT, 0, 0]).then(|| (SETTINGS.to_vec(), encode(&numbers)))
    }

    fn is_live(&self, keys: &Keyspace, entry_ms: u64) -> bool {
        self.is_live_at(keys.wall_time(keys.now()), entry_ms)
    }

    const fn is_live_at(&self, unix_ms: u64, entry_ms: u64) -> bool {
        entry_ms.saturating_add(self.duration_s.saturating_mul(1000)) > unix_ms
    }

    /// The entry that a request has added, if it is still remembered.
    pub(crate) fn find(
        &self,
        keys: &mut Keyspace,
        of: &Collection<'_>,
        (producer, request): (Name, Name),
    ) -> Answer<Option<Id>> {
        let found = get(keys, &row_of(of, &producer, REQUEST, &request))?;
        Ok(found.map(|[ms, seq, _]| Id { ms, seq }).filter(|id| self.is_live(keys, id.ms)))
    }

    /// Remembers the entry of a request, and forgets the request that leaves the producer's window. A new
    /// producer also removes others that have expired by `unix_ms`.
    pub(crate) fn record(
        &mut self,
        keys: &mut Keyspace,
        of: &Collection<'_>,
        (producer, request): (Name, Name),
        id: Id,
        unix_ms: u64,
    ) -> Answer<()> {
        let row = of.element(&[&PRODUCERS[..], &producer].concat());
        let [ordinal, newest_ms] = get(keys, &row)?.unwrap_or_default();
        if ordinal == 0 {
            self.remove_expired(keys, of, &row, unix_ms)?;
        }

        if let Some(oldest) = ordinal.checked_sub(self.window) {
            let by_ordinal = row_of(of, &producer, ORDINAL, &oldest.to_be_bytes());
            if let Some(stored) = keys.txn().get(Table::Elements, &by_ordinal)? {
                let by_request = row_of(of, &producer, REQUEST, &stored.value);
                // The request may have expired and been recorded again under a newer ordinal. Keep its row in
                // that case.
                if get(keys, &by_request)?.is_some_and(|[_, _, ordinal]| ordinal == oldest) {
                    keys.txn().delete(Table::Elements, &by_request);
                }
                keys.txn().delete(Table::Elements, &by_ordinal);
            }
        }

        set(keys, &row_of(of, &producer, REQUEST, &request), &[id.ms, id.seq, ordinal]);
        keys.txn().set(
            Table::Elements,
            &row_of(of, &producer, ORDINAL, &ordinal.to_be_bytes()),
            request.to_vec(),
        );
        set(keys, &row, &[ordinal.saturating_add(1), newest_ms.max(id.ms)]);
        self.recorded = self.recorded.saturating_add(1);
        Ok(())
    }

    /// Removes the expired ones among the producers that follow the row `from`.
    fn remove_expired(
        &self,
        keys: &mut Keyspace,
        of: &Collection<'_>,
        from: &[u8],
        unix_ms: u64,
    ) -> Answer<()> {
        let mut cursor = keys.txn().scan(Table::Elements, from, Some(&of.element(&OF_PRODUCERS)), false)?;
        let mut sample = Vec::new();
        while sample.len() < SAMPLE && cursor.advance()? {
            let [_, newest_ms] = decode(&cursor.entry()?.value)?;
            sample.push((cursor.key().to_vec(), newest_ms));
        }
        drop(cursor);
        sample.retain(|(_, newest_ms)| !self.is_live_at(unix_ms, *newest_ms));
        for (row, _) in sample {
            let producer = &row[of.element(&PRODUCERS).len()..];
            delete_rows(keys, &row_of(of, producer, REQUEST, &[]), &row_of(of, producer, ORDINAL + 1, &[]))?;
            keys.txn().delete(Table::Elements, &row);
        }
        Ok(())
    }

    /// Forgets all requests.
    pub(crate) fn clear(keys: &mut Keyspace, of: &Collection<'_>) -> Answer<()> {
        delete_rows(keys, &of.element(&PRODUCERS), &of.element(&END))
    }

    /// Counts the producers and the requests that are remembered.
    pub(crate) fn count(&self, keys: &mut Keyspace, of: &Collection<'_>) -> Answer<(u64, u64)> {
        let mut producers = 0;
        let mut requests = 0;
        let mut previous = Vec::new();
        if self.recorded == 0 {
            return Ok((0, 0));
        }
        let lower = of.element(&OF_PRODUCERS);
        let mut cursor = keys.txn().scan(Table::Elements, &lower, Some(&of.element(&END)), false)?;
        while cursor.advance()? {
            let Some((producer, [REQUEST, ..])) =
                cursor.key().split_at_checked(lower.len() + size_of::<Name>())
            else {
                continue;
            };
            let [ms, _, _] = decode(&cursor.entry()?.value)?;
            if self.is_live(keys, ms) {
                requests += 1;
                producers += u64::from(previous != producer);
                producer.clone_into(&mut previous);
            }
        }
        Ok((producers, requests))
    }
}
