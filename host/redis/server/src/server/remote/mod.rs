//! What a server knows of a store that other servers share, and what it reports to its gateway.
//!
//! What the server needs for every request is plain data in [`RemoteStatus`], which the gateway keeps current.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;

use nokv_core::formats::redis::SPACES;

use super::clients::client::ClientRef;
use super::clients::wait_queues::Key;
use super::state::{Server, State};
use crate::acl::user::hash;
use crate::acl::{DEFAULT, User};
use crate::commands::Call;
use crate::fail::Answer;
use crate::settings::Setting;
use crate::store::effects::{Class, Effects, Listeners};

pub(crate) use self::queries::peer_query;
pub use self::subscribers::{Subscribers, Subscription, Topic};

pub(crate) mod contact;
pub(crate) mod queries;
pub(crate) mod routing;
mod subscribers;
mod waiters;

/// A boxed future of the connection thread.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;
/// A boxed future like [`Later`], but one that may borrow.
pub type Scoped<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Where a server's data is. Code below the server asks
/// [`Keyspace::is_shared`](crate::store::keyspace::Keyspace::is_shared).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    Standalone,
    /// Units run in a remote store, without blocking the connection thread.
    Gateway,
}

/// An event that the server reports to its gateway.
pub enum Event<'e> {
    /// A client has connected.
    Connected(&'e ClientRef),
    /// The cached ACL or replication role would reject the client's next request. The client waits for a
    /// cache refresh.
    Refused(&'e ClientRef),
    /// A request has ended. It may have changed this server's [`Peer`].
    RequestEnded,
    /// The requests of the clients that had left by this time of the gateway's clock are cancelled.
    Watched(u64),
    /// The metrics were read. The key counts and the data size of [`RemoteStatistics`] should be refreshed.
    Scraped,
    /// An attempt has ended, so the users and settings that it has staged no longer apply.
    Unstaged,
    /// A client has turned `CLIENT TRACKING` on.
    TrackingStarted,
    /// A transaction has committed at this timestamp.
    Committed(&'e Effects, u64),
    /// Clients of peers may be blocked on these keys, which were written.
    Written(&'e [(u8, Vec<u8>)]),
    /// A client is blocked until this many replicas have its writes. The function builds the reply for a
    /// count.
    AwaitsReplicas(&'e ClientRef, u32, Box<dyn Fn(u32) -> crate::resp::reply::Reply>),
    /// Asks every peer to carry out this query through [`State::answer_peer`].
    Order(&'e [&'e [u8]]),
}

/// A change to the state that all servers share.
pub enum Change<'c> {
    /// Loads the users and settings as of the transaction's snapshot. It must precede any change to them.
    Begin,
    /// Fails if this server could not apply the user.
    CheckUser(&'c User),
    PutUser(User),
    /// The rules of the user that was just put have switched it off explicitly.
    SwitchOff(&'c str),
    DeleteUser(&'c str),
    /// `ACL LOAD`. The function builds the error reply for an invalid file.
    LoadUsers(&'c Path, fn(String) -> crate::fail::Fail),
    /// These users are about to be written to a file of this server.
    SaveUsers(&'c [Rc<User>]),
    /// Stores this setting's current value, from the server's configuration, in the cluster.
    Setting(&'c Setting),
    /// `CONFIG SET requirepass`: the new default user, and the old password.
    Password(User, Option<String>),
    PutScript(&'c [u8]),
    FlushScripts,
    /// `REPLICAOF host port`. The flag is set if the store follows that master already.
    Follow((String, u16), &'c mut bool),
    /// `REPLICAOF NO ONE`, or `REPLICAOF ABORT SYNC` if it is forced.
    Promote {
        is_forced: bool,
    },
}

/// A server of a shared store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// The random id of its process.
    pub run_id: String,
    /// The host that clients connect to; empty if unknown.
    pub host: String,
    /// The plaintext port, or 0.
    pub port: u16,
    /// The TLS port, or 0.
    pub tls_port: u16,
    /// Its own `notify-keyspace-events`.
    pub events: Class,
    /// Its clients have used blocking commands.
    pub blocks: bool,
    /// A unique number; a server that joins later has a higher one. 0 if it answers no queries of its peers.
    pub number: u64,
    /// It refuses commands, because another server reaches more of the data.
    pub is_behind: bool,
}

/// What a server knows of its remote store. Without one, all is empty.
#[derive(Default)]
pub struct RemoteStatus {
    contact: contact::Contact,
    /// This server, as its peers know it.
    pub own: Peer,
    /// The other servers; `None` while they cannot be reached.
    pub peers: Option<Vec<Peer>>,
    /// The nodes with leaders that do not answer this server, but answer another.
    pub missed_nodes: Vec<u64>,
    /// The subscriptions of the other servers.
    pub subscribers: Subscribers,
    /// This server's subscriptions whose counts the peers do not have yet; `None` without peers.
    pub unreported: Option<BTreeSet<Subscription>>,
    /// Written keys that this server leaves to a peer's older blocked client, each with the ticks elapsed
    /// since.
    yielded: BTreeMap<Key, u8>,
    /// See [`Bound::set_host`](super::listen::Bound::set_host).
    pub(crate) host: Option<String>,
    /// The version of the shared state under which units are admitted.
    pub version: u64,
    /// The age of the oldest due key, while the cleanup of any gateway is behind.
    pub expiry_lag_ms: Option<u64>,
    /// The stored value of `notify-keyspace-events`.
    pub events: Class,
}

impl RemoteStatus {
    pub fn peers(&self) -> &[Peer] {
        self.peers.as_deref().unwrap_or_default()
    }

    fn peers_block(&self) -> bool {
        self.peers().iter().any(|peer| peer.blocks)
    }
}

/// The last known statistics of a remote store.
#[derive(Default)]
pub struct RemoteStatistics {
    /// The key counts, by key space.
    pub keys: [KeyCount; SPACES],
    /// `keys` holds estimates, not counts made for the current command.
    pub are_keys_estimated: bool,
    /// The time since the last complete count began.
    pub keys_age_ms: Option<u64>,
    /// This server does not hold the connection to the store's master, so its offsets are lower bounds.
    pub is_standby: bool,
    /// The size of the data, which is measured while `maxmemory` is set.
    pub data_bytes: Option<u64>,
    /// The address of the server that follows the store's master.
    pub follower: Option<String>,
    /// For how long the store has not answered.
    pub silence_ms: u64,
    /// The units that ran as transactions of this server instead of at a leader, by reason.
    pub slow_routes: [(&'static str, u64); 8],
    /// `None` until the store has reported it.
    pub cluster_version: Option<ClusterVersion>,
}

/// The progress of a cluster's upgrade.
pub struct ClusterVersion {
    /// The version in use.
    pub current: u32,
    /// The highest version that this server supports.
    pub supported: u32,
    /// The ids of the stores that keep the version from rising.
    pub held_back_by: Vec<u64>,
}

/// The keys of one key space.
#[derive(Clone, Copy, Default)]
pub struct KeyCount {
    pub keys: u64,
    pub expiring: u64,
    /// The mean TTL of the expiring keys.
    pub mean_ttl_ms: u64,
    /// The hashes that have a field with an expiry.
    pub volatile_hashes: u64,
}

impl KeyCount {
    pub fn of(totals: &nokv_core::formats::redis::counters::Totals, now_ms: u64) -> Self {
        let [keys, expiring, volatile_hashes] = [totals.keys, totals.expiring, totals.volatile_hashes]
            .map(|count| u64::try_from(count).unwrap_or(0));
        Self { keys, expiring, mean_ttl_ms: totals.mean_ttl_ms(now_ms), volatile_hashes }
    }
}

impl Call<'_> {
    /// Changes users, settings or scripts: for the whole cluster on a gateway, and otherwise here.
    pub(crate) fn change(&mut self, change: Change<'_>) -> Answer<()> {
        self.state.admit_change(&change)?;
        if let Some(gateway) = self.state.gateway.clone() {
            return gateway.change(self, change);
        }

        let state = &mut *self.state;
        match change {
            Change::Begin | Change::CheckUser(_) | Change::SwitchOff(_) | Change::SaveUsers(_) => {}
            Change::PutUser(user) => {
                let user = state.access.acl.insert(user);
                state.retire_replaced_password();
                state.clients.replace_user(self.client, &user.name, Some(&user));
            }
            Change::DeleteUser(name) => {
                if state.access.acl.remove(name) {
                    state.clients.replace_user(self.client, name, None);
                }
            }
            Change::LoadUsers(file, wrong) => {
                let old = Vec::from_iter(state.access.acl.all().map(|user| user.name.clone()));
                state.access.acl.load(file, state.config.password.as_deref()).map_err(wrong)?;
                state.retire_replaced_password();
                for name in &old {
                    state.clients.replace_user(
                        self.client,
                        name,
                        state.access.acl.get(name).cloned().as_ref(),
                    );
                }
            }
            Change::FlushScripts => state.scripts.flush(),
            _ => return Err(crate::fail::Fail::of("ERR this backend keeps no state for its servers")),
        }
        Ok(())
    }
}

impl State {
    /// `CONFIG GET` must not show a `requirepass` that the default user no longer has.
    fn retire_replaced_password(&mut self) {
        let Some(user) = self.access.acl.get(DEFAULT) else { return };
        let outdated = self.config.password.take_if(|old| !user.passwords.contains(&hash(old.as_bytes())));
        self.access.acl.outdated_password = outdated.or(self.access.acl.outdated_password.take());
    }

    #[inline]
    pub(crate) fn is_gateway(&self) -> bool {
        self.topology == Topology::Gateway
    }

    #[inline]
    pub(crate) fn is_standalone(&self) -> bool {
        self.topology == Topology::Standalone
    }

    pub(crate) fn notify_remote(&mut self, event: Event<'_>) {
        if let Some(gateway) = self.gateway.clone() {
            gateway.notify(self, event);
        }
    }

    pub(crate) fn remote_statistics(&self) -> Option<RemoteStatistics> {
        self.gateway.as_ref().map(|gateway| gateway.statistics())
    }

    /// The keyspace events that any server asks for.
    pub(crate) fn listened(&self) -> Class {
        let status = &self.remote_status;
        Class(
            status
                .peers()
                .iter()
                .fold(self.config.notify.0 | status.events.0, |all, peer| all | peer.events.0),
        )
    }

    /// Returns whether any server may have a blocked client.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.clients.common.waiting.is_empty() || self.remote_status.peers_block()
    }

    /// Publishes a message on all servers. Returns the number of local subscribers.
    pub(crate) fn publish(&self, to: Listeners, channel: &[u8], message: &[u8]) -> usize {
        if let Some(gateway) = &self.gateway {
            gateway.publish(to, channel, message);
        }
        self.deliver(to, channel, message)
    }

    /// Wakes the clients blocked on these keys, on all servers.
    pub fn wake(&mut self, keys: Vec<(u8, Vec<u8>)>) {
        if self.remote_status.peers_block() {
            self.notify_remote(Event::Written(&keys));
        }
        if !self.clients.common.waiting.is_empty() {
            self.clients.common.waiting.note_ready(keys);
        }
    }

    /// Updates `remote_status.own`, and returns whether it has changed. `host` applies unless one is
    /// announced.
    pub(crate) fn update_own_peer(&mut self, host: &str, events: Class) -> bool {
        let announced = &self.config.announced;
        let own = &mut self.remote_status.own;
        let host = self.remote_status.host.as_deref().unwrap_or(host);
        let host = if announced.host.is_empty() { host } else { &announced.host };
        let port = if announced.port == 0 { self.access.tcp_port } else { announced.port };
        let tls_port = if announced.tls_port == 0 { self.config.tls.port } else { announced.tls_port };
        // A gateway that stops withdraws its address, so that its peers send clients elsewhere at once.
        let (port, tls_port) = if self.shutdown { (0, 0) } else { (port, tls_port) };
        let blocks = own.blocks || !self.clients.common.waiting.is_empty();

        let has_changed = own.run_id != self.run_id
            || (&*own.host, own.port, own.tls_port, own.events, own.blocks)
                != (host, port, tls_port, events, blocks);
        if has_changed {
            *own = Peer {
                run_id: self.run_id.clone(),
                host: host.to_owned(),
                port,
                tls_port,
                events,
                blocks,
                number: own.number,
                is_behind: own.is_behind,
            };
        }
        has_changed
    }

    /// Replaces the list of peers. Returns whether one has left.
    pub(crate) fn set_peers(&mut self, peers: Option<Vec<Peer>>) -> bool {
        if let Some(peers) = &peers {
            let serving: Vec<Peer> = peers.iter().filter(|peer| !peer.is_behind).cloned().collect();
            self.announce_departures(&self.remote_status.own.clone(), &serving);
        }
        let old = std::mem::replace(&mut self.remote_status.peers, peers);
        old.iter()
            .flatten()
            .any(|old| self.remote_status.peers().iter().all(|peer| peer.run_id != old.run_id))
    }
}

impl Server {
    pub(super) fn tick_remote(&mut self) {
        if let Some(gateway) = self.state.gateway.clone() {
            self.state.check_contact();
            self.state.publish_switches();
            self.state.invalidate_expired(self.clock.unix_ms());
            gateway.tick(self);
            self.serve_overdue();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Class;
    use crate::testing::Bench;

    #[test]
    fn a_server_that_stops_withdraws_its_ports() {
        let mut bench = Bench::new();
        let state = &mut bench.server.state;
        state.access.tcp_port = 6380;
        state.config.announced.tls_port = 6381;
        assert!(state.update_own_peer("host", Class::default()));
        assert_eq!((state.remote_status.own.port, state.remote_status.own.tls_port), (6380, 6381));

        state.shutdown = true;
        assert!(state.update_own_peer("host", Class::default()));
        assert_eq!((state.remote_status.own.port, state.remote_status.own.tls_port), (0, 0));
    }
}
