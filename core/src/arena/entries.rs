//! An arena-allocated linked list of one key's entries, newest first. Each index leaf holds one.
//!
//! Any number of threads insert and read at once, without a lock; nothing is ever removed.
//!
//! 1. An entry is written whole before the release CAS that links it; readers follow links with acquire. So a
//!    reader sees all of an entry or nothing of it. The link an entry starts with was itself loaded with
//!    acquire by its writer, so the rest of the list is visible too.
//! 2. Entries are only inserted, so a failed CAS resumes from the same link: everything before it still sorts
//!    before the new entry.
//! 3. The usual write is the newest of its key and costs one CAS at the head. An older one walks past those
//!    that are newer.
//! 4. One entry in eight also has skip links, as in a skiplist, so that a search is logarithmic. They are
//!    hints: each is null or points to a linked entry further down. A race between writers can only make a
//!    search longer.
#![allow(unsafe_code)]

use core::marker::PhantomData;
use core::ptr::{self, NonNull};
use core::slice;

use nokv_formats::{EntryRef, Kind, Seq, Version};

use super::{ALIGN, Arena};
use crate::sync::{AtomicPtr, Fixed, Ordering};
use crate::{prefetch, splitmix};

const SKIP_LINKS_MAX: u32 = 8;

/// An entry's head. The value follows it, and its skip links precede it, the lowest last.
#[repr(C)]
struct Entry {
    next: AtomicPtr<Entry>,
    version: Version,
    seq: Seq,
    expires_at: u64,
    value_bytes: Fixed<u32>,
    kind: Kind,
    meta: u8,
    skip_links: u8,
}
const _: () = assert!(align_of::<Entry>() <= ALIGN);

/// The link of `entry` at `level`. Level 0 is `next`.
///
/// # Safety
/// `entry` came from [`NewEntry::new`], its arena lives for `'a`, and it has at least `level` skip links.
#[inline]
unsafe fn link_at<'a>(entry: *const Entry, level: u8) -> &'a AtomicPtr<Entry> {
    // SAFETY: `next` is the first field, and the skip links lie before it in the same block.
    unsafe { &*entry.cast::<AtomicPtr<Entry>>().sub(level.into()) }
}

/// Whether there is an entry at `entry`, and it sorts before `target`.
///
/// # Safety
/// `entry` is null or lies in a live arena.
#[inline]
unsafe fn is_before(entry: *const Entry, target: (Version, Seq)) -> bool {
    // SAFETY: the caller's contract.
    unsafe { entry.as_ref() }.is_some_and(|entry| (entry.version, entry.seq) > target)
}

/// Returns the last entry that sorts before `target`, and visits those on the way to it.
///
/// # Safety
/// `at` is a linked entry of a live arena that sorts before `target`.
#[inline(never)]
unsafe fn last_before(
    mut at: *const Entry,
    target: (Version, Seq),
    mut visit: impl FnMut(*const Entry),
) -> *const Entry {
    // SAFETY: links are null or lead to linked entries (rules 1 and 4).
    unsafe {
        loop {
            visit(at);
            let mut links =
                (0..=(*at).skip_links).rev().map(|level| link_at(at, level).load(Ordering::Acquire));
            match links.find(|next| is_before(*next, target)) {
                Some(next) => at = next,
                None => return at,
            }
        }
    }
}

/// An entry that was copied into an arena and is in no list yet.
pub struct NewEntry(NonNull<Entry>);

impl NewEntry {
    /// Copies `entry` into `arena`.
    pub fn new(arena: &Arena, entry: &EntryRef<'_>) -> Self {
        let value = entry.value;
        let value_bytes = u32::try_from(value.len()).expect("values end at VALUE_BYTES_MAX");

        // Each skip link has a chance of one in eight. Hashing the version and the seq needs no shared RNG.
        let skip_links =
            (splitmix::nth(entry.version.0, entry.seq.0).trailing_zeros() / 3).min(SKIP_LINKS_MAX) as usize;
        let link_bytes = (skip_links * size_of::<AtomicPtr<Entry>>()).next_multiple_of(ALIGN);
        let block = arena.alloc(link_bytes + size_of::<Entry>() + value.len());

        // SAFETY: the block is ours, aligned and long enough for the links, the head and the value.
        unsafe {
            let at = block.byte_add(link_bytes).cast::<Entry>();
            for level in 0..skip_links {
                at.cast::<AtomicPtr<Entry>>().sub(level + 1).write(AtomicPtr::new(ptr::null_mut()));
            }
            at.write(Entry {
                next: AtomicPtr::new(ptr::null_mut()),
                version: entry.version,
                seq: entry.seq,
                expires_at: entry.expires_at,
                value_bytes: Fixed::new(value_bytes),
                kind: entry.kind,
                meta: entry.meta,
                skip_links: skip_links as u8,
            });
            ptr::copy_nonoverlapping(value.as_ptr(), at.add(1).cast::<u8>().as_ptr(), value.len());
            Self(at)
        }
    }
}

