//! Parses and runs buffered requests, in batches where possible.

use std::cell::RefCell;
use std::ops::ControlFlow::{self, Break, Continue};

use nokv_core::engine::CompressedValue;
use nokv_core::read::fetch::{Missed, ROUNDS_MAX};

use super::{Connection, Flow, KEPT_BYTES_MAX, Progress, READ_BYTES};
use crate::commands::Flags;
use crate::executor::Request;
use crate::resp::reply::Reply;
use crate::resp::request::{Limits, ProtocolError};
use crate::server::clients::client::{ClientRef, Close};
use crate::server::dispatch::Deferred;
use crate::server::parsed::Parsed;
use crate::server::pending::Deferral;
use crate::server::pipeline::Apart;
use crate::server::prefetch::prefetch;
use crate::server::prepare::Prepared;
use crate::server::remote::Event;
use crate::server::request::{Phase, WaitEvent};
use crate::server::state::Server;

/// Maximum requests run before yielding to other clients.
const REQUESTS_AT_ONCE: usize = 256;
/// After this many requests, the sockets of other clients are polled.
const LONG_RUN_REQUESTS: usize = 24;
/// The limits of the units that are dispatched together.
const BATCH_MAX: usize = 1024;
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

/// The queue takes no further request beyond either limit.
const QUEUED_MAX: usize = 128;
const QUEUED_ARGS_MAX: usize = 2048;

/// Why no further request runs now.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The connection has to wait for input, or for its units.
    Idle,
    /// Others go first.
    Yield,
    /// `CLIENT PAUSE` holds back the next request.
    Postponed,
    /// The next request runs again once the blocks that it has missed are loaded.
    Load,
}

/// How the commit of a pipeline has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    /// Its requests have their final replies.
    Done,
    /// Its requests run again, one by one.
    RolledBack,
}

