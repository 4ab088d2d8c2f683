//! The last stage of dispatch: publishes a commit's effects, records the unit's statistics, and writes its
//! reply.

use std::time::Duration;

use nokv_redis_executor::batch::Notification;

use super::{Execution, Pending};
use crate::commands::{Call, Flags};
use crate::config::SyncPolicy;
use crate::executor::{Journal, Origin, Request, borrowed};
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply, push_integer};
use crate::server::clients::client::ClientRef;
use crate::server::clients::tracking::Changed;
use crate::server::exec::Server;
use crate::server::remote::Event;
use crate::server::state::State;
use crate::store::effects::{Class, Effects, Listeners, Notice};
use crate::store::keyspace::Keyspace;

/// The answer of a unit that was in flight.
pub enum Response {
    Answer(Answer<Reply>),
    /// A reply that a worker or leader has encoded already. An error in it is not counted yet, unless it is a
    /// script's.
    Encoded(Vec<u8>),
}

impl Response {
    /// Encodes a reply, so that the connection thread only copies it.
    pub(crate) fn encode(answer: Answer<Reply>, protocol: Protocol) -> Self {
        match answer {
            Ok(reply @ (Reply::None | Reply::Error(_))) => Self::Answer(Ok(reply)),
            Ok(reply) => {
                let mut bytes = Vec::new();
                reply.write(protocol, &mut bytes);
                // A large buffer becomes the client's, and its capacity counts towards `maxmemory-clients`.
                if bytes.capacity() > bytes.len() + bytes.len() / 8 {
                    bytes.shrink_to_fit();
                }
                Self::Encoded(bytes)
            }
            failed => Self::Answer(failed),
        }
    }

    /// The error of a unit that did not commit.
    const fn failure(&self) -> Option<&Fail> {
        if let Self::Answer(Err(fail)) = self { Some(fail) } else { None }
    }

    fn has_failed(&self) -> bool {
        match self {
            Self::Answer(answer) => answer.as_ref().map_or(true, Reply::is_error),
            Self::Encoded(bytes) => bytes.starts_with(b"-"),
        }
    }
}

/// How the last attempt of a unit has ended.
pub(crate) struct Conclusion<'f> {
    /// The database in which the unit began.
    db: u8,
    spent: Duration,
    /// Its reply is an error.
    has_failed: bool,
    /// Set if it did not commit.
    failure: Option<&'f Fail>,
}

impl<'f> Conclusion<'f> {
    #[inline]
    pub(crate) fn of(answer: &'f Answer<Reply>, db: u8, spent: Duration) -> Self {
        let has_failed = answer.as_ref().map_or(true, Reply::is_error);
        Self { db, spent, has_failed, failure: answer.as_ref().err() }
    }
}

impl Server {
    /// Concludes a unit after its last attempt: applies its session to the client, and records the unit in
    /// `MONITOR`, the audit log and the statistics.
    pub(crate) fn conclude(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        Execution { session, journal, .. }: &mut Execution,
        Conclusion { db, mut spent, has_failed, failure }: Conclusion<'_>,
        is_retry: bool,
    ) {
        let state = &mut self.state;
        let Request { entry, args, .. } = request;
        state.counters.hits += std::mem::take(&mut session.hits);
        state.counters.misses += std::mem::take(&mut session.misses);
        if failure.is_some() || !journal.audited.is_empty() {
            state.audit(client, request, journal, failure);
        }

        // MONITOR shows a script before its commands, and EXEC after them.
        let peer = (state.monitors > 0 && !is_retry).then(|| client.borrow().peer.clone());
        if let Some(peer) = peer.as_ref()
            && request.multi.is_none()
        {
            state.show(peer, db, entry.command, args);
        }
        if !journal.is_empty() {
            state.publish_journal(client, journal);
        }
        if let Some(peer) = peer.as_ref()
            && request.multi.is_some()
        {
            state.show(peer, session.selected.unwrap_or(db), entry.command, args);
        }

        let mut wait = session.wait.take();
        if has_failed {
            wait = None;
        }
        let stays_blocked = wait.is_some() || !is_retry;
        if let Some(wait) = wait
            && !is_retry
        {
            if client.borrow().close.is_none() {
                state.common.waiting.now_ms.set(self.clock.unix_ms() as u32);
                state.block(client, db, wait);
            } else {
                client.borrow_mut().reply(&wait.otherwise);
            }
        }

        let mut own = client.borrow_mut();
        own.request.memory.has_written |= request.multi.is_some()
            || entry.command.flags.has(Flags::SCRIPT)
            || entry.command.flags.has(Flags::WRITE);
        own.db = session.selected.take().unwrap_or(own.db);
        own.rest = session.rest.take().or(own.rest.take());
        if state.tracking.is_on() && entry.parent.is_none_or(|parent| parent.name != "client") {
            own.forget_caching();
        }

        if let Some(blocked) = &mut own.blocked {
            // A blocked command is counted when it is over.
            blocked.spent += spent;
            spent = blocked.spent;
            if stays_blocked {
                return;
            }
            own.stop_waiting();
        }

        drop(own);
        state.note_run(client, entry, args, spent, has_failed);
    }

