//! Cold reads without a worker for each command: a request that misses stays in the query buffer, and runs again on
//! the connection thread once its blocks are loaded.
//!
//! ```text
//! rehearse  runs the request's parts and the requests behind it, and discards all but their misses
//! load      one worker reads the missed blocks of all clients together
//! ```
//! A rehearsal is only a hint. It commits nothing and changes no reply.

use std::cell::RefCell;
use std::rc::Rc;

use nokv_core::read::fetch::Fetch;
use nokv_redis_data::unit::Multi;

use super::parts::{COMMANDS_MAX, Parts};
use super::{Flight, Scheduler};
use crate::commands::{Entry, Flags};
use crate::executor::{Request, borrowed, would_block};
use crate::server::client::ClientRef;
use crate::server::exec::Server;

/// The bounds of the loaded blocks that a client keeps for its retries.
const KEPT_BYTES_MIN: usize = 32 << 10;
const KEPT_BYTES_MAX: usize = 2 << 20;

/// The clients whose blocks the next load reads.
pub(super) type Loads = RefCell<Vec<(ClientRef, Flight)>>;

impl Server {
    /// Finds the other misses of a request that did not finish inline, and those of the requests in `later`. Returns
    /// the length of the requests in which another rehearsal would find nothing.
    pub(in crate::server) fn rehearse(
        &mut self,
        client: &ClientRef,
        (args, multi): (&[&[u8]], Option<&Multi>),
        later: &[u8],
    ) -> usize {
        let Some(user) = client.borrow().user.clone().filter(|_| !self.is_busy()) else { return 0 };
        let mut parts = Parts::new(self.state.table);
        match multi {
            None => parts.add(args, true),
            Some(multi) => {
                multi.commands.iter().take(COMMANDS_MAX).for_each(|args| parts.add(&borrowed(args), false));
            }
        }
        let mut warm_bytes = parts.add_requests(later);
        if parts.all.is_empty() {
            return warm_bytes;
        }
        let no_touch = std::mem::replace(&mut client.borrow_mut().no_touch, true);
        let mut execution = self.state.execution(&self.keys, client, false);
        self.without_blocking(|server| {
            server.begin();
            server.keys.set_budget(server.state.budget(client, true));
            // A write that misses may leave its key half changed. Only plain commands can follow each other there.
            let mut interrupted = Vec::new();
            for args in &parts.all {
                let is_allowed = |entry: &&Entry| user.check(entry, args).is_ok();
                let Some(entry) = server.state.table.resolve(args).ok().filter(is_allowed) else { continue };
                if interrupted
                    .iter()
                    .any(|(key, was_plain)| *key == args.get(1) && !(*was_plain && entry.is_plain))
                {
                    continue;
                }
                // The request reports any error when it runs.
                let result =
                    server.state.execute(&mut server.keys, client, &mut execution, true, |executor| {
                        executor.execute(Request::command(entry, args))
                    });
                if would_block(&result) {
                    warm_bytes = 0;
                    if server.keys.budget().check().is_err() {
                        break;
                    }
                    if entry.command.flags.has(Flags::WRITE) {
                        interrupted.push((args.get(1), entry.is_plain));
                    }
                }
            }
        });
        client.borrow_mut().no_touch = no_touch;
        warm_bytes
    }
}

/// Waits for the missed blocks. Each fetch keeps about `share` bytes of them.
pub(in crate::server) fn load_blocks(mut fetches: Vec<Fetch>, share: usize) -> Vec<Fetch> {
    Fetch::load(&mut fetches, share.clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX));
    fetches
}

impl Scheduler {
    /// Loads the blocks that [`Client::fetch`](crate::server::client::Client) has missed, and then wakes the client.
    pub(in crate::server) fn load(self: &Rc<Self>, client: &ClientRef) {
        let mut loads = self.loads.borrow_mut();
        loads.push((client.clone(), Flight::start(client, &[])));
        if loads.len() > 1 {
            return;
        }
        drop(loads);
        // The task starts after the connections that are ready now, so that it takes their misses too.
        self.spawn(|task| async move {
            let worker = task.scheduler.worker(false).await;
            let loads = task.scheduler.loads.take();
            let take = |(client, _): &(ClientRef, Flight)| std::mem::take(&mut client.borrow_mut().fetch);
            let fetches: Vec<Fetch> = loads.iter().map(take).collect();
            let share = {
                let state = &task.server().state;
                state.pool_capacity() / state.clients.len().max(1)
            };
            let Some(worker) = worker else { return };
            let Some(fetches) = worker.run(move || load_blocks(fetches, share)).await else { return };
            for ((client, flight), fetch) in loads.into_iter().zip(fetches) {
                client.borrow_mut().fetch = fetch;
                flight.end(&task, Some(()));
            }
        });
    }
}
