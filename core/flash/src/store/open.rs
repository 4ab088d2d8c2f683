//! Opening a store: finding its leaves, and settling what a power cut left in doubt. After a clean stop it
//! only reads.

use alloc::vec::Vec;
use core::cmp::Ordering;

use nokv_core::formats::crc::crc32c;
use nokv_core::raw_store::Limits;

use super::block::{FRAME_BYTES, Kind, Mark};
use super::ops::Ops;
use super::pack::BODY_BYTES;
use super::segment::{Device, Flash, Segment, Tail};
use super::write::GROUP_BYTES_MAX;
use super::{Buffers, Fault, Leaf, Outcome, Tree, UNMEASURED, reserve};
use crate::pool::{AVOIDED, Prefer, STORE, USED};

/// The id of the store with this normalized name.
pub(super) fn store_id(name: &str) -> u32 {
    crc32c(name.as_bytes())
}

/// Turns damage into `None`. Torn programs and erases leave it in blocks that do not count.
fn intact<T>(outcome: Outcome<T>) -> Outcome<Option<T>> {
    match outcome {
        Err(Fault::Damaged(_)) => Ok(None),
        other => other.map(Some),
    }
}

/// A leaf that is not retired, and the first bytes of the end of its range.
type Candidate = ([u8; 4], u16);

impl Buffers {
    /// Divides the RAM limit among the buffers. At the peak, a scan holds a page and a value while a get
    /// holds a frame and a value, or a write holds a page, a frame and its batch. Either has up to eight
    /// keys. The remaining RAM is for entries that were written under a larger RAM limit.
    fn new(limits: Limits, list_bytes: usize, block_bytes: usize) -> Self {
        let free = limits.heap_bytes.saturating_sub(list_bytes + 1024);
        let key_bytes = limits.key_bytes().max(free / 64).min(u16::MAX.into());
        let own_bytes =
            (BODY_BYTES + limits.key_bytes() + limits.value_bytes()).max(GROUP_BYTES_MAX) + 2 * FRAME_BYTES;
        let frame_bytes = own_bytes.max(free / 7);
        let rest = free.saturating_sub(3 * frame_bytes + 8 * key_bytes).min(limits.heap_bytes / 4);
        Self {
            key_bytes,
            frame_bytes,
            page_bytes: rest.min(2 * block_bytes).max((frame_bytes + key_bytes) / 7 * 8),
        }
    }

    /// Can an entry with so many bytes of key and value be read from a base?
    pub(super) const fn holds(self, bytes: usize) -> bool {
        BODY_BYTES + bytes + 2 * FRAME_BYTES <= self.frame_bytes
    }
}

impl<D: Device> Tree<D> {
    /// A tree that is not loaded yet.
    pub(super) fn new(device: D, id: u32, limits: Limits) -> Self {
        Self {
            flash: Flash::new(device),
            id,
            limits,
            buffers: Buffers::new(limits, 0, 0),
            leaves: Vec::new(),
            log: None,
            is_log_sealed: false,
            seq: 0,
            is_importing: false,
            append_bytes: 0,
            log_bytes: 0,
            probe: 0,
            taken: 0,
            is_half_done: false,
            is_replaying: false,
            failure: None,
        }
    }

    /// Loads the store, or creates it. With `has_files`, a new store stays without leaves.
    pub(super) fn open(&mut self, has_files: bool) -> nokv_core::Result<()> {
        if self.quota_blocks() < self.reserve_blocks() + 2 {
            return Err(nokv_core::Error::InvalidArgument("the storage has too few erase blocks".into()));
        }
        let log = self.load()?;
        if has_files && !self.is_importing && !self.leaves.is_empty() {
            return Err(nokv_core::Error::InvalidArgument(
                "a store and a database have the same directory".into(),
            ));
        }
        if self.is_importing
            && !has_files
            && let Some(leaf) = self.leaves.first_mut()
        {
            // The header that recorded the end of the import was not completed.
            leaf.tail = Tail::Closed;
        }
        self.is_importing = has_files;
        self.settle(log)?;
        self.record_reserve();
        Ok(())
    }

