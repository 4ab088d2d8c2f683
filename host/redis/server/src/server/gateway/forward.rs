//! The leader route: a batch of one client's units goes to the leader of their region in one request, and the
//! gateway answers from the leader's report.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use nokv_core::Error;
use nokv_redis_data::budget::MemorySource;
use nokv_redis_data::unit::{Args, Unit};
use nokv_redis_executor::batch::{Stop, UnitBatch, UnitReport};

use super::expiry::THROTTLE_MS_MAX;
use super::route::Next;
use super::router::Target;
use super::{Frontend, Task};
use crate::commands::Flags;
use crate::executor::is_use;
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;
use crate::server::attempt::{Attempt, Pace, Response};
use crate::server::clients::client::ClientRef;
use crate::server::pending::Pending;
use crate::server::state::Server;

/// A client's unanswered units, of which the first `count` went to a leader.
struct Sent<'u> {
    units: &'u mut Vec<Pending>,
    count: usize,
}

impl Task {
    /// Sends the first `count` units, and removes those that have replies.
    pub(super) async fn forward(
        &self,
        client: &ClientRef,
        units: &mut Vec<Pending>,
        count: usize,
        region: u64,
        deadline_ms: u64,
    ) -> Next {
        let started = Instant::now();
        let (target, batch) = batch(&self.server(), client, &units[..count], region, deadline_ms);
        let report = self.router.evaluate(target, batch);
        wake_consumer(&mut self.server(), &units[count - 1]);
        let result = report.await;

        let sets_expiry = result.as_ref().is_ok_and(|report| !report.expiries.is_empty());
        if sets_expiry {
            self.backlog.add(units[..count].iter().filter(|unit| unit.writes()).count());
        }
        let next = self.conclude_batch(client, Sent { units, count }, region, deadline_ms, result, started);
        if sets_expiry && self.backlog.slows_writers() {
            Box::pin(self.yield_to_expiry()).await;
        } else if sets_expiry && self.router.expiries().late_regions().slows_writers(region) {
            self.router.sleep(THROTTLE_MS_MAX).await;
        }
        next
    }

    fn conclude_batch(
        &self,
        client: &ClientRef,
        Sent { units, count }: Sent<'_>,
        region: u64,
        deadline_ms: u64,
        result: Result<UnitReport, Error>,
        started: Instant,
    ) -> Next {
        let server = &mut *self.server();
        server.refresh_clock();

        match result {
            Ok(report) => {
                let is_stuck = report.replies.is_empty() && matches!(report.stop, Stop::Resend);
                // A read can be repeated once there is memory for its reply. A write had its limit from the
                // start.
                let bytes = report.replies.iter().map(Vec::len).sum();
                if bytes > server.state.allowance()
                    && !units[0].writes()
                    && !server.state.meter(&mut client.borrow_mut()).cover(bytes)
                {
                    return Next::Any;
                }

                if !report.replies.is_empty() || matches!(report.stop, Stop::Blocks(_)) {
                    client.borrow_mut().routing.clear_deadline();
                }
                let next = self.take_report(
                    server,
                    client,
                    Sent { units, count },
                    region,
                    report,
                    started.elapsed(),
                );

                // Others may fill every request, or lock the keys again and again.
                if is_stuck && self.router.now_ms() >= deadline_ms { Next::Transaction } else { next }
            }
            // The shared state has changed, or a client of the same request has left.
            Err(Error::Conflict) if self.router.now_ms() < deadline_ms => Next::Any,
            Err(Error::OutcomeUnknown(_)) if planted::is(Bug::UnknownOutcomesAreRetried) => Next::Any,
            Err(error) => {
                for unit in units.drain(..count) {
                    server.fail(client, &unit, error.clone().into());
                }
                Next::Any
            }
        }
    }
}

/// Retries the client that waits for the element which `unit` is about to add. Its pop joins the same request,
/// so that both commit in one Raft entry. If it finds nothing, the report of `unit` wakes it again.
fn wake_consumer(server: &mut Server, unit: &Pending) {
    let waiting = &server.state.clients.common.waiting;
    if matches!(unit.entry.command.name, "lpush" | "rpush" | "zadd" | "xadd")
        && let [key] = &unit.keys[..]
        && waiting.has_only_consumers(key)
    {
        waiting.note_ready([key.clone()]);
        server.serve_waiting();
    }
}

/// Returns whether a unit may use the time for more than telling whether keys have expired, as `TTL` and
/// `XPENDING` do.
fn needs_time(unit: &Pending) -> bool {
    // Hash commands also depend on the time if fields expire, which the leader detects.
    unit.writes() || !unit.entry.command.flags.has(Flags::TIMELESS)
}

