//! The current read view. Readers load it without waiting for writers; replacements are serialised.
//!
//! Each new view has a higher id than the one it replaces.

use nokv_formats::Seq;

use crate::index::MemIndex;
use crate::read::view::View;
use crate::sync::{Arc, ArcCell, ArcGuard, AtomicU64, Mutex, Ordering, spin_loop};
use crate::vfs::Vfs;
use crate::write::publish::Publisher;

/// Holds the view that new reads use.
pub(crate) struct CurrentView<V: Vfs, I: MemIndex> {
    replacing: Mutex<()>,
    view: ArcCell<View<V, I>>,
    /// Id of the current view. Stored after `view` is replaced.
    view_id: AtomicU64,
}

impl<V: Vfs, I: MemIndex> CurrentView<V, I> {
    pub(crate) fn new(view: View<V, I>) -> Self {
        let view_id = AtomicU64::new(view.id);
        Self { replacing: Mutex::new(()), view: ArcCell::new(Arc::new(view)), view_id }
    }

    /// Borrows the view for a short time.
    #[inline]
    pub(crate) fn load(&self) -> ArcGuard<View<V, I>> {
        self.view.load()
    }

    /// Returns an owned reference to the view.
    #[inline]
    pub(crate) fn load_full(&self) -> Arc<View<V, I>> {
        self.view.load_full()
    }

    /// Returns the current view and a published seq that is consistent with it.
    ///
    /// The seq is read between two loads of the view's id, so every entry up to it is in this view: entries
    /// go into a newer memtable only after the newer id was stored.
    #[inline]
    pub(crate) fn pin(&self, publisher: &Publisher) -> (ArcGuard<View<V, I>>, Seq) {
        loop {
            let view = self.view.load();
            let seq = publisher.published();
            if self.view_id.load(Ordering::SeqCst) == view.id {
                return (view, seq);
            }
            spin_loop();
        }
    }

    /// Replaces the view with the result of `next`.
    pub(crate) fn replace(&self, next: impl FnOnce(&View<V, I>) -> View<V, I>) {
        let _replacing = self.replacing.lock();
        let old = self.view.load_full();
        let view = next(&old);
        debug_assert!(view.id > old.id, "view ids must rise");
        debug_assert!(
            view.memtables().is_sorted_by(|newer, older| newer.first_seq() >= older.first_seq()),
            "memtables must be newest first"
        );
        let id = view.id;
        self.view.store(Arc::new(view));
        // Store after the view: a reader that sees the old id read its seq before the new view took writes.
        self.view_id.store(id, Ordering::SeqCst);
    }
}
