//! Chooses the split key of an oversized or busy region, so that keys that are used together stay together.

use std::cmp::Reverse;

use nokv_db::core::keys::prefix_end;
use nokv_db::{CfId, Db, IterOptions, MemIndex, Result, Vfs};
use nokv_proto::v1::Region;
use nokv_proto::{Bytes, attached};

use super::split_policy::SplitPolicy;
use crate::affinity;
use crate::group::Group;
use crate::group::coprocessor::Evaluator;
use crate::limits::BOUNDARY_BYTES_MAX;
use crate::region::{covers, upper};
use crate::store::reporting::reports::Size;

/// The keys beside an affinity get a region of their own once they take the split size divided by this
/// number.
const REMAINDER_DIVISOR: u64 = 8;
/// To shorten a split key, at most the region's size divided by this number may move to the other side.
const SLACK_DIVISOR: u64 = 8;

/// Measures a region, and chooses its split key if it exceeds the split size.
pub(in crate::store) fn by_size<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    group: &Group,
    evaluator: Option<&dyn Evaluator>,
    policy: &SplitPolicy,
) -> Result<Size> {
    let split_bytes = policy.split_bytes;
    let bytes_max = policy.affinity_bytes_max;
    let region = group.region();
    let bytes = db.engine().approximate_size(CfId::DEFAULT, &region.start, upper(region));
    let size = Size { bytes, ..Size::default() };
    let middle = if bytes > split_bytes { near_middle(db, region, split_bytes)? } else { None };
    let Some((middle, is_in_collection)) = middle else { return Ok(size) };

    // Prefixes of one key are nested, so the edges of the shortest are outside all the others.
    let widest = group
        .affinities()
        .chain(evaluator.and_then(|evaluator| evaluator.affinity(&middle)))
        .chain(is_in_collection.then_some(&region.start[..]))
        .filter(|prefix| affinity::separates(&middle, prefix) && bytes_of(db, region, prefix) <= bytes_max)
        .map(<[u8]>::len)
        .min();
    let Some(len) = widest else {
        return Ok(Size { split_key: shortened(db, region, middle, bytes).into(), ..size });
    };

    let edges = [Some(middle[..len].to_vec()), prefix_end(&middle[..len])].into_iter().flatten();
    let with_smaller_part = |edge: Vec<u8>| {
        let left = db.engine().approximate_size(CfId::DEFAULT, &region.start, Some(edge.as_slice()));
        (left.min(bytes.saturating_sub(left)), edge)
    };
    let best =
        edges.filter(|edge| edge[..] > region.start[..] && covers(region, edge)).map(with_smaller_part).max();

    Ok(match best {
        Some((part, edge)) if part >= split_bytes / REMAINDER_DIVISOR => {
            Size { split_key: edge.into(), ..size }
        }
        _ => Size { is_kept_whole: true, ..size },
    })
}

/// Returns the shortest prefix of `key` that divides a region of `bytes` about as well. A region boundary
/// outlives the keys beside it, so it should reveal little of their names.
fn shortened<V: Vfs, I: MemIndex>(db: &Db<V, I>, region: &Region, mut key: Vec<u8>, bytes: u64) -> Vec<u8> {
    let left_of = |end: &[u8]| db.engine().approximate_size(CfId::DEFAULT, &region.start, Some(end));
    let left = left_of(&key);
    let left_min = left - (bytes / SLACK_DIVISOR).min(left / 2);
    let divides = |prefix: &[u8]| {
        let is_in_mark = (1..=attached::MARK.len()).any(|len| prefix.ends_with(&attached::MARK[..len]));
        *prefix > *region.start && !is_in_mark && left_of(prefix) >= left_min.max(1)
    };
    let len = (1..key.len().min(BOUNDARY_BYTES_MAX)).find(|len| divides(&key[..*len]));
    key.truncate(len.unwrap_or(key.len()));
    key
}

/// Returns the key that divides the region's load; empty if there is none, or if it is inside an affinity.
pub(in crate::store) fn by_load(group: &mut Group, evaluator: Option<&dyn Evaluator>) -> Bytes {
    let key = group.load().split_key();
    if let Some(prefix) = evaluator.and_then(|evaluator| evaluator.affinity(&key))
        && affinity::separates(&key, prefix)
    {
        group.load().try_instead(prefix);
        return Bytes::new();
    }
    let is_inside = group.affinities().any(|prefix| affinity::separates(&key, prefix));
    if is_inside && !group.load().disproves_affinity() { Bytes::new() } else { key }
}

/// Returns the encoded affinities to replicate, if the leader has found one that deserves a place. Larger
/// ones come first, because a split is more likely to hit them.
pub(in crate::store) fn new_affinities<V: Vfs, I: MemIndex>(db: &Db<V, I>, group: &Group) -> Option<Bytes> {
    let is_stored = |prefix: &[u8]| affinity::decode(&group.state().affinities).any(|known| known == prefix);
    if group.affinities().all(is_stored) {
        return None;
    }
    let mut all: Vec<&[u8]> = group.affinities().collect();
    // Stored prefixes count double and win ties, so that similar sizes do not cause an entry per heartbeat.
    all.sort_by_cached_key(|prefix| {
        Reverse(bytes_of(db, group.region(), prefix) << u32::from(is_stored(prefix)))
    });
    let encoded = affinity::encode(all.into_iter());
    let is_known = affinity::decode(&encoded).all(is_stored);
    (!is_known).then_some(encoded)
}

/// The approximate size of the region's keys with `prefix`.
fn bytes_of<V: Vfs, I: MemIndex>(db: &Db<V, I>, region: &Region, prefix: &[u8]) -> u64 {
    let end = prefix_end(prefix);
    let end = end.as_deref().into_iter().chain(upper(region)).min();
    db.engine().approximate_size(CfId::DEFAULT, prefix.max(&region.start[..]), end)
}

/// Returns a split key near the middle of the region, and whether it separates the region's first key from
/// its co-located rows (such as the elements of a list). It does so only if those rows exceed `split_bytes`.
fn near_middle<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    region: &Region,
    split_bytes: u64,
) -> Result<Option<(Vec<u8>, bool)>> {
    let Some(middle) = db.engine().middle_key(CfId::DEFAULT, &region.start, upper(region))? else {
        return Ok(None);
    };

    // The midpoint need not be an existing key. Check the next row too, to see whether a split here would
    // separate the co-located rows of one Redis key.
    let lower = Some(middle.clone());
    let upper = upper(region).map(<[u8]>::to_vec);
    let mut rows = db.iter(IterOptions { lower, upper, ..Default::default() })?;
    rows.rewind()?;

    let parted = attached::split(&middle).or_else(|| attached::split(rows.key()?));
    let Some((owner, _)) = parted else { return Ok(Some((middle, false))) };
    if *owner > *region.start {
        return Ok(Some((owner.to_vec(), false)));
    }

    let has_owner = *owner == *region.start;
    let behind = attached::behind(owner);
    let fits = covers(region, &behind)
        && db.engine().approximate_size(CfId::DEFAULT, &region.start, Some(&behind)) <= split_bytes;
    Ok(Some(if fits { (behind, false) } else { (middle, has_owner) }))
}
