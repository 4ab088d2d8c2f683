//! Node layouts, child lookup, and the mutations that the rules in the crate docs allow.
//!
//! ```text
//! leaf    kind - key_bytes cf | entries | key
//! inner   kind state count depth | leaf | terminal | then, by kind:
//!   4, 16   key bytes in words | slots          append only, in order of arrival; `count` are valid
//!   48      index of 256 bytes | slots          0: none, else slot + 1
//!   256     slots
//! ```
//! All nodes live in the tree's arenas, which are freed together, so a reference is valid while they are
//! borrowed.
#![allow(unsafe_code)]

use core::marker::PhantomData;
use core::ptr::{self, NonNull};
use core::slice;

use nokv_core::arena::entries::{EntryList, NewEntry};
use nokv_core::arena::{ALIGN, Arena};
use nokv_core::formats::Kind::Delete as Deleted;
use nokv_core::formats::{CfId, EntryRef, KeyRef, Seq, Version};
use nokv_core::sync::{AtomicPtr, AtomicU8, AtomicU16, AtomicUsize, Fixed, Ordering};
use nokv_core::{each_new, prefetch};

use crate::bitmap::KeyBitmap;
use crate::key::{Branch, TreeKey};

/// The tag in the first byte of every node.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Leaf,
    Four,
    Sixteen,
    FortyEight,
    Full,
}

/// A node of unknown kind: no more than its first byte, so that a reference to it covers no atomics.
#[repr(C)]
pub struct Any {
    kind: Kind,
}

/// A link to a child.
pub type Slot = AtomicPtr<Any>;

#[repr(C, align(8))]
struct Leaf {
    kind: Kind,
    key_bytes: Fixed<u16>,
    cf: u32,
    entries: EntryList,
}

#[repr(C, align(8))]
struct Head {
    kind: Kind,
    /// The flags `REPLACED`, `MARKING` and `ALL_DELETED`.
    state: AtomicU8,
    count: AtomicU16,
    /// The byte offset at which the subtree's keys diverge.
    depth: Fixed<u32>,
    /// A leaf below.
    leaf: NonNull<Any>,
    terminal: Slot,
}

/// State flag: a larger copy has taken the node's place.
const REPLACED: u8 = 1;
/// State flag: a cursor is checking whether all keys below are deleted; see `marks.rs`.
const MARKING: u8 = 2;
/// State flag: all keys below are deleted.
const ALL_DELETED: u8 = 4;

/// Key bytes of a small node, in words that are searched whole. Byte `i` is lane `i % LANES` of its word.
struct Bytes<const WORDS: usize>([AtomicUsize; WORDS]);

/// The number of key bytes in one word.
const LANES: usize = size_of::<usize>();
/// A word with 1 in every byte. Multiplying it by a byte repeats that byte in all lanes.
const ONES: usize = usize::MAX / 255;

#[repr(C)]
struct Small<const WORDS: usize, const N: usize> {
    head: Head,
    bytes: Bytes<WORDS>,
    slots: [Slot; N],
}

type Four = Small<{ 4usize.div_ceil(LANES) }, 4>;
type Sixteen = Small<{ 16usize.div_ceil(LANES) }, 16>;

#[repr(C)]
struct FortyEight {
    head: Head,
    index: [AtomicU8; 256],
    slots: [Slot; 48],
}

#[repr(C)]
struct Full {
    head: Head,
    slots: [Slot; 256],
}

/// Cache lines of 64 bytes to prefetch: the key, the entry header and the start of the value. The hardware
/// prefetcher handles the rest of a longer value.
const PREFETCHED_LINES: usize = 4;

const _: () = assert!(align_of::<Leaf>() <= ALIGN && align_of::<Head>() <= ALIGN);
const _: () = assert!(align_of::<Full>() <= ALIGN && align_of::<Four>() <= ALIGN);

