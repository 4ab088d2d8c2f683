//! The merge itself: one sorted array with a slot for each source that has a key.
//!
//! A step moves the first source, and shifts its slot to its new place. A tree has few sources, and the
//! largest one supplies most keys, so that usually takes one comparison.
//!
//! 1. `slots` is sorted by key in the direction of travel, then by source number.
//! 2. Its first `width` slots are those on the current key.
//! 3. After an error it is empty, which makes the merge invalid.

use alloc::vec::Vec;
use core::cmp::Ordering;

use nokv_formats::{KeyRef, Seq};

use crate::cursor::Cursor;
use crate::error::Result;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

impl Direction {
    /// Orders two keys as a walk in this direction meets them.
    #[inline]
    fn order(self, a: KeyRef<'_>, b: KeyRef<'_>) -> Ordering {
        match self {
            Self::Forward => a.cmp(&b),
            Self::Backward => b.cmp(&a),
        }
    }
}

/// Where a source goes, in a [`Direction`].
#[derive(Clone, Copy)]
pub(crate) enum Move<'k> {
    /// To the first key that a walk in that direction meets.
    Start,
    /// To this key, or the next one if there is none.
    Key(KeyRef<'k>),
    /// To the next key. The source must be valid.
    Step,
    /// See [`Cursor::next_living`].
    Living { seq: Seq, limit: Option<KeyRef<'k>> },
}

impl Move<'_> {
    #[inline(always)]
    pub(crate) fn apply(self, cursor: &mut impl Cursor, direction: Direction) -> Result<()> {
        match (self, direction) {
            (Self::Start, Direction::Forward) => cursor.seek_first(),
            (Self::Start, Direction::Backward) => cursor.seek_last(),
            (Self::Key(key), Direction::Forward) => cursor.seek(key),
            (Self::Key(key), Direction::Backward) => cursor.seek_for_prev(key),
            (Self::Step, Direction::Forward) => cursor.next_key(),
            (Self::Step, Direction::Backward) => cursor.prev_key(),
            (Self::Living { seq, limit }, Direction::Forward) => cursor.next_living(seq, limit),
            (Self::Living { seq, limit }, Direction::Backward) => cursor.prev_living(seq, limit),
        }
    }
}

/// The sources of a merge, numbered from the newest.
pub(crate) trait Sources {
    fn count(&self) -> usize;

    /// The key of source `n`; `None` if it is invalid.
    fn key(&self, n: usize) -> Option<KeyRef<'_>>;

    fn go(&mut self, n: usize, direction: Direction, to: Move<'_>) -> Result<()>;

    /// Applies [`Move::Key`] to all sources.
    fn seek_all(&mut self, direction: Direction, key: KeyRef<'_>) -> Result<()>;
}

/// A source's number and the prefix of its key, which decides most comparisons. In a backward merge, the bits
/// of the key are inverted, so that the lower slot always comes first.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    cf: u32,
    source: u32,
    /// Sixteen bytes, big-endian and zero-padded. Eight are too few, since adjacent keys share long prefixes.
    prefix: (u64, u64),
}

impl Slot {
    #[inline(always)]
    fn new(source: usize, key: KeyRef<'_>, direction: Direction) -> Self {
        let prefix = match key.user_key.first_chunk::<16>() {
            Some(bytes) => u128::from_be_bytes(*bytes),
            None => {
                let mut bytes = [0; 16];
                bytes[..key.user_key.len()].copy_from_slice(key.user_key);
                u128::from_be_bytes(bytes)
            }
        };
        let (cf, prefix) = match direction {
            Direction::Forward => (key.cf.0, prefix),
            Direction::Backward => (!key.cf.0, !prefix),
        };
        Self { cf, source: source as u32, prefix: ((prefix >> 64) as u64, prefix as u64) }
    }

    #[inline(always)]
    const fn source(&self) -> usize {
        self.source as usize
    }
}

/// Merges the keys of `sources`.
pub(crate) struct FlatMerge<S> {
    /// Only the merge may move a source to another key.
    pub(crate) sources: S,
    slots: Vec<Slot>,
    width: usize,
    direction: Direction,
}

impl<S> FlatMerge<S> {
    /// Creates a merge that is invalid until the first seek.
    pub(crate) const fn new(sources: S) -> Self {
        Self { sources, slots: Vec::new(), width: 0, direction: Direction::Forward }
    }

