//! The account of disk space, from which all limits on garbage follow.
//!
//! ```text
//! | live data | garbage in tables and value log | retained for readers and followers | WAL | spare | headroom | reserve |
//!                                                                                          '--------- free ----------'
//! ```
//!
//! 1. Each kind of garbage may take as much as is spare. All of them lower the spare space, and so does whatever is retained.
//!    They thus shrink together as the disk fills, and the price of reclaiming rises gradually.
//! 2. Writers slow down as they take the space that a running sweep of the value log still needs.
//! 3. Once nothing is spare, they wait while anything can be reclaimed. A *review* of the current tree decides that, and
//!    takes back the files that backups hold.
//! 4. After that they use the headroom, and then the log that followers retain. They are refused only at the reserve: see `space`.

use crate::engine::space::frees_space;
use crate::engine::{Engine, GcTick};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::Vfs;
use crate::write::WriteBatch;

/// Garbage below this fraction of the stored bytes is never worth its price.
const GARBAGE_SHARE_MIN: u64 = 64;
/// A review flushes a memtable that has this fraction of its limit.
const FLUSHED_SHARE: u64 = 4;
/// Writers are told this often to wait for a reader or another writer, which may never finish.
const POLLS_MAX: u64 = 20;
/// Sweeps get room for a copy of the tables, but for at most this fraction of the value log.
const SWEEP_ROOM_SHARE: u64 = 16;

pub(super) const RECLAIMING: Error = Error::Busy("background work is about to free space");

#[derive(Default)]
pub(super) struct Account {
    /// The bitwise complement of the spare bytes at the last measurement, so that the default is no limit.
    not_spare_bytes: AtomicU64,
    /// See [`Engine::set_host_reserve`].
    host_reserve_bytes: AtomicU64,
    /// The size of a write that does not fit. Nothing is spare until it does, or a review gives up.
    wanted_bytes: AtomicU64,
    /// See [`Engine::enable_space_reviews`].
    has_reviews: AtomicBool,
    collects: AtomicBool,
    is_review_due: AtomicBool,
    /// The [`Engine::review_stamp`] at which nothing was left to reclaim; otherwise 0.
    exhausted_at: AtomicU64,
    /// See [`POLLS_MAX`]. It restarts when files are deleted.
    polls: AtomicU64,
}

impl Account {
    #[inline]
    pub(super) fn spare_bytes(&self) -> u64 {
        !self.not_spare_bytes.load(Ordering::Relaxed)
    }

    fn host_reserve_bytes(&self) -> u64 {
        self.host_reserve_bytes.load(Ordering::Relaxed)
    }

    /// The spare bytes that the host lets new data take.
    fn usable_bytes(&self) -> u64 {
        self.spare_bytes().saturating_sub(self.host_reserve_bytes())
    }

