//! Tracks the addresses of other stores, across restarts and address changes.
//!
//! Raft messages go to one address per store. Its sources, in order of precedence, are: that store's own
//! messages, this store's metadata rows, the local replica of the control region, the startup hints, and
//! reports from other stores.
//!
//! 1. A hint never replaces a known address, so a wrong hint cannot cut a member off from its cluster.
//! 2. Every other candidate address of an unresponsive store is sent a *probe*: a Raft batch without
//!    messages. The intended store learns the sender's address and replies with its next heartbeat. Any other
//!    store rejects the probe.
//! 3. A store's first address is persisted together with its disk id. Later ones are flushed in the
//!    background; if a crash loses one, the store is rediscovered as if it had moved.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{Db, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{KnownStore, RaftBatch, Refusal, StoreInfo};

use crate::group::{Now, Reply, control};
use crate::rows;
use crate::store::reporting::heartbeat::HEARTBEAT_TICKS;
use crate::store::{Store, StoreOptions};

/// Maximum number of probes per round, since each opens a connection. The next round continues with the
/// remaining addresses.
const PROBES_MAX: usize = 32;
/// For this many ticks after startup or after learning a new address, address probes are sent with every
/// store heartbeat.
const EAGER_TICKS: u64 = 40 * HEARTBEAT_TICKS;
/// Ticks between rounds of address probes once `EAGER_TICKS` have passed. Probing slows down because a store
/// that is permanently gone never responds.
const LAZY_TICKS: u64 = 8 * HEARTBEAT_TICKS;
/// Maximum number of reported candidate addresses kept per store.
const REPORTED_MAX: usize = 4;

/// A store's address book: the store addresses that it has persisted, and unconfirmed addresses at which
/// other stores may be reachable.
#[derive(Debug, Default)]
pub(in crate::store) struct AddressBook {
    /// The address to which each store's messages are sent.
    current: BTreeMap<u64, String>,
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
    /// Whether this store started at another address than the one that it had persisted.
    has_moved: bool,
}

impl AddressBook {
    /// Loads the address book at startup.
    pub fn open<V: Vfs, I: MemIndex>(db: &Db<V, I>, options: &StoreOptions) -> Result<Self> {
        let hints = &options.others;
        let pair = |store: StoreInfo| (store.id, store.address);
        let stored = rows::addresses(db)?;
        let mapped = control::map::stores(db)?;
        let all = hints.iter().cloned().chain(mapped).map(pair).chain(stored.clone());
        let current =
            all.filter(|(id, address)| ![0, options.id].contains(id) && !address.is_empty()).collect();
        let hints = hints.iter().cloned().map(pair).collect();
        let has_moved = stored.get(&options.id).is_some_and(|own| *own != options.address);
        Ok(Self { current, stored, hints, has_moved, ..Self::default() })
    }

    /// The address to which each store's messages are sent.
    pub const fn current(&self) -> &BTreeMap<u64, String> {
        &self.current
    }

    /// Returns whether `address` is the one to which the messages for `store` are sent.
    pub fn is_at(&self, store: u64, address: &str) -> bool {
        self.current.get(&store).is_some_and(|known| known == address)
    }

    pub const fn has_moved(&self) -> bool {
        self.has_moved
    }

    pub fn set(&mut self, store: u64, address: String) {
        self.current.insert(store, address);
    }

    fn add_hints(&mut self, hints: Vec<StoreInfo>, tick: u64) {
        for StoreInfo { id, address, .. } in hints {
            self.hints.remove(&(0, address.clone()));
            self.current.entry(id).or_insert_with(|| address.clone());
            self.hints.insert((id, address));
        }
        self.changed = tick;
    }

    /// Keeps a reported address of an unresponsive store, to be probed.
    fn add_candidate(&mut self, store: u64, address: &str, tick: u64) {
        let reported = self.reported.entry(store).or_default();
        if reported.iter().all(|other| other != address) {
            reported.push(address.to_owned());
            reported.drain(..reported.len().saturating_sub(REPORTED_MAX));
            self.changed = tick;
        }
    }

    /// The configured and reported addresses, with their store ids.
    fn candidates(&self) -> impl Iterator<Item = (u64, &str)> {
        let hints = self.hints.iter().map(|(id, address)| (*id, &address[..]));
        hints.chain(self.reported.iter().flat_map(|(id, all)| all.iter().map(|at| (*id, &at[..]))))
    }

    /// The ticks between rounds of probes.
    const fn probe_period(&self, tick: u64) -> u64 {
        if tick < self.changed + EAGER_TICKS { HEARTBEAT_TICKS } else { LAZY_TICKS }
    }

    /// Forgets which store is at which address. Only for a store that belongs to no cluster.
    pub fn forget_store_ids(&mut self) {
        self.current.clear();
        self.reported.clear();
        self.hints.retain(|(id, _)| *id == 0);
    }

