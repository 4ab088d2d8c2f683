//! Per-key state and its memory layout.
//!
//! ```text
//! bucket -> head: one group -> block: one group -> block: two -> block: four -> ...
//!           group: 8 tags | 8 nodes | 8 windows      tag = half of the key's print; 0: the slot is free
//! ```
//! Used by `bucket` and `report`.
//! 1. Nodes live as long as their ring, so references cannot dangle. If a node is reassigned concurrently, at
//!    worst one touch is counted for the wrong key.
//! 2. A touch is one increment. Without a window it increments `touches`; the count is `touches - base`, and
//!    decay and removal write only `base`. With a window it increments a window word, and `touches`
//!    accumulates expired counts for the ring's total.
//! 3. `base == REMOVED` marks a removed key. Its tag remains, so that the key cannot get a second slot. The
//!    mark changes under the bucket's `claim` lock, so a reassigned slot is never marked for its old key.
//! 4. Key bytes are kept only for reports; touches compare 128-bit fingerprints. Touching a tracked key never
//!    locks `key`.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::key::key_print;
use nokv_formats::{CfId, KeyBuf, KeyRef};

use super::once::OnceBox;
use super::window::{self, Window};
use crate::sync::{AtomicU64, Mutex, Ordering};

/// Nodes of a group.
pub(super) const GROUP: usize = 8;
/// The tag of a slot that is being reassigned.
pub(super) const BUSY: u64 = u64::MAX;
/// `base` of a key that was removed.
pub(super) const REMOVED: u64 = u64::MAX;
/// Longer keys are counted, but reports leave them out: their bytes are not kept.
pub const REPORTED_KEY_BYTES_MAX: usize = 1024;

/// A key's 128-bit fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint {
    /// The tag: neither 0 nor [`BUSY`]. Its low bits decide sampling, those from bit 32 on choose the bucket.
    pub(super) tag: u64,
    /// The other half of the fingerprint, which is never 0.
    pub(super) check: u64,
}

impl Fingerprint {
    #[inline(always)]
    pub(super) fn of(key: KeyRef<'_>, seed: u64) -> Self {
        let (tag, check) = key_print(key, seed);
        Self { tag: if tag == 0 || tag == BUSY { 1 } else { tag }, check: check.max(1) }
    }
}

/// The state of one key.
pub(super) struct Node {
    /// Second half of the fingerprint; 0 while an insert is in progress.
    pub(super) check: AtomicU64,
    pub(super) touches: AtomicU64,
    pub(super) base: AtomicU64,
    /// The rank inherited from the replaced key, as a window word (tick 0 without a window). Affects only
    /// eviction.
    pub(super) head_start: AtomicU64,
    /// Family and user key; empty when too long.
    pub(super) key: Mutex<Box<[u8]>>,
}

/// A group of nodes whose tags share one cache line for searching.
#[repr(C, align(64))]
pub(super) struct Group {
    pub(super) tags: [AtomicU64; GROUP],
    nodes: [Node; GROUP],
    /// Window words, `words_each` for each node.
    words: Box<[AtomicU64]>,
    words_each: usize,
    window_slots: u32,
}
#[cfg(not(any(loom, shuttle)))]
const _: () = assert!(size_of::<[AtomicU64; GROUP]>() == 64);

/// A bucket's first group, and a link to the next block.
pub(super) struct Head {
    pub(super) group: Group,
    pub(super) next: OnceBox<Block>,
}

/// Overflow groups, and a link to the next block.
pub(super) struct Block {
    pub(super) groups: Box<[Group]>,
    pub(super) next: OnceBox<Block>,
}

/// A reference to a slot. Two words, so that it is passed in registers.
#[derive(Clone, Copy)]
pub(super) struct At<'r> {
    group: &'r Group,
    way: usize,
}

/// Words that hold a window of so many slots.
const fn words_for(window_slots: u32) -> usize {
    if window_slots == 0 { 0 } else { window_slots.next_power_of_two() as usize }
}

impl Group {
    pub(super) fn new(window_slots: u32) -> Self {
        let node = |_| Node {
            check: AtomicU64::new(0),
            touches: AtomicU64::new(0),
            base: AtomicU64::new(0),
            head_start: AtomicU64::new(0),
            key: Mutex::new(Box::default()),
        };
        Self {
            tags: core::array::from_fn(|_| AtomicU64::new(0)),
            nodes: core::array::from_fn(node),
            words: (0..GROUP * words_for(window_slots)).map(|_| AtomicU64::new(0)).collect(),
            words_each: words_for(window_slots),
            window_slots,
        }
    }

    /// The slot `way`, which must be below [`GROUP`].
    #[inline]
    pub(super) const fn at(&self, way: usize) -> At<'_> {
        At { group: self, way }
    }

    /// The slot of `fingerprint`, if it is in this group and fully inserted.
    #[inline]
    pub(super) fn find(&self, fingerprint: Fingerprint) -> Option<At<'_>> {
        for (way, tag) in self.tags.iter().enumerate() {
            if tag.load(Ordering::Acquire) == fingerprint.tag {
                let at = self.at(way);
                return (at.node().check.load(Ordering::Acquire) == fingerprint.check).then_some(at);
            }
        }
        None
    }

    /// Its memory, without keys.
    pub(super) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.words.len() * 8
    }
}

