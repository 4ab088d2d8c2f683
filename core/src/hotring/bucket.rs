//! Lookup, insertion and replacement of keys in a bucket.
//!
//! Used by `ring`. Thread-safe.
//!
//! **Insertion.** A bucket's slots fill in a fixed order. A new key claims the first free one with a CAS on
//! its tag; the loser of a race checks the winner's key and continues. Only [`Bucket::clear`] frees slots, so
//! all threads agree on the first free one and no key gets two.
//!
//! **Replacement** happens only with a node cap; otherwise the bucket grows. An untracked key replaces the
//! coldest node, of rank `m`, with probability `1 / (m + 1)` and starts at rank `m + 1`. This is Space-Saving
//! with randomized admission (Ben Basat et al., INFOCOM 2017): a hot key is admitted quickly, while a long
//! tail of cold keys causes little churn. The random value mixes the bucket's draw count with the tag, so
//! results are deterministic. One thread at a time replaces a node in a bucket; the others drop their touch
//! instead of waiting.

use alloc::boxed::Box;

use nokv_formats::KeyRef;

use super::node::{At, BUSY, Block, Fingerprint, GROUP, Group, Head, encoded};
use super::once::OnceBox;
use super::window;
use crate::splitmix;
use crate::sync::{AtomicU64, Mutex, Ordering};

/// A bucket's admission state. It has its own cache line, which touches of tracked keys do not write.
#[repr(align(64))]
#[derive(Default)]
pub(super) struct Admission {
    /// Held while replacing a node, and while setting or clearing a key's removed mark.
    pub(super) claim: Mutex<()>,
    /// The cached rank of the coldest node, as a window word.
    coldest: AtomicU64,
    /// Touches of keys that were not admitted.
    pub(super) drops: AtomicU64,
    /// Touches of evicted keys.
    pub(super) retired: AtomicU64,
}

/// One bucket of a ring.
#[derive(Clone, Copy)]
pub(super) struct Bucket<'r> {
    pub(super) head: &'r OnceBox<Head>,
    pub(super) admission: &'r Admission,
    /// Maximum number of slots.
    pub(super) ways: usize,
    pub(super) window_slots: u32,
    pub(super) sample_mask: u64,
}

