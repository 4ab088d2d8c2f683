//! Large replies, written incrementally so that they do not stall other clients.
//!
//! The cursor reads a snapshot, so the reply is the same as if it were written at once. A command leaves a
//! [`Rest`] in its session, and the executor calls [`Rest::step`] until the reply is complete.

use nokv_core::Result;

use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply, Shape, bulk};
use crate::store::backend::Cursor;
use crate::store::keyspace::part_of;

/// Maximum elements per step.
const AT_ONCE: u64 = 1024;
/// Output size at which a step ends early.
pub const STEP_BYTES: usize = 1 << 20;
/// A reply of fewer elements is written at once.
pub const FROM: u64 = 4 * AT_ONCE;

/// Encodes a cursor's current entry.
pub type Write = fn(&dyn Cursor, &mut Vec<u8>) -> Result<()>;

/// Examines the next element and writes it if it matches. Returns the number of items written, or `None` at
/// the end.
pub type Next = Box<dyn FnMut(Protocol, &mut Vec<u8>) -> Answer<Option<u64>> + Send>;

/// Writes the name of an element: a member, a field.
///
/// # Errors
/// Never fails.
pub fn name(cursor: &dyn Cursor, out: &mut Vec<u8>) -> Result<()> {
    bulk(out, part_of(cursor.key()));
    Ok(())
}

/// Writes the value of an element.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn value(cursor: &dyn Cursor, out: &mut Vec<u8>) -> Result<()> {
    cursor.with_value(&mut |value| bulk(out, value))
}

/// The unwritten remainder of a reply.
pub enum Rest {
    /// Elements whose number is known.
    Elements {
        /// Positioned before the next element.
        cursor: Box<dyn Cursor>,
        /// The aggregate type, until the header is written.
        head: Option<Shape>,
        /// The number of remaining elements.
        left: u64,
        /// Encodes one element.
        write: Write,
    },
    /// Elements that are buffered, because their number is known only at the end.
    Found {
        /// Produces the next element.
        next: Next,
        /// Items of the reply so far.
        count: u64,
        /// The encoded items.
        written: Vec<u8>,
    },
}

impl std::fmt::Debug for Rest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Rest")
    }
}

impl Rest {
    /// Performs one step. Returns false once the reply is complete.
    ///
    /// # Errors
    /// A storage operation or [`Next`] failed.
    pub fn step(&mut self, protocol: Protocol, out: &mut Vec<u8>) -> Answer<bool> {
        match self {
            Self::Elements { cursor, head, left, write } => {
                if let Some(shape) = head.take() {
                    shape.write(*left, protocol, out);
                }

                let end = out.len() + STEP_BYTES;
                for _ in 0..AT_ONCE.min(*left) {
                    if !cursor.advance()? {
                        return Err(Fail::of(
                            "ERR storage: a collection has fewer elements than its head says",
                        ));
                    }
                    write(&**cursor, out)?;
                    *left -= 1;
                    if out.len() >= end {
                        break;
                    }
                }
                Ok(*left > 0)
            }
            Self::Found { next, count, written } => {
                let end = written.len() + STEP_BYTES;
                for _ in 0..AT_ONCE {
                    let Some(items) = next(protocol, written)? else {
                        Shape::Array.write(*count, protocol, out);
                        out.append(written);
                        return Ok(false);
                    };
                    *count += items;
                    if written.len() >= end {
                        break;
                    }
                }
                Ok(true)
            }
        }
    }
}

impl Call<'_> {
    /// Returns whether a reply of `count` elements may be written in steps. Never inside `EXEC`, which has
    /// one reply.
    pub const fn may_step(&self, count: u64) -> bool {
        count >= FROM && !self.in_exec && self.session.may_stream
    }

    /// Replies with the next `count` elements of a cursor in steps. Requires [`Call::may_step`].
    pub fn in_steps(&mut self, shape: Shape, count: u64, cursor: Box<dyn Cursor>, write: Write) -> Reply {
        self.later(Rest::Elements { cursor, head: Some(shape), left: count, write })
    }

    /// Replies incrementally with the elements that `next` produces. Requires [`Call::may_step`].
    pub fn find_in_steps(&mut self, next: Next) -> Reply {
        self.later(Rest::Found { next, count: 0, written: Vec::new() })
    }

    fn later(&mut self, rest: Rest) -> Reply {
        self.session.rest = Some(Box::new(rest));
        Reply::None
    }
}
