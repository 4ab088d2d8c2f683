//! What a server does differently as the gateway of a cluster. It runs on the connection thread, and reaches
//! the cluster only through the traits of [`router`].
//!
//! ```text
//! route        chooses the route of each unit
//!   forward      sends units to the leader of their keys, and answers from its report
//!   transaction  runs units in the gateway, at a snapshot
//!   lead         lets a slow transaction commit beside keys that keep expiring
//!   group        lets waiting clients share a commit; `waiters` chooses them, and `contention` knows the busy keys
//!   slow_routes  why units do not run at a leader
//! shared       the state that all gateways share
//! members      messages, events and wake-ups between gateways; `departures` tells when one may have died
//! peers        the subscribers and clients of the other gateways
//! inbound      REPLICAOF and import into a cluster
//! signals      messages between gateways for the next two
//! memory       `maxmemory`
//! tracking     `CLIENT TRACKING`
//! copies       `WAIT`
//! key_counts   numbers of keys
//! expiry       deletes expired keys; `late_regions` keeps slow regions from delaying the others
//! lost_index   does so while the expiry index is unavailable
//! ```
//! Each part has a cell of its own. None may be borrowed across an `await`, or across a call of the server
//! that publishes effects or runs commands, because those call the frontend again.

use std::cell::{Cell, RefCell, RefMut};
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::sync::Semaphore;

use self::inbound::follower::Follower;
use self::inbound::role;
use self::router::BusEvent;
pub use self::shared::SharedRow;
use crate::acl::User;
use crate::commands::Call;
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::server::clients::client::ClientRef;
use crate::server::dispatch::Scheduler;
use crate::server::pending::Pending;
use crate::server::remote::{Change, Event, Later, RemoteStatistics, Scoped};
use crate::server::state::{Server, Shared, State};
use crate::store::effects::Listeners;

mod backlog;
mod contention;
mod copies;
mod departures;
mod expiry;
mod forward;
mod group;
pub(crate) mod inbound;
mod key_counts;
pub(crate) mod late_regions;
mod lead;
mod lost_index;
mod members;
mod memory;
mod peers;
mod refresh;
mod region_expiry;
mod route;
pub(crate) mod router;
pub(crate) mod row_meters;
mod shared;
mod signals;
mod slow_routes;
mod tracking;
mod transaction;
mod waiters;

pub use self::inbound::import::import;
pub use self::router::Router;

const STOPPED: Fail = Fail::Store(nokv_core::Error::Closed);

/// The state of a gateway on the connection thread. The server owns it. See the module.
pub(crate) struct Frontend {
    this: Weak<Self>,
    router: Arc<dyn Router>,
    scheduler: Rc<Scheduler>,
    members: members::Members,
    peers: RefCell<peers::Peers>,
    shared: RefCell<shared::SharedState>,
    detours: RefCell<route::Detours>,
    slow_routes: slow_routes::Counts,
    backlog: backlog::Backlog,
    /// Whether the task of [`lost_index`] is running.
    scans_for_expiries: Cell<bool>,
    waiters: RefCell<waiters::Waiters>,
    /// The permits for mixed group commits: see [`group::SLOTS`]. The semaphore is never closed.
    slots: Semaphore,
    contention: RefCell<contention::Contention>,
    key_counts: RefCell<key_counts::KeyCounts>,
    memory: RefCell<memory::Memory>,
    /// Set while clients track keys.
    change_log: RefCell<Option<tracking::ChangeLog>>,
    /// The address of the gateway that follows the cluster's master.
    follower: RefCell<Option<String>>,
    /// Whether this gateway is the one that follows the master.
    is_following: Cell<bool>,
}

/// The context of a task: the frontend and its server.
#[derive(Clone)]
struct Task {
    frontend: Rc<Frontend>,
    host: super::dispatch::Task,
}

impl Deref for Task {
    type Target = Frontend;

    fn deref(&self) -> &Frontend {
        &self.frontend
    }
}

impl Task {
    /// The server. It must not be held across an `await`.
    fn server(&self) -> RefMut<'_, Server> {
        self.host.server()
    }
}

