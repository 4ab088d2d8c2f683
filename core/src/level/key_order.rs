//! Checks the [source invariant](super::rules) against the entries: for each key, a table that is read first
//! has only higher seqs. Only pairs of tables whose metadata allows a violation are read.

use core::cmp::Ordering;

use nokv_formats::{KeyRef, Seq};

use super::range_of;
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

/// # Errors
/// [`Error::Corrupt`] for the first violation; read errors.
pub(crate) fn check_key_order<V: Vfs>(tables: &Tables<V>, options: CursorOptions) -> Result<()> {
    for upper in tables.sources().map(|source| source.table) {
        let overlapping = tables.sources_in(range_of(upper.meta())).map(|source| source.table);
        for lower in overlapping.skip_while(|table| table.meta().id != upper.meta().id).skip(1) {
            if upper.meta().props.seq_min <= lower.meta().props.seq_max
                && (has_older_entry(upper, lower, options)?
                    || any_covered(upper, lower, options, |delete, (_, newest)| delete < newest)?
                    || any_covered(lower, upper, options, |delete, (oldest, _)| oldest < delete)?)
            {
                let what = alloc::format!(
                    "it is read before table {}, but has an older or the same write of a key",
                    lower.meta().id
                );
                return Err(Error::corrupt(upper.path(), 0, what));
            }
        }
    }
    Ok(())
}

/// The lowest and the highest seq of the cursor's key.
fn seqs_of_key(cursor: &mut impl Cursor) -> Result<(Seq, Seq)> {
    let mut seqs = (Seq::MAX, Seq::ZERO);
    while let Some(entry) = cursor.entry() {
        seqs = (seqs.0.min(entry.seq), seqs.1.max(entry.seq));
        cursor.next_entry()?;
    }
    Ok(seqs)
}

fn has_older_entry<V: Vfs>(
    upper: &Arc<Table<V>>,
    lower: &Arc<Table<V>>,
    options: CursorOptions,
) -> Result<bool> {
    let start = upper.meta().props.smallest.as_ref().max(lower.meta().props.smallest.as_ref());
    let mut upper = upper.cursor(options);
    let mut lower = lower.cursor(options);
    upper.seek(start)?;
    lower.seek(start)?;
    while upper.valid() && lower.valid() {
        let order = upper.key().cmp(&lower.key());
        if order == Ordering::Equal && seqs_of_key(&mut upper)?.0 <= seqs_of_key(&mut lower)?.1 {
            return Ok(true);
        }
        if order == Ordering::Greater { lower.next_key()? } else { upper.next_key()? }
    }
    Ok(false)
}

/// Whether a range delete of `deleting` covers a key of `other` for which `is_wrong` holds. That gets the seq
/// of the delete, and the lowest and highest seq of the key.
fn any_covered<V: Vfs>(
    deleting: &Table<V>,
    other: &Arc<Table<V>>,
    options: CursorOptions,
    is_wrong: fn(Seq, (Seq, Seq)) -> bool,
) -> Result<bool> {
    let props = &other.meta().props;
    let mut cursor = other.cursor(options);
    for delete in
        deleting.range_deletes()?.iter().filter(|delete| is_wrong(delete.seq, (props.seq_min, props.seq_max)))
    {
        cursor.seek(KeyRef::new(delete.cf, &delete.start))?;
        while cursor.valid() && cursor.key() < KeyRef::new(delete.cf, &delete.end) {
            if is_wrong(delete.seq, seqs_of_key(&mut cursor)?) {
                return Ok(true);
            }
            cursor.next_key()?;
        }
    }
    Ok(false)
}
