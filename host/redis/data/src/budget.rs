//! The memory budget of one request: a command, a script, or a whole transaction.
//!
//! Code that builds something whose size does not follow from the size of the request charges it here, piece
//! by piece.
//!
//! 1. Replies, working data, pending writes and the values of a script share one limit. Replies for the
//!    client count against its output limits as well.
//! 2. A refusal is final: every later charge fails, and the request does not commit, even if a script or a
//!    handler drops the error.
//! 3. The limit grows by the arguments of a script or transaction, and is never below the largest single
//!    value: whatever can be stored can be read and written.
//! 4. A budget may draw on memory that all requests share. If that runs out, the attempt fails as after a
//!    conflict.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::store::embedded::NONBLOCKING_ROWS_MAX;

/// The memory limit of a request, unless `maxmemory-clients` raises it. A reply is copied into the client's
/// buffer and pending writes into a batch, so a request just below the limit takes twice as much for a
/// moment: still less than 1 GiB.
pub const REQUEST_BYTES: usize = 384 << 20;
/// Memory overhead of a reply element.
pub const ITEM_BYTES: usize = 64;
/// Minimum protocol overhead of a reply element in the output buffer. The shortest element is `_\r\n`.
const ITEM_OUTPUT_BYTES: usize = 3;
/// A reply of up to this size is always built. If it is above an output limit, the connection ends after the
/// command, as in Redis.
const OUTPUT_BYTES_MIN: usize = 1 << 20;
/// The size from which repeated reads of a value are tracked. Such values cost more to read than their key
/// costs to send.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// Memory that all requests share.
pub trait MemorySource: std::fmt::Debug + Send + Sync {
    /// Returns whether the attempt may hold `bytes` in all.
    fn cover(&self, bytes: usize) -> bool;
}

/// A configured limit on a client's output buffer.
#[derive(Debug, Clone, Copy)]
pub struct OutputBound {
    pub setting: &'static str,
    pub bytes: usize,
}

/// The memory and reply bytes that the commands of a request have charged to its budget.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    memory: usize,
    output: usize,
}

/// A source of memory, and the bytes that it covers so far.
#[derive(Debug, Clone)]
struct Backing {
    source: Arc<dyn MemorySource>,
    covered: usize,
}

/// Tracks the resource usage of one request against its limits.
#[derive(Debug, Clone)]
pub struct Budget {
    memory_max: usize,
    output_max: Option<OutputBound>,
    used: Usage,
    /// Bytes of arguments by which the limit has grown.
    input: usize,
    largest_value: usize,
    pending_writes: usize,
    script_values: usize,
    /// Total bytes of large values that the running command has read. `reread` counts only the repeated
    /// reads.
    read: usize,
    reread: usize,
    read_keys: BTreeSet<Vec<u8>>,
    refusal: Option<Fail>,
    /// Whether this is a first, short attempt of the request: see [`Budget::tentative`].
    is_tentative: bool,
    /// The CPU effort that may still be charged; `None` without a limit. See [`Budget::spend`].
    effort_left: Option<usize>,
    /// The shared memory that charges also draw on: see [`Budget::drawing_on`].
    source: Option<Backing>,
}

impl Budget {
    pub const fn new(memory_max: usize, output_max: Option<OutputBound>) -> Self {
        Self {
            memory_max,
            output_max,
            used: Usage { memory: 0, output: 0 },
            input: 0,
            largest_value: 0,
            pending_writes: 0,
            script_values: 0,
            read: 0,
            reread: 0,
            read_keys: BTreeSet::new(),
            refusal: None,
            is_tentative: false,
            effort_left: None,
            source: None,
        }
    }

    /// Lowers the limit for a tentative attempt: a first run of the request that must stay short. Exceeding
    /// the limit then fails with [`nokv_core::Error::WouldBlock`], and the request runs again elsewhere, with
    /// its full budget.
    #[must_use]
    #[inline]
    pub fn tentative(self, memory_max: usize) -> Self {
        Self { memory_max: memory_max.min(self.memory_max), is_tentative: true, ..self }
    }

    pub const fn is_tentative(&self) -> bool {
        self.is_tentative
    }

    /// Takes all further charges from `source` too.
    #[must_use]
    pub fn drawing_on(self, source: Arc<dyn MemorySource>) -> Self {
        Self { source: Some(Backing { source, covered: 0 }), ..self }
    }

    /// Makes the source cover the charges, and the copy of the reply in the client's buffer. The arguments
    /// are left out, because the connection charges them.
    pub fn draw(&mut self) -> Answer<()> {
        let bytes = self.total().saturating_sub(self.input).saturating_add(self.used.output);
        if let Some(Backing { source, covered }) = &mut self.source
            && bytes > *covered
        {
            // Reserve a little more than needed, because each call of the source takes a lock.
            *covered = bytes.saturating_add(bytes / 16);
            if !source.cover(*covered) {
                self.refusal.get_or_insert(nokv_core::Error::Conflict.into());
            }
        }
        self.check()
    }

