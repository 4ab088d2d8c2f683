//! Buffered random access to log records, for frequent readers such as Raft groups and indexes. Nearby
//! records stay buffered, so reading one costs a checksum but no system call.
//!
//! Each reader borrows a [`Log`] and is used by one thread. Invariants:
//! 1. Every read checks the record's checksum.
//! 2. A truncation, or deletion of the segment, invalidates the buffer. The reader blocks neither.
//! 3. Readahead never costs more than the system calls it can save. Each miss earns [`READ_BYTES_MIN`] of
//!    credit, and the window grows only by spending credit, so scattered reads cost one call each.

use core::ops::Range;

use nokv_formats::walfs::{HEADER_BYTES, Position};

use super::log::Log;
use super::read::check_position;
use crate::error::Result;
use crate::vfs::Vfs;
use crate::wal::window::{READ_BYTES_MIN, Window};

/// A buffered reader of records by position.
///
/// ```
/// use nokv_core::wal::{Log, Position};
/// use nokv_core::{Result, Vfs};
///
/// fn bytes_of<V: Vfs>(log: &Log<V>, places: &[Position]) -> Result<usize> {
///     let mut reader = log.point_reader(1 << 20);
///     let mut bytes = 0;
///     for place in places {
///         bytes += reader.read(*place)?.len();
///     }
///     Ok(bytes)
/// }
/// ```
pub struct PointReader<'l, V: Vfs> {
    log: &'l Log<V>,
    /// The truncation epoch in which the cached state is valid.
    epoch: u64,
    segment: u32,
    /// The last observed end of the segment's records.
    end: u64,
    file: Option<V::File>,
    window: Window,
    window_bytes: u64,
    /// The part of the segment that recent reads lie in, no longer than `window_bytes`.
    near: Range<u64>,
    /// The readahead credit in bytes: see invariant 3.
    earned: u64,
    /// A record outside of the window.
    single: Window,
}

/// Which window has the payload, and where in it.
enum Found {
    Near(Range<usize>),
    Single(Range<usize>),
}

impl<'l, V: Vfs> PointReader<'l, V> {
    pub(in crate::wal) fn new(log: &'l Log<V>, window_bytes: usize) -> Self {
        Self {
            log,
            epoch: log.readers.epoch(),
            segment: 0,
            end: 0,
            file: None,
            window: Window::default(),
            window_bytes: window_bytes as u64,
            near: 0..0,
            earned: 0,
            single: Window::default(),
        }
    }

    /// The record at `position`.
    ///
    /// # Errors
    /// As [`Log::read`].
    #[inline]
    pub fn read(&mut self, position: Position) -> Result<&[u8]> {
        let found = match self.buffered(position) {
            Some(found) => found,
            None => self.read_file(position)?,
        };
        Ok(match found {
            Found::Near(payload) => self.window.get(payload),
            Found::Single(payload) => self.single.get(payload),
        })
    }

    #[inline]
    fn buffered(&self, at: Position) -> Option<Found> {
        if at.segment != self.segment || !at.offset.is_multiple_of(8) {
            return None;
        }
        let near = self.window.find(at.offset).map(Found::Near);
        let found = near.or_else(|| self.single.find(at.offset).map(Found::Single))?;
        // ORDER: validate after the lookup, so that a truncated record is returned only if the truncation
        // began later.
        self.buffers_valid().then_some(found)
    }

    /// Whether the buffers are still valid. Segment deletion does not advance the epoch, since sequential
    /// readers continue.
    #[inline]
    fn buffers_valid(&self) -> bool {
        let readers = &self.log.readers;
        readers.epoch() == self.epoch && self.segment >= readers.floor()
    }

    #[cold]
    fn read_file(&mut self, at: Position) -> Result<Found> {
        loop {
            let epoch = self.log.readers.epoch();
            if at.segment != self.segment || !self.buffers_valid() {
                self.epoch = epoch;
                self.segment = at.segment;
                self.end = 0;
                self.file = None;
                self.near = 0..0;
                self.earned = 0;
                self.window.forget();
                self.single.forget();
            }
            let found = self.read_once(at);
            // Retry after a concurrent truncation.
            if self.log.readers.epoch() == epoch {
                return found;
            }
        }
    }

    fn read_once(&mut self, at: Position) -> Result<Found> {
        if at.offset >= self.end {
            self.end = self.log.end_of(at.segment)?;
        }
        check_position(at, self.end)?;
        let costs = self.grow_near(at.offset);
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.log.open_segment(at.segment)?),
        };
        let path = self.log.path_of(at.segment);
        self.earned += READ_BYTES_MIN;
        if self.earned >= costs {
            self.earned -= costs;
            let near = self.near.clone();
            return self.window.read(file, &path, at.offset, near, self.end).map(Found::Near);
        }
        let least = at.offset..at.offset.saturating_add(READ_BYTES_MIN);
        let payload = self.single.read(file, &path, at.offset, least, self.end)?;
        self.earned += payload.len() as u64;
        Ok(Found::Single(payload))
    }

    /// Extends `near` around `offset`, or resets it if `offset` is too far. Returns the cost of buffering all
    /// of it: bytes to read plus bytes to discard.
    fn grow_near(&mut self, offset: u64) -> u64 {
        let start = offset / READ_BYTES_MIN * READ_BYTES_MIN;
        let end = (start + READ_BYTES_MIN).min(self.end);
        let start = start.max(HEADER_BYTES as u64);
        let near = self.near.start.min(start)..self.near.end.max(end);
        if self.near.is_empty() || near.end - near.start > self.window_bytes {
            self.near = start..end;
            self.earned = 0;
        } else {
            self.near = near;
        }
        let near = &self.near;
        let here = self.window.span();
        let both = near.end.min(here.end).saturating_sub(near.start.max(here.start));
        // A window grows at its end only.
        let kept = if here.contains(&near.start) { both } else { 0 };
        (near.end - near.start - kept) + (here.end - here.start - both)
    }
}
