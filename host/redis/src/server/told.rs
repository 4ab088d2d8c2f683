//! What a commit means for others: when replies may leave, what listeners are told, who may go on.

use super::client::ClientRef;
use super::exec::Server;
use super::state::State;
use super::tracking::Changed;
use crate::cluster::News;
use crate::commands::Call;
use crate::config::SyncPolicy;
use crate::resp::reply::push_integer;
use crate::store::effects::{Class, Listeners, Notice};

impl Server {
    /// After a commit: when its reply may leave, and what listeners are told.
    pub(super) fn committed(&mut self, client: &ClientRef, seq: u64) {
        self.wait_until_durable(client, seq);
        self.state.rewatch(self.keys.txn().changes(), seq);
        let id = client.borrow().id;
        self.tell(seq, Some(id));
        client.borrow_mut().written_to = self.state.replication.offset;
    }

    /// With `appendfsync always` what a client is told from now on leaves when everything up to `seq` is durable.
    pub(super) fn wait_until_durable(&self, client: &ClientRef, seq: u64) {
        if self.state.config.sync == SyncPolicy::Always {
            let mut client = client.borrow_mut();
            client.needs_durable = client.needs_durable.max(seq);
        }
    }

    /// What a commit tells those who listen, cache keys, or wait for keys. `by` wrote, unless the server did.
    pub(super) fn tell(&mut self, seq: u64, by: Option<u64>) {
        if self.state.config.sync == SyncPolicy::Always {
            let committed = &self.state.common.committed;
            committed.set(committed.get().max(seq));
        }
        let effects = self.keys.effects();
        if !effects.stream.said.is_empty() {
            self.state.feed(&std::mem::take(&mut effects.stream.said));
        }
        self.state.counters.expired += std::mem::take(&mut effects.expired);
        self.state.counters.evicted += std::mem::take(&mut effects.evicted);
        self.state.counters.freed_lazily += std::mem::take(&mut effects.freed_lazily);
        if self.state.tracking.is_on() {
            self.state.tell_trackers(Changed {
                by,
                written: &effects.touched,
                overdue: &effects.overdue,
                read: std::mem::take(&mut effects.read),
                are_all: effects.is_flushed || !effects.swapped.is_empty(),
            });
        }
        if effects.notices.is_empty() && effects.touched.is_empty() && effects.swapped.is_empty() {
            return;
        }
        let notices = std::mem::take(&mut effects.notices);
        let touched = std::mem::take(&mut effects.touched);
        let swapped = std::mem::take(&mut effects.swapped);
        for notice in &notices {
            match notice {
                Notice::Event(event) => self.state.notify(event.name, event.db, &event.key),
                Notice::Message { to, channel, message } => {
                    self.state.publish(*to, channel, message);
                }
            }
        }
        let waiting = &self.state.common.waiting;
        self.state.wake(touched);
        if let Some(others) = self.state.others.as_ref().filter(|_| !swapped.is_empty()) {
            others.cluster.tell(News::Swapped);
        }
        for (a, b) in swapped {
            for db in [a, b] {
                waiting.note_ready(waiting.keys_of(db).into_iter().map(|key| (db, key)));
            }
        }
    }
}

impl State {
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
    /// Notes an event for those who listen.
    pub fn event(&mut self, class: Class, name: &'static str, key: &[u8]) {
        self.keys.event(class, name, self.db, key);
    }
}