    /// Charges a reply that is a single value, which its handler does not charge. A request that `writes`
    /// must not commit if the reply would end its connection.
    #[inline]
    pub fn reply_value(&mut self, bytes: usize, writes: bool) -> Answer<()> {
        self.check_tentative(bytes)?;
        if self.source.is_none() {
            return Ok(());
        }
        self.used.memory = self.used.memory.max(bytes);
        self.used.output = self.used.output.max(bytes);
        if writes {
            self.check_output()?;
        }
        self.draw()
    }

    /// Limits what a tentative attempt may [`Budget::spend`].
    #[must_use]
    pub const fn with_effort_max(mut self, effort: usize) -> Self {
        self.effort_left = Some(effort);
        self
    }

    /// Charges CPU work in advance, where neither memory nor the rows read account for it. `effort` is
    /// roughly in nanoseconds. Only a tentative attempt has a limit.
    #[inline]
    pub fn spend(&mut self, effort: usize) -> Answer<()> {
        let Some(left) = self.effort_left else { return Ok(()) };
        self.effort_left = Some(left.saturating_sub(effort));
        if effort > left { Err(self.refuse("the command takes too long")) } else { Ok(()) }
    }

    /// Abandons an attempt on the connection thread before it reads `rows`, if it could not finish them.
    pub(crate) const fn expect_rows(&self, rows: u64) -> Answer<()> {
        if self.effort_left.is_some() && rows >= NONBLOCKING_ROWS_MAX {
            Err(Fail::Store(nokv_core::Error::WouldBlock))
        } else {
            Ok(())
        }
    }

    /// The effort that [`Budget::spend`] still allows; `None` if there is no limit.
    pub(crate) const fn effort_left(&self) -> Option<usize> {
        self.effort_left
    }

    /// Fails with `WouldBlock` if the attempt is tentative and a value of `bytes` would exceed its memory
    /// limit.
    pub const fn check_tentative(&self, bytes: usize) -> Answer<()> {
        if self.is_tentative && bytes > self.memory_max {
            Err(Fail::Store(nokv_core::Error::WouldBlock))
        } else {
            Ok(())
        }
    }

    /// A budget without limits, for work that must not be refused, such as the commands of a master.
    pub const fn unlimited() -> Self {
        Self::new(usize::MAX / 8, None)
    }

    /// Fails if any earlier charge was refused.
    #[inline]
    pub fn check(&self) -> Answer<()> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    /// Refuses the request. The first reason is the one that the client reads.
    #[cold]
    pub fn refuse(&mut self, why: &str) -> Fail {
        if self.is_tentative {
            self.refusal = Some(nokv_core::Error::WouldBlock.into());
        }
        self.refusal.get_or_insert_with(|| Fail::text(format!("ERR {why}; no key was changed"))).clone()
    }

    /// Refuses the request because of the memory for `what`.
    #[cold]
    pub fn refuse_memory(&mut self, what: &str) -> Fail {
        let bytes = self.memory_max;
        let way_out =
            if bytes == REQUEST_BYTES { ", or an eighth of maxmemory-clients if that is more" } else { "" };
        self.refuse(&format!("{what} would exceed the memory limit of one request ({bytes} bytes{way_out})"))
    }

    fn limit(&self) -> usize {
        self.memory_max.max(self.largest_value + self.memory_max / 16) + self.input
    }

    fn total(&self) -> usize {
        self.used.memory.saturating_add(self.pending_writes + self.script_values)
    }

    /// Bytes that can still be charged.
    pub fn room(&self) -> usize {
        self.limit().saturating_sub(self.total())
    }

    fn check_memory(&mut self, what: &str) -> Answer<()> {
        if self.total() > self.limit() {
            Err(self.refuse_memory(what))
        } else if self.source.is_some() {
            self.draw()
        } else {
            self.check()
        }
    }

    /// Raises the limit by the arguments of a script or a transaction, which the client had to send.
    pub const fn allow(&mut self, bytes: usize) {
        self.input += bytes;
    }

    /// Records that the request handles a value of `bytes`, so that the limit is at least that large. Does
    /// nothing in a tentative attempt.
    pub fn note_value(&mut self, bytes: usize) {
        if !self.is_tentative {
            self.largest_value = self.largest_value.max(bytes.min(STRING_BYTES_MAX));
        }
    }

    /// Charges memory that is not part of the reply.
    pub fn work(&mut self, bytes: usize) -> Answer<()> {
        self.used.memory = self.used.memory.saturating_add(bytes);
        self.check_memory("the command's working data")
    }

    /// Charges one value that is not part of the reply.
    pub fn work_item(&mut self, bytes: usize) -> Answer<()> {
        self.note_value(bytes);
        self.work(bytes + ITEM_BYTES)
    }

    /// Charges one element of the reply.
    pub fn reply_item(&mut self, bytes: usize) -> Answer<()> {
        self.note_value(bytes);
        self.reply_bytes(bytes + ITEM_BYTES, bytes + ITEM_OUTPUT_BYTES)
    }

    /// Charges one element of the reply that is kept in its RESP encoding.
    pub fn reply_packed(&mut self, bytes: usize) -> Answer<()> {
        self.note_value(bytes);
        self.reply_bytes(bytes + 2 * ITEM_OUTPUT_BYTES, bytes + ITEM_OUTPUT_BYTES)
    }

