//! Validates a prepared result on the connection thread, within the command's transaction.
//!
//! A read is used only if the command would give the same reply now:
//! 1. the client's database, its key space, the protocol and the settings are the same;
//! 2. no key that it has read was written since it began, not even in the open transaction;
//! 3. none of those keys, or of their fields, has expired;
//! 4. it has to send no `keymiss` event.
//!
//! By the second rule, it needs no snapshot: a write between two of its reads makes it invalid.

use nokv_redis_data::commands::{Session, Settings};
use nokv_redis_executor::executor::note_cached;

use super::{Prepared, Read, View};
use crate::executor::{Request, is_use};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::server::attempt::Attempt;
use crate::server::clients::client::{Client, ClientRef};
use crate::server::state::Server;
use crate::store::effects::Class;

/// The validation rules. A test disables them one at a time, to show that it would notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Database,
    Spaces,
    Protocol,
    Settings,
    Writes,
    OwnWrites,
    Expiry,
    MissEvents,
    Tracking,
}

impl Rule {
    #[cfg(not(test))]
    const fn is_broken(self) -> bool {
        false
    }
}

impl View {
    /// Returns whether the client and the server are still in the state that this view assumes.
    pub(super) fn holds(&self, server: &Server, client: &Client, settings: &Settings) -> bool {
        let caller = &self.caller;
        (caller.db == client.db || Rule::Database.is_broken())
            && (caller.spaces == server.keys.spaces() || Rule::Spaces.is_broken())
            && (caller.protocol == client.protocol || Rule::Protocol.is_broken())
            && (caller.settings == *settings || Rule::Settings.is_broken())
    }
}

impl Prepared {
    /// The encoded reply, if the request's last attempt has used this result.
    pub(in crate::server) fn take_reply(&self) -> Option<Vec<u8>> {
        let Self::Read(read) = self else { return None };
        read.is_adopted.take().then(|| {
            read.reply_bytes.set(0);
            read.reply.take()
        })
    }
}

impl Server {
    /// Runs a unit in the open transaction. If it uses a prepared read, [`Prepared::take_reply`] has the
    /// reply.
    #[inline]
    pub(in crate::server) fn execute(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        attempt: &mut Attempt,
    ) -> Answer<Reply> {
        if request
            .prepared
            .is_some_and(|prepared| self.adopt(client, request, prepared, &mut attempt.session))
        {
            return Ok(Reply::None);
        }
        attempt.run(&mut self.state, &mut self.keys, client, |executor| executor.execute(request))
    }

    /// Uses a prepared result if it is still valid. Returns whether the command need not run.
    #[inline(never)]
    fn adopt(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        prepared: &Prepared,
        session: &mut Session,
    ) -> bool {
        let read = match prepared {
            Prepared::Read(read) => read,
            Prepared::Write(values) => {
                values.take().into_iter().for_each(|value| value.offer());
                return false;
            }
        };

        let client = client.borrow();
        let command = request.entry.command;
        read.is_adopted.set(self.is_valid(&client, read, session));
        if !read.is_adopted.get() {
            self.state.diagnostics.counters.totals.prepared_reads_dropped += 1;
            return false;
        }

        self.state.diagnostics.counters.totals.prepared_reads_used += 1;
        self.keys.adopt(&read.footprint, is_use(command, client.profile.no_touch));
        session.hits += read.hits;
        session.misses += read.misses;
        if client.tracks_reads() && !Rule::Tracking.is_broken() {
            note_cached(self.keys.effects(), &command.keys, request.args);
        }
        true
    }

    fn is_valid(&mut self, client: &Client, read: &Read, session: &Session) -> bool {
        let footprint = &read.footprint;
        let bytes = read.reply_bytes.get();
        let has_events = read.misses > 0 && self.keys.effects().listened.meets(Class::KEY_MISS);
        bytes > 0
            && self.keys.budget().check_tentative(bytes).is_ok()
            && read.view.holds(self, client, &session.settings)
            && (!has_events || Rule::MissEvents.is_broken())
            && (footprint.lasts_at(self.keys.now()) || Rule::Expiry.is_broken())
            && (!self.keys.overwrites(footprint) || Rule::OwnWrites.is_broken())
            && (self.keys.is_unchanged(footprint) || Rule::Writes.is_broken())
    }
}
