//! Commands that wait: for keys, or until the keys are counted.

use std::rc::Rc;

use nokv_core::formats::redis::Kind;
use nokv_redis_data::commands as data;

use super::client::{Blocked, ClientRef};
use super::exec::Server;
use crate::commands::{Call, Command};
use crate::fail::Answer;
use crate::resp::reply::Reply;

impl Server {
    /// Answers those who wait for the number of keys, if it is known by now.
    pub fn serve_counted(&mut self) {
        if self.is_busy() {
            return;
        }
        if !self.state.common.waiting.is_for_count() || matches!(self.keys.counts().are_known(), Ok(false)) {
            return;
        }
        for id in self.state.common.waiting.take_for_count() {
            let Some(client) = self.state.clients.get(&id).map(Rc::clone) else { continue };
            let blocked = client.borrow_mut().blocked.take();
            if let Some(blocked) = blocked {
                self.retry(&client, blocked, None, None);
            }
        }
    }

    /// Runs commands again that wait for keys which were written, key by key in the order of the writes, each for that key
    /// alone: those that wait for the type that it has now, first come first served. Who finds nothing again keeps its
    /// place in all queues; one that is to end is not among them.
    pub fn serve_waiting(&mut self) {
        while !self.is_busy()
            && let Some((db, key)) = self.state.common.waiting.next_ready()
        {
            for id in self.state.common.waiting.of(db, &key) {
                self.begin();
                // A key that cannot be read now is met by the command itself, which says so.
                let kind = self.keys.find(db, &key).ok().map(|found| found.map(|found| found.kind));
                self.expire_met();
                let Some(client) = self.state.clients.get(&id).map(Rc::clone) else { continue };
                if client.borrow().close.is_some() {
                    continue;
                }
                let Some(blocked) = client.borrow_mut().blocked.take() else { continue };
                self.retry(&client, blocked, kind, Some(&key));
            }
        }
    }

    /// `kind`: what the key holds now, where that is known.
    fn retry(
        &mut self,
        client: &ClientRef,
        blocked: Blocked,
        kind: Option<Option<Kind>>,
        ready: Option<&[u8]>,
    ) {
        let args: Vec<&[u8]> = blocked.args.iter().map(Vec::as_slice).collect();
        let entry = match self.state.table.resolve(&args) {
            Ok(entry) if kind.is_none_or(|kind| waits_for(entry.command, kind)) => entry,
            _ => {
                client.borrow_mut().blocked = Some(blocked);
                return;
            }
        };
        client.borrow_mut().is_asking = true;
        // Its user may have lost the right since.
        let answer = match self.state.check_access(client, entry, &args, false) {
            Ok(()) => self.transaction(client, entry.command, &args, ready),
            Err(fail) => Err(fail),
        };
        let spent = blocked.spent + self.clock.step();
        let id = client.borrow().id;
        if client.borrow().blocked.is_some() {
            // It waits on, as from the beginning.
            let mut client = client.borrow_mut();
            let mut blocked = blocked;
            blocked.spent = spent;
            client.blocked = Some(blocked);
            return client.answer(&Reply::None);
        }
        self.state.common.waiting.remove(id, &blocked);
        self.state.note_run(client, entry, &args, spent, answer.is_err());
        let reply = answer.unwrap_or_else(|fail| self.failed(client, &fail));
        let mut client = client.borrow_mut();
        client.answer(&reply);
        client.wake.notify_one();
        // One write can answer many clients before any of their connections runs.
        self.state.note_bytes(&mut client);
        drop(client);
        self.state.shed_clients();
    }
}

impl Call<'_> {
    /// Which of the keys that a command takes from it is to try: all, or the one that it was woken for.
    pub fn candidates<'k>(&self, keys: &'k [&'k [u8]]) -> &'k [&'k [u8]] {
        data::candidates(self.ready, keys)
    }

    /// Lets the client wait until one of `keys` is written; the command runs again then. After `seconds` (0: never) it is
    /// answered `otherwise`; at once within a transaction.
    pub fn wait_for(&mut self, keys: &[&[u8]], seconds: f64, otherwise: Reply) -> Reply {
        self.wait_as(self.args, keys, seconds, otherwise)
    }

    /// As [`Call::wait_for`], with other arguments when the command runs again.
    pub fn wait_as(&mut self, args: &[&[u8]], keys: &[&[u8]], seconds: f64, otherwise: Reply) -> Reply {
        let (reply, wait) =
            self.in_session(&data::Command::NEW, |call| call.wait_as(args, keys, seconds, otherwise));
        self.reply_or_block(reply, wait)
    }

    /// Lets the client wait until the keys are counted; the command runs again then.
    ///
    /// # Errors
    /// Within a transaction, which cannot wait.
    pub fn wait_for_count(&mut self) -> Answer<Reply> {
        let (answer, wait) = self.in_session(&data::Command::NEW, |call| call.wait_for_count());
        answer.map(|reply| self.reply_or_block(reply, wait))
    }
}

/// Does a command wait for a key that holds this now? A consumer is told, too, if there is no stream any more.
fn waits_for(command: &Command, kind: Option<Kind>) -> bool {
    let wanted = match command.group {
        "sorted-set" => Kind::SortedSet,
        "stream" => Kind::Stream,
        _ => Kind::List,
    };
    kind == Some(wanted) || command.name == "xreadgroup"
}
