//! Reads. Damage beyond correction fails the reads whose answer may depend on it, and no others.

use alloc::vec::Vec;

use nokv_core::formats::Reader;
use nokv_core::raw_store::{Cursor, Pair};
use nokv_core::store::internal::Visit;

use super::ops::{Op, Ops, parse};
use super::page::{Page, entry};
use super::segment::{Device, Tail};
use super::{Fault, Leaf, Outcome, Range, Tree, copy, reserve};

/// A callback for the replay of a leaf. It gets each operation or corruption error, and whether that is in
/// the base. It returns false to skip the rest of the base.
type Replay<'a> = dyn FnMut(Outcome<Op<'_>>, bool) -> Outcome<bool> + 'a;

impl<D: Device> Tree<D> {
    /// The range that a leaf was written for.
    pub(super) fn bounds(&self, head: u16) -> Outcome<Range> {
        let mut body = Vec::new();
        let damaged = self.flash.damaged(head, 0);
        let bytes_max = 2 * self.buffers.key_bytes + 16;
        let (_, true) = self.flash.frame(head, 0, usize::MAX, &mut body, bytes_max)? else {
            return Err(damaged);
        };
        let mut reader = Reader::new(&body);
        let low = copy(reader.prefixed("").map_err(|_| damaged)?)?;
        let high = &body[reader.offset()..];
        if !high.is_empty() && high <= &low[..] {
            return Err(damaged);
        }
        Ok(Range { low, high: (!high.is_empty()).then(|| copy(high)).transpose()? })
    }

    /// The range that belongs to a leaf.
    pub(super) fn range(&self, index: usize) -> Outcome<Range> {
        let mut range = self.bounds(self.leaves[index].segment.head)?;
        if let Some(before) = index.checked_sub(1) {
            range.low =
                range.low.max(self.bounds(self.leaves[before].segment.head)?.high.unwrap_or_default());
        }
        Ok(range)
    }

    /// The first leaf that ends after `key`, with its bounds.
    pub(super) fn search(&self, key: &[u8]) -> Outcome<(usize, Option<Range>)> {
        let mut from = 0;
        let mut to = self.leaves.len();
        let mut found = None;
        while from < to {
            let middle = from.midpoint(to);
            let bounds = self.bounds(self.leaves[middle].segment.head)?;
            if bounds.high.as_deref().is_none_or(|high| key < high) {
                to = middle;
                found = Some(bounds);
            } else {
                from = middle + 1;
            }
        }
        Ok((from, found))
    }

    /// Returns the index of the leaf that covers `key`, and the end of its range. Fails if that leaf's header
    /// is destroyed.
    pub(super) fn find(&self, key: &[u8]) -> Outcome<(usize, Option<Vec<u8>>)> {
        match self.search(key)? {
            (index, Some(Range { low, high })) if &low[..] <= key => Ok((index, high)),
            _ => Err(Fault::Damaged(0)),
        }
    }

    /// Replays a leaf from its oldest operation to its newest.
    fn replay(&self, leaf: Leaf, replay: &mut Replay<'_>) -> Outcome<()> {
        let flash = &self.flash;
        let head = leaf.segment.head;
        let end = leaf.segment.end as usize;
        let base_bytes = flash.header(head)?.base_bytes as usize;
        let mut body = Vec::new();
        let mut key = Vec::new();
        let mut at = 0;
        reserve(&mut key, self.buffers.key_bytes, usize::MAX)?;

        while at < end {
            let is_base = at < base_bytes;
            let damaged = flash.damaged(head, at);
            let limit = if is_base { base_bytes } else { end };
            let (mut len, is_intact) = match flash.frame(head, at, limit, &mut body, self.buffers.frame_bytes)
            {
                Err(Fault::Damaged(_)) => (limit - at, false),
                other => other?,
            };

            let mut reader = Reader::new(&body);
            let mut wants_more = is_intact || replay(Err(damaged), is_base)?;
            key.clear();
            // The first frame has the bounds.
            while is_intact && at > 0 && !reader.is_empty() && (wants_more || !is_base) {
                let (shared, (rest, value)) =
                    parse(&mut reader).filter(|op| op.0 <= key.len()).ok_or(damaged)?;
                if shared + rest.len() > self.buffers.key_bytes {
                    return Err(Fault::NoMemory);
                }
                key.truncate(shared);
                key.extend_from_slice(rest);
                wants_more = replay(Ok((&key, value)), is_base)?;
            }

            if is_base && !wants_more {
                len = base_bytes - at;
            }
            at = if at + len < base_bytes { at + len } else { flash.layout.marked(at + len) };
        }

        if leaf.tail == Tail::Lost {
            replay(Err(flash.damaged(head, end)), false)?;
        }
        Ok(())
    }