impl<const WORDS: usize> Bytes<WORDS> {
    /// Returns the position of `byte` among the first `count` key bytes.
    #[inline]
    fn find(&self, byte: u8, count: usize) -> Option<usize> {
        for (i, word) in self.0.iter().enumerate() {
            let difference = word.load(Ordering::Relaxed) ^ (ONES * byte as usize);
            // The lowest set bit is in the first lane that is zero; lanes above it may be set wrongly.
            let zeros = difference.wrapping_sub(ONES) & !difference & (ONES << 7);
            if zeros != 0 {
                let at = i * LANES + zeros.trailing_zeros() as usize / 8;
                return (at < count).then_some(at);
            }
        }
        None
    }

    #[inline]
    fn get(&self, at: usize) -> u8 {
        (self.0[at / LANES].load(Ordering::Relaxed) >> (at % LANES * 8)) as u8
    }

    /// Sets byte `at`, which is still zero. Requires the node's lock.
    fn set(&self, at: usize, byte: u8) {
        let word = &self.0[at / LANES];
        word.store(word.load(Ordering::Relaxed) | (byte as usize) << (at % LANES * 8), Ordering::Relaxed);
    }
}

impl<const WORDS: usize, const N: usize> Small<WORDS, N> {
    const HOLDS: () = assert!(WORDS * LANES >= N);

    #[inline]
    fn slot(&self, byte: u8) -> Option<&Slot> {
        let count = self.head.count.load(Ordering::Acquire) as usize;
        self.bytes.find(byte, count).map(|at| &self.slots[at])
    }

    /// The least byte from `first` on, and its slot.
    #[inline]
    fn next(&self, first: u8, bitmap: &mut KeyBitmap) -> Option<(u8, &Slot)> {
        self.refresh_bitmap(bitmap);
        let byte = bitmap.next(first)?;
        Some((byte, self.slot(byte)?))
    }

    /// The greatest byte up to `last`, and its slot.
    #[inline]
    fn prev(&self, last: u8, bitmap: &mut KeyBitmap) -> Option<(u8, &Slot)> {
        self.refresh_bitmap(bitmap);
        let byte = bitmap.prev(last)?;
        Some((byte, self.slot(byte)?))
    }

    /// Refreshes `bitmap` if the node has gained children.
    #[inline]
    fn refresh_bitmap(&self, bitmap: &mut KeyBitmap) {
        let count = self.head.count.load(Ordering::Acquire);
        if count != bitmap.count() {
            *bitmap = KeyBitmap::of(count);
            for at in 0..count as usize {
                bitmap.add(self.bytes.get(at));
            }
        }
    }

    /// Adds a child, or returns false if the node is full. Requires the node's lock.
    fn add(&self, byte: u8, child: *mut Any) -> bool {
        let count = self.head.count.load(Ordering::Relaxed);
        let Some(slot) = self.slots.get(count as usize) else { return false };
        self.bytes.set(count as usize, byte);
        slot.store(child, Ordering::Release);
        self.head.count.store(count + 1, Ordering::Release);
        true
    }
}

impl FortyEight {
    #[inline]
    fn slot(&self, byte: u8) -> Option<&Slot> {
        let at = self.index[byte as usize].load(Ordering::Acquire);
        self.slots.get((at as usize).wrapping_sub(1))
    }

    /// Adds a child, or returns false if the node is full. Requires the node's lock.
    fn add(&self, byte: u8, child: *mut Any) -> bool {
        let count = self.head.count.load(Ordering::Relaxed);
        let Some(slot) = self.slots.get(count as usize) else { return false };
        slot.store(child, Ordering::Release);
        self.index[byte as usize].store(count as u8 + 1, Ordering::Release);
        self.head.count.store(count + 1, Ordering::Relaxed);
        true
    }
}

/// A node of the tree whose arena is borrowed for `'a`.
#[derive(Clone, Copy)]
pub struct NodeRef<'a> {
    node: NonNull<Any>,
    arena: PhantomData<&'a Arena>,
}

