//! A scan that is consumed from both ends, as a `DoubleEndedIterator` is.
//!
//! The front is also a cursor. The back is a second scan of the same state, which is made when it is first
//! needed. The iteration ends where the two meet.

use alloc::boxed::Box;

use super::Scan;
use crate::error::Result;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// Where the front is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Front {
    BeforeFirstRow,
    /// A move of the cursor has left it on the row that comes next.
    OnNextRow,
    OnReturnedRow,
    /// No row is left between the ends.
    AtBack,
}

/// The two ends of an iteration.
pub struct Ends<V: Vfs, I: MemIndex> {
    front: Scan<V, I>,
    at: Front,
    /// It is on the last row that it has returned.
    back: Option<Box<Scan<V, I>>>,
    /// Whether the front starts at the highest key.
    is_reverse: bool,
}

impl<V: Vfs, I: MemIndex> Ends<V, I> {
    /// Starts an iteration over a scan that is not positioned.
    #[inline]
    pub const fn new(front: Scan<V, I>, is_reverse: bool) -> Self {
        Self { front, at: Front::BeforeFirstRow, back: None, is_reverse }
    }

    /// Whether the front starts at the highest key.
    pub const fn is_reverse(&self) -> bool {
        self.is_reverse
    }

    /// Whether the next row from the front takes a step, and not a seek or nothing.
    #[inline]
    pub fn is_on_returned_row(&self) -> bool {
        self.at == Front::OnReturnedRow
    }

    /// The front.
    #[inline]
    pub const fn cursor(&self) -> &Scan<V, I> {
        &self.front
    }

    /// The front, for a move. The iteration then has all rows from the front's new position on.
    #[inline]
    pub fn move_cursor(&mut self) -> &mut Scan<V, I> {
        self.at = Front::OnNextRow;
        self.back = None;
        &mut self.front
    }

    /// The scans of both ends.
    #[inline]
    pub fn scans_mut(&mut self) -> impl Iterator<Item = &mut Scan<V, I>> {
        core::iter::once(&mut self.front).chain(self.back.as_deref_mut())
    }

    /// Returns the scan that is on the next row from the front.
    ///
    /// # Errors
    /// A read error, which ends the iteration.
    #[inline(always)]
    pub fn next_front(&mut self) -> Result<Option<&Scan<V, I>>> {
        match core::mem::replace(&mut self.at, Front::OnReturnedRow) {
            Front::OnReturnedRow => advance(&mut self.front, self.is_reverse)?,
            Front::BeforeFirstRow => start(&mut self.front, self.is_reverse)?,
            Front::OnNextRow => {}
            Front::AtBack => return Ok(self.end()),
        }
        if self.back.is_some() && !self.is_front_before_back() {
            return Ok(self.end());
        }
        Ok(self.front.valid().then_some(&self.front))
    }

    /// Returns the scan that is on the next row from the back.
    ///
    /// # Errors
    /// As [`Ends::next_front`].
    pub fn next_back(&mut self) -> Result<Option<&Scan<V, I>>> {
        let front = core::mem::replace(&mut self.at, Front::AtBack);
        match &mut self.back {
            _ if front == Front::AtBack => return Ok(None),
            Some(back) => advance(back, !self.is_reverse)?,
            None => start(self.back.insert(Box::new(self.front.fork()?)), !self.is_reverse)?,
        }

        let Some(back) = self.back.as_deref().filter(|back| back.valid()) else { return Ok(None) };
        let is_left = match front {
            Front::BeforeFirstRow => true,
            Front::OnNextRow if back.key() == self.front.key() => true,
            _ => self.is_front_before_back(),
        };
        if !is_left {
            return Ok(None);
        }
        self.at = front;
        Ok(Some(back))
    }

    const fn end(&mut self) -> Option<&Scan<V, I>> {
        self.at = Front::AtBack;
        None
    }

    fn is_front_before_back(&self) -> bool {
        let keys = self.front.key().zip(self.back.as_ref().and_then(|back| back.key()));
        keys.is_some_and(|(front, back)| if self.is_reverse { front > back } else { front < back })
    }
}

fn start<V: Vfs, I: MemIndex>(scan: &mut Scan<V, I>, is_reverse: bool) -> Result<()> {
    if is_reverse { scan.seek_last() } else { scan.seek_first() }
}

#[inline(always)]
fn advance<V: Vfs, I: MemIndex>(scan: &mut Scan<V, I>, is_reverse: bool) -> Result<()> {
    if is_reverse { scan.prev() } else { scan.next() }
}
