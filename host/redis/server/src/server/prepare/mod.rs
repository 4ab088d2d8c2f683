//! Work that an [I/O thread](super::net::io) does ahead of the connection thread: it runs read-only commands,
//! and for a write it brings the old rows into the cache and compresses large values.
//!
//! ```text
//! framer     parses the requests in a connection's input
//! preparer   runs them, and changes nothing
//! lookahead  keeps the results until the connection reaches their requests
//! credit     bounds the memory that is in no client's account
//! adopt      validates a result, and uses it in place of the command's handler
//! ```
//! 1. A result is a hint. Dropping it is always right.
//! 2. A result belongs to a position in the input. If the framer errs, no request begins there.
//! 3. A result replaces only the handler. Admission, the commit, durability and statistics are those of any
//!    command.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use nokv_core::engine::CompressedValue;
use nokv_redis_data::unit::Caller;

pub(super) use self::credit::{Charge, Credit};
pub(super) use self::framer::Framer;
pub(super) use self::lookahead::Lookahead;
pub use self::parts::Parts;
pub(super) use self::preparer::{Preparation, Preparer, Progress};
use crate::acl::User;
use crate::store::keyspace::Footprint;

mod adopt;
mod credit;
mod framer;
mod lookahead;
pub(super) mod parts;
mod preparer;
#[cfg(test)]
mod tests;

/// The state of a client and its server that preparation assumes.
pub(super) struct View {
    caller: Caller,
    /// `None` if unrestricted. It only avoids work: no result depends on it.
    user: Option<User>,
}

/// The result of preparing one request.
pub(crate) enum Prepared {
    Read(Read),
    /// The large values of a write.
    Write(Cell<Vec<CompressedValue>>),
}

/// A read-only command that has succeeded.
pub(crate) struct Read {
    view: Arc<View>,
    footprint: Footprint,
    /// The encoded reply. Empty once it is taken.
    reply: Cell<Vec<u8>>,
    reply_bytes: Cell<usize>,
    hits: u64,
    misses: u64,
    /// The request's last attempt has used this result.
    is_adopted: Cell<bool>,
}

/// The requests of one piece of input.
#[derive(Default)]
struct Batch {
    /// The position of the piece in the connection's input.
    start: u64,
    requests: super::parsed::Requests,
    /// The prepared results, each with the input position of its request, in that order.
    results: VecDeque<(u64, Prepared)>,
    charge: Charge,
}

/// A piece of a connection's input.
pub(super) struct Input {
    bytes: Vec<u8>,
    /// The connection has already read the bytes before this offset.
    taken: usize,
    _charge: Charge,
    batch: Batch,
}

impl Input {
    pub(super) fn new(bytes: Vec<u8>, taken: usize, credit: &Arc<Credit>) -> Self {
        let mut charge = Charge::default();
        charge.add(credit, bytes.capacity());
        Self { bytes, taken, _charge: charge, batch: Batch::default() }
    }

    /// Takes up to `most` bytes.
    pub(super) fn read(&mut self, most: usize) -> &[u8] {
        let start = self.taken;
        self.taken += most.min(self.bytes.len() - start);
        &self.bytes[start..self.taken]
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.taken == self.bytes.len()
    }
}
