//! Key ownership. Optimistic retries alone would starve a slow unit on a busy key, so such a unit owns its
//! keys, and writers of those keys queue behind it.
//!
//! A unit joins the queues of all its keys in one step, and owns the keys once it is first in all of them.
//! Queues are therefore ordered alike, which rules out deadlock and starvation. Ownership only schedules:
//! validation at the commit still decides.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use nokv_core::formats::redis::SPACES;
use nokv_redis_data::unit::SpaceKey;
use tokio::sync::Notify;

/// A unit owns at most this many keys.
pub(super) const KEYS_MAX: usize = 4096;

/// A unit's entry in the queues of its keys.
#[derive(Default)]
struct Claim {
    /// The number of queues in which other units come first.
    missing: Cell<usize>,
    granted: Notify,
    /// See [`Ticket::admit_writers`].
    admits_writers: Cell<bool>,
}

type Queues = HashMap<Vec<u8>, VecDeque<Rc<Claim>>>;

/// Per-key ownership queues.
#[derive(Default)]
pub struct Owners {
    queues: RefCell<[Queues; SPACES]>,
    tickets: Cell<usize>,
}

/// A unit's position in the queues of its keys. Dropping the ticket removes the unit from those queues.
pub struct Ticket {
    owners: Rc<Owners>,
    keys: Vec<SpaceKey>,
    claim: Rc<Claim>,
}

impl Owners {
    pub fn is_empty(&self) -> bool {
        self.tickets.get() == 0
    }

    /// Joins the queues of the first [`KEYS_MAX`] keys.
    pub fn enqueue(self: &Rc<Self>, keys: &[SpaceKey]) -> Ticket {
        let mut keys = keys[..keys.len().min(KEYS_MAX)].to_vec();
        keys.sort_unstable();
        keys.dedup();
        let claim = Rc::<Claim>::default();
        let mut queues = self.queues.borrow_mut();
        for (space, key) in &keys {
            let queue = queues[usize::from(*space) % SPACES].entry(key.clone()).or_default();
            claim.missing.set(claim.missing.get() + usize::from(!queue.is_empty()));
            queue.push_back(claim.clone());
        }
        self.tickets.set(self.tickets.get() + 1);
        Ticket { owners: self.clone(), keys, claim }
    }

    /// Returns those of `keys` whose queue begins with a unit other than that of `ticket`.
    pub(crate) fn owned_by_others<'k>(
        &self,
        keys: impl Iterator<Item = (u8, &'k [u8])>,
        ticket: Option<&Ticket>,
    ) -> Vec<SpaceKey> {
        if self.is_empty() {
            return Vec::new();
        }
        let queues = self.queues.borrow();
        let is_other = |first: &Rc<Claim>| {
            !first.admits_writers.get() && ticket.is_none_or(|ticket| !Rc::ptr_eq(first, &ticket.claim))
        };
        keys.filter(|(space, key)| {
            queues[usize::from(*space) % SPACES].get(*key).and_then(VecDeque::front).is_some_and(is_other)
        })
        .take(KEYS_MAX)
        .map(|(space, key)| (space, key.to_vec()))
        .collect()
    }
}

impl Ticket {
    pub(crate) fn is_granted(&self) -> bool {
        self.claim.missing.get() == 0
    }

    /// Sets whether writers without a ticket may bypass the queues that this ticket heads. A unit that will
    /// finish in one step allows that; otherwise writers would join a hot key's queue as fast as it drains,
    /// and it would never empty.
    pub(super) fn admit_writers(&self, admits: bool) {
        self.claim.admits_writers.set(admits);
    }

    /// Waits until the unit owns its keys.
    pub(crate) async fn granted(&self) {
        while !self.is_granted() {
            self.claim.granted.notified().await;
        }
    }

    /// The length of the longest queue of its keys.
    pub(crate) fn longest_queue(&self) -> usize {
        let queues = self.owners.queues.borrow();
        let queues =
            self.keys.iter().filter_map(|(space, key)| queues[usize::from(*space) % SPACES].get(key));
        queues.map(VecDeque::len).max().unwrap_or(0)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queues = self.owners.queues.borrow_mut();
        for (space, key) in &self.keys {
            let queues = &mut queues[usize::from(*space) % SPACES];
            let Some(queue) = queues.get_mut(key) else { continue };
            let Some(at) = queue.iter().position(|claim| Rc::ptr_eq(claim, &self.claim)) else { continue };
            queue.remove(at);
            match queue.front() {
                None => drop(queues.remove(key)),
                Some(next) if at == 0 => {
                    next.missing.set(next.missing.get() - 1);
                    if next.missing.get() == 0 {
                        next.granted.notify_one();
                    }
                }
                Some(_) => {}
            }
        }
        self.owners.tickets.set(self.owners.tickets.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &str) -> Vec<SpaceKey> {
        names.bytes().map(|name| (0, vec![name])).collect()
    }

    #[test]
    fn units_get_their_keys_in_the_order_of_arrival() {
        let owners = Rc::<Owners>::default();
        let [ab, bc, c, d] = ["aba", "bc", "c", "d"].map(|names| owners.enqueue(&keys(names)));
        assert_eq!([&ab, &bc, &c, &d].map(Ticket::is_granted), [true, false, false, true]);
        let wanted = keys("acx");
        let wanted = || wanted.iter().map(|(space, key)| (*space, &key[..]));
        assert_eq!(owners.owned_by_others(wanted(), None), keys("ac"));
        assert_eq!(owners.owned_by_others(wanted(), Some(&ab)), keys("c"));
        bc.admit_writers(true);
        assert_eq!(owners.owned_by_others(wanted(), None), keys("a"));
        drop(ab);
        assert_eq!([&bc, &c].map(Ticket::is_granted), [true, false]);
        drop(bc);
        assert!(c.is_granted());
        drop((c, d));
        assert!(owners.is_empty() && owners.queues.borrow()[0].is_empty());
    }

    #[test]
    fn a_unit_that_gives_up_lets_the_next_one_move_up() {
        let owners = Rc::<Owners>::default();
        let [a, ab, b, last] = ["a", "ab", "b", "a"].map(|names| owners.enqueue(&keys(names)));
        drop(ab);
        assert_eq!([&b, &last].map(Ticket::is_granted), [true, false]);
        drop(a);
        assert!(last.is_granted());
    }
}