    /// Records that a store's address has been written to its metadata row.
    pub fn mark_stored(&mut self, known: KnownStore) {
        self.reported.remove(&known.store);
        self.stored.insert(known.store, known.address);
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Adds address hints, like those of [`StoreOptions::others`].
    pub(in crate::store) fn add_hints(&mut self, hints: Vec<StoreInfo>) {
        self.directory.addresses.add_hints(hints, self.ticks);
        self.reports.send_soon();
    }

    /// Records an unconfirmed network address for `store`. Raft messages use it only if no address is known
    /// for that store. Otherwise, if the store is unresponsive, the address is kept to be probed.
    pub(in crate::store) fn add_reported_address(&mut self, store: u64, address: &str) {
        if store == 0 || store == self.options.id || address.is_empty() {
            return;
        }
        let known = self.directory.addresses.current.entry(store).or_insert_with(|| address.to_owned());
        if known == address || !self.is_silent(store) {
            return;
        }
        self.directory.addresses.add_candidate(store, address, self.ticks);
    }

    /// Returns all known and candidate addresses of other stores, with their ids.
    pub(in crate::store) fn all_addresses(&self) -> BTreeSet<(u64, &str)> {
        self.others()
            .chain(self.directory.addresses.candidates())
            .filter(|(id, _)| *id == 0 || *id != self.options.id)
            .collect()
    }

    /// Adds the leader's address to a redirect, because the leader's store may be new to the client.
    pub(in crate::store) fn address_redirect(&self, reply: &mut Reply) {
        if let Reply::Answer(Answer::Refusal(Refusal { why: Some(Why::NotLeader(hint)) })) = reply
            && let Some((id, address)) =
                hint.leader.and_then(|peer| self.directory.addresses.current().get_key_value(&peer.store))
        {
            hint.store = Some(StoreInfo { id: *id, address: address.clone(), ..StoreInfo::default() });
        }
    }

    /// Returns the address probes that are due, each with its destination. Call it after each
    /// [`crate::store::Event::Tick`].
    pub fn probes(&mut self, now: Now) -> Vec<(String, RaftBatch)> {
        let mut probes = self.probes_for_members(now);
        probes.extend(self.probes_for_copies(now));
        probes
    }

    fn probes_for_members(&mut self, now: Now) -> Vec<(String, RaftBatch)> {
        let period = self.directory.addresses.probe_period(self.ticks);
        if self.identity.is_none() || !self.ticks.is_multiple_of(period) {
            return Vec::new();
        }
        let targets = self.probe_targets();
        let round = targets.iter().cycle().skip(self.directory.addresses.sent % targets.len().max(1));
        let probe =
            |(store, address): &(u64, &str)| ((*address).to_owned(), self.batch_to(*store, Vec::new(), now));
        let probes: Vec<_> = round.take(targets.len().min(PROBES_MAX)).map(probe).collect();
        self.directory.addresses.sent += probes.len();
        probes
    }

    /// Returns the unresponsive stores, each with its candidate addresses.
    fn probe_targets(&self) -> BTreeSet<(u64, &str)> {
        let heard: BTreeSet<&str> =
            self.others().filter(|(id, _)| !self.is_silent(*id)).map(|(_, address)| address).collect();
        let mut targets = self.all_addresses();
        // A configured address hint may have no store id or a wrong one, so probe that address for every
        // cluster member. If no store responds, do the same with the persisted addresses: members may have
        // swapped them.
        let mut candidates: Vec<&str> =
            self.directory.addresses.hints.iter().map(|(_, address)| &address[..]).collect();
        if heard.is_empty() {
            candidates.extend(self.directory.addresses.stored.values().map(String::as_str));
        }
        for address in candidates {
            targets.extend(self.directory.members().map(|member| (*member, address)));
        }
        targets.retain(|(store, address)| {
            let is_in_use = self.directory.addresses.is_at(*store, address);
            let is_taken = heard.contains(address) || *address == self.options.address;
            *store != 0 && self.is_silent(*store) && !is_in_use && !is_taken
        });
        targets
    }

    /// Persists changed addresses: this store's own, and those of responsive stores.
    pub(in crate::store) fn save_addresses(&mut self) -> Result<()> {
        let heard = self.others().filter(|(id, _)| !self.is_silent(*id));
        let heard = heard.filter_map(|(id, address)| Some((id, self.directory.disk_of(id)?, address)));
        let own = self.identity.map(|own| (own.store, own.disk, &self.options.address[..]));
        let changed: Vec<KnownStore> = heard
            .chain(own)
            .filter(|(id, _, address)| {
                self.directory.addresses.stored.get(id).map_or("", String::as_str) != *address
            })
            .map(|(store, disk, address)| KnownStore { store, disk, address: address.to_owned() })
            .collect();
        let mut batch = WriteBatch::new();
        for known in &changed {
            rows::put_store(&mut batch, known)?;
        }
        // If the engine cannot accept the write now, the addresses are saved at the next store heartbeat.
        if !changed.is_empty() && self.try_write(&batch)?.is_some() {
            for known in changed {
                self.directory.addresses.mark_stored(known);
            }
            self.flush_at_next_tick();
        }
        Ok(())
    }
}
