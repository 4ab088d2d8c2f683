//! Replies that are written in steps: whoever asks for a million elements keeps nobody waiting.
//!
//! 1. The cursor sees one moment, so the reply is the one that a single step would give.
//! 2. Until it is whole the client's next requests wait, and so does what it is told.
//! 3. A cursor keeps old data from going, so steps wait for the client only when `UNREAD_BYTES_MAX` are unread.
//! 4. A reply that is sent only when it is whole has the limits of any other, and ends with their error.

use nokv_core::Result;

use super::client::ClientRef;
use super::exec::Server;
use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply, Shape, bulk};
use crate::server::client::ReplyMode;
use crate::store::backend::Cursor;
use crate::store::keyspace::part_of;

/// Elements that are looked at before others get their turn.
const AT_ONCE: u64 = 1024;
/// Bytes after which a step ends, however few elements they are.
const STEP_BYTES: usize = 1 << 20;
/// Bytes that a client may leave unread before the next step waits.
pub(super) const UNREAD_BYTES_MAX: usize = 128 << 20;
/// A reply of fewer elements is written at once.
pub const FROM: u64 = 4 * AT_ONCE;

/// Writes what stands at a cursor.
pub type Write = fn(&dyn Cursor, &mut Vec<u8>) -> Result<()>;

/// Looks at one more element, and writes it if it is meant; gives how many items of the reply that made, or `None` at the end.
pub type Next = Box<dyn FnMut(Protocol, &mut Vec<u8>) -> Answer<Option<u64>>>;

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
    fn step(&mut self, protocol: Protocol, out: &mut Vec<u8>) -> Answer<bool> {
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
    pub fn may_step(&self, count: u64) -> bool {
        count >= FROM
            && !self.in_exec
            && self.client.borrow().reply_mode == ReplyMode::On
            // Its cursors may not keep their moment for long.
            && !self.keys.txn_ref().backend().is_shared()
    }

    /// Replies with the next `count` elements of a cursor in steps, where [`Call::may_step`].
    pub fn in_steps(&self, shape: Shape, count: u64, cursor: Box<dyn Cursor>, write: Write) -> Reply {
        self.later(Rest::Elements { cursor, head: Some(shape), left: count, write })
    }

    /// Replies with what `next` finds in steps, where [`Call::may_step`].
    pub fn find_in_steps(&self, next: Next) -> Reply {
        self.later(Rest::Found { next, count: 0, written: Vec::new() })
    }

    fn later(&self, rest: Rest) -> Reply {
        self.client.borrow_mut().rest = Some(Box::new(rest));
        Reply::None
    }
}

impl Server {
    /// Goes on with a reply that is written in steps; false if there is none, or no more.
    pub fn go_on(&mut self, client: &ClientRef) -> bool {
        let mut client = client.borrow_mut();
        let Some(mut rest) = client.rest.take() else { return false };
        let protocol = client.protocol;
        let stepped = rest.step(protocol, &mut client.out).and_then(|is_more| match &*rest {
            Rest::Found { written, .. } => {
                self.state.budget_for(&client).reply_bytes(written.len(), written.len()).map(|()| is_more)
            }
            Rest::Elements { .. } => Ok(is_more),
        });
        match stepped {
            Ok(true) => {
                client.rest = Some(rest);
                client.hold_to_limits();
                self.state.note_bytes(&mut client);
                client.rest.is_some()
            }
            Ok(false) => {
                client.hold_to_limits();
                client.answer(&Reply::None);
                false
            }
            Err(fail) if matches!(*rest, Rest::Found { .. }) => {
                let line = fail.line().into_owned();
                self.state.note_error(&line);
                client.answer(&Reply::Error(line.into()));
                false
            }
            Err(fail) => {
                // A part of it is on its way: there is no other end.
                tracing::error!(client = client.id, error = %fail.line(), "a reply breaks off; its client is let go");
                client.drop_now();
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
