//! The state that gateways share and cache: the mapping of databases, users, settings, functions and scripts.
//!
//! ```text
//! mod       versions: loading and announcing
//! rows      the rows of users and settings; precedence of a gateway's own configuration
//! owners    whether a user belongs to files or to the cluster
//! changes   how commands change them
//! clients   new connections, refusals, and clients whose user has changed
//! scripts   the script cache
//! ```
//! It is stored in rows of [`Table::System`]. Every change also writes the row [`GUARD`], whose commit
//! timestamp is the *version* of the state. The control region keeps the newest announced version and returns
//! it with every timestamp. A unit carries the version that it was admitted under, and fails without effect
//! if that is outdated. The gateway then loads the rows again and repeats the unit.
//!
//! | step of a change | if the gateway dies after it |
//! |---|---|
//! | a. commit rows and guard | Unacknowledged; applies everywhere once any gateway reads and announces the guard |
//! | b. announce the version, and notify idle gateways on the message bus | Every later unit sees the change |
//! | c. reply | |
//!
//! A gateway with a restricted token can raise no version. So a gateway with requests also reads the guard and
//! the mapping once a second. An idle gateway does that only while it has no message bus.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::Error;
use nokv_core::formats::redis::{self, SPACES, SYSTEM_FUNCTION, SYSTEM_SPACES};

use self::rows::{Own, Rows};
use self::scripts::Notes;
use super::refresh::Refresh;
use super::router::{BusEvent, Transaction};
use super::{Frontend, Task};
use crate::executor::borrowed;
use crate::fail::{Answer, Fail};
use crate::scripts::libraries::stored_texts;
use crate::server::clients::client::ClientRef;
use crate::server::gateway::inbound::role::apply_role;
use crate::server::pending::{Deferral, Pending};
use crate::server::state::{Server, State};
use crate::store::backend::{CommitError, Table, Unchanged};
use crate::store::keyspace::Keyspace;

mod changes;
mod clients;
mod owners;
mod rows;
mod scripts;

pub use self::rows::SharedRow;
pub(super) use self::scripts::store_script;

/// The key of the row that every change writes. Its commit timestamp is the version of the shared state.
pub(super) const GUARD: &[u8] = b"shared";
/// How often a gateway with requests reads the rows without having heard of a new version.
const POLL_MS: u64 = 1000;
/// How long a command that could do with the cached state waits for a change that is known to exist.
const LOAD_WAIT_MS: u64 = 1000;

/// What a gateway knows of the shared state.
#[derive(Default)]
pub(crate) struct SharedState {
    /// The commit timestamp of the guard as it was last read; `None` before the first load.
    guard: Option<u64>,
    /// A restore is unfinished, so clients get `LOADING`.
    is_restoring: bool,
    /// When the last load began.
    polled_ms: u64,
    /// When to load even without requests, because a change may have been missed.
    due_ms: Option<u64>,
    load: Rc<Refresh>,
    synchronize: Rc<Refresh>,
    own: Own,
    /// The loaded rows of users and settings.
    rows: Rows,
    /// The rows as the running attempt sees them, if it changes any.
    staged: Option<Rows>,
    /// The last two values of `requirepass` at this gateway. The newer one may not have committed.
    passwords: [Option<String>; 2],
    /// Clients from this id on may have been let in without a password by an outdated default user.
    unverified_from: Option<u64>,
    notes: Notes,

    /// This gateway's own `notify-keyspace-events` does not apply, so other gateways need not be told the
    /// value.
    pub(super) follows_events: bool,
}

impl SharedState {
    pub(super) fn new(state: &State) -> Self {
        Self { own: Own::of(state), ..Self::default() }
    }

    /// Makes the next tick load the state.
    pub(super) const fn invalidate(&mut self) {
        self.due_ms = Some(0);
    }
}

/// The function libraries and the other shared rows.
struct StoredState {
    libraries: Vec<Arc<[u8]>>,
    rows: Rows,
}

/// The state at one snapshot.
struct Snapshot {
    guard: u64,
    is_restoring: bool,
    spaces: [u8; SPACES],
    /// The libraries and the other rows; `None` if the guard has not changed.
    changed: Option<StoredState>,
}

