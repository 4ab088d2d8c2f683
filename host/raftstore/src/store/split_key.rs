//! Chooses the split key of an oversized region.

use nokv_db::{CfId, Db, IterOptions, MemIndex, Result, Vfs};
use nokv_proto::attached;
use nokv_proto::v1::Region;

use crate::region::{covers, upper};

/// Returns a split key near the middle of the region. The split separates a Redis key from its co-located rows (such as
/// collection elements) only if those rows exceed `split_bytes`.
pub(super) fn by_size<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    region: &Region,
    split_bytes: u64,
) -> Result<Option<Vec<u8>>> {
    let Some(middle) = db.engine().middle_key(CfId::DEFAULT, &region.start, upper(region))? else {
        return Ok(None);
    };
    // The midpoint need not be an existing key. Check the next row too, to see whether a split here would separate the
    // co-located rows of one Redis key.
    let (lower, upper) = (Some(middle.clone()), upper(region).map(<[u8]>::to_vec));
    let mut rows = db.iter(IterOptions { lower, upper, ..Default::default() })?;
    rows.rewind()?;
    let parted = attached::split(&middle).or_else(|| attached::split(rows.key()?));
    let Some((owner, _)) = parted else { return Ok(Some(middle)) };
    if *owner > *region.start {
        return Ok(Some(owner.to_vec()));
    }
    let behind = attached::behind(owner);
    let fits = covers(region, &behind)
        && db.engine().approximate_size(CfId::DEFAULT, &region.start, Some(&behind)) <= split_bytes;
    Ok(Some(if fits { behind } else { middle }))
}