impl Frontend {
    /// Publishes the effects of the units that have run, and answers them.
    fn take_report(
        &self,
        server: &mut Server,
        client: &ClientRef,
        Sent { units, count }: Sent<'_>,
        region: u64,
        mut report: UnitReport,
        spent: Duration,
    ) -> Next {
        let done = report.replies.len().min(count);
        let mut attempt = Attempt::new(&server.state, client, Pace::Whole);
        attempt.session.hits = report.hits;
        attempt.session.misses = report.misses;

        // A leader does not report its changes, so each successful write command counts as one.
        for (name, calls) in report.calls {
            let entry = server.state.table.by_full_name(&name);
            if entry.is_some_and(|entry| entry.flags.has(Flags::WRITE) && !entry.flags.has(Flags::SCRIPT)) {
                server.state.persistence.saver.changes += calls.calls.saturating_sub(calls.failed);
            }
            attempt.journal.calls.extend(entry.map(|entry| (entry, calls)));
        }

        attempt.journal.errors = report.errors;
        for (level, text) in report.logs {
            attempt.journal.log(level, text);
        }

        server.state.diagnostics.counters.at_leaders += done as u64;
        server.state.diagnostics.counters.keys.expired += report.expired;
        server.keys.counts().expired_fields += report.expired_fields;
        for (space, time) in &report.expiries {
            server.keys.expect_expiry(*space, *time);
        }

        if done > 0 {
            attempt.keep(&mut server.state, client);
        }
        for notification in &report.notifications {
            server.state.publish_notification(notification);
        }

        let wakes = server.state.has_blocked();
        for (unit, reply) in units.drain(..done).zip(report.replies) {
            if unit.writes() && !unit.is_compound() {
                server.state.persistence.saver.changes += u64::from(!reply.starts_with(b"-"));
                if wakes {
                    report.written.extend(unit.keys.iter().cloned());
                }
            }
            self.note_leader(server, client, &unit, region, true);
            attempt.session.selected = if unit.selects { report.selected } else { None };
            server.respond(client, &unit, &mut attempt, Response::Encoded(reply), spent / done as u32);
        }

        server.state.wake(report.written);
        server.delete_expired(report.met);

        if done == count || client.borrow().close.is_some() {
            return Next::Any;
        }
        match report.stop {
            Stop::Resend => Next::Any,
            Stop::NeedsMemory(bytes) => {
                // The replies of the units behind it are probably as large.
                client.borrow_mut().want_memory(if count - done > 1 {
                    bytes.saturating_mul(2)
                } else {
                    bytes
                });
                Next::Any
            }
            Stop::Blocks(wait) => {
                server.state.diagnostics.counters.at_leaders += u64::from(!units[0].is_retry);
                attempt.session.wait = Some(wait);
                server.respond(
                    client,
                    &units.remove(0),
                    &mut attempt,
                    Response::Answer(Ok(Reply::None)),
                    spent,
                );
                Next::Any
            }
            Stop::NeedsTransaction | Stop::NeedsServer => {
                self.note_leader(server, client, &units[0], region, false);
                if matches!(report.stop, Stop::NeedsServer) {
                    units[0].escalate();
                }
                if planted::is(Bug::DeclinedUnitsRunLast) {
                    units.rotate_left(1);
                }
                Next::Transaction
            }
        }
    }

    /// Remembers whether a leader could run a unit, and that it has used its keys.
    fn note_leader(
        &self,
        server: &mut Server,
        client: &ClientRef,
        unit: &Pending,
        region: u64,
        has_run: bool,
    ) {
        self.detours.borrow_mut().note(unit, region, has_run);
        if !has_run {
            return;
        }
        let used_at =
            is_use(unit.entry.command, client.borrow().profile.no_touch).then(|| server.clock.unix_ms());
        for (db, key) in &unit.keys {
            server.keys.used_elsewhere(server.keys.space(*db), key, used_at, unit.flags.has(Flags::WRITE));
        }
    }
}

fn batch<'u>(
    server: &Server,
    client: &ClientRef,
    units: &'u [Pending],
    region: u64,
    deadline_ms: u64,
) -> (Target<'u>, UnitBatch<Cow<'u, Unit>>) {
    let first = &units[0];
    let (db, key) = first.keys.first().map_or((first.db, &[][..]), |(db, key)| (*db, &key[..]));
    let key = (server.keys.space(db), key);

    let needs_time = units.iter().any(needs_time);
    let writer = first.writes().then(|| client.borrow());
    let cancellation = writer.as_ref().map(|client| client.request.cancellation.clone());
    let target =
        Target { region, key, needs_time, version: first.version, deadline_ms, client: cancellation };

    let batch = UnitBatch {
        caller: server.caller(client, units),
        units: units.iter().map(|unit| for_leader(server, &unit.unit)).collect(),
        writes: first.writes(),
        // A client may block before the batch commits.
        reports_writes: server.state.has_blocked() || server.state.remote_status.own.blocks,
        reply_bytes_max: writer.map_or(0, |client| server.state.reply_allowance(&client)),
    };
    (target, batch)
}

/// Returns the unit with the original names of its commands, because the leader does not know
/// `rename-command`.
fn for_leader<'u>(server: &Server, unit: &'u Unit) -> Cow<'u, Unit> {
    if server.state.config.renamed.is_empty() {
        return Cow::Borrowed(unit);
    }
    let rename = |args: &mut Args| {
        if let Some(command) = server.state.table.find(&args[0]) {
            args[0] = command.name.into();
        }
    };
    let mut unit = unit.clone();
    rename(&mut unit.args);
    unit.multi.iter_mut().flat_map(|multi| &mut multi.commands).for_each(rename);
    Cow::Owned(unit)
}
