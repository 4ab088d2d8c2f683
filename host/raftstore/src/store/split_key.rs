//! Where a region that is too large is cut.

use nokv_db::{CfId, Db, IterOptions, MemIndex, Result, Vfs};
use nokv_proto::attached;
use nokv_proto::v1::Region;

use crate::region::{covers, upper};

/// A key near the middle of a region. It parts a key from its attached rows only if they take more than `split_bytes`.
pub(super) fn by_size<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    region: &Region,
    split_bytes: u64,
) -> Result<Option<Vec<u8>>> {
    let Some(middle) = db.engine().middle_key(CfId::DEFAULT, &region.start, upper(region))? else {
        return Ok(None);
    };
    // The middle need not be a stored key, so the next row tells what it would part.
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
