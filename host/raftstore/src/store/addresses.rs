//! Tracks the addresses of other stores, across restarts and address changes.
//!
//! Raft messages go to one address per store. Its sources, in order of precedence, are: that store's own messages, this
//! store's metadata rows, the local replica of the control region, the startup hints, and reports from other stores.
//!
//! 1. A hint never replaces a known address, so a wrong hint cannot cut a member off from its cluster.
//! 2. Every other candidate address of an unresponsive store is sent a *probe*: a Raft batch without messages. The
//!    intended store learns the sender's address and replies with its next heartbeat. Any other store rejects the
//!    probe.
//! 3. A store's first address is persisted together with its disk id. Later ones are flushed in the background; if a
//!    crash loses one, the store is rediscovered as if it had moved.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{Db, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{KnownStore, RaftBatch, Refusal, StoreInfo};

use super::heartbeat::HEARTBEAT_TICKS;
use super::{Store, StoreOptions};
use crate::group::{Now, Reply, control};
use crate::rows;

/// Maximum number of probes per round, since each opens a connection. The next round continues with the remaining
/// addresses.
const PROBES_MAX: usize = 32;
/// For this many ticks after startup or after learning a new address, address probes are sent with every store
/// heartbeat.
const EAGER_TICKS: u64 = 40 * HEARTBEAT_TICKS;
/// Ticks between rounds of address probes once `EAGER_TICKS` have passed. Probing slows down because a store that is
/// permanently gone never responds.
const LAZY_TICKS: u64 = 8 * HEARTBEAT_TICKS;
/// Maximum number of reported candidate addresses kept per store.
const REPORTED_MAX: usize = 4;

/// A store's address book: the store addresses that it has persisted, and unconfirmed addresses at which other stores
/// may be reachable.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    /// The persisted address of each store, including this one.
    stored: BTreeMap<u64, String>,
    /// Addresses of other stores given in the configuration, as pairs of store id (0 if unknown) and address.
    hints: BTreeSet<(u64, String)>,
    /// Addresses that other stores reported for unresponsive stores, oldest first.
    reported: BTreeMap<u64, Vec<String>>,
    /// The tick at which this store last learned a new unconfirmed address of another store.
    changed: u64,
    /// The total number of probes sent, which rotates the start of each round.
    sent: usize,
}

