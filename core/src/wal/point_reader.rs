//! Reads records of a log at any place, for who does so often: raft groups, indexes over a log. What was read near to
//! each other stays in memory, and then a read costs its checksum and no call.
//!
//! Who may call it: who holds a [`Log`]; each reader by one thread. Invariants
//! 1. Every read checks the record's checksum.
//! 2. What was remembered counts only while no truncation began and its segment is not being removed. The reader holds up
//!    neither.
//! 3. Reading ahead costs at most as much as the calls that it may save: a call that finds nothing in the window earns
//!    [`READ_BYTES_MIN`], and the window grows only by what was earned. So reads that lie far apart cost a call each, and no
//!    more.

use core::ops::Range;

use nokv_formats::walfs::{HEADER_BYTES, Position};

use super::log::Log;
use super::read::check_position;
use super::window::{READ_BYTES_MIN, Window};
use crate::error::Result;
use crate::vfs::Vfs;

/// See the module.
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
    /// The log's epoch for which the rest holds.
    epoch: u64,
    segment: u32,
    /// Where its records ended when that was looked at.
    end: u64,
    file: Option<V::File>,
    window: Window,
    window_bytes: u64,
    /// The part of the segment that recent reads lie in, no longer than `window_bytes`.
    near: Range<u64>,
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
    pub(super) fn new(log: &'l Log<V>, window_bytes: usize) -> Self {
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
        let found = match self.remembered(position) {
            Some(found) => found,
            None => self.read_file(position)?,
        };
        Ok(match found {
            Found::Near(payload) => self.window.get(payload),
            Found::Single(payload) => self.single.get(payload),
        })
    }

    #[inline]
    fn remembered(&self, at: Position) -> Option<Found> {
        if at.segment != self.segment || !at.offset.is_multiple_of(8) {
            return None;
        }
        let near = self.window.find(at.offset).map(Found::Near);
        let found = near.or_else(|| self.single.find(at.offset).map(Found::Single))?;
        // ORDER: bytes that a truncation took count only if it began after they were found.
        self.is_there().then_some(found)
    }

    /// Does what is remembered still hold? A removal of old segments ends no epoch, as readers in order read on.
    #[inline]
    fn is_there(&self) -> bool {
        let readers = &self.log.readers;
        readers.epoch() == self.epoch && self.segment >= readers.floor()
    }

    #[cold]
    fn read_file(&mut self, at: Position) -> Result<Found> {
        loop {
            let epoch = self.log.readers.epoch();
            if at.segment != self.segment || !self.is_there() {
                (self.epoch, self.segment, self.end, self.file) = (epoch, at.segment, 0, None);
                (self.near, self.earned) = (0..0, 0);
                self.window.forget();
                self.single.forget();
            }
            let found = self.read_once(at);
            // A truncation meanwhile: look again at what is there now.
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

    /// Takes the surroundings of `offset` into `near`, or starts it anew with them if they are far. Gives what it costs to
    /// have all of it in the window: bytes to read, and bytes to forget.
    fn grow_near(&mut self, offset: u64) -> u64 {
        let start = offset / READ_BYTES_MIN * READ_BYTES_MIN;
        let end = (start + READ_BYTES_MIN).min(self.end);
        let start = start.max(HEADER_BYTES as u64);
        let near = self.near.start.min(start)..self.near.end.max(end);
        if self.near.is_empty() || near.end - near.start > self.window_bytes {
            (self.near, self.earned) = (start..end, 0);
        } else {
            self.near = near;
        }
        let (near, here) = (&self.near, self.window.span());
        let both = near.end.min(here.end).saturating_sub(near.start.max(here.start));
        // A window grows at its end only.
        let kept = if here.contains(&near.start) { both } else { 0 };
        (near.end - near.start - kept) + (here.end - here.start - both)
    }
}