    /// Exchanges the memory of the slots, and leaves the merge invalid.
    #[inline]
    pub(super) fn replace_slots(&mut self, slots: Vec<Slot>) -> Vec<Slot> {
        let old = core::mem::replace(&mut self.slots, slots);
        self.invalidate();
        old
    }

    #[inline(always)]
    pub(crate) const fn is_valid(&self) -> bool {
        self.width > 0
    }

    /// How many sources hold the current key.
    #[inline(always)]
    pub(crate) const fn width(&self) -> usize {
        self.width
    }

    /// The number of the i-th newest source that holds the current key.
    #[inline(always)]
    pub(crate) fn holder(&self, i: usize) -> usize {
        debug_assert!(i < self.width);
        self.slots[i].source()
    }

    #[inline]
    fn invalidate(&mut self) {
        self.slots.clear();
        self.width = 0;
    }
}

impl<S: Sources> FlatMerge<S> {
    /// The current key. The merge must be valid.
    #[inline(always)]
    pub(crate) fn key(&self) -> KeyRef<'_> {
        self.key_of(self.holder(0))
    }

    /// Seeks to the first key in `direction`.
    pub(crate) fn seek_start(&mut self, direction: Direction) -> Result<()> {
        self.reposition(direction, |sources| {
            (0..sources.count()).try_for_each(|n| sources.go(n, direction, Move::Start))
        })
    }

    /// Seeks to `key`, or to the next key in `direction`.
    pub(crate) fn seek(&mut self, direction: Direction, key: KeyRef<'_>) -> Result<()> {
        self.reposition(direction, |sources| sources.seek_all(direction, key))
    }

    /// Moves to the next key in `direction`. The merge must be valid.
    #[inline(always)]
    pub(crate) fn step(&mut self, direction: Direction) -> Result<()> {
        if self.width != 1 || self.direction != direction {
            return self.step_all(direction);
        }
        let slot = self.move_holder(0, direction, Move::Step)?;

        // The common case: the next key is in the same source, and in no other.
        if let Some(slot) = slot {
            let is_first = match self.slots.get(1) {
                Some(second) => self.order(&slot, second).is_lt(),
                None => true,
            };
            if is_first {
                self.slots[0] = slot;
                return Ok(());
            }
        }
        self.replace(0, slot);
        self.count_holders();
        Ok(())
    }

    /// The general case of [`FlatMerge::step`].
    #[inline(never)]
    pub(crate) fn step_all(&mut self, direction: Direction) -> Result<()> {
        self.turn(direction)?;
        // From the back, so that the slots behind each one are sorted already.
        for i in (0..self.width).rev() {
            let slot = self.move_holder(i, direction, Move::Step)?;
            self.replace(i, slot);
        }
        self.count_holders();
        Ok(())
    }

    /// Skips tombstones to the next key in `direction` that may be visible at `seq`. The current key must be
    /// deleted and held by one source only. The search may stop at `limit`.
    pub(crate) fn step_living(
        &mut self,
        direction: Direction,
        seq: Seq,
        limit: Option<KeyRef<'_>>,
    ) -> Result<()> {
        self.turn(direction)?;
        assert_eq!(self.width, 1, "a key of one source");

        // A tombstone may shadow a key of an older source, so skip only up to the nearest such key.
        let nearest_older = self.slots.iter().find(|slot| slot.source() > self.holder(0));
        let nearest_older = nearest_older.map(|slot| self.key_of(slot.source()).to_buf());
        let limits = nearest_older.iter().map(|key| key.as_ref()).chain(limit);
        let limit = limits.min_by(|a, b| direction.order(*a, *b));

        let slot = self.move_holder(0, direction, Move::Living { seq, limit })?;
        self.replace(0, slot);
        self.count_holders();
        Ok(())
    }

