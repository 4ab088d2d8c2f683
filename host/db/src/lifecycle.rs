//! Tracks the calls in flight, handles a panic in one of them, and closes the database.
//!
//! 1. `close` waits for the calls that modify the database, and later ones fail.
//! 2. A panic in such a call reaches its caller. The database becomes read-only, and all waiting writers get
//!    an error.
//! 3. Dropping the last handle never panics: in a thread-local's destructor or during another panic, that
//!    would abort.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::panicking;

use nokv_core::{Error, MemIndex, Result, Vfs};

use super::{Db, Event, Inner};
use crate::sync::atomic::Ordering;
use crate::sync::{CallGuard, thread_id};

/// The guard of a call in flight. `close` waits until it is dropped.
pub(crate) struct Entered<'a, V: Vfs, I: MemIndex> {
    inner: &'a Inner<V, I>,
    /// Whether the thread was already unwinding at the start, because an unrelated panic ran a destructor
    /// that made the call.
    was_panicking: bool,
    has_callback: bool,
    _guard: CallGuard<'a>,
}

impl<V: Vfs, I: MemIndex> Entered<'_, V, I> {
    /// Runs a commit. Its panic is noticed even if the thread was unwinding already.
    #[inline]
    pub(crate) fn watch<T>(&mut self, commit: impl FnOnce() -> T) -> T {
        let was_panicking = std::mem::take(&mut self.was_panicking);
        let result = commit();
        self.was_panicking = was_panicking;
        result
    }
}

impl<V: Vfs, I: MemIndex> Drop for Entered<'_, V, I> {
    #[inline]
    fn drop(&mut self) {
        if self.has_callback {
            self.inner.leave_callback();
        }
        if panicking() && !self.was_panicking {
            self.inner.fail_after_panic();
        }
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Registers a call that modifies the database. `close` waits until the returned guard is dropped.
    pub(crate) fn enter(&self) -> Result<Entered<'_, V, I>> {
        // One call may invoke another while `close` waits for the first, so this must not wait. Only `close`
        // makes the attempt fail, and it has set `closing` before.
        let guard = self.inner.close_lock.try_read();
        let Some(guard) = guard.filter(|_| !self.inner.closing.load(Ordering::Acquire)) else {
            return Err(Error::Closed);
        };
        Ok(Entered { inner: &self.inner, was_panicking: panicking(), has_callback: false, _guard: guard })
    }

    /// Registers a call like [`Db::enter`], for one that runs a closure of its caller. The thread is
    /// recorded, so that a `close` from that closure fails instead of waiting for itself.
    pub(crate) fn enter_with_callback(&self) -> Result<Entered<'_, V, I>> {
        let mut entered = self.enter()?;
        self.inner.callback_threads.lock().push(thread_id());
        entered.has_callback = true;
        Ok(entered)
    }
}

impl<V: Vfs, I: MemIndex> Inner<V, I> {
    #[cold]
    fn leave_callback(&self) {
        let mut threads = self.callback_threads.lock();
        if let Some(at) = threads.iter().position(|thread| *thread == thread_id()) {
            threads.swap_remove(at);
        }
    }

    #[cold]
    fn fail_after_panic(&self) {
        self.engine.note_panic();
        self.queue.abandon();
        self.signals.wake_published();
        self.signals.bump();
    }

    #[inline(never)]
    pub(crate) fn close(&self) -> Result<()> {
        if self.callback_threads.lock().contains(&thread_id()) {
            return Err(Error::InvalidArgument(
                "a database cannot be closed from one of its callbacks".into(),
            ));
        }

        let mut result = self.close_result.lock();
        if let Some(result) = &*result {
            return result.clone();
        }

        // Wake the calls that wait for background work so that they fail, then wait for all in-flight calls
        // to return.
        self.closing.store(true, Ordering::Release);
        self.engine.stop_merges();
        self.signals.bump();
        self.signals.stop_limit();
        self.queue.stop_waiting();
        // Later calls see `closing`.
        drop(self.close_lock.write());
        if let Some(workers) = &self.workers {
            workers.stop();
        }

        let closed = catch_unwind(AssertUnwindSafe(|| self.maintain_at_close().and(self.engine.close())));
        let closed = closed.unwrap_or_else(|panic| {
            self.engine.note_panic();
            // After a panic, `close` only releases the directory's lock.
            let closed = self.engine.close();
            *result = Some(closed.clone());
            if panicking() { closed } else { resume_unwind(panic) }
        });

        self.signals.bump();
        *result = Some(closed.clone());
        drop(result);
        self.signals.notify(|| Event::Closed);
        closed
    }
}

/// Closes the database when the last handle that shares it is dropped.
pub(crate) struct Closer<V: Vfs, I: MemIndex>(pub(crate) Arc<Inner<V, I>>);

impl<V: Vfs, I: MemIndex> Drop for Closer<V, I> {
    fn drop(&mut self) {
        // The panic hook has reported a panic, and the next open recovers the database.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            if let Err(error) = self.0.close() {
                tracing::error!(%error, "closing the database failed; the next open recovers it");
            }
        }));
    }
}