impl AddressBook {
    /// Loads the address book at startup. Also returns the address to use for each other store.
    pub fn open<V: Vfs, I: MemIndex>(
        db: &Db<V, I>,
        options: &StoreOptions,
    ) -> Result<(Self, BTreeMap<u64, String>)> {
        let hints = &options.others;
        let pair = |store: StoreInfo| (store.id, store.address);
        let (stored, mapped) = (rows::addresses(db)?, control::map::stores(db)?);
        let all = hints.iter().cloned().chain(mapped).map(pair).chain(stored.clone());
        let addresses =
            all.filter(|(id, address)| ![0, options.id].contains(id) && !address.is_empty()).collect();
        let hints = hints.iter().cloned().map(pair).collect();
        Ok((Self { stored, hints, ..Self::default() }, addresses))
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Adds address hints, like those of [`StoreOptions::others`].
    pub(super) fn add_hints(&mut self, hints: Vec<StoreInfo>) {
        for StoreInfo { id, address, .. } in hints {
            self.book.hints.remove(&(0, address.clone()));
            self.addresses.entry(id).or_insert_with(|| address.clone());
            self.book.hints.insert((id, address));
        }
        (self.heartbeat_is_due, self.book.changed) = (true, self.ticks);
    }

    /// Forgets which store is at which address. Only for a store that belongs to no cluster.
    pub(super) fn forget_store_ids(&mut self) {
        self.addresses.clear();
        self.book.reported.clear();
        self.book.hints.retain(|(id, _)| *id == 0);
    }

    /// Records an unconfirmed network address for `store`. Raft messages use it only if no address is known for that
    /// store. Otherwise, if the store is unresponsive, the address is kept to be probed.
    pub(super) fn add_reported_address(&mut self, store: u64, address: &str) {
        if store == 0 || store == self.options.id || address.is_empty() {
            return;
        }
        let known = self.addresses.entry(store).or_insert_with(|| address.to_owned());
        if known == address || !self.is_silent(store) {
            return;
        }
        let reported = self.book.reported.entry(store).or_default();
        if reported.iter().all(|other| other != address) {
            reported.push(address.to_owned());
            reported.drain(..reported.len().saturating_sub(REPORTED_MAX));
            self.book.changed = self.ticks;
        }
    }

    /// Returns all known and candidate addresses of other stores, with their ids.
    pub(super) fn all_addresses(&self) -> BTreeSet<(u64, &str)> {
        let hints = self.book.hints.iter().map(|(id, address)| (*id, &address[..]));
        let reported = self.book.reported.iter().flat_map(|(id, all)| all.iter().map(|at| (*id, &at[..])));
        self.others()
            .chain(hints)
            .chain(reported)
            .filter(|(id, _)| *id == 0 || *id != self.options.id)
            .collect()
    }

    /// Adds the leader's address to a redirect, because the leader's store may be new to the client.
    pub(super) fn address_redirect(&self, reply: &mut Reply) {
        if let Reply::Answer(Answer::Refusal(Refusal { why: Some(Why::NotLeader(hint)) })) = reply
            && let Some((id, address)) =
                hint.leader.and_then(|peer| self.addresses.get_key_value(&peer.store))
        {
            hint.store = Some(StoreInfo { id: *id, address: address.clone(), ..StoreInfo::default() });
        }
    }

    /// Returns the address probes that are due, each with its destination. Call it after each [`super::Event::Tick`].
    pub fn probes(&mut self, now: Now) -> Vec<(String, RaftBatch)> {
        let period = if self.ticks < self.book.changed + EAGER_TICKS { HEARTBEAT_TICKS } else { LAZY_TICKS };
        if self.identity.is_none() || !self.ticks.is_multiple_of(period) {
            return Vec::new();
        }
        let targets = self.probe_targets();
        let round = targets.iter().cycle().skip(self.book.sent % targets.len().max(1));
        let probe =
            |(store, address): &(u64, &str)| ((*address).to_owned(), self.batch_to(*store, Vec::new(), now));
        let probes: Vec<_> = round.take(targets.len().min(PROBES_MAX)).map(probe).collect();
        self.book.sent += probes.len();
        probes
    }

    /// Returns the unresponsive stores, each with its candidate addresses.
    fn probe_targets(&self) -> BTreeSet<(u64, &str)> {
        let heard: BTreeSet<&str> =
            self.others().filter(|(id, _)| !self.is_silent(*id)).map(|(_, address)| address).collect();
        let mut targets = self.all_addresses();
        // A configured address hint may have no store id or a wrong one, so probe that address for every cluster
        // member. If no store responds, do the same with the persisted addresses: members may have swapped them.
        let hints = self.book.hints.iter().map(|(_, address)| &address[..]);
        let swapped = self.book.stored.values().map(String::as_str).filter(|_| heard.is_empty());
        for address in hints.chain(swapped) {
            targets.extend(self.disks.keys().map(|member| (*member, address)));
        }
        targets.retain(|(store, address)| {
            let is_in_use = self.addresses.get(store).is_some_and(|known| known == address);
            let is_taken = heard.contains(address) || *address == self.options.address;
            *store != 0 && self.is_silent(*store) && !is_in_use && !is_taken
        });
        targets
    }

    /// Persists changed addresses: this store's own, and those of responsive stores.
    pub(super) fn save_addresses(&mut self) -> Result<()> {
        let heard = self.others().filter(|(id, _)| !self.is_silent(*id));
        let heard = heard.filter_map(|(id, address)| Some((id, *self.disks.get(&id)?, address)));
        let own = self.identity.map(|own| (own.store, own.disk, &self.options.address[..]));
        let changed: Vec<KnownStore> = heard
            .chain(own)
            .filter(|(id, _, address)| self.book.stored.get(id).map_or("", String::as_str) != *address)
            .map(|(store, disk, address)| KnownStore { store, disk, address: address.to_owned() })
            .collect();
        let mut batch = WriteBatch::new();
        changed.iter().try_for_each(|known| rows::put_store(&mut batch, known))?;
        // If the engine cannot accept the write now, the addresses are saved at the next store heartbeat.
        if !changed.is_empty() && self.try_write(&batch)?.is_some() {
            changed.into_iter().for_each(|known| self.address_is_stored(known));
            self.flush_at_next_tick();
        }
        Ok(())
    }

    /// Records that a store's address has been written to its metadata row.
    pub(super) fn address_is_stored(&mut self, known: KnownStore) {
        self.book.reported.remove(&known.store);
        self.book.stored.insert(known.store, known.address);
    }
}
