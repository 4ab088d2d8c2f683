//! A cursor that keeps the tree alive and holds a leaf with the path to it.
//!
//! A seek descends from the root, skipping compressed bytes, and compares the key with a leaf. This finds the
//! node at which the key diverges from the tree. That node's whole subtree is either before or after the key.
//!
//! A step climbs the saved path and validates each node first. If the node is not marked `replaced` and its
//! slot still points to the node below, that part of the path is current (rule 5 in the crate docs: an
//! unreplaced node is in the tree), so the step misses no key inserted before it. If a check fails, the
//! cursor seeks its key again and steps from there. The new path was found after the step began, so it needs
//! no validation.
#![allow(unsafe_code)]

mod living;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ptr::NonNull;

use nokv_core::arena::entries::EntryPosition;
use nokv_core::formats::{EntryRef, KeyRef, Seq, Version};
use nokv_core::{Cursor, Result, prefetch};

use crate::bitmap::KeyBitmap;
use crate::key::{Branch, TreeKey};
use crate::node::{Any, InnerRef, LeafRef, Node, NodeRef};
use crate::tree::Art;

/// The most bytes of a value that are prefetched when the cursor arrives at its key.
const VALUE_PREFETCH_BYTES: usize = 256;
/// The depth of a path that needs no second allocation.
const PATH_STEPS: usize = 12;

/// The direction of iteration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Back,
}

impl Direction {
    /// The next child after `branch` in this direction, or the first one if `branch` is `None`.
    #[inline]
    fn child<'a>(
        self,
        inner: InnerRef<'a>,
        branch: Option<Branch>,
        bitmap: &mut KeyBitmap,
    ) -> Option<(Branch, NodeRef<'a>)> {
        match self {
            Self::Forward => inner.next(branch, bitmap),
            Self::Back => inner.prev(branch, bitmap),
        }
    }
}

/// An inner node on the path, and the branch taken from it.
#[derive(Clone, Copy)]
struct Step {
    inner: NonNull<Any>,
    branch: Branch,
    /// The cached key bytes of `inner`.
    bitmap: KeyBitmap,
}

/// A cursor over an [`Art`].
pub struct ArtCursor {
    tree: Arc<Art>,
    /// The inner nodes of `tree` from the root to the leaf.
    path: Vec<Step>,
    /// A leaf of `tree`.
    leaf: Option<NonNull<Any>>,
    /// An entry of that leaf.
    entry: EntryPosition,
}

// SAFETY: the pointers lead into the arena of `tree`, which is `Send` and `Sync` and which the cursor keeps
// alive. Its contents are immutable except for atomics.
unsafe impl Send for ArtCursor {}
// SAFETY: as above; moving takes `&mut self`.
unsafe impl Sync for ArtCursor {}

/// Converts a raw node pointer to a reference whose lifetime is that of the tree borrow.
#[inline]
fn resolve(_tree: &Art, raw: NonNull<Any>) -> NodeRef<'_> {
    // SAFETY: called only with nodes of the cursor's own tree (fields `path` and `leaf`).
    unsafe { NodeRef::from_raw(raw) }
}

fn inner_of(tree: &Art, step: Step) -> InnerRef<'_> {
    match resolve(tree, step.inner).get() {
        Node::Inner(inner) => inner,
        Node::Leaf(_) => unreachable!("steps are made of inner nodes"),
    }
}

impl ArtCursor {
    pub(crate) const fn new(tree: Arc<Art>) -> Self {
        Self { tree, path: Vec::new(), leaf: None, entry: EntryPosition::END }
    }

