//! Charges a transaction's memory to the [`Budget`] of its request.

use std::collections::BTreeSet;

use super::{Collection, Keyspace};
use crate::budget::{Budget, ITEM_BYTES};
use crate::fail::Answer;
use crate::store::backend::Table;
use crate::store::effects::{Effects, Notice};
use crate::store::txn::Txn;

/// Approximate memory usage of an open cursor.
const CURSOR_BYTES: usize = 4 << 10;

/// How many entries of each list of [`Effects`] have been counted, and their bytes. The lists only grow until
/// the commit.
#[derive(Default)]
pub(super) struct Counted {
    notices: usize,
    said: usize,
    touched: usize,
    read: usize,
    bytes: usize,
    /// The bytes of the commands for replicas, which are counted separately.
    stream_bytes: usize,
}

/// Returns the size of the entries from index `counted` on, and advances `counted` past them.
fn new_bytes<T>(list: &[T], counted: &mut usize, bytes: impl Fn(&T) -> usize) -> usize {
    let new = list.get(std::mem::replace(counted, list.len())..).unwrap_or_default();
    new.iter().map(|entry| ITEM_BYTES + bytes(entry)).sum()
}

impl Counted {
    fn update(&mut self, effects: &Effects) -> usize {
        self.bytes += new_bytes(&effects.notices, &mut self.notices, |notice| match notice {
            Notice::Event(event) => event.key.len(),
            Notice::Message { channel, message, .. } => channel.len() + message.len(),
        });
        self.stream_bytes += new_bytes(&effects.stream.said, &mut self.said, |said| {
            said.args.iter().map(|arg| ITEM_BYTES + arg.len()).sum()
        });
        self.bytes += new_bytes(&effects.touched, &mut self.touched, |(_, key)| key.len());
        self.bytes += new_bytes(&effects.read, &mut self.read, |(_, key)| key.len());
        self.bytes
    }
}

impl Keyspace {
    /// Sets the budget at the start of a request.
    #[inline]
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
        self.counted = Counted::default();
    }

    pub const fn budget(&mut self) -> &mut Budget {
        &mut self.budget
    }

    pub const fn txn_and_budget(&mut self) -> (&Txn, &mut Budget) {
        (&self.txn, &mut self.budget)
    }

    pub(crate) const fn budget_ref(&self) -> &Budget {
        &self.budget
    }

    /// Charges everything buffered until the commit: writes, preconditions, messages, and commands for
    /// replicas. Scripts and `EXEC` call this after each command.
    pub fn charge_pending(&mut self) -> Answer<()> {
        self.budget.note_value(self.txn.changes().largest_value());
        let mut bytes = self.txn.memory() + self.counted.update(&self.effects);

        // A command that works without replicas must work with them. Beyond an allowance of their own, they
        // get a full sync instead.
        match self.budget.stream_bytes_max() {
            None => bytes += self.counted.stream_bytes,
            Some(bytes_max) if self.counted.stream_bytes > bytes_max => {
                self.effects.stream.said = Vec::new();
                self.effects.stream.is_lost = true;
                self.counted.stream_bytes = 0;
            }
            Some(_) => {}
        }
        self.budget.set_pending_writes(bytes)
    }

    /// Charges one cursor per collection before a merge scan starts, because a command may name the same
    /// collection many times.
    pub fn charge_walks<'a>(&mut self, all: impl Iterator<Item = &'a Collection<'a>>) -> Answer<()> {
        let mut seen = BTreeSet::new();
        for of in all {
            // A cursor has its own copy of the pending writes in its range.
            let (lower, upper) = (of.element(&[]), of.end());
            let own = self.txn.changes().range(Table::Elements, &lower, Some(&upper));
            let own: usize = own.map(|(key, _)| 2 * ITEM_BYTES + key.len()).sum();
            self.budget.work(CURSOR_BYTES + own)?;
            if !seen.insert(of.key) {
                let count = usize::try_from(of.head.count).unwrap_or(usize::MAX);
                self.budget.read_again(
                    count
                        .saturating_mul(ITEM_BYTES)
                        .saturating_add(usize::try_from(of.head.bytes.unwrap_or(0)).unwrap_or(usize::MAX)),
                )?;
            }
        }
        Ok(())
    }
}