    /// Charges a part of the reply by its size in memory and in the client's buffer.
    pub fn reply_bytes(&mut self, memory: usize, output: usize) -> Answer<()> {
        self.used.memory += memory;
        self.used.output += output;
        self.check_output()?;
        self.check_memory("the reply")
    }

    #[inline]
    fn check_output(&mut self) -> Answer<()> {
        if let Some(OutputBound { setting, bytes }) = self.output_max
            && self.used.output > bytes.max(OUTPUT_BYTES_MIN)
        {
            return Err(self.refuse(&format!("the reply would exceed {setting} ({bytes} bytes)")));
        }
        Ok(())
    }

    /// Charges a finished part of the reply, and returns it.
    #[inline]
    pub fn reply(&mut self, reply: Reply) -> Answer<Reply> {
        self.measure(&reply)?;
        Ok(reply)
    }

    fn measure(&mut self, reply: &Reply) -> Answer<()> {
        let mut pairs = |pairs: &[(Reply, Reply)]| {
            pairs.iter().try_for_each(|(key, value)| self.measure(key).and_then(|()| self.measure(value)))
        };

        let bytes = match reply {
            Reply::Bulk(bytes) | Reply::VerbatimBytes(_, bytes) => bytes.len(),
            Reply::Value(value) => value.len(),
            Reply::Bulks(bulks) => bulks.bytes(),
            Reply::Status(text) | Reply::Error(text) => text.len(),
            Reply::Decimal(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => text.len(),
            Reply::Text(text) => text.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Many(items) => {
                items.iter().try_for_each(|item| self.measure(item)).map(|()| 0)?
            }
            Reply::Map(all) => pairs(all).map(|()| 0)?,
            Reply::Attributed(all, reply) => pairs(all).and_then(|()| self.measure(reply)).map(|()| 0)?,
            Reply::Ok
            | Reply::Int(_)
            | Reply::Double(_)
            | Reply::Bool(_)
            | Reply::Nil
            | Reply::NilArray
            | Reply::None => 0,
        };

        self.reply_item(bytes)
    }

    /// About the encoded size of the reply so far.
    pub const fn output_bytes(&self) -> usize {
        self.used.output
    }

    /// The current charges. Pass them to [`Budget::release`] to undo later ones.
    pub const fn usage(&self) -> Usage {
        self.used
    }

    /// Releases everything charged since the call of [`Budget::usage`] that returned `to`.
    pub const fn release(&mut self, to: Usage) {
        self.used = to;
    }

    /// Releases bytes charged by [`Budget::work`].
    pub const fn release_work(&mut self, bytes: usize) {
        self.used.memory = self.used.memory.saturating_sub(bytes);
    }

    /// Sets the output limit and returns the previous one. The replies that a script gets have none.
    pub const fn replace_output_bound(&mut self, bound: Option<OutputBound>) -> Option<OutputBound> {
        std::mem::replace(&mut self.output_max, bound)
    }

    /// Sets the memory that the transaction holds until it commits.
    pub fn set_pending_writes(&mut self, bytes: usize) -> Answer<()> {
        self.pending_writes = bytes;
        self.check_memory("the pending reads and writes")
    }

    /// The memory that the commands for replicas may take outside the budget. `None` in a tentative attempt,
    /// where they count against the budget, because exceeding it only moves the request to a worker.
    pub(crate) const fn stream_bytes_max(&self) -> Option<usize> {
        if self.is_tentative { None } else { Some(self.memory_max.saturating_mul(2)) }
    }

    /// Sets the memory that the running script holds. The interpreter enforces that limit.
    pub const fn set_script_values(&mut self, bytes: usize) {
        self.script_values = bytes;
    }

    /// Resets the per-command counters.
    #[inline]
    pub fn start_command(&mut self) {
        if self.read > 0 || self.reread > 0 {
            self.read = 0;
            self.reread = 0;
            self.read_keys.clear();
        }
    }

    /// Records a value read. Rereading a large value is charged, because the reply size does not reflect that
    /// work.
    #[inline]
    pub fn note_read(&mut self, key: &[u8], bytes: usize) -> Answer<()> {
        if bytes < LARGE_VALUE_BYTES {
            return Ok(());
        }
        self.read = self.read.saturating_add(bytes);
        if self.read <= self.memory_max / 16 || self.read_keys.insert(key.to_vec()) {
            return Ok(());
        }
        self.read_again(bytes)
    }

    /// Charges bytes that the command reads for the second time or more.
    pub fn read_again(&mut self, bytes: usize) -> Answer<()> {
        // The limit is twice the memory limit, so a command that keeps the data it reads hits the memory
        // limit first.
        let most = 2 * self.memory_max;
        self.reread = self.reread.saturating_add(bytes);
        if self.reread > most {
            return Err(self.refuse(&format!(
                "reading the same keys repeatedly would exceed the limit of one command ({most} bytes)"
            )));
        }
        Ok(())
    }
}
