//! A cluster gateway for simulators, without sockets, threads or timers. The caller supplies streams, runs
//! tasks and drives ticks.
//!
//! Connections and commands run the same code as under [`super::listen`].
//!
//! 1. Cluster requests depend only on these calls and the backend, unless a command uses random numbers.
//! 2. Do not send commands that need their own thread or timer: saving, replication, `MIGRATE`, timed
//!    blocking.

use std::rc::Rc;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::background::syncer::SyncHandle;
use super::clients::client::{Client, ClientRef};
use super::clock::Clock;
use super::connection::serve_requests;
use super::gateway::Router;
use super::listen::ServeError;
use super::remote::Later;
use super::state::{Counters, Server, Shared, State};
use crate::config::Config;
use crate::store::backend::Backend;
use crate::store::keyspace::Keyspace;

pub use super::dispatch::Work;

/// A gateway driven by a simulator.
pub struct Driven(Rc<Shared>);

impl Driven {
    /// Starts with the default settings. Waits to discover the other gateways until `timeout` completes.
    /// `start_worker` gets the work that blocks.
    ///
    /// # Errors
    /// The cluster cannot be read.
    pub async fn start(
        backend: Arc<dyn Backend>,
        router: Arc<dyn Router>,
        spawn: impl Fn(Later<()>) + 'static,
        start_worker: impl Fn(Work) + 'static,
        timeout: impl Future<Output = ()>,
    ) -> Result<Self, ServeError> {
        let keys = Keyspace::open(backend.clone(), 0)?;
        let state = State::new(Config::default()).map_err(ServeError::Store)?;
        let shared =
            Shared::new(Server { keys, state, clock: Clock::of(&*backend) }, SyncHandle::needless(), spawn);
        super::dispatch::attach(&shared, Some(router), start_worker, None, timeout).await?;
        Ok(Self(shared))
    }

    /// Serves a client in a task.
    pub fn accept(&self, stream: impl AsyncRead + AsyncWrite + 'static) {
        let state = &mut self.0.server.borrow_mut().state;
        let id = state.clients.next_client();
        let mut client = Client::new(id, String::new(), String::new(), state.clients.common.clone());
        client.user = state.access.acl.at_start();
        let shared = self.0.clone();
        let client = ClientRef::new(client.into());
        state.clients.insert(&client);
        self.0.spawn(async move {
            serve_requests(&shared, &client, stream).await;
            shared.server.borrow_mut().forget(&client);
        });
    }

    /// Runs the periodic cluster tasks. Call it ten times a second.
    pub fn tick(&self) {
        let mut server = self.0.server.borrow_mut();
        server.refresh_clock();
        server.state.resize_pool();
        server.state.watch_requests();
        server.tick_remote();
        server.expire_some();
        server.state.resume_tasks();
    }

    /// Makes the last writes of an orderly stop.
    pub fn finish(&self) {
        self.0.server.borrow_mut().finish();
    }

    /// The counters since the last call. [`Counters::totals`] keeps counting from the start, for `INFO`.
    pub fn take_counters(&self) -> Counters {
        let counters = &mut self.0.server.borrow_mut().state.diagnostics.counters;
        let totals = counters.totals;
        std::mem::replace(counters, Counters { totals, ..Counters::default() })
    }
}