impl PartialEq for NodeRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.node == other.node
    }
}

/// A leaf.
#[derive(Clone, Copy)]
pub struct LeafRef<'a>(NodeRef<'a>);

/// An inner node.
#[derive(Clone, Copy)]
pub struct InnerRef<'a>(NodeRef<'a>);

/// A node, classified as a leaf or an inner node.
pub enum Node<'a> {
    /// A leaf.
    Leaf(LeafRef<'a>),
    /// An inner node.
    Inner(InnerRef<'a>),
}

/// An inner node by its kind.
enum Body<'a> {
    Four(&'a Four),
    Sixteen(&'a Sixteen),
    FortyEight(&'a FortyEight),
    Full(&'a Full),
}

/// Loads the node that `slot` points to. The borrow of the slot keeps the arena alive.
#[inline]
pub fn load(slot: &Slot) -> Option<NodeRef<'_>> {
    NonNull::new(slot.load(Ordering::Acquire)).map(|node| NodeRef { node, arena: PhantomData })
}

/// Points `slot` to `node`. Requires the lock of the node that contains the slot, if any.
#[inline]
pub fn store(slot: &Slot, node: NodeRef<'_>) {
    slot.store(node.node.as_ptr(), Ordering::Release);
}

impl<'a> NodeRef<'a> {
    /// The node that `raw` was made from.
    ///
    /// # Safety
    /// The arena of the node lives at least as long as `'a`.
    #[inline]
    pub const unsafe fn from_raw(raw: NonNull<Any>) -> Self {
        Self { node: raw, arena: PhantomData }
    }

    /// The raw pointer, without the lifetime.
    #[inline]
    pub const fn raw(self) -> NonNull<Any> {
        self.node
    }

    #[inline]
    fn kind(self) -> Kind {
        // SAFETY: every node starts with its kind, which is written once, before the node is published.
        unsafe { self.node.as_ref() }.kind
    }

    /// Classifies the node as a leaf or an inner node.
    #[inline]
    pub fn get(self) -> Node<'a> {
        if self.kind() == Kind::Leaf { Node::Leaf(LeafRef(self)) } else { Node::Inner(InnerRef(self)) }
    }

    /// Prefetches the node: a leaf with its entry, or an inner node's slots.
    #[inline]
    pub fn prefetch(self) {
        for line in 0..PREFETCHED_LINES {
            prefetch::line(self.node.addr().get().wrapping_add(line * prefetch::LINE_BYTES));
        }
    }

    /// Returns an arbitrary leaf of this subtree: the node itself, if it is a leaf.
    #[inline]
    pub fn any_leaf(self) -> LeafRef<'a> {
        match self.get() {
            Node::Leaf(leaf) => leaf,
            Node::Inner(inner) => inner.leaf(),
        }
    }
}

impl<'a> LeafRef<'a> {
    /// Allocates an unlinked leaf, followed by its first entry.
    pub fn new(arena: &'a Arena, key: TreeKey<'_>, first: &EntryRef<'_>) -> Self {
        let KeyRef { cf, user_key } = key.to_ref();
        let key_bytes = u16::try_from(user_key.len()).expect("keys end at KEY_BYTES_MAX");
        let leaf = arena.alloc(size_of::<Leaf>() + user_key.len()).cast::<Leaf>();
        let first = NewEntry::new(arena, first);
        // SAFETY: the block is ours, aligned, and long enough for the head and the key. Leaf and entry lie in
        // one arena, which outlives every reference into it.
        unsafe {
            leaf.write(Leaf {
                kind: Kind::Leaf,
                key_bytes: Fixed::new(key_bytes),
                cf: cf.0,
                entries: EntryList::new(first),
            });
            ptr::copy_nonoverlapping(user_key.as_ptr(), leaf.add(1).cast().as_ptr(), user_key.len());
        }
        Self(NodeRef { node: leaf.cast(), arena: PhantomData })
    }

    #[inline]
    fn head(self) -> &'a Leaf {
        // SAFETY: `self` was made only of a node that is a leaf, in a living arena.
        unsafe { self.0.node.cast().as_ref() }
    }

    /// Returns this leaf as a generic node.
    #[inline]
    pub const fn node(self) -> NodeRef<'a> {
        self.0
    }

    /// The key.
    #[inline]
    pub fn key(self) -> TreeKey<'a> {
        let head = self.head();
        // SAFETY: the key lies after the head in the same block, whose provenance node pointers keep.
        let user_key = unsafe {
            slice::from_raw_parts(
                self.0.node.cast::<Leaf>().add(1).cast().as_ptr(),
                head.key_bytes.get() as usize,
            )
        };
        TreeKey::new(KeyRef::new(CfId(head.cf), user_key))
    }

    /// The entries.
    #[inline]
    pub fn entries(self) -> &'a EntryList {
        &self.head().entries
    }

    /// The seq of the newest entry, if it is a delete that hides all versions of the key.
    #[inline]
    pub fn deleted_at(self) -> Option<Seq> {
        let newest = self.entries().iter().next()?;
        (newest.kind == Deleted && newest.version == Version::MAX).then_some(newest.seq)
    }

    /// Adds `new`, whose arena must be freed together with this leaf's.
    pub fn add_entry(self, new: NewEntry) {
        // SAFETY: the arenas of both outlive every reference into them.
        unsafe { self.head().entries.link(new) };
    }
}

