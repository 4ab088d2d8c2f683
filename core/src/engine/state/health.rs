//! Whether the database accepts reads, writes and background work.
//!
//! 1. The first fatal error or panic makes the database read-only until it is reopened.
//! 2. A transient error rejects nothing. It is reported until a background step succeeds.
//! 3. An open that has run out of space rejects writes with that error, until its remaining steps have fitted.
//! 4. Checks take no lock while the database is healthy.

use nokv_formats::Seq;

use crate::error::{Error, Result};
use crate::planted::{self, Bug};
use crate::sync::{AtomicBool, Mutex, Ordering, PanicFlag};

/// The last refused write, and the state of the database at that time.
#[derive(Clone, PartialEq)]
pub(crate) struct RefusedWrite {
    pub(crate) error: Error,
    /// The space outside the WAL that refused writes need.
    pub(crate) bytes: u64,
    pub(crate) seq: Seq,
    pub(crate) free_bytes: u64,
    pub(crate) at_ns: u64,
    /// A later check found too little space, so the next one that finds enough ends the refusal.
    pub(crate) is_confirmed: bool,
}

/// The start of a write stall.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StallStart {
    pub(crate) published: Seq,
    pub(crate) monotonic_ns: u64,
}

/// The error and shutdown state of an open database.
pub(crate) struct Health {
    read_only: bool,
    /// Set while `transient_error` is that of the open.
    is_deferred: AtomicBool,
    pub(crate) panics: PanicFlag,
    /// Set after `failure`.
    failed: AtomicBool,
    failure: Mutex<Option<Error>>,
    transient_error: Mutex<Option<Error>>,
    pub(crate) refused: Mutex<Option<RefusedWrite>>,
    /// Set while writes are stopped.
    pub(crate) stalled: Mutex<Option<StallStart>>,
    closed: AtomicBool,
    stopping: AtomicBool,
}

impl Health {
    pub(crate) fn new(read_only: bool) -> Self {
        Self {
            read_only,
            is_deferred: AtomicBool::new(false),
            panics: PanicFlag::default(),
            failed: AtomicBool::new(false),
            failure: Mutex::new(None),
            transient_error: Mutex::new(None),
            refused: Mutex::new(None),
            stalled: Mutex::new(None),
            closed: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(crate) fn check_open(&self) -> Result<()> {
        if self.is_closed() { Err(Error::Closed) } else { Ok(()) }
    }

    #[inline]
    pub(crate) fn check_writable(&self) -> Result<()> {
        self.check_open()?;
        if self.read_only {
            return Err(Error::read_only("it was opened read-only"));
        }
        match self.failure() {
            Some(cause) => Err(cause.into_read_only()),
            None if self.is_deferred.load(Ordering::Acquire) => self.transient_error().map_or(Ok(()), Err),
            None => Ok(()),
        }
    }

    /// Whether only the remaining steps of the open keep the database from taking writes.
    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred.load(Ordering::Acquire) && !self.is_closed() && self.failure().is_none()
    }

    /// Rejects writes with the `error` of the open; `None` ends that.
    pub(crate) fn defer_writes(&self, error: Option<Error>) {
        let mut transient = self.transient_error.lock();
        if self.is_deferred.swap(error.is_some(), Ordering::AcqRel) || error.is_some() {
            *transient = error;
        }
    }

    /// The first fatal error, if any.
    #[inline]
    pub(crate) fn failure(&self) -> Option<Error> {
        // Every write asks several times, so building the error stays out of line.
        if self.failed.load(Ordering::Acquire) || self.panics.is_set() { self.first_failure() } else { None }
    }

    #[cold]
    fn first_failure(&self) -> Option<Error> {
        if !self.failed.load(Ordering::Acquire) {
            return self.panics.check().err();
        }
        self.failure.lock().clone()
    }

    /// Records a fatal error.
    pub(crate) fn poison(&self, cause: &Error) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            *failure = Some(cause.clone());
        }
        drop(failure);
        self.failed.store(true, Ordering::Release);
    }

    /// Poisons the database unless `error` is transient (disk full, too many open files) or only rejects the
    /// request.
    pub(crate) fn poison_if_fatal(&self, error: &Error) {
        let is_argument =
            matches!(error, Error::KeyTooLarge(_) | Error::ValueTooLarge(_) | Error::ReadOnly(_));
        if !is_transient(error) && !is_argument {
            self.poison(error);
        }
    }

    pub(crate) fn transient_error(&self) -> Option<Error> {
        self.transient_error.lock().clone()
    }

    pub(crate) fn set_transient_error(&self, error: Option<Error>) {
        debug_assert!(error.as_ref().is_none_or(is_transient), "a fatal error must poison: {error:?}");
        let mut transient = self.transient_error.lock();
        if !self.is_deferred.load(Ordering::Acquire) {
            *transient = error;
        }
    }

    /// Whether background work is blocked by a full disk.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.transient_error().is_some_and(|error| error.is_no_space())
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn mark_closed(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Whether running merges are cancelled, and no new one may start.
    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn set_stopping(&self, stopping: bool) {
        self.stopping.store(stopping, Ordering::Release);
    }
}

/// Whether the failed step can be retried later without data loss.
pub(crate) fn is_transient(error: &Error) -> bool {
    (error.can_be_undone() && !planted::is(Bug::FullDiskIsFatal))
        || matches!(error, Error::Busy(_))
        || matches!(error, Error::Io { source, .. } if source.kind == crate::vfs::IoErrorKind::TooManyFiles)
}