    /// Fills the list of leaves, frees all other blocks of the store but those of its log, and gives that
    /// log's first block.
    fn load(&mut self) -> Outcome<Option<u16>> {
        let geometry = self.flash.geometry;
        let report = self.flash.device.with(|_, pool| (pool.corrected, pool.weak));
        let found = self.flash.device.with(|_, pool| pool.count(STORE));
        let leaves_max = self.quota_blocks().max(found);
        let list_bytes = leaves_max * size_of::<Leaf>() + 2 * geometry.blocks;
        self.buffers = Buffers::new(self.limits, list_bytes, geometry.block_bytes);

        let mut is_garbage = Vec::new();
        let mut candidates = Vec::new();
        let mut logs = Vec::new();
        let load_bytes = list_bytes + geometry.blocks + found * size_of::<Candidate>() + 2048;
        if load_bytes.max(list_bytes + 4 * self.buffers.frame_bytes) > self.limits.heap_bytes {
            return Err(Fault::NoMemory);
        }
        reserve(&mut self.leaves, leaves_max, usize::MAX)?;
        reserve(&mut candidates, found, usize::MAX)?;
        reserve(&mut is_garbage, geometry.blocks, usize::MAX)?;

        for block in 0..geometry.blocks as u16 {
            let is_store = self.flash.device.with(|_, pool| pool.has(block, STORE));
            let header = if is_store { intact(self.flash.header(block))? } else { None };
            let header = header.filter(|header| header.store_id == self.id);
            is_garbage.push(header.is_some());
            let Some(header) = header else { continue };
            self.seq = self.seq.max(header.seq);
            match header.kind {
                Kind::Leaf => self.add_candidate(&mut candidates, block, header.seq)?,
                Kind::Log => {
                    logs.try_reserve(1).map_err(|_| Fault::NoMemory)?;
                    logs.insert(logs.partition_point(|(seq, _)| *seq < header.seq), (header.seq, block));
                }
                _ => {}
            }
        }

        self.choose_leaves(candidates)?;
        while let Some(&(_, head)) = logs.last()
            && !self.is_complete(head, self.log_frame_bytes())?
        {
            logs.pop();
        }
        // Bits that were corrected so far may be those of torn blocks.
        self.flash.device.with(|_, pool| (pool.corrected, pool.weak) = report);

        let log = logs.last().map(|(_, head)| *head);
        for head in self.leaves.iter().map(|leaf| leaf.segment.head).chain(log) {
            for index in 0..self.flash.header(head)?.segment_blocks.into() {
                is_garbage[usize::from(self.flash.block(head, index)?)] = false;
            }
        }

        self.flash.device.with(|_, pool| {
            for block in pool.blocks().filter(|block| is_garbage[usize::from(*block)]) {
                pool.clear(block, USED | STORE);
                // It counts again if the mark of its successor is unstable.
                pool.set(block, AVOIDED);
            }
        });
        Ok(log)
    }

    /// Does a segment have all its blocks and its base?
    fn is_complete(&self, head: u16, frame_bytes: usize) -> Outcome<bool> {
        let is_complete = self.flash.header(head).and_then(|header| {
            self.flash.block(head, usize::from(header.segment_blocks) - 1)?;
            self.flash.is_complete(head, &header, frame_bytes)
        });
        Ok(intact(is_complete)? == Some(true))
    }

    fn log_frame_bytes(&self) -> usize {
        self.limits.heap_bytes / 4 + FRAME_BYTES
    }

    /// Keeps `candidates` sorted by the end of their range, and then by age.
    fn add_candidate(&self, candidates: &mut Vec<Candidate>, head: u16, seq: u32) -> Outcome<()> {
        let Some(bounds) = intact(self.bounds(head))? else { return Ok(()) };
        let high = bounds.high.as_deref();
        let prefix = core::array::from_fn(|at| high.map_or(0xff, |high| high.get(at).copied().unwrap_or(0)));

        let mut from = 0;
        let mut to = candidates.len();
        while from < to {
            let middle = from.midpoint(to);
            let (other_prefix, other) = candidates[middle];
            let mut order = other_prefix.cmp(&prefix);
            // A block with unstable bits may fail now. It does not count, so it is dropped.
            if order == Ordering::Equal {
                let Some((theirs, header)) =
                    intact(self.bounds(other))?.zip(intact(self.flash.header(other))?)
                else {
                    candidates.remove(middle);
                    to -= 1;
                    continue;
                };
                let theirs = theirs.high.as_deref();
                order = (theirs.is_none(), theirs, header.seq).cmp(&(high.is_none(), high, seq));
            }
            if order == Ordering::Less { from = middle + 1 } else { to = middle }
        }

        candidates.insert(from, (prefix, head));
        Ok(())
    }

