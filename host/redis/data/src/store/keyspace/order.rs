//! Keeps Redis's order for the hashes and sets in rows that Redis would store compactly.
//!
//! 1. A set of integers is sorted when it is read. The others have an [order row](order), which only the
//!    addition or removal of an element rewrites.
//! 2. The row is deleted when the collection outgrows Redis's limits, a field gets an expiry, or it is
//!    packed.

use std::cell::{Cell, RefCell};

use nokv_core::Result;
use nokv_core::formats::redis::{Head, Kind, order};

use super::packed::Rows;
use super::{Collection, Keyspace, part_of};
use crate::commands::args::parse_integer;
use crate::store::backend::{Cursor, Stored, Table};
use crate::types::elements::is_compact;

const fn is_ordered(kind: Kind, head: &Head) -> bool {
    matches!(kind, Kind::Hash | Kind::Set) && is_compact(kind, head) && !head.has(Head::EXPIRING_FIELDS)
}

/// Returns whether a collection in rows may have an order row.
pub(super) const fn has_order_row(kind: Kind, head: &Head) -> bool {
    is_ordered(kind, head) && (matches!(kind, Kind::Hash) || head.has(Head::NOT_INTEGERS))
}

/// What the next save changes in the order row.
#[derive(Debug, Clone)]
pub(super) struct OrderEdits {
    pub(super) may_be_stored: Cell<bool>,
    /// Each element's tag, and whether it was added or removed.
    edits: RefCell<Vec<(u32, bool)>>,
}

impl OrderEdits {
    pub(super) const fn new() -> Self {
        Self { may_be_stored: Cell::new(false), edits: RefCell::new(Vec::new()) }
    }
}

impl Collection<'_> {
    /// Records that an element's row was added or removed.
    pub(in crate::store) fn note_order(&mut self, part: &[u8], is_added: bool) {
        if has_order_row(self.kind, &self.head) {
            self.elements.order.edits.get_mut().push((order::tag_of(part), is_added));
        }
    }
}

impl Keyspace {
    pub(super) fn save_order(&mut self, of: &Collection<'_>) -> Result<()> {
        let OrderEdits { may_be_stored, edits } = &of.elements.order;
        let edits = edits.take();
        let is_needed = has_order_row(of.kind, &of.head);
        if of.is_packed() {
            return Ok(());
        }

        if !is_needed && may_be_stored.take() {
            self.txn.delete(Table::Scores, &of.element(&[]));
        }
        if !is_needed || edits.is_empty() {
            return Ok(());
        }

        let row = of.element(&[]);
        let stored = if may_be_stored.replace(true) { self.txn.get(Table::Scores, &row)? } else { None };
        let mut tags = stored.as_ref().map_or_else(Vec::new, |stored| order::decode(&stored.value));
        for (tag, is_added) in edits {
            tags.retain(|other| *other != tag);
            if is_added {
                tags.push(tag);
            }
        }

        // Drop the tags of missing elements, which a release that does not know the order row has removed.
        if tags.len() as u64 > of.head.count {
            let mut rows = self.txn.scan_keys(Table::Elements, &row, Some(&of.end()))?;
            let mut live = Vec::new();
            while rows.advance()? {
                live.push(order::tag_of(part_of(rows.key())));
            }
            tags.retain(|tag| live.contains(tag));
        }

        if stored.is_some() || (!tags.is_empty() && self.may_pack(of.kind)) {
            self.txn.set(Table::Scores, &row, order::encode(&tags));
        }
        Ok(())
    }
}

/// Puts the `rows` of a whole collection into Redis's order, if it has one. `order_row` reads its row of
/// [`Table::Scores`].
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn in_redis_order(
    kind: Kind,
    head: &Head,
    mut rows: Box<dyn Cursor>,
    order_row: impl FnOnce() -> Result<Option<Stored>>,
) -> Result<Box<dyn Cursor>> {
    if !is_ordered(kind, head) {
        return Ok(rows);
    }
    let mut ranks: Vec<(u32, usize)> = Vec::new();
    if has_order_row(kind, head) {
        let Some(stored) = order_row()? else { return Ok(rows) };
        ranks.extend(order::decode(&stored.value).into_iter().zip(0..));
        ranks.sort_unstable();
    }
    // Read one row more than the head counts, so that the caller still notices damage.
    Rows::sorted(&mut *rows, head.count + 1, |name| {
        let found = ranks.binary_search_by_key(&order::tag_of(name), |(tag, _)| *tag);
        (found.ok().map(|at| ranks[at].1), (kind == Kind::Set).then(|| parse_integer(name)))
    })
}
