//! Parses and runs buffered requests, in batches where possible.

use std::cell::RefCell;

use nokv_core::engine::CompressedValue;
use nokv_core::read::fetch::{Fetch, Missed, ROUNDS_MAX};

use super::{Connection, KEPT_BYTES_MAX, READ_BYTES};
use crate::resp::request::Limits;
use crate::server::dispatch::{Deferral, Deferred, Pending};
use crate::server::exec::{Server, protocol_error};
use crate::server::pipeline::Apart;
use crate::server::prepare::Prepared;
use crate::server::remote::Event;
use crate::server::request::{Expects, Phase, RATION_BYTES};

/// Maximum requests run before yielding to other clients.
const REQUESTS_AT_ONCE: usize = 256;
/// After this many requests, the sockets of other clients are polled.
const LONG_RUN_REQUESTS: usize = 24;
/// The limits of the units that are dispatched together.
const BATCH_MAX: usize = 1024;
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;
/// Argument lists up to this length stay on the stack.
pub(in crate::server) const FEW_ARGS: usize = 8;

/// The result of trying to run the next request.
enum Step {
    /// A request was consumed.
    Ran,
    /// The pipeline had to be committed or rolled back first: parse again.
    Again,
    /// No request can run now.
    End { is_more: bool },
}

/// Room for the arguments of one request.
#[derive(Default)]
pub(in crate::server) struct ArgList<'a> {
    few: [&'a [u8]; FEW_ARGS],
    many: Vec<&'a [u8]>,
}

impl<'a> ArgList<'a> {
    #[inline]
    pub(in crate::server) fn fill(&mut self, given: impl ExactSizeIterator<Item = &'a [u8]>) -> &[&'a [u8]] {
        let Some(few) = self.few.get_mut(..given.len()) else {
            self.many.extend(given);
            return &self.many;
        };
        few.iter_mut().zip(given).for_each(|(arg, given)| *arg = given);
        few
    }
}

