//! Finds where the whole commands and transactions of an append-only file end, before any is applied.
//!
//! A load has no readers, and starts again after a crash. So its transactions need not be atomic, only
//! complete. Knowing their end in advance, it applies one of any size in bounded memory.

use super::commands::{Commands, Next, damaged};
use super::logged::Filter;
use crate::fail::Answer;
use crate::rdb::file::Outcome;

/// A command that begins or ends a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Boundary {
    Multi,
    Exec,
}

impl Boundary {
    /// Classifies one encoded command.
    pub(super) fn of(command: &[u8]) -> Option<Self> {
        // The count and the length come before the name, and no argument may follow it.
        let name = command.splitn(3, |byte| *byte == b'\n').nth(2)?.strip_suffix(b"\r\n")?;
        [("multi", Self::Multi), ("exec", Self::Exec)]
            .into_iter()
            .find_map(|(known, boundary)| name.eq_ignore_ascii_case(known.as_bytes()).then_some(boundary))
    }
}

/// The part of a file that is to be applied.
#[derive(Debug)]
pub(super) struct Extent {
    /// The offset behind the last whole command outside a transaction, or the last whole transaction.
    pub(super) end: u64,
    pub(super) file_bytes: u64,
    /// What the file ends within, if it is truncated.
    pub(super) cut: Option<&'static str>,
    /// The cut is at damage that the settings allow.
    pub(super) is_damaged: bool,
}

impl Extent {
    /// Reads `commands` to their end, unless `may_go_on` fails. A damaged end must be shorter than
    /// `damage_bytes_max`.
    ///
    /// # Errors
    /// The file is unreadable or damaged, or has a command that `filter` refuses.
    pub(super) fn find(
        mut commands: Commands<'_>,
        filter: &mut Filter,
        damage_bytes_max: u64,
        may_go_on: &dyn Fn() -> Answer<()>,
    ) -> Outcome<Self> {
        let mut command = Vec::new();
        let mut end = commands.offset();
        let mut is_in_transaction = false;
        let last = loop {
            may_go_on()?;
            command.clear();
            let offset = commands.offset();
            let next = commands.next_into(&mut command)?;
            if let Next::Damaged(at) = next {
                commands.skip(damage_bytes_max)?;
                if commands.offset() - offset >= damage_bytes_max {
                    return Err(damaged(at));
                }
            }
            if next != Next::Command {
                break next;
            }

            filter.check(&command, offset)?;
            match Boundary::of(&command) {
                // This may repeat. Redis repairs a file that ends within a command by cutting off only that
                // command. Its transaction stays open, and Redis's next load runs it, with all that follows,
                // at the next `EXEC`.
                Some(Boundary::Multi) => is_in_transaction = true,
                Some(Boundary::Exec) => is_in_transaction = false,
                None => {}
            }
            if !is_in_transaction {
                end = commands.offset();
            }
        };

        let is_damaged = matches!(last, Next::Damaged(_));
        let cut = if is_damaged {
            Some("damaged data")
        } else if is_in_transaction {
            Some("a transaction")
        } else {
            (last == Next::Cut).then_some("a command")
        };
        Ok(Self { end, file_bytes: commands.offset(), cut, is_damaged })
    }
}