/// The entries of one key, newest first; never empty.
#[repr(transparent)]
pub struct EntryList {
    head: AtomicPtr<Entry>,
}

impl EntryList {
    /// A list of one entry.
    ///
    /// # Safety
    /// The arena that `first` lies in outlives every reference to the list.
    pub unsafe fn new(first: NewEntry) -> Self {
        Self { head: AtomicPtr::new(first.0.as_ptr()) }
    }

    /// Inserts `new` in sorted order.
    ///
    /// # Safety
    /// The arena that `new` lies in outlives every reference to the list.
    pub unsafe fn link(&self, new: NewEntry) {
        // SAFETY: entries of this list, `new` too, live as long as `self` may be used, and their plain
        // fields are never written again.
        unsafe {
            let node = new.0.as_ref();
            let mut link = &self.head;
            let mut older = link.load(Ordering::Acquire);
            loop {
                while is_before(older, (node.version, node.seq)) {
                    link = link_at(last_before(older, (node.version, node.seq), |_| {}), 0);
                    older = link.load(Ordering::Acquire);
                }
                node.next.store(older, Ordering::Relaxed);
                match link.compare_exchange_weak(older, new.0.as_ptr(), Ordering::Release, Ordering::Acquire)
                {
                    Ok(_) => break,
                    Err(now) => older = now,
                }
            }
            if node.skip_links > 0 {
                self.add_skip_links(new.0.as_ptr(), older);
            }
        }
    }

    /// Sets the skip links from and to `new`.
    ///
    /// # Safety
    /// `new` is linked in this list, and `older` is null or an entry after it.
    #[inline(never)]
    unsafe fn add_skip_links(&self, new: *mut Entry, mut older: *mut Entry) {
        // SAFETY: all entries are linked in this list, and no level exceeds the links of its entry.
        unsafe {
            let target = ((*new).version, (*new).seq);
            let levels = (*new).skip_links;
            for level in 1..=levels {
                while !older.is_null() && (*older).skip_links < level {
                    older = link_at(older, (*older).skip_links).load(Ordering::Acquire);
                }
                link_at(new, level).store(older, Ordering::Release);
            }
            let first = self.head.load(Ordering::Acquire);
            if is_before(first, target) {
                last_before(first, target, |newer| {
                    for link in (1..=levels.min((*newer).skip_links)).map(|level| link_at(newer, level)) {
                        if !is_before(link.load(Ordering::Acquire), target) {
                            link.store(new, Ordering::Release);
                        }
                    }
                });
            }
        }
    }

    /// The entries, newest first.
    #[inline]
    pub fn iter(&self) -> Entries<'_> {
        Entries { at: self.first(), list: PhantomData }
    }

    /// Prefetches the newest entry and the start of its value.
    #[inline]
    pub fn prefetch(&self) {
        let start = self.head.load(Ordering::Relaxed).addr();
        for line in 0..3 {
            prefetch::line(start.wrapping_add(line * prefetch::LINE_BYTES));
        }
    }

    /// The position of the newest entry.
    #[inline]
    pub fn first(&self) -> EntryPosition {
        EntryPosition(self.head.load(Ordering::Acquire))
    }
}

/// A position in an [`EntryList`] without a lifetime, for cursors that own the arena.
#[derive(Clone, Copy)]
pub struct EntryPosition(*const Entry);

// SAFETY: what it points to is only read, except for the links, which are atomic.
unsafe impl Send for EntryPosition {}
// SAFETY: as above.
unsafe impl Sync for EntryPosition {}

impl EntryPosition {
    /// The position after the last entry.
    pub const END: Self = Self(ptr::null());