    /// Selects the live leaves among `candidates`, from the highest keys down. A complete leaf is live unless
    /// a newer one covers the end of its range.
    fn choose_leaves(&mut self, candidates: Vec<Candidate>) -> Outcome<()> {
        let mut above = None::<(Vec<u8>, u32)>;
        let mut newest = 0;
        for (_, head) in candidates.into_iter().rev() {
            let Some((header, bounds)) = intact(self.flash.header(head))?.zip(intact(self.bounds(head))?)
            else {
                continue;
            };

            let overlap =
                above.as_ref().filter(|(low, _)| bounds.high.as_ref().is_none_or(|high| high > low));
            if overlap.is_some_and(|(_, seq)| *seq >= header.seq)
                || !self.is_complete(head, self.buffers.frame_bytes)?
            {
                continue;
            }
            // A rewrite was interrupted after this leaf. The rest of it frees a block.
            if overlap.is_some()
                && let Some(hidden) = self.leaves.last_mut()
            {
                hidden.tail = Tail::Closed;
            }

            if header.seq > newest {
                newest = header.seq;
                self.is_importing = header.is_importing;
            }
            let segment = Segment { head, blocks: 0, end: 0 };
            self.leaves.push(Leaf { segment, live: UNMEASURED, tail: Tail::Blank, is_left_alone: false });
            above = Some((bounds.low, header.seq));
        }

        self.leaves.reverse();
        Ok(())
    }

    /// Finishes recovery: finds the end of each segment, rewrites those with a torn tail, and replays a
    /// logged batch.
    fn settle(&mut self, log: Option<u16>) -> Outcome<()> {
        for leaf in &mut self.leaves {
            let (segment, tail, _) = self.flash.inspect(leaf.segment.head, self.buffers.frame_bytes)?;
            leaf.segment = segment;
            leaf.tail = leaf.tail.max(tail);
        }
        let log = log.map(|head| self.flash.inspect(head, self.log_frame_bytes())).transpose()?;
        self.log = log.map(|(segment, ..)| segment);

        if self.leaves.is_empty() && !self.is_importing {
            self.check_never_written()?;
            self.extend(&|_, _| Ok(()), &[])?;
        }

        for index in 0..self.leaves.len() {
            if self.leaves[index].tail == Tail::Closed {
                self.refresh(index, Prefer::LeastWorn)?;
            }
        }

        let Some((log, tail, last)) = log else { return Ok(()) };
        let mut batch = Vec::new();
        // Frames follow a batch only once it is applied.
        if tail != Tail::Lost {
            let (len, is_intact) =
                self.flash.frame(log.head, last, log.end as usize, &mut batch, self.log_frame_bytes())?;
            if !is_intact && len > FRAME_BYTES {
                return Err(self.flash.damaged(log.head, last));
            }
        }

        self.is_log_sealed = tail == Tail::Sealed;
        if tail > Tail::Sealed {
            // ORDER: the batch is stable before any of it is applied.
            self.replace_log(&batch, Prefer::LeastWorn)?;
        }
        if batch.is_empty() { Ok(()) } else { self.finish(&batch) }
    }

    /// Fails if the store has a retired block, which proves earlier writes. Without this check, a store whose
    /// only leaf is destroyed would open as a new one.
    fn check_never_written(&self) -> Outcome<()> {
        for block in 0..self.flash.geometry.blocks as u16 {
            if intact(self.flash.header(block))?.is_some_and(|header| header.store_id == self.id)
                && self
                    .flash
                    .device
                    .with(|chip, _| Mark::read(chip, block, self.flash.layout.retired_at()))?
                    == Mark::Whole
            {
                return Err(Fault::Damaged(0));
            }
        }
        Ok(())
    }

    /// Applies what is missing of a logged batch, so that repeated resets make progress.
    fn finish(&mut self, encoded: &[u8]) -> Outcome<()> {
        let mut order = Ops::sort(encoded)?;
        for index in (0..order.len()).rev() {
            let (key, value) = Ops { encoded, order: &[] }.at(order[index]);
            if intact(self.get(key))?.is_some_and(|found| found.as_deref() == value) {
                order.remove(index);
            }
        }
        let ops = Ops { encoded, order: &order };
        self.is_replaying = true;
        self.apply(ops, self.blocks_needed(ops)?)?;
        self.is_half_done = false;
        self.is_replaying = false;
        self.append_to_log(&[])
    }
}
