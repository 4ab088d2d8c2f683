//! The read path: point lookups and range scans.

use alloc::vec::Vec;
use core::cell::Cell;

use nokv_formats::key::key_hash;
use nokv_formats::{CfId, EntryRef, KeyRef, Kind, Seq, ValuePtr, Version};

use crate::access::budget::{ReadBudget, ReadTier, spend_value};
use crate::engine::reads::internal_scan::{Entries, InternalScan};
use crate::engine::state::pin_with_time;
use crate::engine::{Engine, ReadMode, Snapshot};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::prefetch::KEYS_MAX;
use crate::read::ahead;
use crate::read::merge::MergeCursor;
use crate::read::point::{self, Hit, Value};
use crate::read::resolve::Bounds;
use crate::read::scan::{Scan, ScanRange, sources};
use crate::read::view::View;
use crate::sync::{Arc, ArcGuard};
use crate::table::CursorOptions;
use crate::vfs::Vfs;

pub(super) mod internal_scan;
pub(super) mod mode;
pub(super) mod rows;
pub(super) mod sample;
pub(super) mod sizes;
pub(super) mod snapshots;
pub(super) mod versions;

/// A scan that skips this many invisible keys wakes the background workers.
const SKIPPED_KEYS_TO_NOTIFY: u64 = 1 << 10;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Fails if the engine is closed, or `mode` reads a snapshot of another one. Its seq means nothing here.
    #[inline]
    pub(super) fn check_readable(&self, mode: ReadMode<'_, V, I>) -> Result<()> {
        self.health.check_open()?;
        match mode {
            ReadMode::At(snapshot) if !snapshot.is_of(self) => Err(foreign_snapshot()),
            _ => Ok(()),
        }
    }

    /// The view and the seq that a read in `mode` uses.
    #[inline]
    fn pin_for(&self, mode: ReadMode<'_, V, I>) -> (ArcGuard<View<V, I>>, Seq) {
        match mode {
            ReadMode::At(snapshot) => (self.view.load(), snapshot.seq()),
            ReadMode::Latest | ReadMode::NonBlocking(_) => self.view.pin(&self.publisher),
        }
    }

    /// As [`Engine::pin_for`], with the time at which the read evaluates expiry.
    #[inline]
    fn pin_with_time(&self, mode: ReadMode<'_, V, I>) -> (ArcGuard<View<V, I>>, Seq, u64) {
        match mode {
            ReadMode::At(snapshot) => (self.view.load(), snapshot.seq(), snapshot.time_ms()),
            ReadMode::Latest | ReadMode::NonBlocking(_) => {
                pin_with_time(&self.publisher, || self.view.pin(&self.publisher), || self.read_time_ms())
            }
        }
    }

    /// The newest visible entry of `key` with a version up to `version`.
    ///
    /// # Errors
    /// Corruption or an I/O error; [`Error::Closed`].
    #[inline]
    pub fn get(&self, key: KeyRef<'_>, version: Version) -> Result<Option<Hit>> {
        // Most entries never expire, so the clock is read only for one that does.
        let published = self.publisher.published();
        let time_ms = Cell::new(None);
        let hit = self.get_sampled(ReadMode::Latest, key, version, &|| {
            let ms = self.read_time_ms();
            time_ms.set(Some(ms));
            ms
        });

        // That time is later than the read's seq. A write in between may have renewed the entry in time.
        match time_ms.get() {
            Some(ms) if matches!(hit, Ok(None)) && self.publisher.published() != published => {
                self.get_again(key, version, ms)
            }
            _ => hit,
        }
    }

    #[cold]
    fn get_again(&self, key: KeyRef<'_>, version: Version, time_ms: u64) -> Result<Option<Hit>> {
        let (view, seq) = self.view.pin(&self.publisher);
        self.get_in(&view, key, Bounds { version, seq }, &|| time_ms, None)
    }

    #[inline]
    fn get_sampled(
        &self,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        version: Version,
        now_ms: &dyn Fn() -> u64,
    ) -> Result<Option<Hit>> {
        self.check_readable(mode)?;
        if self.counters.read(key.cf) {
            return self.get_timed(mode, key, version, now_ms);
        }
        let (view, seq) = self.pin_for(mode);
        self.get_in(&view, key, Bounds { version, seq }, now_ms, mode.budget())
    }

    #[cold]
    fn get_timed(
        &self,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        version: Version,
        now_ms: &dyn Fn() -> u64,
    ) -> Result<Option<Hit>> {
        let started = self.clock.monotonic_ns();
        let (view, seq) = self.pin_for(mode);
        let hit = self.get_in(&view, key, Bounds { version, seq }, now_ms, mode.budget());
        // An abandoned attempt would make cold reads look fast.
        if !matches!(hit, Err(Error::WouldBlock)) {
            self.counters.get.record(self.clock.monotonic_ns().saturating_sub(started));
        }
        hit
    }

    /// As [`Engine::get`], at a snapshot.
    ///
    /// # Errors
    /// As [`Engine::get`].
    pub fn get_at(
        &self,
        snapshot: &Snapshot<V, I>,
        key: KeyRef<'_>,
        version: Version,
    ) -> Result<Option<Hit>> {
        self.check_readable(ReadMode::At(snapshot))?;
        self.counters.read(key.cf);
        let view = self.view.load();
        let bounds = Bounds { version, seq: snapshot.seq() };
        self.get_in(&view, key, bounds, &|| snapshot.time_ms(), None)
    }

    #[inline]
    fn get_in(
        &self,
        view: &View<V, I>,
        key: KeyRef<'_>,
        bounds: Bounds,
        now_ms: &dyn Fn() -> u64,
        budget: Option<&ReadBudget>,
    ) -> Result<Option<Hit>> {
        let hash = key_hash(key);
        let Some(mut hit) = point::get_within(view, key, hash, bounds, now_ms, budget)? else {
            return Ok(None);
        };
        if hit.kind == Kind::Pointer {
            hit.value = self.resolve_cached(key, hit.version, &hit.value, budget)?;
        }
        Ok(Some(hit))
    }

    /// Several point reads at one seq, in the order of `keys`. Their disk reads overlap if the file system
    /// supports [`VfsFile::start_read`](crate::vfs::VfsFile::start_read).
    ///
    /// # Errors
    /// As [`Engine::get`]; the first error ends it.
    pub fn multi_get(&self, keys: &[KeyRef<'_>]) -> Result<Vec<Option<Hit>>> {
        self.health.check_open()?;
        let (view, seq, time_ms) = self.pin_with_time(ReadMode::Latest);
        let bounds = Bounds { version: Version::MAX, seq };

        keys.iter().for_each(|key| _ = self.counters.read(key.cf));
        let mut hits: Vec<Option<Hit>> = keys.iter().map(|_| None).collect();
        let mut read = |at: usize, budget: Option<&ReadBudget>| {
            if at.is_multiple_of(KEYS_MAX) && at + 1 < keys.len() {
                ahead::prefetch(&view, &keys[at..]);
            }
            self.get_in(&view, keys[at], bounds, &|| time_ms, budget).map(|hit| hits[at] = hit)
        };

        #[cfg(feature = "std")]
        crate::access::fetch::overlapped(keys.len(), &mut read)?;
        #[cfg(not(feature = "std"))]
        for at in 0..keys.len() {
            read(at, None)?;
        }
        Ok(hits)
    }

    /// As [`Engine::resolve`], through the block cache. Scans bypass it.
    fn resolve_cached(
        &self,
        key: KeyRef<'_>,
        version: Version,
        pointer: &[u8],
        budget: Option<&ReadBudget>,
    ) -> Result<Value> {
        let is_charged_on_miss = budget.is_some_and(ReadBudget::is_for_part);
        let ptr = charged_pointer(pointer, if is_charged_on_miss { None } else { budget })?;
        self.cached_values.get_or_read(self.caches(), &ptr, key, version, || {
            if is_charged_on_miss {
                spend_value(budget, ptr.value_len as usize)?;
            }
            let mut record = Vec::new();
            let read = self.vlog.read_from(&ptr, key, version, &mut record, ReadTier::of(budget));
            read.inspect_err(|error| self.note_value_error(&ptr, error)).map(|_| record)
        })
    }

    /// Resolves an encoded value pointer.
    fn resolve(
        &self,
        key: KeyRef<'_>,
        version: Version,
        pointer: &[u8],
        budget: Option<&ReadBudget>,
    ) -> Result<Value> {
        let ptr = charged_pointer(pointer, budget)?;
        let mut record = Vec::new();
        let read = self.vlog.read_from(&ptr, key, version, &mut record, ReadTier::of(budget));
        let value_at = read.inspect_err(|error| self.note_value_error(&ptr, error))?;
        Ok(Value::tail(record, value_at))
    }

    /// The value of the current entry of `scan`, read in the scan's mode; `None` if the scan is not valid.
    ///
    /// # Errors
    /// A value-log read error; [`Error::WouldBlock`] for a non-blocking scan.
    #[inline]
    pub fn scan_value(&self, scan: &Scan<V, I>) -> Result<Option<Value>> {
        let (Some(key), Some(entry)) = (scan.key(), scan.entry()) else { return Ok(None) };
        self.value_within(key, &entry, scan.budget()).map(Some)
    }

    #[inline]
    fn value_within(
        &self,
        key: KeyRef<'_>,
        entry: &EntryRef<'_>,
        budget: Option<&ReadBudget>,
    ) -> Result<Value> {
        if entry.kind == Kind::Pointer {
            return self.resolve(key, entry.version, entry.value, budget);
        }
        spend_value(budget, entry.value.len())?;
        Ok(Value::owned(entry.value.to_vec()))
    }

    /// A scan of the keys of `cf` in `lower..upper`, now or at a snapshot.
    ///
    /// # Errors
    /// [`Error::Closed`], or a corrupt range tombstone block.
    pub fn scan(
        &self,
        cf: CfId,
        lower: &[u8],
        upper: Option<&[u8]>,
        snapshot: Option<&Snapshot<V, I>>,
        options: CursorOptions,
    ) -> Result<Scan<V, I>> {
        self.scan_in(snapshot.map_or(ReadMode::Latest, ReadMode::At), cf, lower, upper, options)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Like [`Engine::get`], but also returns expired entries that no merge has dropped yet. See
    /// [`Engine::keep_expired_from`].
    ///
    /// # Errors
    /// As [`Engine::get`].
    #[inline]
    pub fn get_with_expired(&self, key: KeyRef<'_>, version: Version) -> Result<Option<Hit>> {
        self.get_with_expired_in(ReadMode::Latest, key, version)
    }

    /// The expiry time of the entry that [`Engine::get_with_expired`] returns; 0 = never. Does not read the
    /// value log.
    ///
    /// # Errors
    /// As [`Engine::get`].
    pub fn expiry_of(&self, key: KeyRef<'_>, version: Version) -> Result<Option<u64>> {
        Ok(self.get_unread(key, version)?.map(|hit| hit.expires_at))
    }

    /// Like [`Engine::get_with_expired`], but does not read the value log: a [`Kind::Pointer`] is returned
    /// unresolved.
    ///
    /// # Errors
    /// As [`Engine::get`].
    pub fn get_unread(&self, key: KeyRef<'_>, version: Version) -> Result<Option<Hit>> {
        self.get_unread_in(ReadMode::Latest, key, version)
    }

    /// As [`Engine::get_unread`], in `mode`.
    ///
    /// # Errors
    /// As [`Engine::get_with_expired_in`].
    pub fn get_unread_in(
        &self,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        version: Version,
    ) -> Result<Option<Hit>> {
        self.check_readable(mode)?;
        self.counters.read(key.cf);
        let (view, seq) = self.pin_for(mode);
        point::get_within(&view, key, key_hash(key), Bounds { version, seq }, &|| 0, mode.budget())
    }

    /// As [`Engine::get_with_expired`], in `mode`.
    ///
    /// # Errors
    /// As [`Engine::get`]; [`Error::WouldBlock`] in [`ReadMode::NonBlocking`].
    #[inline]
    pub fn get_with_expired_in(
        &self,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        version: Version,
    ) -> Result<Option<Hit>> {
        self.get_sampled(mode, key, version, &|| 0)
    }

    /// Loads the blocks for `key` into the block cache. Does not count as a read or touch the value log.
    ///
    /// # Errors
    /// As [`Engine::get`].
    pub fn warm(&self, key: KeyRef<'_>) -> Result<()> {
        self.health.check_open()?;
        let (view, seq) = self.view.pin(&self.publisher);
        let bounds = Bounds { version: Version::MAX, seq };
        // A full cache admits a block on its second miss.
        (0..2).try_for_each(|_| point::get(&view, key, key_hash(key), bounds, &|| self.now_ms()).map(drop))
    }

    /// Prefetches in-memory data for the first [`KEYS_MAX`] of `keys` into the CPU cache. Affects neither
    /// results nor statistics.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = KeyRef<'k>>) {
        ahead::prefetch(&self.view.load(), ahead::Few::of(keys).keys());
    }

    /// Returns the value of a scan's entry, reading the value log if needed.
    ///
    /// # Errors
    /// Fails if the value log is corrupt or unreadable.
    pub fn value_of(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) -> Result<Value> {
        self.value_within(key, entry, None)
    }

    /// Up to `len` bytes from the start of the current value of `scan`; empty if the scan is not valid. The
    /// rest of a value in the value log is not read, so its checksum is not verified.
    ///
    /// # Errors
    /// As [`Engine::scan_value`].
    pub fn scan_value_head(&self, scan: &Scan<V, I>, len: usize) -> Result<Vec<u8>> {
        let (Some(key), Some(entry)) = (scan.key(), scan.entry()) else { return Ok(Vec::new()) };
        if entry.kind != Kind::Pointer {
            return Ok(entry.value[..len.min(entry.value.len())].to_vec());
        }
        if scan.budget().is_none()
            && let Ok(ptr) = ValuePtr::decode(entry.value)
            && let Some(head) = self.vlog.read_head(&ptr, key, len, ReadTier::Disk)
        {
            return Ok(head);
        }
        let value = self.value_within(key, &entry, scan.budget())?;
        Ok(value[..len.min(value.len())].to_vec())
    }

    /// Starts to load the scan's value, if it is in the value log. May wait to open its file.
    pub fn start_value_read(&self, scan: &Scan<V, I>) {
        if let (Some(key), Some(entry)) = (scan.key(), scan.entry())
            && entry.kind == Kind::Pointer
            && let Ok(ptr) = ValuePtr::decode(entry.value)
        {
            self.vlog.start_read(&ptr, key);
        }
    }

    /// Up to `len` unverified bytes from the start of the value behind `pointer`, and the length of the rest.
    /// With a `budget`, it does not wait for the disk. `None` after any failure: a full read then reports it.
    pub fn pointer_head(
        &self,
        key: KeyRef<'_>,
        pointer: &[u8],
        len: usize,
        budget: Option<&ReadBudget>,
    ) -> Option<(Vec<u8>, u64)> {
        let ptr = ValuePtr::decode(pointer).ok()?;
        let head = self.vlog.read_head(&ptr, key, len, ReadTier::of(budget))?;
        Some((head, (ptr.value_len as usize).saturating_sub(len) as u64))
    }

    /// As [`Engine::scan`], in `mode`. The moves of a non-blocking scan are non-blocking too; a failed one
    /// leaves it invalid.
    ///
    /// # Errors
    /// As [`Engine::scan`]; [`Error::WouldBlock`] in [`ReadMode::NonBlocking`].
    pub fn scan_in(
        &self,
        mode: ReadMode<'_, V, I>,
        cf: CfId,
        lower: &[u8],
        upper: Option<&[u8]>,
        options: CursorOptions,
    ) -> Result<Scan<V, I>> {
        self.check_readable(mode)?;
        let range = ScanRange {
            lower: KeyRef::new(cf, lower).to_buf(),
            upper: match upper {
                Some(upper) => Some(KeyRef::new(cf, upper).to_buf()),
                None => cf.0.checked_add(1).map(|next| KeyRef::new(CfId(next), &[]).to_buf()),
            },
        };

        let (view, seq, now_ms) = self.pin_with_time(mode);
        let budget = match mode {
            ReadMode::NonBlocking(budget) => Some(Arc::clone(budget)),
            ReadMode::Latest | ReadMode::At(_) => None,
        };
        let scan = Scan::within(Arc::clone(&view), range, seq, now_ms, options, budget)?;

        let reused = self.scan_buffers.take();
        Ok(match reused {
            None => scan,
            Some(buffers) => {
                self.counters.shared.iterators_reused.add(1);
                scan.with_buffers(buffers)
            }
        })
    }

    /// Records a finished scan's statistics and returns its buffers to the pool.
    pub fn recycle(&self, scan: &mut Scan<V, I>) {
        scan.charge_merged_sources(self.schedule.is_quiet(self.publisher.published().0));
        let skipped = scan.take_skipped();
        if skipped > 0 {
            self.counters.shared.skipped_keys.add(skipped);
        }
        if skipped >= SKIPPED_KEYS_TO_NOTIFY {
            // Its sources may be worth a flush or a merge now.
            self.signals.work_ready();
        }
        self.scan_buffers.put(scan.take_buffers());
    }

    /// Every entry of every family as it is stored, deletes and hidden ones included, in comparator order.
    /// Range deletes are not entries: see [`View::ranges`].
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn internal_scan(&self, options: CursorOptions) -> Result<InternalScan<V, I>> {
        self.health.check_open()?;
        let (view, seq) = self.view.pin(&self.publisher);
        let merge = MergeCursor::new(sources(&view, options));
        Ok(InternalScan { entries: Entries::new(merge), seq, view: Arc::clone(&view) })
    }

    /// The newest seq that touched `key` after `since`; `None` if none did.
    ///
    /// # Errors
    /// Returns an error on corruption or a failed read.
    pub fn touched_since(&self, key: KeyRef<'_>, since: Seq) -> Result<Option<Seq>> {
        self.health.check_open()?;
        self.view.load().touched_since(key, key_hash(key), since)
    }
}

#[cold]
fn foreign_snapshot() -> Error {
    Error::InvalidArgument("the snapshot or transaction is of another database, or of an earlier open".into())
}

/// Decodes a value pointer, and charges its value to the budget.
#[inline]
fn charged_pointer(pointer: &[u8], budget: Option<&ReadBudget>) -> Result<ValuePtr> {
    let ptr = ValuePtr::decode(pointer).map_err(|m| Error::malformed("value pointer", 0, m))?;
    spend_value(budget, ptr.value_len as usize)?;
    Ok(ptr)
}