/// Reads the shared state. Skips the libraries and rows if `known_guard` is still current: it holds the
/// guard's version, and whether a restore was unfinished.
fn read_snapshot(transaction: &dyn Transaction, known_guard: Option<(u64, bool)>) -> Answer<Snapshot> {
    transaction.prefetch(Table::System, &[GUARD, SYSTEM_SPACES, SharedRow::RESTORING]);
    let is_restoring = transaction.get(Table::System, SharedRow::RESTORING)?.is_some();
    let guard = transaction.version_of(GUARD)?;
    let spaces = match transaction.get(Table::System, SYSTEM_SPACES)? {
        Some(row) => redis::decode_spaces(&row.value)?,
        None => std::array::from_fn(|space| space as u8),
    };
    if known_guard == Some((guard, is_restoring)) {
        return Ok(Snapshot { guard, is_restoring, spaces, changed: None });
    }
    // Both scans are tried before one fails, so that they share their rounds.
    let rows = rows::collect(transaction.scan(Table::System, rows::PREFIX, Some(rows::END), false)?);
    Ok(Snapshot {
        guard,
        is_restoring,
        spaces,
        changed: Some(StoredState { libraries: stored_texts(transaction)?, rows: rows? }),
    })
}

/// Repeats `read` until the transaction has fetched all rows that it needs.
async fn read_all<T>(transaction: &Arc<dyn Transaction>, read: impl Fn() -> Answer<T>) -> Answer<T> {
    loop {
        let result = read();
        match transaction.clone().fetch_missing() {
            Some(fetch) if crate::executor::would_block(&result) => fetch.await,
            _ => return result,
        }
    }
}

/// Adds the guard to a transaction that changes the shared state.
pub(super) fn mark_changes(keys: &mut Keyspace) {
    let is_shared = |key: &[u8]| {
        key == SYSTEM_SPACES || key.starts_with(SYSTEM_FUNCTION) || key.starts_with(rows::PREFIX)
    };
    if keys.txn().changes().range(Table::System, &[], None).any(|(key, _)| is_shared(key)) {
        keys.txn().set(Table::System, GUARD, Vec::new());
    }
}

impl Task {
    /// Loads the shared state if a newer version is known.
    pub(super) async fn catch_up(&self, deadline_ms: u64) -> Answer<()> {
        if self.server().state.remote_status.version < self.router.shared_version() {
            return Box::pin(self.reload(deadline_ms)).await;
        }
        let now_ms = self.router.now_ms();
        let due = self
            .with_shared_state(|shared| (now_ms >= shared.polled_ms + POLL_MS).then(|| shared.load.clone()));
        due.iter().for_each(|load| load.start(self, Self::load_shared_state));
        Ok(())
    }

    /// Waits for a new load.
    async fn reload(&self, deadline_ms: u64) -> Answer<()> {
        let load = self.with_shared_state(|shared| shared.load.clone());
        let wait_ms = deadline_ms.saturating_sub(self.router.now_ms());
        let loaded = self.router.within(wait_ms, load.run(self, Self::load_shared_state)).await;
        loaded.unwrap_or_else(|| {
            Err(Error::Unavailable("cannot load the state that gateways share".to_owned()).into())
        })
    }

    /// Waits at most `wait_ms` for all changes that were acknowledged before now, and [`LOAD_WAIT_MS`] more
    /// if there are any. Returns whether it has them.
    pub(super) async fn update_shared_state(&self, wait_ms: u64) -> bool {
        let synchronize = self.with_shared_state(|shared| shared.synchronize.clone());
        let work = async |task: Self| {
            let deadline_ms = task.deadline();
            task.router.synchronize(deadline_ms).await?;
            task.note_contact();
            task.catch_up(deadline_ms).await?;
            task.with_shared_state(|shared| shared.unverified_from = None);
            Ok(())
        };
        if synchronize.run_briefly(self, wait_ms, work).await {
            return true;
        }
        // The cluster has answered with a newer version, so the cache is known to be wrong, and a load is
        // worth more time.
        let load = self.shared.borrow().load.clone();
        let version = self.server().state.remote_status.version;
        version < self.router.shared_version()
            && load.run_briefly(self, LOAD_WAIT_MS, Self::load_shared_state).await
    }