impl Frontend {
    /// Returns a context for a task, or `None` once the server is gone.
    fn task(&self) -> Option<Task> {
        Some(Task { frontend: self.this.upgrade()?, host: self.scheduler.task()? })
    }

    /// Starts a task on the connection thread.
    fn spawn<F: Future<Output = ()> + 'static>(&self, work: impl FnOnce(Task) -> F) {
        if let Some(frontend) = self.this.upgrade() {
            self.scheduler.spawn(|host| work(Task { frontend, host }));
        }
    }

    /// The deadline of work that starts now.
    fn deadline(&self) -> u64 {
        self.router.now_ms() + self.router.timeout_ms()
    }
}

impl dyn Router {
    /// Waits for `work` for at most `ms` milliseconds.
    async fn within<T>(&self, ms: u64, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = async { self.sleep(ms).await } => None,
        }
    }
}

impl Frontend {
    /// Makes `server` a gateway. Waits for the list of peers until `timeout` completes.
    pub(super) async fn attach(
        server: &Shared,
        router: Arc<dyn Router>,
        bound: Option<IpAddr>,
        timeout: Scoped<'_, ()>,
    ) -> Answer<()> {
        let scheduler = server.server.borrow().state.scheduler.clone().ok_or(STOPPED)?;
        let frontend = Rc::new_cyclic(|this| Self {
            this: this.clone(),
            members: members::Members::new(bound, router.now_ms()),
            router,
            scheduler,
            shared: shared::SharedState::new(&server.server.borrow().state).into(),
            detours: RefCell::default(),
            slow_routes: Default::default(),
            backlog: Default::default(),
            scans_for_expiries: Cell::new(false),
            waiters: RefCell::default(),
            slots: Semaphore::new(group::SLOTS),
            contention: RefCell::default(),
            key_counts: RefCell::default(),
            is_following: Cell::new(false),
            peers: RefCell::default(),
            memory: RefCell::default(),
            change_log: RefCell::default(),
            follower: RefCell::default(),
        });

        server.server.borrow_mut().state.gateway = Some(frontend.clone());
        frontend.task().ok_or(STOPPED)?.join(timeout).await
    }

    /// Runs a client's units in order, and writes their replies. `None` if a worker has failed.
    pub(crate) fn run(&self, client: ClientRef, units: Vec<Pending>) -> Later<Option<()>> {
        let task = self.task();
        Box::pin(async move {
            let outcome = task?.run_units(&client, units).await;
            client.borrow_mut().routing.peer_answers.clear();
            outcome
        })
    }

    /// Changes the state that all servers share, in the transaction of `call`.
    pub(crate) fn change(&self, call: &mut Call<'_>, change: Change<'_>) -> Answer<()> {
        let shared = &mut *self.shared.borrow_mut();
        match change {
            Change::Begin => shared.stage(call)?,
            Change::CheckUser(user) => shared.check_user(user)?,
            Change::PutUser(user) => shared.store_user(call, user),
            Change::SwitchOff(name) => shared.switch_off(call, name),
            Change::DeleteUser(name) => shared.delete_user(call, name),
            Change::LoadUsers(file, invalid) => shared.load_users(call, file)?.map_err(invalid)?,
            Change::SaveUsers(users) => shared.save_users(call, users),
            Change::Setting(setting) => shared.store_setting(call, setting),
            Change::Password(user, old) => shared.store_password(call, user, old),
            Change::PutScript(text) => shared::store_script(call, text),
            Change::FlushScripts => shared.delete_scripts(call)?,
            Change::Follow(master, is_followed) => {
                *is_followed = role::follow(call, master, self.router.bus())?
            }
            Change::Promote { is_forced } => role::stop(call, is_forced)?,
        }
        Ok(())
    }

    /// Forwards a published message to the peers.
    pub(crate) fn publish(&self, to: Listeners, channel: &[u8], message: &[u8]) {
        self.router.bus().publish(BusEvent::Message(to, channel.to_vec(), message.to_vec()));
    }

    /// The monotonic time in milliseconds, which a simulator controls.
    pub(crate) fn now_ms(&self) -> u64 {
        self.router.now_ms()
    }