    /// The entry at this position; `None` at the end.
    ///
    /// # Safety
    /// The arena of the list lives at least as long as `'a`.
    #[inline]
    pub unsafe fn get<'a>(self) -> Option<EntryRef<'a>> {
        // SAFETY: a position is null or points to a linked entry of the list, which is in the arena.
        let entry = unsafe { self.0.as_ref() }?;
        // SAFETY: the value lies behind the head in the same block; `self.0` has the block's provenance, as
        // it was made from the arena's pointer. It was written before the entry was linked.
        let value =
            unsafe { slice::from_raw_parts(self.0.add(1).cast::<u8>(), entry.value_bytes.get() as usize) };
        Some(EntryRef {
            version: entry.version,
            seq: entry.seq,
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value,
        })
    }

    /// The position of the next older entry. The end maps to itself.
    ///
    /// # Safety
    /// The arena of the list is alive.
    #[inline]
    pub unsafe fn next(self) -> Self {
        // SAFETY: as in `get`.
        unsafe { self.0.as_ref() }.map_or(Self::END, |entry| Self(entry.next.load(Ordering::Acquire)))
    }

    /// The position after the entries from here on that sort before `version` and `seq`.
    ///
    /// # Safety
    /// The arena of the list is alive.
    #[inline]
    pub unsafe fn skip_to(self, version: Version, seq: Seq) -> Self {
        // SAFETY: as in `get`.
        unsafe {
            if is_before(self.0, (version, seq)) {
                Self(last_before(self.0, (version, seq), |_| {})).next()
            } else {
                self
            }
        }
    }
}

/// The entries of one key, newest first. The default is empty.
pub struct Entries<'a> {
    at: EntryPosition,
    list: PhantomData<&'a EntryList>,
}

impl Entries<'_> {
    /// Skips the entries that sort before `version` and `seq`.
    #[inline]
    pub fn skip_to(&mut self, version: Version, seq: Seq) {
        // SAFETY: the list is borrowed, so its arena is alive.
        self.at = unsafe { self.at.skip_to(version, seq) };
    }
}

impl Default for Entries<'_> {
    fn default() -> Self {
        Self { at: EntryPosition::END, list: PhantomData }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = EntryRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<EntryRef<'a>> {
        // SAFETY: the list is borrowed for `'a`, so its arena lives that long (contract of `EntryList::new`).
        unsafe {
            let entry = self.at.get()?;
            self.at = self.at.next();
            Some(entry)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn entry(version: u64, seq: u64, value: &[u8]) -> EntryRef<'_> {
        EntryRef {
            version: Version(version),
            seq: Seq(seq),
            kind: Kind::Put,
            meta: seq as u8,
            expires_at: seq * 3,
            value,
        }
    }

    #[test]
    fn entries_linked_in_any_order_iterate_newest_first() {
        let stamps = [(5, 1), (5, 9), (u64::MAX, 2), (1, 7), (u64::MAX, 8), (3, 3), (5, 4)];
        for turn in 0..stamps.len() {
            let arena = Arena::new(0);
            let mut turned = stamps;
            turned.rotate_left(turn);
            let value = [7u8; 33];
            let of = |i: usize| entry(turned[i].0, turned[i].1, &value[..i * 5]);
            // SAFETY: `arena` outlives `list`.
            let list = unsafe { EntryList::new(NewEntry::new(&arena, &of(0))) };
            for i in 1..turned.len() {
                // SAFETY: the same arena.
                unsafe { list.link(NewEntry::new(&arena, &of(i))) };
            }
            let mut want: Vec<_> = (0..turned.len()).map(of).collect();
            want.sort_by(|a, b| a.order(b));
            assert_eq!(list.iter().collect::<Vec<_>>(), want);
        }
    }

    #[test]
    fn a_search_visits_few_entries_in_any_order_of_links() {
        let count = if cfg!(miri) { 200 } else { 50_000 };
        for stride in [1, count - 1, 7919] {
            let arena = Arena::new(0);
            let new = |n: u64| NewEntry::new(&arena, &entry(n * stride % count, n + 1, b""));
            // SAFETY: `arena` outlives `list`, and the first entry sorts before each target.
            unsafe {
                let list = EntryList::new(new(0));
                (1..count).for_each(|n| list.link(new(n)));
                assert!(list.iter().map(|entry| entry.version.0).eq((0..count).rev()));
                for version in (0..count - 1).step_by(97).map(Version) {
                    let mut entries = list.iter();
                    let mut visits = 0;
                    last_before(list.first().0, (version, Seq::MAX), |_| visits += 1);
                    entries.skip_to(version, Seq::MAX);
                    assert!(
                        entries.next().is_some_and(|entry| entry.version == version) && visits < 250,
                        "{visits}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_default_is_empty() {
        assert!(Entries::default().next().is_none());
    }
}