    /// Announces a commit that has changed the shared state, so that the change holds at all gateways.
    pub(super) async fn announce_changes(
        &self,
        keys: &mut Keyspace,
        committed: &mut Result<u64, CommitError>,
    ) {
        let Ok(version @ 1..) = *committed else { return };
        if !keys.txn().changes().has_written(Table::System, GUARD) {
            return;
        }
        let load = self.with_shared_state(|shared| shared.load.clone());
        let announced = self.router.announce(version, self.deadline()).await.map_err(Fail::from);
        self.router.bus().publish(BusEvent::StateChanged);
        let loaded = if announced.is_ok() { load.run(self, Self::load_shared_state).await } else { Ok(()) };
        if let Err(fail) = announced.and(loaded) {
            let why =
                format!("the change was committed, but other gateways may not know it yet: {}", fail.line());
            *committed = Err(CommitError::Store(Error::OutcomeUnknown(why)));
        }
    }

    fn with_shared_state<T>(&self, work: impl FnOnce(&mut SharedState) -> T) -> T {
        work(&mut self.shared.borrow_mut())
    }

    /// Reads the shared state and applies it. Only one load may run at a time.
    pub(super) async fn load_shared_state(self) -> Answer<()> {
        let now_ms = self.router.now_ms();
        let (known_guard, was_due) = self.with_shared_state(|shared| {
            shared.polled_ms = now_ms;
            shared.notes.tick(now_ms);
            (shared.guard.map(|guard| (guard, shared.is_restoring)), shared.due_ms.take().is_some())
        });
        let loaded = self.read_shared_state(known_guard).await;
        let (snapshot, version) = loaded.inspect_err(|_| {
            let retry_ms = was_due.then(|| self.router.now_ms() + POLL_MS);
            self.with_shared_state(|shared| shared.due_ms = shared.due_ms.or(retry_ms));
        })?;
        self.host.until_resumed(false).await;
        self.apply_shared_state(&mut self.server(), snapshot, version);
        Ok(())
    }

    /// Records that this gateway's files own the stored users that they define too. Runs at startup, after
    /// the first load. Otherwise deleting such a user from the files would bring the stored one back.
    pub(super) async fn claim_users(&self) -> Answer<()> {
        let deadline_ms = self.deadline();
        let has_work = |SharedState { own, rows, .. }: &mut SharedState| {
            own.unclaimed(rows).chain(own.unsaved(rows)).next().is_some()
        };
        while self.with_shared_state(has_work) {
            let transaction = self.begin_transaction(Vec::new(), deadline_ms).await?;
            let snapshot = read_all(&transaction, || read_snapshot(&*transaction, None)).await?;
            let stored = snapshot.changed.map(|stored| stored.rows).unwrap_or_default();

            let mut keys = self.server().keys.fork(transaction.clone(), Vec::new(), 0);
            let now = keys.txn().since();
            for name in self.shared.borrow().own.unclaimed(&stored) {
                let mut owner = rows::ownership(&stored, name);
                owner.visible_until = now;
                keys.txn().set(Table::System, &rows::owner_key(name), owner.encode());
            }
            for name in self.shared.borrow().own.unsaved(&stored) {
                keys.txn().delete(Table::System, &rows::saved_key(name));
            }
            keys.txn().require(Unchanged { table: Table::System, key: GUARD.to_vec(), since: now });
            mark_changes(&mut keys);

            transaction.allow_blocking();
            let commit = async { self.scheduler.worker(false).await?.run(move || keys.commit()).await };
            match commit.await.ok_or(Fail::of("ERR the worker has failed"))? {
                Err(CommitError::Conflict) if self.router.now_ms() < deadline_ms => {}
                Err(CommitError::Conflict) => return Err(Error::Conflict.into()),
                Err(CommitError::Store(error)) => return Err(error.into()),
                Ok(_) => return self.clone().load_shared_state().await,
            }
        }
        Ok(())
    }

    async fn read_shared_state(&self, known_guard: Option<(u64, bool)>) -> Answer<(Snapshot, u64)> {
        // The snapshot is taken later, so it has every change up to this version.
        let version = self.router.shared_version();
        let deadline_ms = self.deadline();
        let transaction = self.begin_transaction(Vec::new(), deadline_ms).await?;
        let snapshot = read_all(&transaction, || read_snapshot(&*transaction, known_guard)).await?;
        let guard = snapshot.guard;
        let is_newer = guard > version
            && (self.router.shared_version() >= guard || self.router.announce(guard, deadline_ms).await?);
        Ok((snapshot, if is_newer { guard } else { version }))
    }
}

