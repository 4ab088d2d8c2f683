//! Lookup and insert. The crate docs give the concurrency rules.

use alloc::sync::Arc;
use core::ptr;

use nokv_core::MemIndex;
use nokv_core::arena::Arena;
use nokv_core::arena::entries::{Entries, NewEntry};
use nokv_core::each_new;
use nokv_core::formats::{EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::prefetch::KEYS_MAX;
use nokv_core::sync::{AtomicUsize, Mutex, MutexGuard, Ordering};

use crate::cursor::ArtCursor;
use crate::key::{Branch, TreeKey};
use crate::marks::TombstoneMarks;
use crate::node::{self, InnerRef, LeafRef, Node, NodeRef, Slot};
use crate::recent::RecentLeaves;

/// How many node locks there are.
const LOCKS: usize = 16;

/// Cache-line padding that prevents false sharing between writers and readers.
#[repr(align(64))]
struct CachePadded<T>(T);

/// The adaptive radix tree. See the crate docs.
pub struct Art {
    root: Slot,
    /// The arena of inner nodes. They have their own for locality: a search touches several of them, then one
    /// leaf and its entry.
    inners: Arena,
    /// The arena of leaves and entries. A new leaf lies before its entry.
    leaves: Arena,
    locks: [CachePadded<Mutex<()>>; LOCKS],
    inserts: CachePadded<AtomicUsize>,
    /// The number of inserts that are currently clearing tombstone marks.
    reviving: CachePadded<AtomicUsize>,
    marks: TombstoneMarks,
    recent: RecentLeaves,
}

/// A slot and its containing node. The root slot has no parent.
#[derive(Clone, Copy)]
struct SlotRef<'a> {
    parent: Option<InnerRef<'a>>,
    slot: &'a Slot,
}

/// The action for an insert, planned without locks.
enum Plan<'a> {
    /// The tree is empty.
    First,
    /// The key has a leaf.
    Found(LeafRef<'a>),
    /// Add a leaf at an unused branch of the inner node that the slot points to.
    Add(SlotRef<'a>, InnerRef<'a>, Branch),
    /// The key diverges at `depth` from the subtree `below`, which the slot points to.
    Fork { slot_ref: SlotRef<'a>, below: NodeRef<'a>, depth: usize },
}

/// A concurrent write invalidated the plan.
struct Outdated;

