//! Serves clients after a sync has failed under `appendfsync always`.
//!
//! The last writes are visible but will never be durable, and no reply may reveal them. So a command runs,
//! without waiting for a sync, if it reads no key or only keys that those writes left alone. All others get
//! `MISCONF`.

use nokv_core::formats::redis::SYSTEM_SPACES;

use crate::commands::{Entry, Flags};
use crate::config::SyncPolicy;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::background::syncer::SyncHandle;
use crate::server::clients::client::ClientRef;
use crate::server::memory::eviction::Room;
use crate::server::state::Server;
use crate::server::state::State;
use crate::store::backend::{Table, Unchanged};

/// Commands that reveal more than their flags and key arguments say.
const READS_ANY_KEY: &[&str] = &["exec", "sort_ro", "sync", "psync", "waitaof", "debug", "function"];

impl State {
    /// Whether a reply that waits for a sync would wait for ever.
    #[inline]
    pub(in crate::server) fn is_sync_broken(&self) -> bool {
        self.config.sync == SyncPolicy::Always
            && self.persistence.sync.as_ref().is_some_and(SyncHandle::has_failed)
    }
}

impl Server {
    #[cold]
    pub(super) fn run_after_failed_sync(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        args: &[&[u8]],
    ) -> Answer<Reply> {
        let durable = self.state.persistence.sync.as_ref().map(SyncHandle::durable).unwrap_or_default();
        let db = client.borrow().db;
        if !self.sees_only(durable.seq, db, entry, args)? {
            crate::server::clients::client::take_multi(client, entry.command);
            self.state.diagnostics.note_rejected(entry);
            return Err(Fail::text(durable.failure_line()));
        }
        self.state.clients.common.committed.set(0);
        self.state.persistence.sees_only_durable = true;
        let answer = self.run(client, entry, args, Room::Enough);
        self.state.persistence.sees_only_durable = false;
        answer
    }

    /// Whether the command's reply is independent of the writes after `since`.
    fn sees_only(&mut self, since: u64, db: u8, entry: &Entry, args: &[&[u8]]) -> Answer<bool> {
        let command = entry.command;
        if READS_ANY_KEY.contains(&entry.parent.unwrap_or(command).name)
            || [Flags::WRITE, Flags::SCRIPT, Flags::SCANS_KEYS]
                .into_iter()
                .any(|flag| command.flags.has(flag))
        {
            return Ok(false);
        }
        if !command.flags.has(Flags::READ) {
            return Ok(true);
        }
        let table = Table::Keys(self.keys.space(db));
        let keys = command.keys.positions(args).into_iter().flatten().filter_map(|at| args.get(at));
        for (table, key) in keys.map(|key| (table, *key)).chain([(Table::System, SYSTEM_SPACES)]) {
            if !self.keys.txn().backend().is_unchanged(&Unchanged { table, key: key.to_vec(), since })? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
