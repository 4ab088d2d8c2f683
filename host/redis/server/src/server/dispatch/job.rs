//! What a worker runs: units in a fork of the keyspace, detached from the server.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use nokv_redis_data::cursors::Cursors;
use nokv_redis_data::unit::Caller;

use crate::budget::{Budget, MemorySource};
use crate::commands::Table;
use crate::executor::{
    Detached, Executor, Runtime, ScriptControl, Site, WOULD_BLOCK, borrowed, parse_user, would_block,
};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::server::attempt::{Attempt, Pace, Ran, Response};
use crate::server::clients::client::ClientRef;
use crate::server::pending::Pending;
use crate::server::request::Meter;
use crate::server::state::Server;
use crate::store::keyspace::Keyspace;

thread_local! {
    /// The thread's script runtime. It is taken out while in use, because in the simulator several workers
    /// share one thread.
    static RUNTIME: RefCell<Option<Runtime>> = const { RefCell::new(None) };
}

/// A batch of units, with everything that a worker needs to run them.
pub struct WorkerBatch {
    pub units: Vec<Pending>,
    pub attempt: Attempt,
    budget: Budget,
    pub meter: Arc<Meter>,
    caller: Caller,
    table: &'static Table,
    cursors: Cursors,
    control: Arc<ScriptControl>,
    is_no_touch: bool,
    tracks_reads: bool,
    denies_writes: bool,
}

impl Server {
    /// Prepares units for a worker. `keys` is their fork.
    pub fn job(
        &mut self,
        client: &ClientRef,
        keys: &mut Keyspace,
        units: Vec<Pending>,
        control: Arc<ScriptControl>,
    ) -> WorkerBatch {
        let attempt = Attempt::begin_in_fork(&mut self.state, keys, client, Pace::Streaming);
        let meter = self.state.meter(&mut client.borrow_mut());
        let own = client.borrow();
        WorkerBatch {
            attempt,
            caller: self.caller(client, &units),
            table: self.state.table,
            cursors: self.state.cursors.clone(),
            is_no_touch: own.profile.no_touch,
            tracks_reads: own.tracks_reads(),
            denies_writes: !self.state.takes_all() && self.state.denies_writes_of(&own).is_some(),
            budget: keys.budget().clone(),
            meter,
            units,
            control,
        }
    }
}

impl WorkerBatch {
    pub fn run(mut self, mut keys: Keyspace) -> Ran {
        let responses = self.execute(&mut keys, None);
        Ran { keys, units: self.units, attempt: self.attempt, responses }
    }

    /// Runs the units in the open transaction, and forgets any earlier run. Scripts are abandoned after
    /// `slices_max`.
    pub(crate) fn execute(&mut self, keys: &mut Keyspace, slices_max: Option<u32>) -> Answer<Vec<Response>> {
        self.attempt.restart();
        let protocol = self.attempt.session.protocol;
        keys.set_budget(self.budget.clone());
        let mut runtime = RUNTIME.take().unwrap_or_else(|| Runtime::new(None, parse_user));
        let answers = self.answer(&mut runtime, keys, slices_max);
        runtime.trim();
        RUNTIME.set(Some(runtime));
        let responses = Vec::from_iter(answers?.into_iter().map(|answer| Response::encode(answer, protocol)));
        // Not every handler charges its reply.
        let size =
            |response: &Response| if let Response::Encoded(bytes) = response { bytes.len() } else { 0 };
        let has_room = self.meter.cover(responses.iter().map(size).sum());
        if has_room { Ok(responses) } else { Err(nokv_core::Error::Conflict.into()) }
    }

    fn answer(
        &mut self,
        runtime: &mut Runtime,
        keys: &mut Keyspace,
        slices_left: Option<u32>,
    ) -> Answer<Vec<Answer<Reply>>> {
        let user = runtime.prepare(&self.caller)?;
        let catalog = self.table.catalog();
        let needs_server = Cell::new(false);
        let site = Site::Detached(Detached {
            denies_writes: self.denies_writes,
            user: user.as_deref(),
            cursors: Some(&self.cursors),
            control: Some(&self.control),
            is_no_touch: self.is_no_touch,
            tracks_reads: self.tracks_reads,
            ..Detached::new(catalog, &self.caller, runtime, &needs_server)
        });

        let Attempt { session, journal, .. } = &mut self.attempt;
        execute_all(
            &mut Executor { catalog, keys, session, journal, site, db: self.caller.db, slices_left },
            &self.units,
        )
    }
}

/// Runs units in one transaction. A unit that fails before it has changed anything gets its own error; any
/// other failure is that of all. After a cache miss the other units still run, so that all their misses are
/// known.
pub(crate) fn execute_all(executor: &mut Executor<'_>, units: &[Pending]) -> Answer<Vec<Answer<Reply>>> {
    let mut answers = Vec::with_capacity(units.len());
    for unit in units {
        let args = borrowed(&unit.unit.args);
        let before = executor.keys.txn().changes().bytes();
        let answer = executor.execute(unit.request(&args));
        let is_clean =
            executor.keys.txn().changes().bytes() == before && executor.keys.budget().check().is_ok();
        match answer {
            Err(fail) if units.len() == 1 => return Err(fail),
            Err(_) if would_block(&answer) => answers.push(answer),
            Err(fail) if !is_clean && !answers.iter().any(would_block) => return Err(fail),
            answer => answers.push(answer),
        }
    }
    if answers.iter().any(would_block) { Err(WOULD_BLOCK) } else { Ok(answers) }
}