impl<'a> InnerRef<'a> {
    /// Creates a node with two children whose keys diverge at `depth`.
    pub fn fork(
        arena: &'a Arena,
        depth: usize,
        old: (Branch, NodeRef<'a>),
        new: (Branch, LeafRef<'a>),
    ) -> Self {
        let inner = Self::alloc(arena, Kind::Four, depth as u32, new.1.0.node, ptr::null_mut());
        let added = inner.add(old.0, old.1) && inner.add(new.0, new.1.0);
        assert!(added, "four slots hold two children");
        inner
    }

    fn alloc(arena: &'a Arena, kind: Kind, depth: u32, leaf: NonNull<Any>, terminal: *mut Any) -> Self {
        let head = Head {
            kind,
            state: AtomicU8::new(0),
            count: AtomicU16::new(0),
            depth: Fixed::new(depth),
            leaf,
            terminal: Slot::new(terminal),
        };

        fn put<T>(arena: &Arena, node: T) -> NonNull<Any> {
            const { assert!(align_of::<T>() <= ALIGN) };
            let block = arena.alloc(size_of::<T>()).cast::<T>();
            // SAFETY: the block is ours, aligned and large enough.
            unsafe { block.write(node) };
            block.cast()
        }

        fn small<const WORDS: usize, const N: usize>(head: Head) -> Small<WORDS, N> {
            let () = Small::<WORDS, N>::HOLDS;
            Small {
                head,
                bytes: Bytes(each_new!(AtomicUsize::new(0); WORDS)),
                slots: each_new!(Slot::new(ptr::null_mut()); N),
            }
        }

        let node = match kind {
            Kind::Leaf | Kind::Four => put::<Four>(arena, small(head)),
            Kind::Sixteen => put::<Sixteen>(arena, small(head)),
            Kind::FortyEight => put(
                arena,
                FortyEight {
                    head,
                    index: each_new!(AtomicU8::new(0); 256),
                    slots: each_new!(Slot::new(ptr::null_mut()); 48),
                },
            ),
            Kind::Full => put(arena, Full { head, slots: each_new!(Slot::new(ptr::null_mut()); 256) }),
        };
        Self(NodeRef { node, arena: PhantomData })
    }

    #[inline]
    fn head(self) -> &'a Head {
        // SAFETY: `self` was made only of a node that is not a leaf, and those start with a `Head`.
        unsafe { self.0.node.cast().as_ref() }
    }

    #[inline]
    fn body(self) -> Body<'a> {
        let node = self.0.node;
        // SAFETY: the kind says which type was written there; all that changes later is atomic.
        unsafe {
            match self.0.kind() {
                Kind::Leaf | Kind::Four => Body::Four(node.cast().as_ref()),
                Kind::Sixteen => Body::Sixteen(node.cast().as_ref()),
                Kind::FortyEight => Body::FortyEight(node.cast().as_ref()),
                Kind::Full => Body::Full(node.cast().as_ref()),
            }
        }
    }