impl Connection<'_> {
    /// Runs the complete requests in the buffer. Returns true if there may be more work.
    pub(in crate::server) fn take_requests(&mut self) -> bool {
        let is_more = !self.client.borrow().is_in_flight() && self.run_buffered();
        self.was_in_flight = self.client.borrow().is_in_flight();
        is_more && !self.was_in_flight
    }

    fn run_buffered(&mut self) -> bool {
        let mut server = self.shared.server.borrow_mut();
        if self.client.borrow().rest.is_some() {
            server.stream_reply(self.client);
            server.state.shed_clients();
            return true;
        }
        if !self.may_start(&mut server) {
            return false;
        }
        server.refresh_clock();
        let now = server.clock.started();
        if server.state.is_draining(now) && !self.client.borrow().request.has_left() {
            return true;
        }
        (self.unbatched_until, self.seen) = (0, 0..0);
        let mut done = 0;
        self.needs_load = false;
        let scope = std::mem::take(&mut self.client.borrow_mut().fetch).enter();
        let is_more = loop {
            match self.take_request(&mut server, done) {
                Step::Ran => done += 1,
                Step::Again => {}
                // If the commit fails, the pipeline's requests run again.
                Step::End { is_more } => {
                    if self.settle(&mut server) {
                        break is_more;
                    }
                }
            }
        };
        let fetch = scope.leave();
        if done > 0 && self.batch.is_empty() {
            self.client.borrow_mut().note_reply();
        }
        if let Some(scheduler) = server.state.scheduler.clone() {
            if self.needs_load {
                self.client.borrow_mut().fetch = fetch;
                self.loads += 1;
                scheduler.load(self.client);
            } else if !self.batch.is_empty() {
                self.batch_bytes = 0;
                scheduler.dispatch(self.client, std::mem::take(&mut self.batch));
            }
        }
        self.has_run_long = done >= LONG_RUN_REQUESTS;
        self.drop_taken(&server);
        if let Some(hints) = self.hints {
            hints.borrow_mut().follow(&server, self.client);
            CompressedValue::withdraw_all();
        }
        drop(server);
        if !self.holds_to_limits() {
            self.client.borrow_mut().drop_now();
        }
        is_more
    }

    /// Returns false if the next request is cancelled.
    #[inline]
    fn may_start(&mut self, server: &mut Server) -> bool {
        let is_running = server.is_busy_for(self.client);
        let (mut client, is_empty) = (self.client.borrow_mut(), self.taken == self.input.len());
        if std::mem::take(&mut self.has_read_in_flight) || is_empty {
            client.deadline_ms = None;
        }
        if is_empty && client.blocked.is_none() {
            client.request.end_wait();
        } else if !is_empty && server.state.watch.is_after_pause() {
            client.assume_long_wait();
        }
        client.enter(Phase::Ready);
        let can_cancel =
            if client.blocked.is_some() { client.waits_for_others() } else { !is_empty && !is_running };
        let is_cancelled =
            if client.request.has_waited() { client.check_cancelled() } else { client.is_cancelled() };
        if !(can_cancel && is_cancelled) {
            return true;
        }
        server.state.answer_cancelled(&mut client);
        false
    }

    /// Removes consumed requests from the query buffer once they fill more than half of it.
    fn drop_taken(&mut self, server: &Server) {
        if self.taken > self.input.len() / 2 {
            self.input.drain(..self.taken);
            self.hints.inspect(|hints| hints.borrow_mut().advance(self.taken));
            self.rehearsed_to = self.rehearsed_to.saturating_sub(self.taken);
            // The next requests are probably as large as these.
            let kept = std::mem::take(&mut self.taken).clamp(READ_BYTES, KEPT_BYTES_MAX);
            if self.input.is_empty() && self.input.capacity() > 2 * kept {
                self.input = Vec::with_capacity(kept);
            }
            // Others may be waiting for the memory, or for the overdraft.
            if self.input.capacity() > RATION_BYTES && server.state.pool.overdrawn() != [None; 2] {
                self.input.shrink_to(READ_BYTES);
            }
        }
    }

    /// Parses the next request, and runs or routes it if it is complete.
    fn take_request(&mut self, server: &mut Server, done: usize) -> Step {
        if server.is_busy_for(self.client) {
            server.go_on_with_script(self.client);
            return Step::End { is_more: true };
        }
        let limits = {
            let client = self.client.borrow();
            if client.close.is_some() || client.blocked.is_some() {
                return Step::End { is_more: false };
            }
            // Units that are only gathered for a cluster take little time.
            if client.rest.is_some() || done >= REQUESTS_AT_ONCE + self.batch.len() || !self.may_run(server) {
                return Step::End { is_more: true };
            }
            match client.user {
                None => Limits::STRANGER,
                Some(_) => Limits { bulk_bytes_max: server.state.config.bulk_bytes_max, ..Limits::USUAL },
            }
        };
        let bytes = self.input.get(self.taken..).unwrap_or_default();
        if self.seen.start < self.taken && self.taken < self.seen.end && limits != Limits::STRANGER {
            self.ahead.reuse(self.taken - self.seen.start, &mut self.parser);
        }
        let request = match self.parser.parse(bytes, &limits) {
            Ok(None) => return Step::End { is_more: false },
            Ok(Some(request)) => request,
            // The replies of the batch come first.
            Err(_) if !self.batch.is_empty() => {
                self.parser.clear();
                return Step::End { is_more: false };
            }
            Err(error) => {
                if self.pipeline.is_empty() {
                    protocol_error(self.client, &error.0);
                    return Step::End { is_more: false };
                }
                // Finish the pipelined commands first, so that their replies precede the protocol error. Then parse
                // again.
                self.parser.clear();
                self.settle(server);
                return Step::Again;
            }
        };
        if server.state.is_gateway() {
            self.route_request(server, request.len)
        } else {
            self.run_request(server, request.len, limits != Limits::STRANGER)
        }
    }

    /// Records whether the request has to wait for the end of a pause.
    #[inline]
    fn postpones(&self, server: &mut Server, args: &[&[u8]]) -> bool {
        let is_postponed = server.is_postponed(self.client, args);
        if is_postponed && self.batch.is_empty() {
            let mut client = self.client.borrow_mut();
            client.enter(Phase::Postponed);
            client.request.expects = server.state.table.resolve(args).map_or(Expects::Reply, Expects::of);
        }
        is_postponed
    }

    /// Answers the parsed request of `len` bytes, or adds it to the batch for the cluster.
    fn route_request(&mut self, server: &mut Server, len: usize) -> Step {
        let (bytes, mut list) = (&self.input[self.taken..], ArgList::default());
        let (args, end) = (list.fill(self.parser.args(bytes)), self.taken + len);
        if self.postpones(server, args) {
            return self.seek(self.taken, Step::End { is_more: false });
        }
        if !self.batch.is_empty() && !server.may_follow(self.client, args) {
            return self.seek(self.taken, Step::End { is_more: false });
        }
        // Refresh the cached ACL and role before rejecting: another gateway may have just granted the permission.
        if self.fresh_bytes < len && server.state.lacks_permission(self.client, args) {
            if self.batch.is_empty() {
                self.fresh_bytes = bytes.len();
                server.state.notify_remote(Event::Refused(self.client));
            }
            return self.seek(self.taken, Step::End { is_more: false });
        }
        self.fresh_bytes = self.fresh_bytes.saturating_sub(len);
        let replied = self.client.borrow().out.len();
        let unit = server.submit(self.client, args, true);
        // A reply that is ready must not overtake those of the units before it.
        if let Some(last) = self.batch.last_mut() {
            let out = &mut self.client.borrow_mut().out;
            last.later_replies.extend(out.drain(replied.min(out.len())..));
        }
        let step = unit.map_or(Step::Ran, |unit| self.gather(unit));
        self.seek(end, step)
    }

    /// Runs the parsed request of `len` bytes here, alone or as part of the pipeline.
    fn run_request(&mut self, server: &mut Server, len: usize, is_authenticated: bool) -> Step {
        let (bytes, mut list) = (&self.input[self.taken..], ArgList::default());
        let (args, end) = (list.fill(self.parser.args(bytes)), self.taken + len);
        if self.postpones(server, args) {
            return self.seek(self.taken, Step::End { is_more: false });
        }
        let mut hints = self.hints.map(RefCell::borrow_mut);
        let prepared = hints.as_mut().and_then(|hints| hints.seek(self.taken));
        let is_first = self.pipeline.is_empty();
        let is_one_of_many = !is_first || len < bytes.len();
        let may_name_many = len < bytes.len() || args.len() > FEW_ARGS;
        if nokv_core::prefetch::WORKS
            && may_name_many
            && self.taken >= self.seen.end
            && is_authenticated
            && !matches!(prepared, Some(Prepared::Read(_)))
            && server.state.is_standalone()
        {
            let db = self.client.borrow().db;
            let covered = server
                .without_blocking(|server| self.ahead.look((server.state.table, &server.keys), db, bytes));
            self.seen = self.taken..self.taken + covered;
        }
        let joined = if is_one_of_many && self.taken >= self.unbatched_until {
            server.join_prepared(&mut self.pipeline, self.client, args, prepared)
        } else {
            Err(Apart::Alone)
        };
        if joined == Err(Apart::Alone) && is_first {
            // What earlier requests have missed says nothing about this one.
            Fetch::take_missed();
            if let Some(deferred) = server.try_inline(self.client, args, prepared, true) {
                // After a cache miss, the request stays in the buffer and runs here again.
                self.needs_load = matches!(deferred.deferral, Deferral::Slow)
                    && Fetch::take_missed() == Missed::Blocks
                    && self.loads < ROUNDS_MAX;
                if self.needs_load {
                    let later = if end < self.rehearsed_to { &[] } else { &bytes[len..] };
                    let warm_bytes = server.rehearse(self.client, (args, deferred.multi.as_ref()), later);
                    self.rehearsed_to = self.rehearsed_to.max(end + warm_bytes);
                    deferred.withdraw(self.client);
                    return self.seek(self.taken, Step::End { is_more: false });
                }
                let Deferred { entry, multi, deferral } = deferred;
                self.batch.push(server.defer(self.client, entry, (args, multi), deferral));
                self.loads = 0;
                return self.seek(end, Step::End { is_more: false });
            }
        }
        if is_first {
            self.pipeline_from = self.taken;
        }
        match joined {
            Err(Apart::Alone) if !is_first => {
                self.settle(server);
                return Step::Again;
            }
            Err(Apart::Failed) => {
                self.undo(server, end);
                return Step::Again;
            }
            _ => {}
        }
        self.loads = 0;
        self.seek(end, Step::Ran)
    }

    /// Adds a unit to the batch for a cluster.
    fn gather(&mut self, unit: Pending) -> Step {
        self.batch_bytes += unit.bytes;
        let is_last =
            unit.ends_batch() || self.batch.len() + 1 >= BATCH_MAX || self.batch_bytes >= BATCH_BYTES_MAX;
        // Most batches have one unit. `Vec` would allocate four at the first push, and units are large.
        self.batch.reserve_exact(usize::from(self.batch.is_empty()));
        self.batch.push(unit);
        if is_last { Step::End { is_more: false } } else { Step::Ran }
    }

    /// Moves the parser to offset `place`.
    fn seek(&mut self, place: usize, step: Step) -> Step {
        self.taken = place;
        self.parser.clear();
        step
    }

    /// Commits the pipeline; false if its requests are to run again.
    fn settle(&mut self, server: &mut Server) -> bool {
        let is_committed = server.commit(&mut self.pipeline, self.client);
        if !is_committed {
            self.undo(server, self.taken);
        }
        is_committed
    }

    /// Rolls back the pipeline and rewinds to its first request. Requests before `to` rerun individually.
    fn undo(&mut self, server: &mut Server, to: usize) {
        server.undo(&mut self.pipeline, self.client);
        self.parser.clear();
        (self.taken, self.unbatched_until) = (self.pipeline_from, to);
    }
}