    pub(super) fn claim_review(&self) -> bool {
        self.is_review_due.swap(false, Ordering::AcqRel)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// For a host that itself refuses new data below `bytes` of free space. Garbage then leaves that much, and the writes
    /// that the host has accepted do not wait in [`Engine::poll_space`].
    pub fn set_host_reserve(&self, bytes: u64) {
        self.account.host_reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    /// For a host that runs all background work while a writer waits. With `collects`, a review may start value-log GC.
    pub fn enable_space_reviews(&self, collects: bool) {
        self.account.collects.store(collects, Ordering::Relaxed);
        self.account.has_reviews.store(true, Ordering::Relaxed);
    }

    /// Fails with [`Error::Busy`] while new data is to wait for space. Call it before [`Engine::prepare`], because GC waits for
    /// prepared writers.
    #[inline]
    pub fn poll_space(&self, batch: &WriteBatch) -> Result<()> {
        if self.account.spare_bytes() > 0 || frees_space(batch) { Ok(()) } else { self.poll_reclaim() }
    }

    /// Fails with [`Error::Busy`] if `bytes` outside the WAL would be refused, and space is being reclaimed for them.
    pub fn poll_space_for(&self, bytes: usize) -> Result<()> {
        let bytes = bytes as u64;
        if bytes < self.account.spare_bytes() / 2 {
            return Ok(());
        }
        let fits = self.refresh_free_space(bytes).is_ok();
        let free_bytes = self.space.last_free_bytes();
        // Garbage is limited to about the spare space, so a much larger write is hopeless.
        if fits || (self.account.spare_bytes() > 0 && bytes / 2 > free_bytes) {
            return Ok(());
        }
        self.account.wanted_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.update_account(free_bytes);
        self.poll_reclaim().inspect(|()| self.account.wanted_bytes.store(0, Ordering::Relaxed))
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    #[cold]
    fn poll_reclaim(&self) -> Result<()> {
        if self.account.host_reserve_bytes() == 0 && self.may_reclaim() { Err(RECLAIMING) } else { Ok(()) }
    }

    /// Called with each measurement of the free space.
    pub(super) fn update_account(&self, free_bytes: u64) {
        let (account, reserve_bytes) = (&self.account, self.reserve_bytes());
        let headroom = self.space_share().min(self.options.wal_segment_bytes.saturating_mul(2));
        // The reserve has a fixed limit. Sweeps within it would rewrite all tables of a large database for one segment.
        let table_bytes = self.view.load().tables.file_bytes();
        let sweep_room = table_bytes.min(self.last_value_log_bytes() / SWEEP_ROOM_SHARE);
        let mut spare_bytes =
            free_bytes.saturating_sub(sweep_room.max(reserve_bytes + headroom + self.gc.unmoved_bytes()));
        if account.wanted_bytes.load(Ordering::Relaxed) > spare_bytes {
            spare_bytes = 0;
        } else {
            account.wanted_bytes.store(0, Ordering::Relaxed);
        }
        account.not_spare_bytes.store(!spare_bytes, Ordering::Relaxed);
        self.wal.retention.note_free_bytes(free_bytes, account.has_reviews.load(Ordering::Relaxed));
        self.retired.limit_holds(free_bytes, reserve_bytes);
    }

    /// What writers may add until all pending work should be done, so that its inputs are deleted in time.
    pub(super) fn space_runway_bytes(&self) -> u64 {
        if self.is_disk_small() || self.is_short_of_space() { 0 } else { self.account.usable_bytes() / 8 }
    }

    /// Whether writers wait for space, or are refused.
    pub(super) fn lacks_spare_space(&self) -> bool {
        self.account.usable_bytes() == 0 || self.is_short_of_space()
    }

    /// Names the state that a review is about: the tree, the oldest snapshot in it, and whether the headroom is used up.
    pub(super) fn review_stamp(&self) -> u64 {
        let oldest = self.snapshots.oldest().0.min(self.flushed_seq());
        2 * (self.view.load().id + oldest.0) + 1 + u64::from(self.is_short_of_space())
    }

    /// The garbage of one kind that the disk has space for.
    pub(super) fn garbage_bytes_max(&self) -> u64 {
        self.account.usable_bytes().max(self.space.last_stored_bytes() / GARBAGE_SHARE_MIN)
    }

    /// The live values that a new sweep may copy. While earlier victims are still being read, a sweep only takes space.
    pub(super) fn sweep_bytes_max(&self) -> u64 {
        let free_bytes = self.space.last_free_bytes().saturating_sub(self.memtables_bytes());
        // Only a sweep that would otherwise be too small for a segment enters the host's reserve.
        let host_bytes = self.account.host_reserve_bytes();
        (free_bytes.saturating_sub(host_bytes).max(host_bytes.min(free_bytes)) / 2)
            .saturating_sub(self.retired.held_bytes())
    }

    /// From 0 while a sweep needs half of the free space, to 1 when it needs all.
    #[inline]
    pub(super) fn sweep_debt(&self) -> f64 {
        2.0 * self.gc.unmoved_bytes() as f64 / self.space.last_free_bytes().max(1) as f64 - 1.0
    }

    /// Whether a writer that lacks space is to wait. Asks for a review if that is unknown.
    pub(super) fn may_reclaim(&self) -> bool {
        let account = &self.account;
        if self.health.is_out_of_space() || self.health.check_writable().is_err() {
            return false;
        }
        if self.is_freeing_space() {
            return true;
        }
        if !account.has_reviews.load(Ordering::Relaxed) {
            return false;
        }
        let may_poll = || account.polls.fetch_add(1, Ordering::Relaxed) < POLLS_MAX;
        if let Some(barrier) = self.gc.sweep_barrier() {
            // The sweep may be waiting for this very writer.
            return self.in_flight.passed(barrier) || may_poll();
        }
        if account.exhausted_at.load(Ordering::Acquire) != self.review_stamp() || self.is_flush_worthwhile() {
            if !account.is_review_due.swap(true, Ordering::AcqRel) {
                self.signals.work_ready();
            }
            return true;
        }
        self.is_much_held() && may_poll()
    }

    fn is_much_held(&self) -> bool {
        self.retired.held_bytes()
            > (self.space.last_stored_bytes() / GARBAGE_SHARE_MIN).min(self.space.last_free_bytes() / 4)
    }

    /// Whether a background step is about to delete files. It cannot take long: its output must fit the little space left.
    fn is_freeing_space(&self) -> bool {
        let schedule = &self.schedule;
        self.has_flush_work()
            || schedule.flushing.is_set()
            || schedule.merges.load(Ordering::Acquire) > 0
            || self.retired.has_removable()
            || schedule.removing.is_set()
    }

    /// A flush releases the WAL, and shows what the memtable has overwritten.
    fn is_flush_worthwhile(&self) -> bool {
        self.unflushed_bytes(&self.view.load().active) >= self.space_share() / FLUSHED_SHARE
    }

    /// Starts whatever else frees space, since no compaction was left at `stamp`.
    pub(super) fn review_space(&self, stamp: u64) -> Result<()> {
        if self.is_flush_worthwhile() {
            return match self.rotate_memtable() {
                Err(Error::Busy(_)) => Ok(()),
                rotated => rotated,
            };
        }
        if self.lacks_spare_space() && self.is_much_held() {
            self.retired.revoke_holds();
            self.remove_retired()?;
        }
        self.measure_free_bytes();
        if !self.account.collects.load(Ordering::Relaxed) || self.gc_tick()? == GcTick::Nothing {
            self.release_retained_log()?;
            self.account.exhausted_at.store(stamp, Ordering::Release);
            self.account.wanted_bytes.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Followers lose their log last, just before a write would be refused.
    fn release_retained_log(&self) -> Result<()> {
        if self.is_short_of_space() && self.wal.retention.bytes() > 0 {
            self.wal.retention.release_before(self.flush_floor(None));
            self.advance_log_floor()?;
            self.measure_free_bytes();
        }
        Ok(())
    }

    /// Called after files were deleted.
    pub(super) fn note_space_freed(&self) {
        self.account.exhausted_at.store(0, Ordering::Release);
        self.account.polls.store(0, Ordering::Relaxed);
        if self.is_disk_small() || self.lacks_spare_space() || self.has_collections() {
            self.measure_free_bytes();
        }
    }

    /// Whether the database could double.
    pub(super) fn is_disk_roomy(&self) -> bool {
        self.account.usable_bytes() > self.space.last_stored_bytes()
    }
}