    #[inline]
    fn leaf(&self) -> LeafRef<'_> {
        resolve(&self.tree, self.leaf.expect("the cursor is on a key")).any_leaf()
    }

    fn set_position(&mut self, leaf: Option<(NonNull<Any>, EntryPosition)>) {
        (self.leaf, self.entry) =
            leaf.map_or((None, EntryPosition::END), |(leaf, entry)| (Some(leaf), entry));
    }

    /// Moves to the first leaf of the subtree at `node`, in `direction`.
    fn descend(&mut self, node: NonNull<Any>, direction: Direction) {
        let mut at = resolve(&self.tree, node);
        let found = loop {
            match at.get() {
                Node::Leaf(leaf) => break Some((leaf.node().raw(), leaf.entries().first())),
                Node::Inner(inner) => {
                    inner.prefetch_children();
                    // An inner node always has children.
                    let mut bitmap = KeyBitmap::NOTHING;
                    let Some((branch, child)) = direction.child(inner, None, &mut bitmap) else { break None };
                    self.path.push(Step { inner: inner.node().raw(), branch, bitmap });
                    at = child;
                }
            }
        };
        self.set_position(found);
        // In a merge, rows of other sources come first.
        prefetch::bytes(
            self.entry().map_or(&[], |entry| &entry.value[..entry.value.len().min(VALUE_PREFETCH_BYTES)]),
        );
    }

    /// Moves to the next leaf beyond the saved path, which must be current.
    fn ascend(&mut self, direction: Direction) {
        let tree = &*self.tree;
        while let Some(step) = self.path.last_mut() {
            let inner = inner_of(tree, *step);
            if let Some((branch, child)) = direction.child(inner, Some(step.branch), &mut step.bitmap) {
                inner.prefetch_children();
                let child = child.raw();
                step.branch = branch;
                return self.descend(child, direction);
            }
            self.path.pop();
        }
        self.set_position(None);
    }

    /// Moves to the tree's first leaf in `direction`.
    fn seek_end(&mut self, direction: Direction) {
        self.path.clear();
        match self.tree.root().map(NodeRef::raw) {
            Some(root) => self.descend(root, direction),
            None => self.set_position(None),
        }
    }

    /// Moves to `key`, or to the nearest key in `direction`.
    fn seek_key(&mut self, key: TreeKey<'_>, direction: Direction) {
        self.path.clear();
        let tree = &*self.tree;
        let Some(mut at) = tree.root() else { return self.set_position(None) };
        self.path.reserve(PATH_STEPS);

        let (leaf, missing) = loop {
            match at.get() {
                Node::Leaf(leaf) => break (leaf, None),
                Node::Inner(inner) => {
                    let branch = key.branch(inner.depth());
                    let Some((branch, child)) =
                        branch.and_then(|branch| Some((branch, inner.child(branch)?.1)))
                    else {
                        break (inner.leaf(), Some((inner, branch)));
                    };
                    self.path.push(Step { inner: inner.node().raw(), branch, bitmap: KeyBitmap::NOTHING });
                    at = child;
                    at.prefetch();
                }
            }
        };

        let Some(depth) = leaf.key().common(key) else {
            // Exact match. It was reached by descent: an inner node's own leaf is linked before the node is
            // published.
            let position = Some((leaf.node().raw(), leaf.entries().first()));
            return self.set_position(position);
        };

        if let Some((inner, Some(branch))) = missing
            && depth >= inner.depth()
        {
            // The key belongs in this node, which has no child for it.
            self.path.push(Step { inner: inner.node().raw(), branch, bitmap: KeyBitmap::NOTHING });
            return self.ascend(direction);
        }

        // At `depth`, the key diverges from the whole subtree of the first node deeper than that.
        let mut apart = at.raw();
        while let Some(step) = self.path.last()
            && inner_of(tree, *step).depth() > depth
        {
            apart = step.inner;
            self.path.pop();
        }

        let side =
            if key.branch(depth) < leaf.key().branch(depth) { Direction::Forward } else { Direction::Back };
        if side == direction { self.descend(apart, direction) } else { self.ascend(direction) }
    }

    /// Moves to the adjacent key in `direction`.
    fn step(&mut self, direction: Direction) {
        let leaf = self.leaf.expect("the cursor is on a key");
        let tree = &*self.tree;
        let mut below = resolve(tree, leaf);
        while let Some(step) = self.path.last_mut() {
            let inner = inner_of(tree, *step);
            if inner.is_replaced() || inner.child(step.branch).map(|found| found.1) != Some(below) {
                return self.reseek_and_step(direction);
            }

            if let Some((branch, child)) = direction.child(inner, Some(step.branch), &mut step.bitmap) {
                // Scans usually continue, so prefetch the following sibling.
                if let Some((_, behind)) = direction.child(inner, Some(branch), &mut step.bitmap) {
                    behind.prefetch();
                    if let Node::Inner(behind) = behind.get() {
                        behind.prefetch_children();
                    }
                }
                let child = child.raw();
                step.branch = branch;
                return self.descend(child, direction);
            }

            below = inner.node();
            self.path.pop();
        }

        if tree.root() == Some(below) { self.set_position(None) } else { self.reseek_and_step(direction) }
    }

    /// Rebuilds the path with a seek, then steps.
    #[cold]
    fn reseek_and_step(&mut self, direction: Direction) {
        let tree = self.tree.clone();
        let key = resolve(&tree, self.leaf.expect("the cursor is on a key")).any_leaf().key();
        self.seek_key(key, direction);
        self.ascend(direction);
    }
}

impl Cursor for ArtCursor {
    #[inline]
    fn valid(&self) -> bool {
        self.leaf.is_some()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.seek_end(Direction::Forward);
        Ok(())
    }

    fn seek_last(&mut self) -> Result<()> {
        self.seek_end(Direction::Back);
        Ok(())
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek_key(TreeKey::new(key), Direction::Forward);
        Ok(())
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek_key(TreeKey::new(key), Direction::Back);
        Ok(())
    }

    fn next_key(&mut self) -> Result<()> {
        self.step(Direction::Forward);
        Ok(())
    }

    fn prev_key(&mut self) -> Result<()> {
        self.step(Direction::Back);
        Ok(())
    }

    fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.step_living(Direction::Forward, seq, limit.map(TreeKey::new));
        Ok(())
    }

    fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.step_living(Direction::Back, seq, limit.map(TreeKey::new));
        Ok(())
    }

    #[inline]
    fn key(&self) -> KeyRef<'_> {
        self.leaf().key().to_ref()
    }

    #[inline]
    fn entry(&self) -> Option<EntryRef<'_>> {
        // SAFETY: the entry lies in the arena of `tree`, which lives as long as `self`.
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