    /// Concludes a unit that was in flight, and writes its reply.
    pub fn respond(
        &mut self,
        client: &ClientRef,
        pending: &Pending,
        execution: &mut Execution,
        response: Response,
        spent: Duration,
    ) {
        let args = borrowed(&pending.unit.args);
        let db = client.borrow().db;
        let conclusion =
            Conclusion { db, spent, has_failed: response.has_failed(), failure: response.failure() };
        self.conclude(client, pending.request(&args), execution, conclusion, pending.is_retry);
        self.write_response(client, pending, response);
    }

    /// Writes the reply of a concluded unit, and the replies that were ready behind it.
    pub fn write_response(&mut self, client: &ClientRef, pending: &Pending, response: Response) {
        match response {
            Response::Answer(answer) => {
                let reply = answer.unwrap_or_else(|fail| self.error_reply(client, &fail));
                client.borrow_mut().answer(&reply);
            }
            Response::Encoded(bytes) => {
                if let Some(line) = bytes.strip_prefix(b"-")
                    && !pending.entry.command.flags.has(Flags::SCRIPT)
                {
                    self.state.note_error(&String::from_utf8_lossy(line));
                }
                client.borrow_mut().answer_encoded(bytes);
            }
        }

        let mut client = client.borrow_mut();
        client.note_reply();
        if client.close.is_none() {
            client.out.extend_from_slice(&pending.later_replies);
        }

        // Enforce `maxmemory-clients` here: one write can answer many clients before any of their connection
        // tasks runs.
        self.state.note_bytes(&mut client);
        drop(client);
        self.state.shed_clients();
    }

    /// Publishes the effects of a transaction of the server itself.
    pub(in crate::server) fn publish_own_commit(&mut self, seq: u64) {
        self.state.publish_effects(self.keys.effects(), seq, None);
    }
}

impl State {
    /// Publishes the effects of a client's transaction, which has committed at `seq`.
    pub fn committed(&mut self, keys: &mut Keyspace, client: &ClientRef, seq: u64) {
        self.wait_until_durable(client, seq);
        if let Some(scheduler) = &self.scheduler {
            scheduler.backpressure.note_commit(keys.txn().changes());
        }
        if !self.rewatched.is_empty() {
            self.rewatch(keys.txn().changes(), seq);
        }
        if self.is_replica() && !client.borrow().is_master && !keys.txn().changes().is_empty() {
            self.resync.lineage.has_local_writes = true;
        }
        let id = client.borrow().id;
        self.publish_effects(keys.effects(), seq, Some(id));
        client.borrow_mut().written_to = self.replication.offset;
    }

    /// With `appendfsync always`, holds back the client's replies until everything up to `seq` is durable.
    pub(crate) fn wait_until_durable(&self, client: &ClientRef, seq: u64) {
        if self.config.sync == SyncPolicy::Always && !self.sees_only_durable {
            let mut client = client.borrow_mut();
            client.needs_durable = client.needs_durable.max(seq);
        }
    }

