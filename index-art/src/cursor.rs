//! A cursor that keeps the tree alive and holds a leaf with the path to it.
//!
//! A seek descends from the root, skipping compressed bytes, and compares the key with a leaf. This finds the
//! node at which the key diverges from the tree. That node's whole subtree is either before or after the key.
//!
//! A step climbs the saved path and validates each node first. If the node is not marked `replaced` and its slot
//! still points to the node below, that part of the path is current (rule 5 in the crate docs: an unreplaced node
//! is in the tree), so the step misses no key inserted before it. If a check fails, the cursor seeks its key
//! again and steps from there. The new path was found after the step began, so it needs no validation.
#![allow(unsafe_code)]

mod living;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ptr::NonNull;

use nokv_core::arena::entries::EntryPosition;
use nokv_core::formats::{EntryRef, KeyRef, Seq};
use nokv_core::{Cursor, Result};

use crate::key::{Branch, TreeKey};
use crate::node::{Any, InnerRef, LeafRef, Node, NodeRef};
use crate::seen::Seen;
use crate::tree::Art;

/// The direction of iteration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Forward,
    Back,
}

impl Way {
    /// The next child after `branch` in this direction, or the first one if `branch` is `None`.
    #[inline]
    fn child<'a>(
        self,
        inner: InnerRef<'a>,
        branch: Option<Branch>,
        seen: &mut Seen,
    ) -> Option<(Branch, NodeRef<'a>)> {
        match self {
            Self::Forward => inner.next(branch, seen),
            Self::Back => inner.prev(branch, seen),
        }
    }
}

/// An inner node on the path, and the branch taken from it.
#[derive(Clone, Copy)]
struct Step {
    inner: NonNull<Any>,
    branch: Branch,
    /// The cached key bytes of `inner`.
    seen: Seen,
}

/// A cursor over an [`Art`].
pub struct ArtCursor {
    tree: Arc<Art>,
    /// From the root to the leaf; nodes of `tree`.
    way: Vec<Step>,
    /// A leaf of `tree`.
    leaf: Option<NonNull<Any>>,
    /// An entry of that leaf.
    entry: EntryPosition,
}

// SAFETY: the pointers lead into the arena of `tree`, which is `Send` and `Sync` and which the cursor keeps alive.
// Its contents are immutable except for atomics.
unsafe impl Send for ArtCursor {}
// SAFETY: as above; moving takes `&mut self`.
unsafe impl Sync for ArtCursor {}

