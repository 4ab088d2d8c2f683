//! The inputs of a merge join. Sets and sorted sets both store their members in byte order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::elements::walk;
use crate::fail::Answer;
use crate::store::backend::{Cursor, Stored};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// Approximate cost of a point lookup, in cursor steps.
pub(super) const STEPS_OF_A_LOOK: u64 = 8;
/// After skipping this many members in a row, a walk opens a new cursor at its target. The number doubles
/// each time, which bounds the cost of gaps that are only a little longer.
const FIRST_SKIPS_MAX: u64 = 64;
/// The same on a cluster, where a new cursor drops a fetched page of up to this many rows.
const FIRST_SHARED_SKIPS_MAX: u64 = 4096;

/// A cursor that is on a member until it is exhausted.
pub(super) struct Walk<'a, 'k> {
    /// `None` once it is exhausted.
    open: Option<(&'a Collection<'k>, Box<dyn Cursor>)>,
    skips_max: u64,
}

impl<'a, 'k> Walk<'a, 'k> {
    /// Starts at the first member.
    pub(super) fn new(keys: &mut Keyspace, of: &'a Collection<'k>) -> Answer<Self> {
        let skips_max = if of.is_packed() {
            // A new cursor would sort all its members again.
            u64::MAX
        } else if keys.is_shared() {
            FIRST_SHARED_SKIPS_MAX
        } else {
            FIRST_SKIPS_MAX
        };
        let mut walk = Self { open: None, skips_max };
        walk.open_at(keys, of, &[])?;
        Ok(walk)
    }

    /// Like a lookup, a later cursor may see newer rows. Their writer has also changed the collection's head,
    /// so the command then conflicts.
    fn open_at(&mut self, keys: &mut Keyspace, of: &'a Collection<'k>, member: &[u8]) -> Answer<()> {
        // The budget covers one cursor at a time.
        self.open = None;
        self.open = Some((of, walk(keys, of, member)?));
        self.advance()
    }

    pub(super) fn member(&self) -> Option<&[u8]> {
        self.open.as_ref().map(|(_, cursor)| part_of(cursor.key()))
    }

    /// Reads the row of the current member.
    pub(super) fn entry(&self) -> Answer<Option<Stored>> {
        Ok(self.open.as_ref().map(|(_, cursor)| cursor.entry()).transpose()?)
    }

    pub(super) fn advance(&mut self) -> Answer<()> {
        if let Some((_, cursor)) = &mut self.open
            && !cursor.advance()?
        {
            self.open = None;
        }
        Ok(())
    }

    /// Advances to the first member that is not below `member`, and returns whether it is `member`.
    pub(super) fn seek(&mut self, keys: &mut Keyspace, member: &[u8]) -> Answer<bool> {
        let mut skips = 0;
        while let Some((of, cursor)) = &self.open {
            match part_of(cursor.key()).cmp(member) {
                Ordering::Less if skips < self.skips_max => {
                    skips += 1;
                    self.advance()?;
                }
                Ordering::Less => {
                    self.skips_max = self.skips_max.saturating_mul(2);
                    self.open_at(keys, of, member)?;
                }
                order => return Ok(order.is_eq()),
            }
        }
        Ok(false)
    }

    /// Skips the members that `other` has passed, which are in no intersection with it.
    pub(super) fn catch_up_with(&mut self, keys: &mut Keyspace, other: &Self) -> Answer<()> {
        match other.member() {
            Some(member) => drop(self.seek(keys, member)?),
            None => self.open = None,
        }
        Ok(())
    }
}

/// Several walks as one. A step costs the logarithm of their number.
pub(super) struct Merge<'a, 'k> {
    walks: Vec<Walk<'a, 'k>>,
    /// The member and the index of each walk that is not exhausted.
    members: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
}

impl<'a, 'k> Merge<'a, 'k> {
    pub(super) fn new(walks: Vec<Walk<'a, 'k>>) -> Self {
        let first = |(at, walk): (usize, &Walk<'_, '_>)| Some(Reverse((walk.member()?.to_vec(), at)));
        Self { members: walks.iter().enumerate().filter_map(first).collect(), walks }
    }

    /// The least member, and the first walk that is on it, with its index.
    pub(super) fn first(&self) -> Option<(&[u8], usize, &Walk<'a, 'k>)> {
        self.members.peek().map(|Reverse((member, at))| (&member[..], *at, &self.walks[*at]))
    }

    /// Moves the walk of [`Merge::first`] with `step`.
    pub(super) fn move_first(&mut self, step: impl FnOnce(&mut Walk<'a, 'k>) -> Answer<()>) -> Answer<()> {
        let Some(mut first) = self.members.peek_mut() else { return Ok(()) };
        let walk = &mut self.walks[first.0.1];
        step(walk)?;
        match walk.member() {
            Some(member) => member.clone_into(&mut first.0.0),
            None => drop(PeekMut::pop(first)),
        }
        Ok(())
    }

    /// Returns whether any walk has `member`. The members of successive calls must ascend.
    pub(super) fn seek(&mut self, keys: &mut Keyspace, member: &[u8]) -> Answer<bool> {
        while let Some((least, ..)) = self.first() {
            if least >= member {
                return Ok(least == member);
            }
            self.move_first(|walk| walk.seek(keys, member).map(drop))?;
        }
        Ok(false)
    }
}