impl Connection<'_> {
    /// Runs the complete requests in the buffer.
    pub(in crate::server) fn take_requests(&mut self) -> Progress {
        self.shared.server.borrow_mut().state.clients.awaken(self.client);
        if std::mem::take(&mut self.client.borrow_mut().input.is_idle) {
            self.free_input(0);
        }
        let is_in_flight = self.client.borrow().is_in_flight();
        let progress = if is_in_flight { Progress::Idle } else { self.run_buffered() };
        self.was_in_flight = self.client.borrow().is_in_flight();
        if self.was_in_flight { Progress::Idle } else { progress }
    }

    fn run_buffered(&mut self) -> Progress {
        let mut server = self.shared.server.borrow_mut();
        if self.client.borrow().output.rest.is_some() {
            server.stream_reply(self.client);
            server.state.shed_clients();
            return Progress::More;
        }

        // An invalid request is reported when it is the next one.
        let _ = self.fill_queue(&server);
        if self.resume_or_cancel(&mut server) == Flow::Close {
            return Progress::Idle;
        }

        server.refresh_clock();
        let now = server.clock.started();
        if server.state.is_draining(now) && !self.client.borrow().request.has_left() {
            return Progress::More;
        }

        let mut done = 0;
        let scope = std::mem::take(&mut self.client.borrow_mut().fetch).enter();
        let stop = loop {
            match self.dispatch_next(&mut server, done) {
                Continue(count) => done += count,
                Break(stop) if self.commit_pipeline(&mut server) == Commit::Done => break stop,
                Break(_) => {}
            }
        };
        let fetch = scope.leave();

        if done > 0 && (self.batch.is_empty() || !server.state.is_gateway()) {
            let mut client = self.client.borrow_mut();
            client.note_reply();
            client.set_expected_reply(None);
            if stop == Stop::Idle && self.batch.is_empty() {
                client.request.apply(WaitEvent::QueueEmpty);
            }
        }

        match (&server.state.scheduler, stop) {
            (Some(scheduler), _) if !self.batch.is_empty() => {
                self.batch_bytes = 0;
                scheduler.dispatch(self.client, std::mem::take(&mut self.batch));
            }
            (Some(scheduler), Stop::Load) => {
                self.loads += 1;
                scheduler.load(self.client, fetch);
                self.client.borrow_mut().set_expected_reply(self.queue.list[self.next].entry);
                // After the load, they can share a commit again.
                for request in &mut self.queue.list {
                    request.is_unbatched = false;
                }
            }
            (_, Stop::Postponed) => {
                let mut client = self.client.borrow_mut();
                client.enter(Phase::Postponed);
                client.note_postponed(self.queue.list[self.next].entry);
            }
            _ => {}
        }

        self.has_run_long = done >= LONG_RUN_REQUESTS;
        self.drop_taken();
        if let Some(lookahead) = self.lookahead {
            lookahead.borrow_mut().update_view(&server, self.client);
            CompressedValue::withdraw_all();
        }
        drop(server);

        if self.enforce_input_limit() == Flow::Close {
            self.client.borrow_mut().drop_now();
        }
        if stop == Stop::Yield { Progress::More } else { Progress::Idle }
    }

    /// Ends the wait of the next request. If it is cancelled, answers it and marks the client for closing.
    #[inline]
    fn resume_or_cancel(&mut self, server: &mut Server) -> Flow {
        let is_running = server.is_busy_for(self.client);
        let was_in_flight = self.was_in_flight;
        let mut client = self.client.borrow_mut();
        let is_empty = self.unread() == 0;
        if std::mem::take(&mut self.has_read_in_flight) || is_empty {
            client.routing.clear_deadline();
        }

        // A request that was incomplete at the last reply has not waited behind it.
        if (is_empty || (was_in_flight && self.next == self.queue.list.len())) && client.blocked.is_none() {
            client.request.apply(WaitEvent::QueueEmpty);
        } else if !is_empty && server.state.watch.is_after_pause() {
            client.request.apply(WaitEvent::ProcessPaused);
        }

        client.enter(Phase::Ready);
        let can_cancel =
            if client.blocked.is_some() { client.waits_for_others() } else { !is_empty && !is_running };
        if client.request.has_waited() {
            client.note_resumed(self.queue.list.get(self.next).and_then(|next| next.entry));
        }

        if !(can_cancel && client.is_cancelled()) {
            return Flow::Continue;
        }
        server.state.answer_cancelled(&mut client);
        Flow::Close
    }

    /// Removes consumed requests from the query buffer once they fill more than half of it.
    fn drop_taken(&mut self) {
        let pool = &self.shared.pool;
        let taken = self.input.len() - self.unread();
        if taken > self.input.len() / 2 {
            self.input.drain(..taken);
            self.queue.remove(std::mem::take(&mut self.next), taken);
            self.lookahead.inspect(|lookahead| lookahead.borrow_mut().advance(taken));
            // The next requests are probably as large as these.
            let kept_max =
                if pool.is_short() { pool.allowance() } else { 2 * taken.clamp(READ_BYTES, KEPT_BYTES_MAX) };
            self.free_input(kept_max);
            // Others may be waiting for the memory, or for the overdraft.
            if self.input.capacity() > pool.allowance() && pool.overdrawn() != [None; 2] {
                self.input.shrink_to_fit();
                self.free_input(0);
            }
        }
    }

    /// Parses further requests. The pipeline must be empty.
    fn fill_queue(&mut self, server: &Server) -> Result<(), ProtocolError> {
        if self.next > self.queue.list.len() / 2 {
            self.queue.remove(std::mem::take(&mut self.next), 0);
        }
        self.prefetched = self.next;

        let limits = match self.client.borrow().user {
            None => Limits::STRANGER,
            Some(_) => Limits { bulk_bytes_max: server.state.config.bulk_bytes_max, ..Limits::USUAL },
        };
        let queue = &mut self.queue;
        let lookahead = match self.lookahead {
            Some(lookahead) if limits != Limits::STRANGER => Some(lookahead.borrow()),
            _ => None,
        };

        while queue.end < self.input.len()
            && queue.list.len() < QUEUED_MAX
            && queue.arg_count() < QUEUED_ARGS_MAX
        {
            // These can lower the limits of the next request.
            if let Some(last) = queue.list.last()
                && last.entry.is_some_and(|entry| {
                    entry.command.flags.has(Flags::ADMIN) || entry.command.name == "reset"
                })
            {
                break;
            }
            let len_max = limits.bulk_bytes_max.min(self.input.len() - queue.end);
            match lookahead.as_ref().and_then(|lookahead| lookahead.parsed_at(queue.end)) {
                Some((others, request)) if request.len <= len_max => {
                    self.parser.clear();
                    queue.adopt(others, request);
                }
                _ if queue.parse(&mut self.parser, &mut self.input, &limits, server.state.table)? => {}
                _ => break,
            }
        }
        Ok(())
    }

    /// Runs or routes the next request. Continues with the number of requests that it has consumed.
    fn dispatch_next(&mut self, server: &mut Server, done: usize) -> ControlFlow<Stop, usize> {
        if server.is_busy_for(self.client) {
            server.go_on_with_script(self.client);
            return Break(Stop::Yield);
        }

        {
            let client = self.client.borrow();
            if client.close.is_some() || client.blocked.is_some() {
                return Break(Stop::Idle);
            }
            // Units that are only gathered for a cluster take little time.
            if client.output.rest.is_some()
                || done >= REQUESTS_AT_ONCE + self.batch.len()
                || !self.may_run(server)
                || client.ends_silent_wait(|| self.queue.list.get(self.next)?.entry)
            {
                return Break(Stop::Yield);
            }
        }

        // The replies of earlier requests precede a protocol error.
        if self.next == self.queue.list.len()
            && self.unread() > 0
            && self.commit_pipeline(server) == Commit::Done
            && let Err(error) = self.fill_queue(server)
            && self.queue.list.is_empty()
            && self.batch.is_empty()
        {
            protocol_error(self.client, &error.0);
        }

        let Some(request) = self.queue.list.get(self.next) else { return Break(Stop::Idle) };
        if server.state.clients.pause.is_some()
            && server.is_postponed(self.client, &self.queue.args(request, &self.input))
        {
            server.state.note_postponed(&mut self.client.borrow_mut());
            return Break(Stop::Postponed);
        }
        if server.state.is_gateway() { self.route_next(server) } else { self.run_next(server) }
    }

    /// Answers the next request, or adds it to the batch for the cluster.
    fn route_next(&mut self, server: &mut Server) -> ControlFlow<Stop, usize> {
        let request = &self.queue.list[self.next];
        let args = self.queue.args(request, &self.input);
        if !self.batch.is_empty() && !request.entry.is_some_and(|entry| server.may_follow(self.client, entry))
        {
            return Break(Stop::Idle);
        }

        // Refresh the cached ACL and role before rejecting: another gateway may have just granted the
        // permission.
        if self.fresh_bytes < request.len
            && request.entry.is_some_and(|entry| server.state.lacks_permission(self.client, entry, &args))
        {
            if self.batch.is_empty() {
                self.fresh_bytes = self.unread();
                server.state.notify_remote(Event::Refused(self.client));
            }
            return Break(Stop::Idle);
        }

        self.fresh_bytes = self.fresh_bytes.saturating_sub(request.len);
        self.next += 1;
        let replied = self.client.borrow().output.buffer.len();
        let deferred = server.try_inline(self.client, request.entry, &args, None, true);
        // A reply that is ready must not overtake those of the units before it.
        if let Some(last) = self.batch.last_mut() {
            let out = &mut self.client.borrow_mut().output.buffer;
            last.later_replies.extend(out.drain(replied.min(out.len())..));
        }

        let Some(deferred) = deferred else { return Continue(1) };
        let unit = deferred.into_unit(server, self.client, &args);
        self.batch_bytes += unit.bytes;
        let is_last =
            unit.ends_batch() || self.batch.len() + 1 >= BATCH_MAX || self.batch_bytes >= BATCH_BYTES_MAX;

        // Most batches have one unit. `Vec` would allocate four at the first push, and units are large.
        self.batch.reserve_exact(usize::from(self.batch.is_empty()));
        self.batch.push(unit);
        if is_last { Break(Stop::Idle) } else { Continue(1) }
    }

    /// Runs the next request here, alone or as part of the pipeline.
    fn run_next(&mut self, server: &mut Server) -> ControlFlow<Stop, usize> {
        let request = &self.queue.list[self.next];
        let client = self.client;
        let mut lookahead = self.lookahead.map(RefCell::borrow_mut);
        let prepared = lookahead.as_mut().and_then(|lookahead| lookahead.seek(request.start));

        if self.next >= self.prefetched
            && !matches!(prepared, Some(Prepared::Read(_)))
            && client.borrow().user.is_some()
            && server.state.is_standalone()
        {
            let db = client.borrow().db;
            self.prefetched = server
                .without_blocking(|server| prefetch(&self.queue, &self.input, self.next, &server.keys, db));
        }

        let args = self.queue.args(request, &self.input);
        let joined = self.pipeline.len();
        let is_one_of_many = joined > 0 || self.next + 1 < self.queue.list.len();
        let may_join = is_one_of_many && !request.is_unbatched;
        let result = match request.entry {
            Some(entry) if may_join && entry.is_plain => server.join_command(
                &mut self.pipeline,
                client,
                Request { prepared, ..Request::command(entry, &args) },
            ),
            Some(_) if may_join && request.is("multi") => {
                server.join_transaction(&mut self.pipeline, client, &self.queue, &self.input, self.next)
            }
            _ => Err(Apart::Alone),
        };

        self.next += self.pipeline.len() - joined;
        match result {
            Ok(()) => {
                self.loads = 0;
                return Continue(self.pipeline.len() - joined);
            }
            Err(Apart::Failed) => self.undo(server),
            Err(Apart::Alone) if joined > 0 => {
                self.commit_pipeline(server);
            }
            Err(Apart::Alone) => return self.run_alone(server, prepared),
        }
        Continue(0)
    }

    fn run_alone(&mut self, server: &mut Server, prepared: Option<&Prepared>) -> ControlFlow<Stop, usize> {
        let request = &self.queue.list[self.next];
        let args = self.queue.args(request, &self.input);
        let step = match server.try_inline(self.client, request.entry, &args, prepared, true) {
            None => Continue(1),
            Some(deferred @ Deferred { deferral: Deferral::Slow, missed: Missed::Blocks, .. })
                if self.loads < ROUNDS_MAX =>
            {
                let mut parts = deferred.parts(server.state.table, &args);
                let mut end = self.next + 1;
                while let Some(later) =
                    self.queue.list.get(end).filter(|later| !later.is_warm && !parts.is_full())
                {
                    parts.add(&self.queue.args(later, &self.input), false);
                    end += 1;
                }
                let is_warm = server.trial_run(self.client, &parts);
                for later in &mut self.queue.list[self.next + 1..end] {
                    later.is_warm = is_warm;
                }
                deferred.withdraw(self.client);
                return Break(Stop::Load);
            }
            Some(deferred) => {
                self.batch.push(deferred.into_unit(server, self.client, &args));
                Break(Stop::Idle)
            }
        };

        self.next += 1;
        self.loads = 0;
        step
    }

    /// Commits the pipeline, or rolls it back.
    fn commit_pipeline(&mut self, server: &mut Server) -> Commit {
        if !server.commit(&mut self.pipeline, self.client) {
            self.undo(server);
            return Commit::RolledBack;
        }
        if let Some(waited) = self.pipeline.slow_commit.take()
            && let last @ Parsed { entry: Some(entry), .. } = &self.queue.list[self.next - 1]
        {
            server.state.note_slow(self.client, entry.command, &self.queue.args(last, &self.input), waited);
        }
        Commit::Done
    }

    /// Rolls back the pipeline. Its requests run again, one by one.
    fn undo(&mut self, server: &mut Server) {
        let first = self.next - self.pipeline.len();
        for request in &mut self.queue.list[first..self.next] {
            request.is_unbatched = true;
        }
        self.next = first;
        server.undo(&mut self.pipeline, self.client);
    }
}

/// Disconnects a client that has broken the protocol.
fn protocol_error(client: &ClientRef, what: &str) {
    let mut client = client.borrow_mut();
    client.reply(&Reply::Error(format!("ERR Protocol error: {what}").into()));
    client.end(Close::AfterReplies);
}