    /// Leaves the current key, and seeks all sources but the newest ahead to `target`. The merge must be
    /// valid.
    pub(crate) fn skip_older_to(&mut self, target: KeyRef<'_>) -> Result<()> {
        let direction = self.direction;
        let newest_holds_key = self.holder(0) == 0;
        self.reposition(direction, |sources| {
            if newest_holds_key {
                sources.go(0, direction, Move::Step)?;
            }
            for n in 1..sources.count() {
                if sources.key(n).is_some_and(|key| direction.order(key, target).is_lt()) {
                    sources.go(n, direction, Move::Key(target))?;
                }
            }
            Ok(())
        })
    }

    /// If the direction changes, moves the sources that are not on the key to its other side.
    fn turn(&mut self, direction: Direction) -> Result<()> {
        if self.direction == direction {
            return Ok(());
        }
        let key = self.key().to_buf();
        let holders: Vec<usize> = self.slots[..self.width].iter().map(Slot::source).collect();
        self.reposition(direction, |sources| {
            for n in (0..sources.count()).filter(|n| !holders.contains(n)) {
                sources.go(n, direction, Move::Key(key.as_ref()))?;
                // A source that was skipped ahead may hold the key too.
                if sources.key(n) == Some(key.as_ref()) {
                    sources.go(n, direction, Move::Step)?;
                }
            }
            Ok(())
        })
    }

    /// Lets `move_sources` move any of them, and then sorts them anew.
    #[inline]
    fn reposition(
        &mut self,
        direction: Direction,
        move_sources: impl FnOnce(&mut S) -> Result<()>,
    ) -> Result<()> {
        self.invalidate();
        self.direction = direction;
        move_sources(&mut self.sources)?;
        self.sort_sources();
        Ok(())
    }

    fn sort_sources(&mut self) {
        self.slots.reserve(self.sources.count());
        for n in 0..self.sources.count() {
            if let Some(key) = self.sources.key(n) {
                self.slots.push(Slot::new(n, key, self.direction));
            }
        }
        for i in (0..self.slots.len()).rev() {
            self.replace(i, Some(self.slots[i]));
        }
        self.count_holders();
    }

    /// Moves the source of slot `i`, and returns its new slot, unless it has ended.
    #[inline(always)]
    fn move_holder(&mut self, i: usize, direction: Direction, to: Move<'_>) -> Result<Option<Slot>> {
        let n = self.holder(i);
        if let Err(error) = self.sources.go(n, direction, to) {
            self.invalidate();
            return Err(error);
        }
        let Some(key) = self.sources.key(n) else { return Ok(None) };
        Ok(Some(Slot::new(n, key, direction)))
    }

    /// Removes slot `i`, and sorts `slot` in among those behind it.
    #[inline(always)]
    fn replace(&mut self, mut i: usize, slot: Option<Slot>) {
        let Some(slot) = slot else {
            self.slots.remove(i);
            return;
        };
        while let Some(&next) = self.slots.get(i + 1)
            && self.order(&next, &slot).then(next.source.cmp(&slot.source)).is_lt()
        {
            self.slots[i] = next;
            i += 1;
        }
        self.slots[i] = slot;
    }

    /// Restores invariant 2.
    #[inline(always)]
    fn count_holders(&mut self) {
        let mut width = self.slots.len().min(1);
        while width < self.slots.len() && self.order(&self.slots[0], &self.slots[width]).is_eq() {
            width += 1;
        }
        self.width = width;
    }

    /// Compares two slots by key, in the direction of travel.
    #[inline(always)]
    fn order(&self, a: &Slot, b: &Slot) -> Ordering {
        match (a.cf, a.prefix).cmp(&(b.cf, b.prefix)) {
            Ordering::Equal => self.order_whole_keys(a.source(), b.source()),
            order => order,
        }
    }

    #[inline(never)]
    fn order_whole_keys(&self, a: usize, b: usize) -> Ordering {
        self.direction.order(self.key_of(a), self.key_of(b))
    }

    #[inline(always)]
    fn key_of(&self, n: usize) -> KeyRef<'_> {
        self.sources.key(n).unwrap_or_else(|| unreachable!("a source with a slot is valid"))
    }
}
