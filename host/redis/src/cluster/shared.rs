//! The state that gateways share and cache: the mapping of databases, and libraries of functions.
//!
//! It is stored in rows of [`Table::System`]. Every change also writes the row [`GUARD`], whose commit timestamp is the
//! *version* of the state. The control region keeps the newest announced version and returns it with every timestamp. A
//! unit carries the version that it was admitted under, and fails without effect if that is outdated. The gateway then
//! loads the rows again and repeats the unit.
//!
//! | step of a change | if the gateway dies after it |
//! |---|---|
//! | a. commit the rows and the guard | The change was not acknowledged. It takes effect everywhere when any gateway next reads the guard, which announces it |
//! | b. announce the version | Every unit that begins later sees the change |
//! | c. reply | |
//!
//! Gateways of earlier releases write no guard, and their nodes keep no version. So a gateway with requests also reads
//! the mapping once a second, and whenever the message bus says that it has changed.

use std::rc::Rc;
use std::sync::Arc;

use nokv_core::Error;
use nokv_core::formats::redis::{self, SPACES, SYSTEM_FUNCTION, SYSTEM_SPACES};
use nokv_redis_data::router::{Router, Transaction};

use super::refresh::Refresh;
use crate::executor::borrowed;
use crate::fail::{Answer, Fail};
use crate::scripts::libraries::stored_texts;
use crate::server::client::ClientRef;
use crate::server::dispatch::{Pending, Task};
use crate::server::exec::Server;
use crate::store::backend::{CommitError, Table};
use crate::store::keyspace::Keyspace;

const GUARD: &[u8] = b"shared";
/// How often a gateway with requests reads the rows without having heard of a new version.
const POLL_MS: u64 = 1000;

/// What a gateway knows of the shared state.
#[derive(Default)]
pub(crate) struct SharedState {
    /// The version under which units are admitted.
    pub(crate) version: u64,
    /// The commit timestamp of the guard as it was last read; `None` before the first load.
    guard: Option<u64>,
    /// When the rows were last read; `None` if they are due.
    pub(super) polled_ms: Option<u64>,
    load: Rc<Refresh>,
    synchronize: Rc<Refresh>,
}

/// The rows at one snapshot.
struct Rows {
    guard: u64,
    spaces: [u8; SPACES],
    /// `None` if the guard has not changed.
    libraries: Option<Vec<Arc<[u8]>>>,
}

fn read_rows(transaction: &dyn Transaction, known_guard: Option<u64>) -> Answer<Rows> {
    transaction.prefetch(Table::System, &[GUARD, SYSTEM_SPACES]);
    let guard = transaction.version_of(GUARD)?;
    let spaces = match transaction.get(Table::System, SYSTEM_SPACES)? {
        Some(row) => redis::decode_spaces(&row.value)?,
        None => std::array::from_fn(|space| space as u8),
    };
    let libraries = (known_guard != Some(guard)).then(|| stored_texts(transaction)).transpose()?;
    Ok(Rows { guard, spaces, libraries })
}

/// Adds the guard to a transaction that changes the shared state.
pub(super) fn mark_changes(keys: &mut Keyspace) {
    let is_shared = |key: &[u8]| key == SYSTEM_SPACES || key.starts_with(SYSTEM_FUNCTION);
    if keys.txn().changes().range(Table::System, &[], None).any(|(key, _)| is_shared(key)) {
        keys.txn().set(Table::System, GUARD, Vec::new());
    }
}

impl Task {
    /// Loads the shared state if a newer version is known.
    pub(super) async fn catch_up(&self, router: &dyn Router, deadline_ms: u64) -> Answer<()> {
        let (now_ms, wanted) = (router.now_ms(), router.shared_version());
        let (load, is_current, is_due) = self.with_shared_state(|shared| {
            let is_due = shared.polled_ms.is_none_or(|polled_ms| now_ms >= polled_ms + POLL_MS);
            shared.polled_ms = if is_due { Some(now_ms) } else { shared.polled_ms };
            (shared.load.clone(), shared.version >= wanted, is_due)
        });
        if is_current {
            if is_due {
                load.start(self, Self::load_shared_state);
            }
            return Ok(());
        }
        let late = Error::Unavailable("cannot load the state that gateways share".to_owned());
        let loaded = super::route::within(
            router,
            deadline_ms.saturating_sub(now_ms),
            load.run(self, Self::load_shared_state),
        );
        loaded.await.unwrap_or(Err(late.into()))
    }

