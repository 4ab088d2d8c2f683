//! The Raft terms that a store shows to the clients in its process, so that their requests confirm a leader
//! without a ReadIndex round. Decision 56 has the safety argument.
//!
//! 1. A replica's term is published before any message of that term leaves the store.
//! 2. The terms are withdrawn when the store is dropped.
//! 3. Another store believes them only from the process whose Raft batches it accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{PeerTerm, Request, Sender};

use crate::group::control;
use crate::planted::{self, Bug};
use crate::store::Store;

#[derive(Default)]
struct State {
    store: u64,
    life: u64,
    by_region: BTreeMap<u64, PeerTerm>,
    /// The regions whose terms a read has taken since the last tick.
    read: BTreeSet<u64>,
}

/// The terms of a store's replicas. Any thread may use a clone.
#[derive(Clone, Default)]
pub struct PublishedTerms(Arc<Mutex<State>>);

impl PublishedTerms {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the terms for a request to another store, or `None` if it has no use for them. Call it for each
    /// attempt, when the request is complete.
    pub fn sender(&self, request: &Request) -> Option<Sender> {
        let only_reads = match request.command.as_ref()? {
            Command::Get(_) | Command::Scan(_) if !request.any_replica => true,
            Command::Run(run) if run.timeless => true,
            Command::Time(_) => true,
            _ if request.take_timestamps > 0 => false,
            _ => return None,
        };

        let state = &mut *self.state();
        let term_of = |region| state.by_region.get(&region).copied();
        let region = if only_reads { term_of(request.region) } else { None };
        let control = if request.take_timestamps > 0 { term_of(control::REGION) } else { None };
        if region.is_some() {
            state.read.insert(request.region);
        }
        region.or(control).map(|_| Sender { store: state.store, life: state.life, region, control })
    }
}

/// The store's own handle to its terms.
#[derive(Default)]
pub(in crate::store) struct Publisher(PublishedTerms);

impl Drop for Publisher {
    fn drop(&mut self) {
        if !planted::is(Bug::StoppedStoresConfirm) {
            self.0.state().by_region.clear();
        }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the terms of this store's replicas, for the clients in its process.
    pub const fn terms(&self) -> &PublishedTerms {
        &self.terms.0
    }

    /// Publishes the new terms of some regions.
    pub(in crate::store) fn publish_terms(&self, terms: Vec<(u64, PeerTerm)>) {
        if terms.is_empty() {
            return;
        }
        let state = &mut *self.terms.0.state();
        state.store = self.options.id;
        state.life = self.log.sync_counters.life();
        state.by_region.extend(terms);
    }

    /// Tells the hibernating followers of the reads that they have confirmed, as a question would have, and
    /// forgets the replicas that are gone. Call it at each tick.
    pub(in crate::store) fn note_confirmed_reads(&mut self) {
        let state = &mut *self.terms.0.state();
        for region in std::mem::take(&mut state.read) {
            if self.run_queue.idle().contains_key(&region) {
                self.run_queue.note_read(region, self.ticks);
            }
        }
        // A removed replica never votes again, so its last term does no harm meanwhile.
        if state.by_region.len() > self.groups.len() {
            state.by_region.retain(|region, _| self.groups.contains_key(region));
        }
    }

    /// Drops the terms of a request unless they come from the process that runs that member (rule 3).
    pub(in crate::store) fn check_sender(&self, request: &mut Request) {
        request.sender.take_if(|sender| {
            self.life_of(sender.store) != Some(sender.life) && !planted::is(Bug::CopiesConfirm)
        });
    }
}
