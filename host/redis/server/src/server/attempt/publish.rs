//! Passes the effects of a commit to replicas, caching clients, subscribers and blocked clients.

use nokv_redis_executor::batch::Notification;

use crate::commands::Call;
use crate::config::SyncPolicy;
use crate::executor::{Journal, Origin, borrowed};
use crate::resp::reply::push_integer;
use crate::server::clients::client::ClientRef;
use crate::server::clients::tracking::Changed;
use crate::server::remote::Event;
use crate::server::state::{Server, State};
use crate::store::effects::{Class, Effects, Listeners, Notice};
use crate::store::keyspace::Keyspace;

impl Server {
    /// Publishes the effects of a transaction of the server itself.
    pub(in crate::server) fn publish_own_commit(&mut self, seq: u64) {
        self.state.publish_effects(self.keys.effects(), seq, None);
    }
}

impl State {
    /// Publishes the effects of a client's transaction, which has committed at `seq`.
    pub(in crate::server) fn publish_commit(&mut self, keys: &mut Keyspace, client: &ClientRef, seq: u64) {
        self.wait_until_durable(client, seq);
        if let Some(scheduler) = &self.scheduler {
            scheduler.backpressure.note_commit(keys.txn().changes());
        }
        if self.is_replica() && !client.borrow().replication.is_master && !keys.txn().changes().is_empty() {
            self.replication.resync.lineage.has_local_writes = true;
        }
        let id = client.borrow().id;
        self.publish_effects(keys.effects(), seq, Some(id));
        client.borrow_mut().replication.written_to = self.replication.offset;
    }

    /// With `appendfsync always`, holds back the client's replies until everything up to `seq` is durable.
    pub(crate) fn wait_until_durable(&self, client: &ClientRef, seq: u64) {
        if self.config.sync == SyncPolicy::Always && !self.persistence.sees_only_durable {
            let mut client = client.borrow_mut();
            client.output.needs_durable = client.output.needs_durable.max(seq);
        }
    }

    /// Passes a commit on to replicas, caching clients, subscribers and blocked clients. `by` is the client
    /// that wrote.
    pub(crate) fn publish_effects(&mut self, effects: &mut Effects, seq: u64, by: Option<u64>) {
        if self.config.sync == SyncPolicy::Always && !self.persistence.sees_only_durable {
            self.clients.common.committed.set(self.clients.common.committed.get().max(seq));
        }

        if std::mem::take(&mut effects.stream.is_lost) && self.feeds_replicas() {
            self.abandon_stream();
        }
        if !effects.stream.said.is_empty() {
            self.feed(&std::mem::take(&mut effects.stream.said));
        }

        self.persistence.saver.changes += std::mem::take(&mut effects.stream.changes);
        self.diagnostics.counters.keys.expired += std::mem::take(&mut effects.expired);
        self.diagnostics.counters.keys.evicted += std::mem::take(&mut effects.evicted);
        self.diagnostics.counters.freed_lazily += std::mem::take(&mut effects.freed_lazily);

        self.notify_remote(Event::Committed(effects, seq));
        if self.clients.tracking.is_on() {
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
            self.clients.common.waiting.note_database_ready(db);
        }
    }

    /// Publishes an event or a message that a leader has reported.
    pub(crate) fn publish_notification(&self, notification: &Notification) {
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
            let peer = if trace.origin == Origin::Script {
                "lua".to_owned()
            } else {
                client.borrow().link.peer.clone()
            };
            self.show(&peer, trace.db, table.entry(trace.spec).command, &borrowed(&trace.args));
        }
        for (spec, calls) in journal.calls.iter() {
            self.diagnostics.counters.count_calls(table.entry(spec), calls, self.config.latency_tracking);
        }
        for (code, count) in journal.errors.iter() {
            self.diagnostics.counters.count_errors(code, *count);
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
    pub(crate) fn notify(&self, name: &str, db: u8, key: &[u8]) {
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
