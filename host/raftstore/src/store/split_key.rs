//! Chooses the split key of an oversized region.

use nokv_db::{CfId, Db, IterOptions, MemIndex, Result, Vfs};
use nokv_proto::attached;
use nokv_proto::v1::Region;

use crate::region::{covers, upper};

/// Returns a key near the middle of the region. It separates a key from its co-located rows only if they exceed
/// `split_bytes`.
pub(super) fn by_size<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    region: &Region,
    split_bytes: u64,
) -> Result<Option<Vec<u8>>> {
    let Some(middle) = db.engine().middle_key(CfId::DEFAULT, &region.start, upper(region))? else {
        return Ok(None);
    };
    // The midpoint need not be an existing key, so check the next row to see whether it falls among co-located rows.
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
