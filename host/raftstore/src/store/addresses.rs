//! Where the other stores are, across restarts and moves.
//!
//! Raft messages go to one address for each store. In order of precedence, it comes from: the store's own messages, this store's
//! rows, its replica of the control region, the hints that it was started with, and what other stores report.
//!
//! 1. A hint never replaces a known address, so a wrong hint cannot keep a member from its cluster.
//! 2. Any other address at which a silent store may be gets a *probe*: a batch without messages. A store that accepts a probe
//!    learns the sender's address and answers with its next heartbeat. Any other store, or one of another cluster, refuses it.
//! 3. A store's first address is durable with its disk id. A later one is flushed in the background; if a crash loses it, the
//!    store is found again as one that has moved.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{Db, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::{KnownStore, RaftBatch, StoreInfo};

use super::heartbeat::HEARTBEAT_TICKS;
use super::{Store, StoreOptions};
use crate::group::{Now, control};
use crate::rows;

/// Each probe opens a connection, so a round has at most this many. The next round continues where it stopped.
const PROBES_MAX: usize = 32;
/// For so many ticks after a start or a new address, every heartbeat has a round of probes.
const EAGER_TICKS: u64 = 40 * HEARTBEAT_TICKS;
/// Ticks between later rounds: a store that is gone for good stays silent.
const LAZY_TICKS: u64 = 8 * HEARTBEAT_TICKS;
/// Reported addresses that are kept for one store.
const REPORTED_MAX: usize = 4;

/// The addresses that are not in use, and what is known to be on the disk.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    /// What the rows hold, this store's own address included.
    stored: BTreeMap<u64, String>,
    /// Store id and address, from the options. Id 0 means that the id is unknown.
    hints: BTreeSet<(u64, String)>,
    /// What others said of silent stores, oldest first.
    reported: BTreeMap<u64, Vec<String>>,
    /// The tick at which the last new address came.
    changed: u64,
    /// Probes that were sent so far.
    sent: usize,
}

impl AddressBook {
    /// The book of a store that opens, and the address to use for each other store.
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
    /// Takes more hints, like those of [`StoreOptions::others`].
    #[cfg(feature = "server")]
    pub(crate) fn add_hints(&mut self, hints: Vec<StoreInfo>) {
        for StoreInfo { id, address, .. } in hints {
            self.book.hints.remove(&(0, address.clone()));
            self.addresses.entry(id).or_insert_with(|| address.clone());
            self.book.hints.insert((id, address));
        }
        (self.heartbeat_is_due, self.book.changed) = (true, self.ticks);
    }

    /// Takes an address that no member has confirmed as its own.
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

    /// Every id and address that this store has for other stores.
    pub(super) fn all_addresses(&self) -> BTreeSet<(u64, &str)> {
        let hints = self.book.hints.iter().map(|(id, address)| (*id, &address[..]));
        let reported = self.book.reported.iter().flat_map(|(id, all)| all.iter().map(|at| (*id, &at[..])));
        self.others().chain(hints).chain(reported).filter(|(id, _)| *id != self.options.id).collect()
    }

    /// The probes that are due, each with its address. To be called after each [`super::Event::Tick`].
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

    /// Silent stores, with the addresses at which they may be.
    fn probe_targets(&self) -> BTreeSet<(u64, &str)> {
        let heard: BTreeSet<&str> =
            self.others().filter(|(id, _)| !self.is_silent(*id)).map(|(_, address)| address).collect();
        let mut targets = self.all_addresses();
        // A hint may have no id, or the wrong one. If nobody answers, the members may also have swapped their addresses.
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

    /// Writes the addresses that have changed: this store's own, and those of the stores that it hears.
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
        // A write that the database refuses now is repeated with the next heartbeat.
        if !changed.is_empty() && self.try_write(&batch)?.is_some() {
            changed.into_iter().for_each(|known| self.address_is_stored(known));
            self.flush_at = Some(self.ticks);
        }
        Ok(())
    }

    /// This row was written.
    pub(super) fn address_is_stored(&mut self, known: KnownStore) {
        self.book.reported.remove(&known.store);
        self.book.stored.insert(known.store, known.address);
    }
}
