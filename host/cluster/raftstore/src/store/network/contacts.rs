//! The state of a store's exchanges with other stores that span regions.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use nokv_proto::v1::{LeaderCheck, TimeAnswer, TimeQuestion};

use super::copies::Copies;
use super::failover::Suspects;
use crate::store::reads::confirm::Questions;

#[derive(Default)]
pub(in crate::store) struct Contacts {
    pub questions: Questions,
    pub suspects: Suspects,
    /// The tick at which each store's last batch arrived.
    pub heard_ticks: BTreeMap<u64, u64>,
    pub copies: Copies,
    pub outgoing: Outgoing,
    pub connectivity: super::connectivity::Connectivity,
    pub lanes: super::lanes::Lanes,
    /// The id of the last ReadIndex request sent by a follower on this store.
    read_index_id: u64,
}

impl Contacts {
    /// Creates the state. ReadIndex request ids start at the random `seed`, so that a restart does not repeat
    /// them.
    pub fn new(seed: u64) -> Self {
        Self { read_index_id: seed, ..Self::default() }
    }

    pub const fn new_read_index_id(&mut self) -> u64 {
        self.read_index_id = self.read_index_id.wrapping_add(1);
        self.read_index_id
    }
}

/// What the next batches to one store must carry besides the contents of the outbox.
#[derive(Default)]
pub(in crate::store) struct Checks {
    pub questions: Vec<LeaderCheck>,
    pub answers: Vec<LeaderCheck>,
    pub time_questions: Vec<TimeQuestion>,
    pub time_answers: Vec<TimeAnswer>,
}

/// The [`Checks`] by store. The mutex is never contended: it lets `Store::take_raft_batches` take them
/// through `&self`.
#[derive(Default)]
pub(in crate::store) struct Outgoing(Mutex<BTreeMap<u64, Checks>>);

impl Outgoing {
    /// Returns the checks for `store`, and makes sure that it is sent a batch even if they stay empty.
    pub fn to(&mut self, store: u64) -> &mut Checks {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).entry(store).or_default()
    }

    pub fn take(&self) -> BTreeMap<u64, Checks> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
