//! Writes.
//!
//! | step of a batch that is not one frame | a power cut in it leaves |
//! |---|---|
//! | 1. join leaves until all splits that it needs have blocks | the old contents |
//! | 2. append it to the log | either; an open applies it if its mark is not blank |
//! | 3. apply it to each leaf | a batch that an open finishes |
//! | 4. append an empty frame to the log | the same, or the new contents |

use alloc::string::ToString;

use nokv_core::Error;

use super::block::{BODY_BYTES_MAX, FRAME_BYTES, Kind};
use super::ops::{Ops, store, stored_len};
use super::pack::{BODY_BYTES, Shape};
use super::segment::{Device, Tail, Writer};
use super::{Fault, Outcome, Range, Tree, UNMEASURED};
use crate::pool::Prefer;

/// The longest body with several appended operations. Every RAM limit can read it.
pub(super) const GROUP_BYTES_MAX: usize = 2 * BODY_BYTES;

/// A way to divide a leaf.
#[derive(Clone, Copy)]
pub(super) struct Split {
    pub shape: Shape,
    pub added_blocks: usize,
}

/// How a leaf can be rewritten.
pub(super) struct Plan {
    pub range: Range,
    /// Its size as one leaf.
    pub bytes: usize,
    /// Set if it needs more room than one leaf has.
    pub split: Option<Split>,
    /// Whether the leaf gets more data and is too full to take it without a split.
    must_split: bool,
}

impl Plan {
    fn blocks_needed(&self) -> usize {
        match self.split {
            Some(split) if self.must_split => split.added_blocks,
            _ => 0,
        }
    }
}

impl<D: Device> Tree<D> {
    /// Runs a step that writes. After a driver error, or an error that leaves it half done, there are no more
    /// steps.
    pub(super) fn change<T>(&mut self, step: impl FnOnce(&mut Self) -> Outcome<T>) -> Result<T, Error> {
        if let Some(cause) = self.failure {
            return Err(Error::from(cause).into_read_only());
        }
        self.taken = 0;
        let outcome = step(self);
        if self.taken > 0 {
            self.record_reserve();
        }
        outcome.map_err(|fault| self.fail(fault))
    }

    fn fail(&mut self, fault: Fault) -> Error {
        if matches!(fault, Fault::Io(_)) || self.is_half_done || self.failure.is_some() {
            self.failure = Some(fault);
            return Error::OutcomeUnknown(Error::from(fault).to_string());
        }
        fault.into()
    }

    pub(super) fn write(&mut self, encoded: &[u8]) -> Outcome<()> {
        if encoded.len() > BODY_BYTES_MAX {
            return Err(Fault::NoMemory);
        }

        let order = Ops::sort(encoded)?;
        let ops = Ops { encoded, order: &order };
        let leaves = self.leaves.len();

        // Operations that all go to one leaf fit one frame, which is atomic without the log.
        match self.first_group(ops)? {
            None => return Ok(()),
            Some((index, group, rest)) if rest.order.is_empty() && self.append(index, group)? => {
                return Ok(());
            }
            Some(_) => {}
        }
        let is_logged = order.len() > 1;
        // One operation cannot need more blocks than the reserve has, twice over.
        let is_roomy = !is_logged && self.spare_blocks() >= 2 * self.reserve_blocks();
        let promised = if is_roomy { 0 } else { self.admit(ops)? };

        if is_logged {
            self.log_bytes = self.flash.layout.marked(encoded.len() + FRAME_BYTES);
            self.append_to_log(encoded)?;
            self.is_half_done = true;
        }
        self.apply(ops, promised)?;
        if is_logged {
            self.append_to_log(&[])?;
        }
        self.is_half_done = false;

        self.tidy(self.leaves.len() > leaves, order.len())
    }