    /// Fails if a write has failed halfway, because the leaves may then show half a batch.
    fn check_readable(&self) -> Outcome<()> {
        match self.failure {
            Some(fault) if self.is_half_done => Err(fault),
            _ => Ok(()),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Outcome<Option<Vec<u8>>> {
        self.check_readable()?;
        let mut found = Ok(None);
        self.replay(self.leaves[self.find(key)?.0], &mut |op, is_base| {
            match op {
                Err(damaged) => found = Err(damaged),
                Ok((other, value)) if other == key => {
                    found = Ok(None);
                    found = Ok(value.map(copy).transpose()?);
                }
                // Damage before a lower key of the base hides only lower keys.
                Ok((other, _)) if is_base && other < key => found = Ok(None),
                Ok(_) => {}
            }
            Ok(op.ok().is_none_or(|(other, _)| other < key))
        })?;
        found
    }

    /// Entries from `start` on, in one leaf and below `end`, as they are after `ops`. The page's limit is
    /// `None` at the end.
    fn page(&self, start: &[u8], end: Option<&[u8]>, ops: Ops<'_>) -> Outcome<Page> {
        let (index, high) = self.find(start)?;
        let limit = match end {
            Some(end) if high.as_deref().is_none_or(|high| end < high) => Some(copy(end)?),
            _ => high,
        };

        let mut page = Page::new(self.buffers.page_bytes, limit)?;
        let mut damage = Ok(());
        self.replay(self.leaves[index], &mut |op, is_base| {
            let op = match op {
                Err(damaged) if is_base => {
                    damage = Err(damaged);
                    return Ok(true);
                }
                other => other?,
            };

            // Damage before a key of the base that is not above `start` hides only keys outside the page.
            if is_base && op.0 <= start {
                damage = Ok(());
            }
            let is_covered = page.covers(op.0);
            if is_covered && op.0 >= start {
                page.apply(op)?;
            }
            Ok(is_covered)
        })?;
        damage?;

        for op in ops.split(Some(start)).1.iter() {
            if !page.covers(op.0) {
                break;
            }
            page.apply(op)?;
        }

        if page.limit.as_ref().is_some_and(|limit| Some(&limit[..]) == end) {
            page.limit = None;
        }
        Ok(page)
    }

    /// Visits the entries of `start..end` as they are after `ops`.
    pub(super) fn each(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        ops: Ops<'_>,
        visit: &mut Visit<'_>,
    ) -> Outcome<()> {
        let mut next = Some(copy(start)?);
        while let Some(start) = next {
            let page = self.page(&start, end, ops)?;
            let mut at = 0;
            while let Some((key, value, len)) = entry(&page.bytes[at..]) {
                if !visit(key, value) {
                    return Ok(());
                }
                at += len;
            }
            next = page.limit;
        }
        Ok(())
    }

    pub(super) fn next(&self, cursor: &mut Cursor) -> Outcome<Option<Pair>> {
        loop {
            if let Some((key, value, len)) = entry(&cursor.page[cursor.at..]) {
                let pair = copy(key).and_then(|key| Ok(Some((key, copy(value)?))));
                cursor.at += len;
                return pair.inspect_err(|_| *cursor = Cursor::default());
            }
            cursor.page = Vec::new();
            cursor.at = 0;
            let end = cursor.end.as_deref();
            let Some(start) = cursor.next.take().filter(|start| end.is_none_or(|end| &start[..] < end))
            else {
                return Ok(None);
            };
            self.check_readable()?;
            let page = self.page(&start, end, Ops::default())?;
            cursor.page = page.bytes;
            cursor.next = page.limit;
        }
    }
}