impl Block {
    pub(super) fn new(groups: usize, window_slots: u32) -> Box<Self> {
        let groups = (0..groups).map(|_| Group::new(window_slots)).collect();
        Box::new(Self { groups, next: OnceBox::new() })
    }
}

impl<'r> At<'r> {
    #[inline]
    pub(super) fn tag(self) -> &'r AtomicU64 {
        &self.group.tags[self.way % GROUP]
    }

    #[inline]
    pub(super) fn node(self) -> &'r Node {
        &self.group.nodes[self.way % GROUP]
    }

    #[inline]
    pub(super) fn window(self) -> Window<'r> {
        let first = self.way % GROUP * self.group.words_each;
        let words = self.group.words.get(first..first + self.group.words_each);
        Window { words: words.unwrap_or_default(), slots: self.group.window_slots }
    }

    /// Is the key still the one of `fingerprint`?
    pub(super) fn is(self, fingerprint: Fingerprint) -> bool {
        self.tag().load(Ordering::Acquire) == fingerprint.tag
            && self.node().check.load(Ordering::Acquire) == fingerprint.check
    }

    /// The key's fingerprint; `None` if the slot is free or being reassigned.
    pub(super) fn fingerprint(self) -> Option<Fingerprint> {
        let tag = self.tag().load(Ordering::Acquire);
        let check = self.node().check.load(Ordering::Acquire);
        (tag != 0 && tag != BUSY && check != 0).then_some(Fingerprint { tag, check })
    }

    pub(super) fn is_removed(self) -> bool {
        self.node().base.load(Ordering::Relaxed) == REMOVED
    }

    /// The key's count at `tick`.
    #[inline]
    pub(super) fn count(self, tick: u32) -> u64 {
        let base = self.node().base.load(Ordering::Relaxed);
        if base == REMOVED {
            0
        } else if self.window().is_none() {
            self.node().touches.load(Ordering::Relaxed).saturating_sub(base)
        } else {
            self.window().sum(tick)
        }
    }

    /// The eviction rank: the count plus the inherited rank, while that is within the window.
    pub(super) fn rank(self, tick: u32) -> u64 {
        let word = self.node().head_start.load(Ordering::Relaxed);
        self.count(tick) + u64::from(window::counted(word, tick, self.window().slots.max(1)))
    }

    /// Stores the bytes for reports.
    pub(super) fn keep_key(self, key: KeyRef<'_>) {
        *self.node().key.lock() = encoded(key);
    }

    /// Calls `visit` with the key of `fingerprint`, unless the slot was reassigned or the key was too long to
    /// store.
    pub(super) fn with_key<T>(
        &self,
        fingerprint: Fingerprint,
        seed: u64,
        visit: impl FnOnce(KeyRef<'_>) -> T,
    ) -> Option<T> {
        let held = self.node().key.lock();
        let (cf, user_key) = held.split_first_chunk::<4>()?;
        let key = KeyRef::new(CfId(u32::from_le_bytes(*cf)), user_key);
        (Fingerprint::of(key, seed) == fingerprint).then(|| visit(key))
    }

    /// Shifts the key's counts right by `shift` bits.
    pub(super) fn decay(self, shift: u32) {
        let node = self.node();
        if self.window().is_none() {
            let touches = node.touches.load(Ordering::Relaxed);
            let _ = node.base.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |base| {
                let count = touches.saturating_sub(base);
                (base != REMOVED).then(|| touches - count.checked_shr(shift).unwrap_or(0).min(touches))
            });
        }
        node.touches.fetch_add(self.window().decay(shift), Ordering::Relaxed);
        Window { words: core::slice::from_ref(&node.head_start), slots: 1 }.decay(shift);
    }

    /// The number of touches since the key was admitted.
    pub(super) fn touches(self) -> u64 {
        self.node().touches.load(Ordering::Relaxed) + self.window().all()
    }

    /// Resets the counters and returns the previous touch total.
    pub(super) fn reset(self, head_start: u64) -> u64 {
        let touches = self.node().touches.swap(0, Ordering::Relaxed);
        self.node().base.store(0, Ordering::Relaxed);
        self.node().head_start.store(head_start, Ordering::Relaxed);
        touches + self.window().clear()
    }
}

/// The stored form: family, user key; nothing for a key that reports leave out.
pub(super) fn encoded(key: KeyRef<'_>) -> Box<[u8]> {
    if key.user_key.len() > REPORTED_KEY_BYTES_MAX {
        return Box::default();
    }
    let mut bytes = Vec::with_capacity(4 + key.user_key.len());
    bytes.extend_from_slice(&key.cf.0.to_le_bytes());
    bytes.extend_from_slice(key.user_key);
    bytes.into_boxed_slice()
}

/// A key with its count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotKey {
    /// The key, with its family.
    pub key: KeyBuf,
    /// Its count.
    pub count: u64,
}
