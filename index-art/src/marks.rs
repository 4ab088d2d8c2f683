//! Marks subtrees that contain only tombstones, so that they are scanned only once.
//!
//! Cursors that skip deleted keys set and use the marks. Inserts clear them.
//!
//! A marked node guarantees that the newest entry of every key below it is a delete at version MAX with a seq
//! of at most [`TombstoneMarks::up_to`]. A read at or after that seq sees nothing in the subtree.
//!
//! 1. Only one cursor marks at a time. It sets `MARKING` on a node, synchronizes with inserts, and then scans
//!    the subtree. After the last key it changes the mark to `ALL_DELETED`, unless it was cleared.
//! 2. An insert links its entry, increments the insert counter, and then clears the marks on the path to its
//!    key. Both sides update that counter, so either the cursor sees the entry or the insert sees the mark.
//! 3. A cursor skips marked nodes and may then mark their parent. An insert that is clearing marks may have
//!    passed the parent without reaching the child yet, so nothing scanned meanwhile is marked. A second
//!    counter tracks such inserts.
//! 4. An insert finishes before any read that may see its entry begins, so such a read never finds a stale
//!    mark.
//! 5. A delete clears no marks, since it makes nothing visible. A replacement node starts unmarked, and new
//!    reads no longer reach the old node (rule 6 in the crate docs).

use nokv_core::formats::Seq;
use nokv_core::sync::{AtomicBool, AtomicU64, Ordering};

/// The tree-wide state of the tombstone marks.
#[derive(Default)]
pub struct TombstoneMarks {
    /// Whether any cursor has ever started marking.
    has_marks: AtomicBool,
    /// Whether a cursor is marking now.
    is_marking: AtomicBool,
    /// The highest seq of a delete below a mark.
    up_to: AtomicU64,
}

/// A guard for the exclusive right to set marks.
pub struct MarkGuard<'a>(&'a TombstoneMarks);

impl Drop for MarkGuard<'_> {
    fn drop(&mut self) {
        self.0.is_marking.store(false, Ordering::Release);
    }
}

impl TombstoneMarks {
    /// Returns whether marks may exist. An insert must call it after incrementing the insert counter.
    #[inline]
    pub fn has_marks(&self) -> bool {
        self.has_marks.load(Ordering::Relaxed)
    }

    /// Returns whether the marks are valid for a read at `seq`. Call it after observing a mark.
    #[inline]
    pub fn is_before(&self, seq: Seq) -> bool {
        self.up_to.load(Ordering::Acquire) <= seq.0
    }

    /// Acquires the right to set marks, unless another cursor holds it.
    pub fn try_mark(&self) -> Option<MarkGuard<'_>> {
        if self.is_marking.swap(true, Ordering::Acquire) {
            return None;
        }
        self.has_marks.store(true, Ordering::Relaxed);
        Some(MarkGuard(self))
    }
}

impl MarkGuard<'_> {
    /// Records the seq of a tombstone. Call it before marking any ancestor as `ALL_DELETED`.
    #[inline]
    pub fn saw(&self, seq: Seq) {
        if self.0.up_to.load(Ordering::Relaxed) < seq.0 {
            self.0.up_to.store(seq.0, Ordering::Release);
        }
    }
}