    /// Passes a commit on to replicas, caching clients, subscribers and blocked clients. `by` is the client
    /// that wrote.
    pub fn publish_effects(&mut self, effects: &mut Effects, seq: u64, by: Option<u64>) {
        if self.config.sync == SyncPolicy::Always && !self.sees_only_durable {
            self.common.committed.set(self.common.committed.get().max(seq));
        }

        if std::mem::take(&mut effects.stream.is_lost) && self.feeds_replicas() {
            self.abandon_stream();
        }
        if !effects.stream.said.is_empty() {
            self.feed(&std::mem::take(&mut effects.stream.said));
        }

        self.saver.changes += std::mem::take(&mut effects.stream.changes);
        self.counters.expired += std::mem::take(&mut effects.expired);
        self.counters.evicted += std::mem::take(&mut effects.evicted);
        self.counters.freed_lazily += std::mem::take(&mut effects.freed_lazily);

        self.notify_remote(Event::Committed(effects, seq));
        if self.tracking.is_on() {
            self.send_invalidations(
                (!self.is_standalone()).then_some(seq),
                Changed {
                    by,
                    written: &effects.touched,
                    overdue: &effects.overdue,
                    read: std::mem::take(&mut effects.read),
                    are_all: effects.is_flushed || !effects.swapped.is_empty(),
                },
            );
        }

        if effects.notices.is_empty() && effects.touched.is_empty() && effects.swapped.is_empty() {
            return;
        }
        for notice in std::mem::take(&mut effects.notices) {
            match notice {
                Notice::Event(event) => self.notify(event.name, event.db, &event.key),
                Notice::Message { to, channel, message } => drop(self.publish(to, &channel, &message)),
            }
        }
        self.wake(std::mem::take(&mut effects.touched));

        for db in std::mem::take(&mut effects.swapped).into_iter().flat_map(|(a, b)| [a, b]) {
            self.common.waiting.note_database_ready(db);
        }
    }

    /// Publishes an event or a message that a leader has reported.
    pub fn publish_notification(&self, notification: &Notification) {
        match notification {
            Notification::Event(name, db, key) => self.notify(name, *db, key),
            Notification::Message(to, channel, message) => drop(self.publish(*to, channel, message)),
        }
    }

    /// Passes the nested commands of a unit to `MONITOR`, the statistics and the logs, and clears its
    /// journal.
    pub(crate) fn publish_journal(&mut self, client: &ClientRef, journal: &mut Journal) {
        let table = self.table;
        for trace in &journal.traces {
            let peer =
                if trace.origin == Origin::Script { "lua".to_owned() } else { client.borrow().peer.clone() };
            self.show(&peer, trace.db, table.entry(trace.spec).command, &borrowed(&trace.args));
        }
        for (spec, calls) in journal.calls.iter() {
            self.counters.count_calls(table.entry(spec), calls, self.config.latency_tracking);
        }
        for (code, count) in journal.errors.iter() {
            self.counters.count_errors(code, *count);
        }
        for (spec, args, spent) in &journal.slow {
            self.note_slow(client, table.entry(spec).command, &borrowed(args), *spent);
        }
        for (level, text) in journal.logs.iter() {
            crate::scripts::api::write_log(*level, text);
        }
        journal.clear();
    }

    /// Publishes an event on the channels of its key and its name.
    pub fn notify(&self, name: &str, db: u8, key: &[u8]) {
        let listened = self.listened();
        let mut number = Vec::new();
        push_integer(&mut number, i64::from(db));
        if listened.meets(Class::KEYSPACE) {
            let channel = [b"__keyspace@", &number[..], b"__:", key].concat();
            self.publish(Listeners::Channels, &channel, name.as_bytes());
        }
        if listened.meets(Class::KEYEVENT) {
            let channel = [b"__keyevent@", &number[..], b"__:", name.as_bytes()].concat();
            self.publish(Listeners::Channels, &channel, key);
        }
    }
}

impl Call<'_> {
    /// Notes a keyspace event.
    pub fn event(&mut self, class: Class, name: &'static str, key: &[u8]) {
        self.keys.event(class, name, self.db, key);
    }
}