/// What a search found.
enum Probe<'r> {
    Here(At<'r>),
    Free(At<'r>),
    /// No slots are allocated yet.
    NoHead,
    /// The end of the allocated groups, with their count. The bucket may still grow.
    End(&'r OnceBox<Block>, usize),
    Full,
}

/// The result of finding or inserting a key.
pub(super) enum Entered<'r> {
    Was(At<'r>),
    /// Took a free slot.
    New(At<'r>),
    /// Replaced another key.
    Instead(At<'r>),
    Dropped,
}

impl<'r> Bucket<'r> {
    /// Searches only the first group, which holds the earliest keys and so most hot ones.
    #[inline]
    pub(super) fn find_first(self, fingerprint: Fingerprint) -> Option<At<'r>> {
        self.head.get()?.group.find(fingerprint)
    }

    /// The node of `fingerprint`.
    #[inline]
    pub(super) fn find(self, fingerprint: Fingerprint) -> Option<At<'r>> {
        self.find_first(fingerprint).or_else(|| self.find_any(fingerprint))
    }

    #[inline(never)]
    fn find_any(self, fingerprint: Fingerprint) -> Option<At<'r>> {
        match self.locate(fingerprint) {
            Probe::Here(at) => Some(at),
            _ => None,
        }
    }

    fn locate(self, fingerprint: Fingerprint) -> Probe<'r> {
        let Some(head) = self.head.get() else { return Probe::NoHead };
        if let Some(probe) = scan(&head.group, self.ways, fingerprint) {
            return probe;
        }
        let mut link = &head.next;
        let mut groups = 1;
        loop {
            if groups * GROUP >= self.ways {
                return Probe::Full;
            }
            let Some(block) = link.get() else { return Probe::End(link, groups) };
            for group in &block.groups {
                if let Some(probe) = scan(group, self.ways - groups * GROUP, fingerprint) {
                    return probe;
                }
                groups += 1;
            }
            link = &block.next;
        }
    }

    /// Finds or inserts `fingerprint`. The slow path after [`Bucket::find_first`].
    #[inline(never)]
    pub(super) fn enter(self, fingerprint: Fingerprint, key: KeyRef<'_>, tick: u32) -> Entered<'r> {
        let mut probe = self.locate(fingerprint);
        loop {
            match probe {
                Probe::Here(at) => return Entered::Was(at),
                Probe::Free(at) => {
                    let swap =
                        at.tag().compare_exchange(0, fingerprint.tag, Ordering::AcqRel, Ordering::Acquire);
                    if swap.is_ok() {
                        at.keep_key(key);
                        at.node().check.store(fingerprint.check, Ordering::Release);
                        return Entered::New(at);
                    }
                }
                Probe::NoHead => {
                    let group = Group::new(self.window_slots);
                    self.head.get_or_fill(Box::new(Head { group, next: OnceBox::new() }));
                }
                Probe::End(link, groups) => {
                    // Double the capacity, up to the limit.
                    let left = self.ways.div_ceil(GROUP) - groups;
                    link.get_or_fill(Block::new(groups.min(left), self.window_slots));
                }
                Probe::Full => return self.try_admit(fingerprint, key, tick),
            }
            probe = self.locate(fingerprint);
        }
    }

    fn try_admit(self, fingerprint: Fingerprint, key: KeyRef<'_>, tick: u32) -> Entered<'r> {
        // Count the touch as dropped for now, and take that back if the key gets a node.
        let draws = self.admission.drops.fetch_add(1, Ordering::Relaxed);
        if fingerprint.tag & self.sample_mask != 0 {
            return Entered::Dropped;
        }

        // Draw against the cached rank first, so that most cold keys need neither the lock nor a scan.
        let draw = splitmix::mix((draws ^ fingerprint.tag).wrapping_mul(splitmix::GAMMA));
        let is_drawn = |rank: u64| u128::from(draw) * (u128::from(rank) + 1) < 1 << 64;
        let known = window::counted(self.admission.coldest.load(Ordering::Relaxed), tick, 1);
        if !is_drawn(u64::from(known)) {
            return Entered::Dropped;
        }

        let Some(claim) = self.admission.claim.try_lock() else { return Entered::Dropped };
        // Another thread may have admitted the key before this one took the lock.
        if let Some(at) = self.find(fingerprint) {
            self.admission.drops.fetch_sub(1, Ordering::Relaxed);
            return Entered::Was(at);
        }

        let Some((rank, at)) = self.coldest(tick) else { return Entered::Dropped };
        let word = window::word(tick, u32::try_from(rank).unwrap_or(window::COUNT_MAX));
        self.admission.coldest.store(word, Ordering::Relaxed);
        if !is_drawn(rank) {
            return Entered::Dropped;
        }

        // A report that is just copying the key out is not worth waiting for.
        let Some(mut held) = at.node().key.try_lock() else { return Entered::Dropped };
        let was_removed = at.is_removed();
        at.tag().store(BUSY, Ordering::Release);
        self.admission.retired.fetch_add(at.reset(word), Ordering::Relaxed);
        *held = encoded(key);
        at.node().check.store(fingerprint.check, Ordering::Release);
        at.tag().store(fingerprint.tag, Ordering::Release);
        drop(held);
        drop(claim);

        self.admission.drops.fetch_sub(1, Ordering::Relaxed);
        if was_removed { Entered::New(at) } else { Entered::Instead(at) }
    }

    /// Returns the node with the lowest rank, and that rank. Of several, it returns the first.
    fn coldest(self, tick: u32) -> Option<(u64, At<'r>)> {
        let mut coldest: Option<(u64, At<'r>)> = None;
        self.each(|at| {
            let rank = at.rank(tick);
            if coldest.is_none_or(|(lowest, _)| rank < lowest) {
                coldest = Some((rank, at));
            }
        });
        coldest
    }

    fn groups(self) -> impl Iterator<Item = &'r Group> {
        let head = self.head.get();
        let blocks = core::iter::successors(head.and_then(|head| head.next.get()), |block| block.next.get());
        head.map(|head| &head.group).into_iter().chain(blocks.flat_map(|block| block.groups.iter()))
    }

    /// Visits every occupied slot.
    pub(super) fn each(self, mut visit: impl FnMut(At<'r>)) {
        for group in self.groups() {
            for at in (0..GROUP).map(|way| group.at(way)) {
                if at.tag().load(Ordering::Acquire) == 0 {
                    return;
                }
                visit(at);
            }
        }
    }

    /// Invalidates the cached coldest rank.
    pub(super) fn reset_coldest(self) {
        self.admission.coldest.store(0, Ordering::Relaxed);
    }

    /// Shifts every count right by `shift` bits.
    pub(super) fn decay(self, shift: u32) {
        // Block replacements, so that each decay applies to one key's count.
        let _claim = self.admission.claim.lock();
        self.each(|at| at.decay(shift));
        self.reset_coldest();
    }

    /// Frees every slot and returns the number of keys removed. Concurrent touches may be lost.
    pub(super) fn clear(self) -> u64 {
        let _claim = self.admission.claim.lock();
        self.reset_coldest();
        let mut gone = 0;
        self.each(|at| {
            gone += u64::from(!at.is_removed());
            self.admission.retired.fetch_add(at.reset(0), Ordering::Relaxed);
            *at.node().key.lock() = Default::default();
            at.node().check.store(0, Ordering::Release);
            at.tag().store(0, Ordering::Release);
        });
        gone
    }

    /// Bytes of blocks and keys.
    pub(super) fn memory_bytes(self) -> usize {
        let links = size_of::<Head>() - size_of::<Group>() + 3 * size_of::<Block>();
        let mut bytes: usize = self.groups().map(Group::memory_bytes).sum();
        self.each(|at| bytes += at.node().key.lock().len());
        if bytes == 0 { 0 } else { bytes + links }
    }
}

/// Searches the first `ways` slots of `group`. `None` if other keys occupy them all.
#[inline]
fn scan<'r>(group: &'r Group, ways: usize, fingerprint: Fingerprint) -> Option<Probe<'r>> {
    for (way, tag) in group.tags.iter().enumerate() {
        let tag = tag.load(Ordering::Acquire);
        if tag != fingerprint.tag && tag != 0 {
            continue;
        }
        if way >= ways {
            return None;
        }
        let at = group.at(way);
        if tag == 0 {
            return Some(Probe::Free(at));
        }
        let check = at.node().check.load(Ordering::Acquire);
        // 0 means that an insert is in progress. Assume a match instead of waiting to rule out a tag
        // collision.
        if check == fingerprint.check || check == 0 {
            return Some(Probe::Here(at));
        }
    }
    None
}