    /// Waits at most `wait_ms` for all changes that were acknowledged before now.
    pub(super) async fn update_shared_state(&self, router: &dyn Router, wait_ms: u64) {
        let synchronize = self.with_shared_state(|shared| shared.synchronize.clone());
        let work = async |task: Self| {
            let Some(router) = task.scheduler.router.clone() else { return Ok(()) };
            let deadline_ms = task.deadline(&*router);
            router.synchronize(deadline_ms).await?;
            task.catch_up(&*router, deadline_ms).await
        };
        synchronize.run_briefly(self, router, wait_ms, work).await;
    }

    /// After a commit that has changed the shared state: makes it hold at all gateways.
    pub(super) async fn announce_changes(
        &self,
        router: &dyn Router,
        keys: &mut Keyspace,
        committed: &mut Result<u64, CommitError>,
    ) {
        let Ok(version @ 1..) = *committed else { return };
        if !keys.txn().changes().has_written(Table::System, GUARD) {
            return;
        }
        let load = self.with_shared_state(|shared| shared.load.clone());
        let announced = router.announce(version, self.deadline(router)).await.map_err(Fail::from);
        let loaded = if announced.is_ok() { load.run(self, Self::load_shared_state).await } else { Ok(()) };
        if let Err(fail) = announced.and(loaded) {
            let why =
                format!("the change was committed, but other gateways may not know it yet: {}", fail.line());
            *committed = Err(CommitError::Store(Error::OutcomeUnknown(why)));
        }
    }

    fn with_shared_state<T: Default>(&self, work: impl FnOnce(&mut SharedState) -> T) -> T {
        self.server().state.others.as_mut().map(|others| work(&mut others.shared)).unwrap_or_default()
    }

    async fn load_shared_state(self) -> Answer<()> {
        let Some(router) = self.scheduler.router.clone() else { return Ok(()) };
        // The snapshot is taken later, so it has every change up to this version.
        let (mut version, deadline_ms) = (router.shared_version(), self.deadline(&*router));
        let known_guard = self.with_shared_state(|shared| shared.guard);
        let transaction = self.begin_transaction(&*router, Vec::new(), deadline_ms).await?;
        let rows = loop {
            let rows = read_rows(&*transaction, known_guard);
            match transaction.clone().fetch_missing().filter(|_| crate::executor::would_block(&rows)) {
                Some(fetch) => fetch.await,
                None => break rows?,
            }
        };
        if rows.guard > version
            && (router.shared_version() >= rows.guard || router.announce(rows.guard, deadline_ms).await?)
        {
            version = rows.guard;
        }
        self.until_resumed(false).await;
        self.server().apply_shared_state(rows, version);
        Ok(())
    }
}

impl Server {
    fn apply_shared_state(&mut self, rows: Rows, version: u64) {
        if let Some(others) = &mut self.state.others {
            (others.shared.version, others.shared.guard) = (version, Some(rows.guard));
        }
        if let Some(libraries) = &rows.libraries {
            self.state.scripts.libraries.replace_all(libraries);
        }
        let old = self.keys.spaces();
        self.keys.set_spaces(rows.spaces);
        for (db, _) in (0..).zip(old.iter().zip(rows.spaces)).filter(|(_, (old, new))| **old != *new) {
            self.state.common.waiting.note_database_ready(db);
        }
        self.serve_waiting();
    }

    /// Admits the units of a client again if the shared state has changed since. Returns false if the first one was
    /// refused; it has its reply then.
    pub(super) fn renew(&mut self, client: &ClientRef, units: &mut Vec<Pending>) -> bool {
        let version = self.state.shared_version();
        for unit in units.iter_mut().filter(|unit| unit.version != version) {
            let (args, multi) = (std::mem::take(&mut unit.unit.args), unit.unit.multi.take());
            let renewed = self.defer(
                client,
                unit.entry,
                (&borrowed(&args), multi),
                crate::server::dispatch::Deferral::Slow,
            );
            unit.renew(renewed);
        }
        let Err(fail) = self.readmit(client, &units[0]) else { return true };
        self.fail(client, &units.remove(0), fail);
        false
    }
}