    /// The leaf of the first operation, the operations for it, and the others.
    fn first_group<'a>(&self, ops: Ops<'a>) -> Outcome<Option<(usize, Ops<'a>, Ops<'a>)>> {
        let Some((key, _)) = ops.iter().next() else { return Ok(None) };
        let (index, high) = self.find(key)?;
        let (group, rest) = ops.split(high.as_deref());
        Ok(Some((index, group, rest)))
    }

    /// The length of the body, if `ops` can be appended to a leaf.
    fn appendable(&self, index: usize, ops: Ops<'_>) -> Outcome<Option<usize>> {
        let leaf = self.leaves[index];
        let len = ops.iter().map(|op| stored_len(0, op)).sum::<usize>();
        let at = leaf.segment.end as usize;
        let bytes = self.flash.layout.marked(len + FRAME_BYTES);
        let fits = leaf.tail == Tail::Blank
            && (ops.order.len() == 1 || len <= GROUP_BYTES_MAX)
            && bytes <= self.flash.room(leaf.segment)
            && self.flash.is_blank(leaf.segment.head, at, at + bytes)?;
        Ok(fits.then_some(len))
    }

    /// Appends `ops` to a leaf as one frame. Returns false if the leaf has no room.
    fn append(&mut self, index: usize, ops: Ops<'_>) -> Outcome<bool> {
        let Some(len) = self.appendable(index, ops)? else { return Ok(false) };
        let leaf = &mut self.leaves[index];
        let at = leaf.segment.end as usize;
        let bytes = self.flash.layout.marked(len + FRAME_BYTES);
        let mut writer = self.flash.writer(leaf.segment.head, at, at + bytes);
        writer.begin_frame(len);
        for op in ops.iter() {
            store(0, op, &mut |bytes| writer.put(bytes));
        }
        writer.end_frame();
        writer.commit().inspect_err(|fault| self.failure = Some(*fault))?;
        leaf.segment.end = (at + bytes) as u32;
        leaf.live = UNMEASURED;
        leaf.is_left_alone = false;
        self.append_bytes = self.append_bytes.max(bytes);
        if ops.iter().any(|(_, value)| value.is_none()) {
            self.probe = index.saturating_sub(2);
        }
        Ok(true)
    }

    /// Plans the rewrite of a leaf with `ops` applied. It plans a split if one leaf would have less free
    /// space than `room`, or than a quarter of a block.
    pub(super) fn plan(&self, index: usize, ops: Ops<'_>, room: usize) -> Outcome<Plan> {
        let range = self.range(index)?;
        let layout = self.flash.layout;
        let whole = self.measure(&range, ops)?;
        let blocks = usize::from(self.leaves[index].segment.blocks);
        let bytes = layout.marked(whole.bytes);
        let comfortable = layout.data_bytes / 4 * 3;
        if bytes <= comfortable && bytes + room <= layout.data_bytes {
            return Ok(Plan { range, bytes, split: None, must_split: false });
        }
        let parts = bytes.div_ceil(comfortable).max(2);
        // Ascending keys will not come back to the first part.
        let is_ascending = ops.iter().next_back().is_some_and(|(key, _)| key == whole.last_key);
        let part_bytes = if is_ascending { comfortable } else { bytes / parts };
        let shape = Shape { cuts: parts - 1, bytes: part_bytes, eighths: 4, is_join: false };
        let added_blocks = self.count_blocks(&range, ops, shape)?.saturating_sub(blocks);
        let split = Some(Split { shape, added_blocks });
        // A logged batch got no blocks for its appends, which a replay may have to do as rewrites.
        let eighths = if self.is_replaying { 8 } else { 7 };
        let must_split = bytes > blocks * layout.data_bytes * eighths / 8
            && !ops.order.is_empty()
            && whole.data_bytes > self.measure(&range, Ops::default())?.data_bytes;
        Ok(Plan { range, bytes, split, must_split })
    }

    /// Returns the number of additional blocks that the unavoidable splits of `ops` need.
    pub(super) fn blocks_needed(&self, mut ops: Ops<'_>) -> Outcome<usize> {
        let mut needed = 0;
        let is_logged = ops.order.len() > 1;
        let data_bytes = self.flash.layout.data_bytes;
        while let Some((index, group, rest)) = self.first_group(ops)? {
            let segment = self.leaves[index].segment;
            match self.appendable(index, group)? {
                None => needed += self.plan(index, group, 0)?.blocks_needed(),
                // With other frame boundaries, a replay may not fit where the append does.
                Some(len) if is_logged && self.flash.room(segment) - len < data_bytes / 8 => {
                    let plan = self.plan(index, group, 0)?;
                    if plan.bytes > usize::from(segment.blocks) * data_bytes {
                        needed += plan.blocks_needed();
                    }
                }
                Some(_) => {}
            }
            ops = rest;
        }
        Ok(needed)
    }

    /// Joins leaves until there are enough spare blocks for `ops`, and returns the number that they need.
    fn admit(&mut self, ops: Ops<'_>) -> Outcome<usize> {
        loop {
            let needed = self.blocks_needed(ops)?;
            if needed <= self.spare_blocks() && (ops.order.len() == 1 || self.can_log(ops.encoded.len())) {
                return Ok(needed);
            }
            if !self.reclaim()? {
                return Err(Fault::NoSpace);
            }
        }
    }

    /// Applies `ops` to each leaf, by an append or a rewrite. Optional splits leave the `promised` blocks to
    /// the unavoidable ones.
    pub(super) fn apply(&mut self, mut ops: Ops<'_>, mut promised: usize) -> Outcome<()> {
        while let Some((index, group, rest)) = self.first_group(ops)? {
            if !self.append(index, group)? {
                let plan = self.plan(index, group, 0)?;
                promised = promised.saturating_sub(plan.blocks_needed());
                let spare = self.spare_blocks().saturating_sub(promised);
                let split = plan.split.filter(|split| plan.must_split || split.added_blocks <= spare);
                self.rewrite(
                    &plan.range,
                    group,
                    split.map_or(Shape::WHOLE, |split| split.shape),
                    Prefer::LeastWorn,
                )?;
            }
            ops = rest;
        }
        Ok(())
    }

    /// The bytes that the log needs after a frame with `body`: a batch is followed by an empty frame.
    fn room_after(&self, body: &[u8]) -> usize {
        if body.is_empty() { 0 } else { self.flash.layout.marked(FRAME_BYTES) }
    }

    pub(super) fn append_to_log(&mut self, body: &[u8]) -> Outcome<()> {
        let bytes = self.flash.layout.marked(body.len() + FRAME_BYTES);
        let room = self.room_after(body);
        if let Some(log) = &mut self.log
            && !self.is_log_sealed
            && bytes + room <= self.flash.room(*log)
            && let at = log.end as usize
            && self.flash.is_blank(log.head, at, at + bytes + room)?
        {
            let mut writer = self.flash.writer(log.head, at, at + bytes);
            put_frame(&mut writer, body);
            log.end += bytes as u32;
            return writer.commit().inspect_err(|fault| self.failure = Some(*fault));
        }
        self.replace_log(body, Prefer::LeastWorn)
    }

    /// Starts a new log with one frame.
    pub(super) fn replace_log(&mut self, body: &[u8], prefer: Prefer) -> Outcome<()> {
        let bytes = body.len() + FRAME_BYTES;
        let room = self.room_after(body);
        let log = self.write_segment(Kind::Log, bytes, room, prefer, &mut |writer| {
            put_frame(writer, body);
            Ok(())
        });
        self.seq = self.seq.saturating_add(1);
        let log = log?;
        self.taken += usize::from(log.blocks);
        // ORDER: only now. A torn erase of the newest log could make an old batch look unapplied.
        let old = self.log.replace(log);
        self.is_log_sealed = false;
        old.map_or(Ok(()), |old| self.flash.retire(old)).inspect_err(|fault| self.failure = Some(*fault))
    }
}

fn put_frame(writer: &mut Writer<'_, impl Device>, body: &[u8]) {
    writer.begin_frame(body.len());
    writer.put(body);
    writer.end_frame();
}
