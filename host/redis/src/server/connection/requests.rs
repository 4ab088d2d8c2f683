//! Requests that arrived: run together where they may be, else one by one.

use super::forwarding::Way;
use super::{KEPT_BYTES_MAX, Link, READ_BYTES};
use crate::resp::request::Limits;
use crate::server::exec::{Server, protocol_error};
use crate::server::pipeline::Apart;

/// Requests run one after another before others get their turn.
const REQUESTS_AT_ONCE: usize = 256;
/// Arguments for which a request needs no memory of its own.
const FEW_ARGS: usize = 8;

/// What came of looking for a request.
enum Step {
    /// One ran.
    Ran,
    /// Requests before it had to be settled: look again.
    Again,
    /// None runs now.
    End { is_more: bool },
}

impl Link<'_> {
    /// Runs what has arrived whole; true if there may be more.
    pub(in crate::server) fn take_requests(&mut self) -> bool {
        if self.forwarding.waits() {
            return false;
        }
        self.resume();
        let mut server = self.shared.server.borrow_mut();
        if self.client.borrow().rest.is_some() {
            server.go_on(self.client);
            server.state.shed_clients();
            return true;
        }
        if self.taken < self.input.len() {
            server.follow_swaps();
        }
        server.look_at_clock();
        (self.alone_to, self.seen_to) = (0, 0);
        let mut done = 0;
        let is_more = loop {
            match self.take_request(&mut server, done) {
                Step::Ran => done += 1,
                Step::Again => {}
                // What joined the pipeline may have to run again.
                Step::End { is_more } => {
                    if self.settle(&mut server) {
                        break is_more;
                    }
                }
            }
        };
        self.send_batch(&server);
        if !self.forwarding.is_sent() {
            self.drop_taken();
        }
        drop(server);
        if !self.holds_to_limits() {
            self.client.borrow_mut().drop_now();
        }
        is_more
    }

    /// Frees the buffer of requests that are done, once they are half of it.
    pub(super) fn drop_taken(&mut self) {
        if self.taken > self.input.len() / 2 {
            self.input.drain(..self.taken);
            // The next requests are probably as large as these.
            let kept = std::mem::take(&mut self.taken).clamp(READ_BYTES, KEPT_BYTES_MAX);
            if self.input.is_empty() && self.input.capacity() > 2 * kept {
                self.input = Vec::with_capacity(kept);
            }
        }
    }

    /// Runs the next request, if it has arrived whole: alone, or behind others of the pipeline.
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
            if client.rest.is_some() || done >= REQUESTS_AT_ONCE || !self.may_run(server) {
                return Step::End { is_more: true };
            }
            match client.user {
                None => Limits::STRANGER,
                Some(_) => Limits { bulk_bytes_max: server.state.config.bulk_bytes_max, ..Limits::USUAL },
            }
        };
        let bytes = self.input.get(self.taken..).unwrap_or_default();
        let request = match self.parser.parse(bytes, &limits) {
            Ok(None) => return Step::End { is_more: false },
            Ok(Some(request)) => request,
            // The replies of the batch come first.
            Err(_) if self.forwarding.has_batch() => return Step::End { is_more: false },
            Err(error) => {
                if self.pipeline.is_empty() {
                    protocol_error(self.client, &error.0);
                    return Step::End { is_more: false };
                }
                // The replies before it come first.
                self.parser.clear();
                self.settle(server);
                return Step::Again;
            }
        };
        let (mut few, mut many) = ([&[][..]; FEW_ARGS], Vec::new());
        let given = self.parser.args(bytes);
        let args: &[&[u8]] = match few.get_mut(..given.len()) {
            Some(few) => {
                few.iter_mut().zip(given).for_each(|(arg, given)| *arg = given);
                few
            }
            None => {
                many.extend(given);
                &many
            }
        };
        let is_postponed = server.is_postponed(self.client, args);
        self.client.borrow_mut().is_postponed = is_postponed;
        if is_postponed {
            self.parser.clear();
            return Step::End { is_more: false };
        }
        let is_first = self.pipeline.is_empty();
        if is_first && server.state.others.is_some() {
            let is_plain = || server.state.table.resolve(args).is_ok_and(|entry| entry.is_plain);
            let may_share = |from| from >= self.alone_to && is_plain();
            let command = server.forwardable(self.client, args);
            let reads = command.as_ref().is_some_and(|command| !command.writes());
            match self.forwarding.way(self.taken, command, may_share) {
                // It may have met a lock. Alone it gets past that; a commit shared with writes would wait.
                Way::Here if reads && self.forwarding.is_declined(self.taken) => {
                    self.alone_to = self.alone_to.max(self.taken + request.len);
                }
                Way::Here => {}
                Way::Behind => return Step::End { is_more: false },
                Way::Leader => return self.go_to(self.taken + request.len, Step::Ran),
                Way::Back(first) => return self.go_to(first, Step::Again),
            }
        }
        let is_one_of_many = !is_first || request.len < bytes.len();
        let may_name_many = request.len < bytes.len() || args.len() > FEW_ARGS;
        if nokv_core::prefetch::WORKS
            && may_name_many
            && self.taken >= self.seen_to
            && limits != Limits::STRANGER
            && server.state.others.is_none()
        {
            self.seen_to = self.taken + self.ahead.look(server, self.client.borrow().db, bytes);
        }
        let joined = if is_one_of_many && self.taken >= self.alone_to {
            server.join(&mut self.pipeline, self.client, args)
        } else {
            Err(Apart::Alone)
        };
        if joined == Err(Apart::Alone) && is_first {
            server.request(self.client, args);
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
                self.undo(server, self.taken + request.len);
                return Step::Again;
            }
            _ => {}
        }
        self.go_to(self.taken + request.len, Step::Ran)
    }

    /// The next request begins at this place.
    fn go_to(&mut self, place: usize, step: Step) -> Step {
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

    /// Goes back to the first request of the pipeline: those before `to` run again, each alone.
    fn undo(&mut self, server: &mut Server, to: usize) {
        server.undo(&mut self.pipeline, self.client);
        self.parser.clear();
        (self.taken, self.alone_to) = (self.pipeline_from, to);
    }
}