    /// Handles an event of the server.
    pub(crate) fn notify(&self, state: &mut State, event: Event<'_>) {
        match event {
            Event::Connected(client) => self.synchronize_for(client, true),
            Event::Refused(client) => self.synchronize_for(client, false),
            Event::RequestEnded => {
                self.register(state);
                self.report_subscriptions(state);
                self.report_waiters(state);
            }
            Event::AwaitsReplicas(client, wanted, reply_of) => {
                self.wait_for_copies(client.clone(), wanted, reply_of)
            }
            Event::Watched(now_ms) => self.router.note_watched(now_ms),
            Event::Scraped => {
                let is_limited = state.config.eviction.bytes_max != 0;
                self.spawn(move |task| async move {
                    task.update_key_counts(route::FRESH_WAIT_MS).await;
                    if is_limited {
                        task.update_size(route::FRESH_WAIT_MS).await;
                    }
                });
            }
            Event::Order(query) => self.order_peers(query),
            Event::Unstaged => self.shared.borrow_mut().unstage(state),
            Event::TrackingStarted => self.start_feed(),
            Event::Committed(effects, commit) => {
                self.note_own_commit(effects, commit);
                if !effects.swapped.is_empty() {
                    self.key_counts.borrow_mut().invalidate();
                    self.router.bus().publish(BusEvent::StateChanged);
                }
            }
            Event::Written(keys) => {
                for (db, key) in keys.iter() {
                    self.router.bus().publish(BusEvent::Written(*db, key.clone()));
                }
            }
        }
    }

    /// Does periodic work, ten times a second.
    pub(crate) fn tick(&self, server: &mut Server) {
        self.poll_shared_state(&server.state);
        self.probe_if_silent();
        self.maintain_evictor(server);
        self.report_waiters(&server.state);
        self.repair_peers(&server.state);
        if !server.is_busy() {
            self.poll_store(server);
        }
    }

    /// Deletes expired keys and orphaned elements until none are urgent.
    pub(crate) fn clean_up(&self) -> Later<()> {
        let task = self.task();
        Box::pin(async {
            if let Some(task) = task {
                task.clean().await;
            }
        })
    }

    /// Applies the setting `replicaof`. Returns the task that follows the store's master whenever it has one.
    pub(crate) fn follow(&self, master: Option<(String, u16)>) -> Later<Answer<Later<()>>> {
        let task = self.task();
        Box::pin(async {
            let follower = Follower { task: task.ok_or(STOPPED)? };
            if let Some(master) = master {
                follower.apply_setting(master).await?;
            }
            Ok(Box::pin(follower.run()) as _)
        })
    }

    /// The settings and users that `CONFIG REWRITE` writes: without those that the cluster stores.
    pub(crate) fn own_configuration(&self, state: &State) -> (Config, Vec<Rc<User>>) {
        self.shared.borrow().own_configuration(state)
    }

    /// Names the owner of an existing user: the servers' files or the store.
    pub(crate) fn owner_of(&self, user: &str) -> &'static str {
        self.shared.borrow().owner_of(user)
    }

    /// The last known statistics.
    pub(crate) fn statistics(&self) -> RemoteStatistics {
        let key_counts = self.key_counts.borrow();
        RemoteStatistics {
            keys: key_counts.counts(),
            are_keys_estimated: !key_counts.is_exact,
            keys_age_ms: key_counts.age_ms(self.router.now_ms()),
            is_standby: !self.is_following.get(),
            data_bytes: self.cluster_size(),
            follower: self.follower.borrow().clone(),
            silence_ms: self.silence_ms(),
            slow_routes: self.slow_routes.by_name(),
            cluster_version: self.router.bus().cluster_version(),
        }
    }

    /// Returns whether a write is in flight, also if its client has left.
    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.router.expiries().awaits_entries()
    }

    /// Waits briefly for outstanding writes, at shutdown.
    pub(crate) fn close(&self) {
        // Otherwise the peers could not tell this gateway from a frozen one.
        if self.change_log.borrow().is_some() {
            self.announce_tracking(false);
        }
        self.router.drain();
    }
}