    /// Returns this inner node as a generic node.
    #[inline]
    pub const fn node(self) -> NodeRef<'a> {
        self.0
    }

    /// How many first bytes the keys below share.
    #[inline]
    pub fn depth(self) -> usize {
        self.head().depth.get() as usize
    }

    /// A leaf below.
    pub fn leaf(self) -> LeafRef<'a> {
        LeafRef(NodeRef { node: self.head().leaf, arena: PhantomData })
    }

    /// Has a larger copy taken its place?
    #[inline]
    pub fn is_replaced(self) -> bool {
        self.head().state.load(Ordering::Acquire) & REPLACED != 0
    }

    /// Marks the node as replaced. Call it under the node's lock, after linking the copy.
    pub fn set_replaced(self) {
        self.head().state.fetch_or(REPLACED, Ordering::Release);
    }

    /// Marks the start of a scan that checks whether all keys below are deleted.
    pub fn begin_marking(self) {
        self.head().state.fetch_or(MARKING, Ordering::AcqRel);
    }

    /// Marks the subtree as `ALL_DELETED` after a scan found only tombstones. No effect if a key was written
    /// meanwhile.
    pub fn finish_marking(self) {
        // If the exchange fails, a later scan checks the subtree again.
        let _ = self.head().state.compare_exchange(MARKING, ALL_DELETED, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Are all keys below deleted?
    #[inline]
    pub fn is_all_deleted(self) -> bool {
        self.head().state.load(Ordering::Acquire) & ALL_DELETED != 0
    }

    /// Clears the tombstone marks after a key below was written.
    #[inline]
    pub fn revive(self) {
        if self.head().state.load(Ordering::Relaxed) & (MARKING | ALL_DELETED) != 0 {
            self.head().state.fetch_and(REPLACED, Ordering::AcqRel);
        }
    }

    /// The slot of `branch`, if it was ever filled, and its child.
    #[inline(always)]
    pub fn child(self, branch: Branch) -> Option<(&'a Slot, NodeRef<'a>)> {
        let slot = match branch.to_byte() {
            None => Some(&self.head().terminal),
            Some(byte) => match self.body() {
                Body::Four(node) => node.slot(byte),
                Body::Sixteen(node) => node.slot(byte),
                Body::FortyEight(node) => node.slot(byte),
                Body::Full(node) => Some(&node.slots[byte as usize]),
            },
        }?;
        Some((slot, load(slot)?))
    }

    /// Prefetches the children of a small node, which a scan is about to visit.
    #[inline]
    pub fn prefetch_children(self) {
        let slots: &[Slot] = match self.body() {
            _ if !prefetch::WORKS || cfg!(any(loom, shuttle)) => return,
            Body::Four(node) => &node.slots,
            Body::Sixteen(node) => &node.slots,
            Body::FortyEight(_) | Body::Full(_) => return,
        };
        for child in slots.iter().map_while(load) {
            prefetch::line(child.node.addr().get());
            prefetch::line(child.node.addr().get().wrapping_add(prefetch::LINE_BYTES));
        }
    }

    /// The first child, after `branch` if one is given. `bitmap` must be empty or belong to this node.
    #[inline]
    pub fn next(self, branch: Option<Branch>, bitmap: &mut KeyBitmap) -> Option<(Branch, NodeRef<'a>)> {
        let first = match branch {
            None => {
                if let Some(child) = load(&self.head().terminal) {
                    return Some((Branch::END, child));
                }
                0
            }
            Some(branch) => branch.to_byte().map_or(Some(0), |byte| byte.checked_add(1))?,
        };
        let (byte, slot) = match self.body() {
            Body::Four(node) => node.next(first, bitmap)?,
            Body::Sixteen(node) => node.next(first, bitmap)?,
            Body::FortyEight(node) => (first..=u8::MAX).find_map(|byte| Some((byte, node.slot(byte)?)))?,
            Body::Full(node) => (first..=u8::MAX)
                .map(|byte| (byte, &node.slots[byte as usize]))
                .find(|(_, slot)| !slot.load(Ordering::Relaxed).is_null())?,
        };
        Some((Branch::byte(byte), load(slot)?))
    }

    /// The last child, before `branch` if one is given. `bitmap` must be empty or belong to this node.
    pub fn prev(self, branch: Option<Branch>, bitmap: &mut KeyBitmap) -> Option<(Branch, NodeRef<'a>)> {
        let last = match branch {
            None => Some(u8::MAX),
            Some(branch) => branch.to_byte()?.checked_sub(1),
        };
        let found = last.and_then(|last| match self.body() {
            Body::Four(node) => node.prev(last, bitmap),
            Body::Sixteen(node) => node.prev(last, bitmap),
            Body::FortyEight(node) => (0..=last).rev().find_map(|byte| Some((byte, node.slot(byte)?))),
            Body::Full(node) => (0..=last)
                .rev()
                .map(|byte| (byte, &node.slots[byte as usize]))
                .find(|(_, slot)| !slot.load(Ordering::Relaxed).is_null()),
        });
        match found {
            Some((byte, slot)) => Some((Branch::byte(byte), load(slot)?)),
            None => Some((Branch::END, load(&self.head().terminal)?)),
        }
    }

    /// Returns whether all child slots are used. Once true, it stays true.
    pub fn is_full(self) -> bool {
        let count = self.head().count.load(Ordering::Relaxed);
        match self.0.kind() {
            Kind::Leaf | Kind::Four => count >= 4,
            Kind::Sixteen => count >= 16,
            Kind::FortyEight => count >= 48,
            Kind::Full => false,
        }
    }

    /// Adds a child at an unused branch, or returns false if the node is full. Requires the node's lock.
    pub fn add(self, branch: Branch, child: NodeRef<'a>) -> bool {
        let child = child.node.as_ptr();
        let Some(byte) = branch.to_byte() else {
            self.head().terminal.store(child, Ordering::Release);
            return true;
        };
        match self.body() {
            Body::Four(node) => node.add(byte, child),
            Body::Sixteen(node) => node.add(byte, child),
            Body::FortyEight(node) => node.add(byte, child),
            Body::Full(node) => {
                node.slots[byte as usize].store(child, Ordering::Release);
                true
            }
        }
    }

    /// Copies the node into the next larger kind. Hold the node's lock until the copy has replaced it.
    pub fn grown(self, arena: &'a Arena) -> Self {
        let head = self.head();
        let kind = match self.0.kind() {
            Kind::Leaf | Kind::Four => Kind::Sixteen,
            Kind::Sixteen => Kind::FortyEight,
            Kind::FortyEight | Kind::Full => Kind::Full,
        };
        let terminal = head.terminal.load(Ordering::Acquire);
        let copy = Self::alloc(arena, kind, head.depth.get(), head.leaf, terminal);
        let mut last = Some(Branch::END);
        let mut bitmap = KeyBitmap::NOTHING;
        while let Some((branch, child)) = self.next(last, &mut bitmap) {
            let added = copy.add(branch, child);
            assert!(added, "the larger kind holds all");
            last = Some(branch);
        }
        copy
    }
}
