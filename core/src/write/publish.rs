//! Publishing in commit order: a ring of tickets, without a lock.
//!
//! Each committed batch has a ticket, numbered densely in commit order. Its writer inserts the batch into the
//! memtable and then marks the ticket done; whoever finds the next ticket done moves `published` on. So
//! `published` passes a seq only when every batch up to it is in the memtable.
//!
//! 1. Tickets are handed out under the commit lock; at most [`RING`] are in flight, so a slot is free again
//!    before it is used again.
//! 2. A slot holds 0, or the last seq of the ticket that is done in it.
//! 3. Only the thread that holds `advancing` advances. Others return at once, because the holder rechecks
//!    after releasing it.

use crate::sync::{AtomicBool, AtomicU64, Ordering};
use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::Seq;

/// Tickets that may be in flight at once.
pub const RING: u64 = if cfg!(loom) { 4 } else { 1024 };

/// Makes batches visible in commit order.
pub struct Publisher {
    done: Box<[AtomicU64]>,
    /// Number of the next ticket to publish.
    next: AtomicU64,
    published: AtomicU64,
    advancing: AtomicBool,
}

impl Publisher {
    /// Creates a publisher for which everything up to `published` is visible, and the next ticket is 0.
    pub fn new(published: Seq) -> Self {
        Self {
            done: (0..RING).map(|_| AtomicU64::new(0)).collect::<Vec<_>>().into_boxed_slice(),
            next: AtomicU64::new(0),
            published: AtomicU64::new(published.0),
            advancing: AtomicBool::new(false),
        }
    }

    /// The highest seq that reads may see.
    #[inline]
    pub fn published(&self) -> Seq {
        Seq(self.published.load(Ordering::SeqCst))
    }

    /// May ticket `ticket` be handed out?
    #[inline]
    pub fn has_capacity(&self, ticket: u64) -> bool {
        ticket - self.next.load(Ordering::Acquire) < RING
    }

    /// Were all tickets below `ticket` published?
    #[inline]
    pub fn is_drained(&self, ticket: u64) -> bool {
        self.next.load(Ordering::Acquire) == ticket
    }

    /// Marks the batch of `ticket`, ending at `last`, as inserted. Returns true if `published` advanced.
    #[inline]
    pub fn done(&self, ticket: u64, last: Seq) -> bool {
        // Release: the memtable inserts before it are seen by whoever advances past it.
        self.done[(ticket % RING) as usize].store(last.0, Ordering::SeqCst);
        self.advance()
    }

    fn advance(&self) -> bool {
        let mut moved = false;
        loop {
            if self.advancing.swap(true, Ordering::SeqCst) {
                return moved;
            }

            let mut next = self.next.load(Ordering::Relaxed);
            loop {
                let slot = &self.done[(next % RING) as usize];
                let last = slot.load(Ordering::SeqCst);
                if last == 0 {
                    break;
                }
                slot.store(0, Ordering::Relaxed);
                next += 1;
                self.published.store(last, Ordering::SeqCst);
                self.next.store(next, Ordering::Release);
                moved = true;
            }

            // A swap, unlike a store, synchronizes with the last thread that failed to take the flag, and so
            // sees its slot. This needs no total order of the accesses, which lets `loom` check it.
            self.advancing.swap(false, Ordering::SeqCst);
            // Someone may have marked this slot and left because `advancing` was taken.
            if self.done[(next % RING) as usize].load(Ordering::SeqCst) == 0 {
                return moved;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishes_in_order_whatever_the_order_of_done() {
        let p = Publisher::new(Seq(10));
        assert!(!p.done(2, Seq(14)));
        assert!(!p.done(1, Seq(12)));
        assert_eq!(p.published(), Seq(10));
        assert!(p.done(0, Seq(11)));
        assert_eq!(p.published(), Seq(14));
        assert!(p.is_drained(3));
        assert!(p.has_capacity(3 + RING - 1));
        assert!(!p.has_capacity(3 + RING));
    }

    #[test]
    fn concurrent_writers_publish_every_ticket_across_ring_wraparounds() {
        let p = Publisher::new(Seq::ZERO);
        let tickets = AtomicU64::new(0);
        std::thread::scope(|s| {
            for _ in 0..4 {
                s.spawn(|| {
                    loop {
                        let t = tickets.fetch_add(1, Ordering::SeqCst);
                        if t >= 20_000 {
                            break;
                        }
                        while !p.has_capacity(t) {
                            std::thread::yield_now();
                        }
                        p.done(t, Seq(t + 1));
                    }
                });
            }
        });
        assert_eq!(p.published(), Seq(20_000));
    }
}