/// Converts a raw node pointer to a reference whose lifetime is that of the tree borrow.
#[inline]
fn resolve(_tree: &Art, raw: NonNull<Any>) -> NodeRef<'_> {
    // SAFETY: called only with nodes of the cursor's own tree (fields `way` and `leaf`).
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
        Self { tree, way: Vec::new(), leaf: None, entry: EntryPosition::END }
    }

    #[inline]
    fn leaf(&self) -> LeafRef<'_> {
        resolve(&self.tree, self.leaf.expect("the cursor is on a key")).any_leaf()
    }

    fn stand_on(&mut self, leaf: Option<(NonNull<Any>, EntryPosition)>) {
        (self.leaf, self.entry) =
            leaf.map_or((None, EntryPosition::END), |(leaf, entry)| (Some(leaf), entry));
    }

    /// Moves to the first leaf of the subtree at `node`, in direction `way`.
    fn descend(&mut self, node: NonNull<Any>, way: Way) {
        let mut at = resolve(&self.tree, node);
        let found = loop {
            match at.get() {
                Node::Leaf(leaf) => break Some((leaf.node().raw(), leaf.entries().first())),
                Node::Inner(inner) => {
                    // An inner node always has children.
                    let mut seen = Seen::NOTHING;
                    let Some((branch, child)) = way.child(inner, None, &mut seen) else { break None };
                    self.way.push(Step { inner: inner.node().raw(), branch, seen });
                    at = child;
                }
            }
        };
        self.stand_on(found);
    }

    /// Moves to the next leaf beyond the saved path, which must be current.
    fn ascend(&mut self, way: Way) {
        let tree = &*self.tree;
        while let Some(step) = self.way.last_mut() {
            let inner = inner_of(tree, *step);
            if let Some((branch, child)) = way.child(inner, Some(step.branch), &mut step.seen) {
                let child = child.raw();
                step.branch = branch;
                return self.descend(child, way);
            }
            self.way.pop();
        }
        self.stand_on(None);
    }

    /// Moves to the tree's first leaf in direction `way`.
    fn seek_end(&mut self, way: Way) {
        self.way.clear();
        match self.tree.root().map(NodeRef::raw) {
            Some(root) => self.descend(root, way),
            None => self.stand_on(None),
        }
    }

    /// Moves to `key`, or to the nearest key in direction `way`.
    fn seek_key(&mut self, key: TreeKey<'_>, way: Way) {
        self.way.clear();
        let tree = &*self.tree;
        let Some(mut at) = tree.root() else { return self.stand_on(None) };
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
                    self.way.push(Step { inner: inner.node().raw(), branch, seen: Seen::NOTHING });
                    at = child;
                }
            }
        };
        let Some(depth) = leaf.key().common(key) else {
            // Exact match. It was reached by descent: an inner node's own leaf is linked before the node is
            // published.
            let position = Some((leaf.node().raw(), leaf.entries().first()));
            return self.stand_on(position);
        };
        if let Some((inner, Some(branch))) = missing
            && depth >= inner.depth()
        {
            // The key belongs in this node, which has no child for it.
            self.way.push(Step { inner: inner.node().raw(), branch, seen: Seen::NOTHING });
            return self.ascend(way);
        }
        // At `depth`, the key diverges from the whole subtree of the first node deeper than that.
        let mut apart = at.raw();
        while let Some(step) = self.way.last()
            && inner_of(tree, *step).depth() > depth
        {
            apart = step.inner;
            self.way.pop();
        }
        let lies = if key.branch(depth) < leaf.key().branch(depth) { Way::Forward } else { Way::Back };
        if lies == way { self.descend(apart, way) } else { self.ascend(way) }
    }

    /// Moves to the adjacent key in direction `way`.
    fn step(&mut self, way: Way) {
        let leaf = self.leaf.expect("the cursor is on a key");
        let tree = &*self.tree;
        let mut below = resolve(tree, leaf);
        while let Some(step) = self.way.last_mut() {
            let inner = inner_of(tree, *step);
            if inner.is_replaced() || inner.child(step.branch).map(|found| found.1) != Some(below) {
                return self.step_anew(way);
            }
            if let Some((branch, child)) = way.child(inner, Some(step.branch), &mut step.seen) {
                // Scans usually continue, so prefetch the following sibling.
                if let Some((_, behind)) = way.child(inner, Some(branch), &mut step.seen) {
                    behind.prefetch();
                }
                let child = child.raw();
                step.branch = branch;
                return self.descend(child, way);
            }
            below = inner.node();
            self.way.pop();
        }
        if tree.root() == Some(below) { self.stand_on(None) } else { self.step_anew(way) }
    }

    /// Rebuilds the path with a seek, then steps.
    #[cold]
    fn step_anew(&mut self, way: Way) {
        let tree = self.tree.clone();
        let key = resolve(&tree, self.leaf.expect("the cursor is on a key")).any_leaf().key();
        self.seek_key(key, way);
        self.ascend(way);
    }
}

impl Cursor for ArtCursor {
    #[inline]
    fn valid(&self) -> bool {
        self.leaf.is_some()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.seek_end(Way::Forward);
        Ok(())
    }

    fn seek_last(&mut self) -> Result<()> {
        self.seek_end(Way::Back);
        Ok(())
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek_key(TreeKey::new(key), Way::Forward);
        Ok(())
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek_key(TreeKey::new(key), Way::Back);
        Ok(())
    }

    fn next_key(&mut self) -> Result<()> {
        self.step(Way::Forward);
        Ok(())
    }

    fn prev_key(&mut self) -> Result<()> {
        self.step(Way::Back);
        Ok(())
    }

    fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.step_living(Way::Forward, seq, limit.map(TreeKey::new));
        Ok(())
    }

    fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.step_living(Way::Back, seq, limit.map(TreeKey::new));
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
}