impl Art {
    /// What the root slot leads to.
    #[inline]
    pub(crate) fn root(&self) -> Option<NodeRef<'_>> {
        node::load(&self.root)
    }

    #[inline]
    fn find(&self, key: TreeKey<'_>) -> Option<LeafRef<'_>> {
        if let Some(leaf) = self.recent.get(key) {
            return Some(leaf);
        }
        let mut at = self.root()?;
        loop {
            match at.get() {
                Node::Leaf(leaf) => return (leaf.key() == key).then_some(leaf),
                Node::Inner(inner) => at = inner.child(key.branch(inner.depth())?)?.1,
            }
            at.prefetch();
        }
    }

    fn plan(&self, key: TreeKey<'_>) -> Result<Plan<'_>, Outdated> {
        let mut slot_ref = SlotRef { parent: None, slot: &self.root };
        let Some(mut at) = self.root() else { return Ok(Plan::First) };

        let depth = loop {
            match at.get() {
                Node::Leaf(leaf) => match leaf.key().common(key) {
                    None => return Ok(Plan::Found(leaf)),
                    Some(common) => break common,
                },
                Node::Inner(inner) => {
                    let branch = key.branch(inner.depth());
                    if let Some((slot, child)) = branch.and_then(|branch| inner.child(branch)) {
                        slot_ref = SlotRef { parent: Some(inner), slot };
                        at = child;
                        at.prefetch();
                        continue;
                    }
                    // The descent skipped compressed bytes, so compare with a leaf below. It cannot be the
                    // key's own leaf, or the branch would have a child.
                    let common = inner.leaf().key().common(key).ok_or(Outdated)?;
                    match branch {
                        Some(branch) if common >= inner.depth() => {
                            return Ok(Plan::Add(slot_ref, inner, branch));
                        }
                        _ => break common,
                    }
                }
            }
        };

        // No node on the path branches at exactly `depth`, since the key and `at` took the same branches.
        if slot_ref.parent.is_none_or(|parent| parent.depth() < depth) {
            return Ok(Plan::Fork { slot_ref, below: at, depth });
        }
        self.plan_fork_above(key, depth)
    }

    /// Descends again from the root to the first node deeper than `depth`.
    #[cold]
    fn plan_fork_above(&self, key: TreeKey<'_>, depth: usize) -> Result<Plan<'_>, Outdated> {
        let mut slot_ref = SlotRef { parent: None, slot: &self.root };
        let mut at = self.root().ok_or(Outdated)?;
        while let Node::Inner(inner) = at.get()
            && inner.depth() < depth
        {
            let branch = key.branch(inner.depth()).ok_or(Outdated)?;
            let (slot, child) = inner.child(branch).ok_or(Outdated)?;
            slot_ref = SlotRef { parent: Some(inner), slot };
            at = child;
        }
        let parts_there = at.any_leaf().key().common(key) == Some(depth);
        let lies_behind = match at.get() {
            Node::Leaf(_) => true,
            Node::Inner(inner) => inner.depth() > depth,
        };
        if parts_there && lies_behind { Ok(Plan::Fork { slot_ref, below: at, depth }) } else { Err(Outdated) }
    }

    /// Links a leaf according to `plan`, if the plan is still valid. `leaf` allocates it at most once.
    fn apply_plan<'a>(
        &'a self,
        plan: Plan<'a>,
        key: TreeKey<'_>,
        leaf: &mut impl FnMut() -> LeafRef<'a>,
    ) -> Result<(), Outdated> {
        match plan {
            Plan::Found(_) => unreachable!("an entry of a known key needs no leaf"),
            Plan::First => {
                let leaf = leaf();
                let _lock = self.lock(None);
                if self.root().is_some() {
                    return Err(Outdated);
                }
                node::store(&self.root, leaf.node());
            }
            Plan::Fork { slot_ref, below, depth } => {
                let leaf = leaf();
                let old = below.any_leaf().key().branch(depth).ok_or(Outdated)?;
                let new = key.branch(depth).ok_or(Outdated)?;
                let fork = InnerRef::fork(&self.inners, depth, (old, below), (new, leaf));
                let _lock = self.lock(slot_ref.parent);
                Self::check(slot_ref, below)?;
                node::store(slot_ref.slot, fork.node());
            }
            Plan::Add(slot_ref, inner, branch) => {
                let leaf = leaf();
                if branch == Branch::END || !inner.is_full() {
                    let _lock = self.lock(Some(inner));
                    if inner.is_replaced() || inner.child(branch).is_some() {
                        return Err(Outdated);
                    }
                    return if inner.add(branch, leaf.node()) { Ok(()) } else { Err(Outdated) };
                }

                // The node is full, so a larger copy replaces it. That changes the parent's slot too.
                let _locks = self.lock_both(slot_ref.parent, inner);
                Self::check(slot_ref, inner.node())?;
                // The slot still points to `inner`, so it has not been replaced.
                if inner.child(branch).is_some() {
                    return Err(Outdated);
                }

                let grown = inner.grown(&self.inners);
                let added = grown.add(branch, leaf.node());
                assert!(added, "a grown node has room");
                node::store(slot_ref.slot, grown.node());
                inner.set_replaced();
            }
        }
        Ok(())
    }

    /// Checks that the slot is still in the tree and points to `node`. Requires the slot's lock.
    fn check(slot_ref: SlotRef<'_>, node: NodeRef<'_>) -> Result<(), Outdated> {
        let in_tree = slot_ref.parent.is_none_or(|parent| !parent.is_replaced());
        if in_tree && node::load(slot_ref.slot) == Some(node) { Ok(()) } else { Err(Outdated) }
    }

    /// The index of the lock for `node`, or for the root slot if `None`.
    fn lock_number(node: Option<InnerRef<'_>>) -> usize {
        // A replayed schedule must take the same locks, regardless of node addresses.
        if cfg!(any(loom, shuttle)) {
            return node.map_or(0, |inner| 1 + inner.depth()) % LOCKS;
        }
        // Nodes are at least 64 bytes apart.
        node.map_or(0, |inner| (inner.node().raw().addr().get() >> 6).wrapping_mul(0x9e37_79b1) >> 7) % LOCKS
    }

    fn lock(&self, node: Option<InnerRef<'_>>) -> MutexGuard<'_, ()> {
        self.locks[Self::lock_number(node)].0.lock()
    }

    /// Locks both nodes in lock index order. They may share one lock.
    fn lock_both(
        &self,
        parent: Option<InnerRef<'_>>,
        child: InnerRef<'_>,
    ) -> (MutexGuard<'_, ()>, Option<MutexGuard<'_, ()>>) {
        let a = Self::lock_number(parent);
        let b = Self::lock_number(Some(child));
        let first = self.locks[a.min(b)].0.lock();
        (first, (a != b).then(|| self.locks[a.max(b)].0.lock()))
    }

    /// Puts the entry at its key's leaf, which is made if there is none.
    fn link(&self, key: TreeKey<'_>, entry: &EntryRef<'_>) {
        let mut made = None;
        let mut leaf = || *made.get_or_insert_with(|| LeafRef::new(&self.leaves, key, entry));
        loop {
            match self.recent.get(key).map_or_else(|| self.plan(key), |leaf| Ok(Plan::Found(leaf))) {
                // If another writer added the key first, any leaf that we allocated stays unused.
                Ok(Plan::Found(found)) => return found.add_entry(NewEntry::new(&self.leaves, entry)),
                Ok(plan) => {
                    if self.apply_plan(plan, key, &mut leaf).is_ok() {
                        return;
                    }
                }
                Err(Outdated) => {}
            }
        }
    }

    /// Clears the tombstone marks on the path to a key that was written.
    #[cold]
    fn revive(&self, key: TreeKey<'_>) {
        let mut at = self.root();
        while let Some(Node::Inner(inner)) = at.map(NodeRef::get) {
            inner.revive();
            at = key.branch(inner.depth()).and_then(|branch| inner.child(branch)).map(|found| found.1);
        }
    }

    /// The tree-wide state of the tombstone marks.
    pub(crate) const fn marks(&self) -> &TombstoneMarks {
        &self.marks
    }

    /// Synchronizes a marking cursor with inserts. It then sees the entries of all counted inserts, and later
    /// inserts see its earlier marks. Returns false while an insert is clearing marks, because existing marks
    /// may be stale.
    pub(crate) fn sync_with_inserts(&self) -> bool {
        self.inserts.0.fetch_add(0, Ordering::AcqRel);
        self.reviving.0.fetch_add(0, Ordering::AcqRel) == 0
    }
}

impl MemIndex for Art {
    type Config = ();
    type Entries<'a> = Entries<'a>;
    type Cursor = ArtCursor;

    fn new((): &(), bytes: usize) -> Self {
        Self {
            root: Slot::new(ptr::null_mut()),
            inners: Arena::new(bytes / 2),
            leaves: Arena::new(bytes),
            locks: each_new!(CachePadded(Mutex::new(())); LOCKS),
            inserts: CachePadded(AtomicUsize::new(0)),
            reviving: CachePadded(AtomicUsize::new(0)),
            marks: TombstoneMarks::default(),
            recent: RecentLeaves::new(bytes),
        }
    }

    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) {
        let key = TreeKey::new(key);
        self.link(key, entry);
        // ORDER: link the entry, increment this counter, then check for marks; see `marks.rs`.
        self.inserts.0.fetch_add(1, Ordering::AcqRel);
        if entry.kind != Kind::Delete && self.marks.has_marks() {
            self.reviving.0.fetch_add(1, Ordering::AcqRel);
            self.revive(key);
            self.reviving.0.fetch_sub(1, Ordering::AcqRel);
        }
    }

    fn skip_entries(entries: &mut Entries<'_>, version: Version, seq: Seq) {
        entries.skip_to(version, seq);
    }

    fn entries(&self, key: KeyRef<'_>) -> Entries<'_> {
        self.find(TreeKey::new(key)).map(|leaf| leaf.entries().iter()).unwrap_or_default()
    }

    /// Descends one level for all keys at a time, so that their cache misses overlap.
    fn prefetch(&self, keys: &[KeyRef<'_>]) {
        let mut path_nodes = [None; KEYS_MAX];
        for (key, node) in keys.iter().zip(&mut path_nodes) {
            *node = self.root();
            if node.is_some() && self.recent.get(TreeKey::new(*key)).is_some() {
                *node = None;
            }
        }

        let mut has_descended = true;
        while core::mem::take(&mut has_descended) {
            for (key, slot_ref) in keys.iter().zip(&mut path_nodes) {
                match slot_ref.take().map(NodeRef::get) {
                    Some(Node::Inner(inner)) => {
                        let child =
                            TreeKey::new(*key).branch(inner.depth()).and_then(|branch| inner.child(branch));
                        *slot_ref = child.map(|(_, child)| child);
                        // Where the path ends, an insert compares its key with that of a leaf.
                        slot_ref.unwrap_or(inner.leaf().node()).prefetch();
                        has_descended |= slot_ref.is_some();
                    }
                    Some(Node::Leaf(leaf)) => {
                        leaf.entries().prefetch();
                        self.recent.put(TreeKey::new(*key), leaf);
                    }
                    None => {}
                }
            }
        }
    }

    fn cursor(self: &Arc<Self>) -> ArtCursor {
        ArtCursor::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.inners.memory_bytes()
            + self.leaves.memory_bytes()
            + self.recent.memory_bytes()
    }

    fn wants_memory(&self) -> bool {
        self.inners.wants_chunk() || self.leaves.wants_chunk()
    }

    fn prepare_memory(&self) {
        self.inners.prepare_chunk();
        self.leaves.prepare_chunk();
    }

    fn len(&self) -> usize {
        self.inserts.0.load(Ordering::Relaxed)
    }
}
