//! A cursor that keeps the list alive and points to a node and one of its entries.
//!
//! Nodes and entries are never unlinked, so a position stays valid during concurrent inserts. Each step sees
//! everything that was linked before it.
#![allow(unsafe_code)]

use alloc::sync::Arc;
use core::ptr::NonNull;

use nokv_core::arena::entries::EntryPosition;
use nokv_core::formats::{EntryRef, KeyRef, Seq, Version};
use nokv_core::{Cursor, Result};

use crate::list::Skiplist;
use crate::node::{Node, NodeRef};

/// A cursor over a [`Skiplist`].
pub struct SkiplistCursor {
    list: Arc<Skiplist>,
    /// The current node, which lives in the arena of `list`. `None` if the cursor is not positioned on a key.
    at: Option<NonNull<Node>>,
    /// An entry of that node.
    entry: EntryPosition,
}

// SAFETY: the pointers lead into the arena of `list`, which is `Send` and `Sync` and which the cursor keeps
// alive. Its contents are immutable except for atomics.
unsafe impl Send for SkiplistCursor {}
// SAFETY: as above; moving takes `&mut self`.
unsafe impl Sync for SkiplistCursor {}

/// A node and its newest entry.
#[inline]
fn position(node: Option<NodeRef<'_>>) -> (Option<NonNull<Node>>, EntryPosition) {
    node.map_or((None, EntryPosition::END), |node| (Some(node.raw()), node.entries().first()))
}

impl SkiplistCursor {
    pub(crate) const fn new(list: Arc<Skiplist>) -> Self {
        Self { list, at: None, entry: EntryPosition::END }
    }

    /// Moves to the node that `find` returns.
    #[inline]
    fn move_to(&mut self, find: impl for<'a> FnOnce(&'a Skiplist) -> Option<NodeRef<'a>>) -> Result<()> {
        (self.at, self.entry) = position(find(&self.list));
        Ok(())
    }

    fn node(&self) -> NodeRef<'_> {
        let raw = self.at.expect("the cursor is on a key");
        // SAFETY: the node is one of `list`, which owns its arena and lives as long as `self`.
        unsafe { NodeRef::from_raw(raw) }
    }
}

impl Cursor for SkiplistCursor {
    fn valid(&self) -> bool {
        self.at.is_some()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.move_to(Skiplist::first)
    }

    fn seek_last(&mut self) -> Result<()> {
        self.move_to(Skiplist::last)
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.move_to(|list| list.at_or_after(key))
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.move_to(|list| list.at_or_before(key))
    }

    fn next_key(&mut self) -> Result<()> {
        (self.at, self.entry) = position(self.node().next(0));
        Ok(())
    }

    fn prev_key(&mut self) -> Result<()> {
        (self.at, self.entry) = position(self.list.before(self.node()));
        Ok(())
    }

    fn key(&self) -> KeyRef<'_> {
        self.node().key()
    }

    fn entry(&self) -> Option<EntryRef<'_>> {
        // SAFETY: the entry lies in the arena of `list`, which lives as long as `self`.
        unsafe { self.entry.get() }
    }

    fn next_entry(&mut self) -> Result<()> {
        // SAFETY: as in `entry`.
        self.entry = unsafe { self.entry.next() };
        Ok(())
    }

    fn skip_entries(&mut self, version: Version, seq: Seq) {
        // SAFETY: as in `entry`.
        self.entry = unsafe { self.entry.skip_to(version, seq) };
    }
}
