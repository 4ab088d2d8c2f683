//! Replies that are written in steps: whoever asks for a million elements keeps nobody waiting.
//!
//! The cursor sees one moment, so the reply is the one that a single step would give. A command leaves a [`Rest`] in its session,
//! and whoever runs it calls [`Rest::step`] until the reply is complete.

use nokv_core::Result;

use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply, Shape, bulk};
use crate::store::backend::Cursor;
use crate::store::keyspace::part_of;

/// Elements that are looked at before others get their turn.
const AT_ONCE: u64 = 1024;
/// Bytes after which a step ends, however few elements they are.
pub const STEP_BYTES: usize = 1 << 20;
/// A reply of fewer elements is written at once.
pub const FROM: u64 = 4 * AT_ONCE;

/// Writes what stands at a cursor.
pub type Write = fn(&dyn Cursor, &mut Vec<u8>) -> Result<()>;

/// Looks at one more element, and writes it if it is meant; gives how many items of the reply that made, or `None` at the end.
pub type Next = Box<dyn FnMut(Protocol, &mut Vec<u8>) -> Answer<Option<u64>> + Send>;

/// Writes the name of an element: a member, a field.
///
/// # Errors
/// None.
pub fn name(cursor: &dyn Cursor, out: &mut Vec<u8>) -> Result<()> {
    bulk(out, part_of(cursor.key()));
    Ok(())
}

/// Writes the value of an element.
///
/// # Errors
/// What the store met.
pub fn value(cursor: &dyn Cursor, out: &mut Vec<u8>) -> Result<()> {
    cursor.with_value(&mut |value| bulk(out, value))
}

/// What is left of a reply.
pub enum Rest {
    /// Elements whose number is known.
    Elements {
        /// Before the next one.
        cursor: Box<dyn Cursor>,
        /// What the reply is, until that is written.
        head: Option<Shape>,
        /// How many are to come.
        left: u64,
        /// Writes one.
        write: Write,
    },
    /// Elements whose number is known at the end.
    Found {
        /// Gives the next one.
        next: Next,
        /// Items of the reply so far.
        count: u64,
        /// They themselves.
        written: Vec<u8>,
    },
}

impl std::fmt::Debug for Rest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Rest")
    }
}

impl Rest {
    /// Writes some more; false if that was all.
    ///
    /// # Errors
    /// What the store met, or what [`Next`] says.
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
    /// May a reply of so many elements be written in steps? Not within a transaction, whose replies are one.
    pub const fn may_step(&self, count: u64) -> bool {
        count >= FROM && !self.in_exec && self.session.may_stream
    }

    /// Replies with the next `count` elements of a cursor in steps, where [`Call::may_step`].
    pub fn in_steps(&mut self, shape: Shape, count: u64, cursor: Box<dyn Cursor>, write: Write) -> Reply {
        self.later(Rest::Elements { cursor, head: Some(shape), left: count, write })
    }

    /// Replies with what `next` finds in steps, where [`Call::may_step`].
    pub fn find_in_steps(&mut self, next: Next) -> Reply {
        self.later(Rest::Found { next, count: 0, written: Vec::new() })
    }

    fn later(&mut self, rest: Rest) -> Reply {
        self.session.rest = Some(Box::new(rest));
        Reply::None
    }
}