impl Frontend {
    /// Loads the shared state if a change may have been missed.
    pub(super) fn poll_shared_state(&self, state: &State) {
        let shared = self.shared.borrow();
        let now_ms = self.router.now_ms();
        let polls = state.remote_status.peers.is_none() || state.awaits_password();
        let due_ms = shared.due_ms.or(polls.then_some(shared.polled_ms + POLL_MS));
        // The first load belongs to the start of the server.
        if due_ms.is_some_and(|due_ms| now_ms >= due_ms && shared.guard.is_some())
            && let Some(task) = self.task()
        {
            shared.load.start(&task, Task::load_shared_state);
        }
    }

    fn apply_rows(&self, state: &mut State, new: Rows) {
        let mut cell = self.shared.borrow_mut();
        let shared = &mut *cell;
        let was_open = state.access.acl.at_start().is_some();
        if shared.own.started == 0 {
            shared.own.started = self.router.newest_timestamp();
            shared.own.warn_of_restrictions(&new);
        }

        let old = std::mem::replace(&mut shared.rows, new);
        let own = &shared.own;
        let new = &shared.rows;
        if old.get(rows::SCRIPT_EPOCH) != new.get(rows::SCRIPT_EPOCH) {
            state.scripts.flush();
            shared.notes.forget();
        }

        let is_recreated = |name: &String| {
            let created = rows::created_key(name);
            old.get(&created) != new.get(&created) && own.follows(&old, name)
        };
        let recreated: BTreeSet<_> =
            state.access.acl.all().map(|user| user.name.clone()).filter(is_recreated).collect();

        let events = rows::setting_key("notify-keyspace-events");
        let stored = new.get(&events).and_then(|row| crate::notify::parse(str::from_utf8(row).ok()?));
        state.remote_status.events = stored.unwrap_or_default();
        shared.follows_events = own.overriding(new, &events).is_none();

        shared.show_rows(state);
        drop(cell);
        self.update_clients(state, &recreated, was_open);
        self.register(state);
    }

    fn apply_shared_state(&self, server: &mut Server, snapshot: Snapshot, version: u64) {
        let Snapshot { guard, is_restoring, spaces, changed } = snapshot;
        server.state.remote_status.version = version;
        self.shared.borrow_mut().guard = Some(guard);

        if let Some(StoredState { libraries, rows }) = changed {
            server.state.scripts.libraries.replace_all(&libraries);
            let was_loading = server.state.persistence.loading.is_some();
            self.shared.borrow_mut().is_restoring = is_restoring;
            if is_restoring {
                // The role in a half-restored backup may be outdated, and a full sync would replace the data.
                server.state.persistence.loading.get_or_insert_default();
            } else {
                apply_role(server, &rows);
            }
            if was_loading != server.state.persistence.loading.is_some() {
                self.key_counts.borrow_mut().invalidate();
            }
            self.apply_rows(&mut server.state, rows);
        }

        if is_restoring {
            // Refused requests do not poll.
            self.shared.borrow_mut().due_ms.get_or_insert(self.router.now_ms() + POLL_MS);
        }

        self.note_contact();
        self.maintain_evictor(server);

        let old = server.keys.spaces();
        if old != spaces {
            self.flush_caches(&mut server.state, guard);
            self.note_swap(guard);
            self.key_counts.borrow_mut().invalidate();
        }
        server.keys.set_spaces(spaces);

        for (db, _) in (0..).zip(old.iter().zip(spaces)).filter(|(_, (old, new))| **old != *new) {
            server.state.clients.common.waiting.note_database_ready(db);
        }
        server.serve_waiting();
    }
}

/// Works out anew what a unit needs, from the current users, settings and scripts.
pub(super) fn describe_again(server: &mut Server, client: &ClientRef, unit: &mut Pending) {
    let args = std::mem::take(&mut unit.unit.args);
    let multi = unit.unit.multi.take();
    let renewed = server.defer(client, unit.entry, (&borrowed(&args), multi), Deferral::Slow);
    unit.renew(renewed);
}

/// Admits the units of a client again if the shared state has changed since. Returns false if the first one
/// was refused, which gives it its reply, or if the change has disconnected the client.
pub(super) fn renew(server: &mut Server, client: &ClientRef, units: &mut Vec<Pending>) -> bool {
    if client.borrow().close.is_some() {
        return false;
    }
    let version = server.state.remote_status.version;
    for unit in units.iter_mut().filter(|unit| unit.version != version) {
        describe_again(server, client, unit);
    }
    let Err(fail) = server.readmit(client, &units[0]) else { return true };
    server.fail(client, &units.remove(0), fail);
    false
}
