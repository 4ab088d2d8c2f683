//! Plugs the server into [`nokv_redis_executor`]: its own commands, its scripts, and its ACL.

use std::rc::Rc;
use std::time::Duration;

use nokv_redis_data::commands::Session;
use nokv_redis_data::unit::{Multi, Rules};
use nokv_redis_executor::catalog::Spec;
use nokv_redis_executor::executor;
pub use nokv_redis_executor::executor::{Borrowed, Executor, WOULD_BLOCK, borrowed, would_block};
use nokv_redis_executor::journal::Audited;
pub use nokv_redis_executor::journal::{Journal, Origin};
use nokv_redis_executor::leader::Runner;
pub use nokv_redis_executor::runtime::Runtime;
use nokv_redis_executor::scripts::{Paused, Scripts};
pub use nokv_redis_executor::site::{Detached, ScriptControl, Site};
use nokv_redis_executor::site::{Permissions, Server};

use crate::acl::User;
use crate::commands::adapter::ServerHost;
use crate::commands::{Call, Command, Entry, Table};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::server::diagnostics::audit;
use crate::server::prepare::Prepared;
use crate::store::keyspace::Keyspace;

/// A unit with borrowed arguments.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub(crate) entry: &'static Entry,
    pub(crate) args: &'r [&'r [u8]],
    /// The transaction, if the command is `EXEC`.
    pub(crate) multi: Option<&'r Multi>,
    /// The key that woke the command, if it was blocked.
    pub(crate) ready: Option<&'r [u8]>,
    /// The client is blocked in this command already.
    pub(crate) is_retry: bool,
    /// `maxmemory` was exceeded at its admission.
    pub(crate) lacks_room: bool,
    /// What an I/O thread has done ahead.
    pub(crate) prepared: Option<&'r Prepared>,
}

impl<'r> Request<'r> {
    pub const fn command(entry: &'static Entry, args: &'r [&'r [u8]]) -> Self {
        Self { entry, args, multi: None, ready: None, is_retry: false, lacks_room: false, prepared: None }
    }
}

impl<'r> From<Request<'r>> for executor::Request<'r> {
    fn from(Request { entry, args, multi, ready, lacks_room, .. }: Request<'r>) -> Self {
        Self { command: entry.index, args, multi, ready, lacks_room }
    }
}

/// Returns whether a command counts as a use of its keys, for the eviction policies.
pub(crate) fn is_use(command: &Command, is_no_touch: bool) -> bool {
    executor::is_use(command.name, command.flags, is_no_touch)
}

/// Creates what runs units at the leader of a region, with this server's commands and ACL syntax.
pub fn leader_runner() -> Runner {
    Runner::new(Table::shared().catalog(), parse_user)
}

/// Builds a user from its name and its rules.
pub(crate) fn parse_user(rules: &Rules) -> Option<Rc<dyn Permissions>> {
    let (name, rest) = rules.split_first()?;
    let mut user = User::nothing(std::str::from_utf8(name).ok()?);
    rest.iter().try_for_each(|rule| user.apply(rule)).ok()?;
    Some(Rc::new(user))
}

impl Permissions for User {
    fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.check(Table::shared().entry(spec), args).is_ok()
    }

    fn allows_any_key(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.may_read_all(Table::shared().entry(spec), args)
    }
}

impl Server for ServerHost<'_> {
    fn run(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        db: u8,
        keys: &mut Keyspace,
        session: &mut Session,
        in_exec: bool,
    ) -> Answer<Reply> {
        let command = self.state.table.entry(spec).command;
        let state = &mut *self.state;
        let of_script = session.in_script.then(|| state.script_client(self.client, db, session.protocol));
        let client = of_script.as_ref().unwrap_or(self.client);

        // An earlier `SELECT` in this transaction reaches the client only at the commit, so apply it
        // temporarily.
        let own_db = in_exec.then(|| std::mem::replace(&mut client.borrow_mut().db, db));
        let result = self.staged.around(state, self.client, |staged, state| {
            (command.handler)(&mut Call { args, command, db, keys, state, client, staged, in_exec })
        });

        if let Some(own_db) = own_db {
            client.borrow_mut().db = own_db;
            session.protocol = client.borrow().protocol;
            session.settings = state.data_settings();
        }
        result
    }

    fn audited(&self, spec: &Spec, args: &[&[u8]], db: u8) -> Option<Audited> {
        audit::describe(self.client, self.state.table.entry(spec), args, db)
    }

    fn scripts(&mut self) -> Scripts<'_> {
        self.state.scripts.lend()
    }

    fn paused(&mut self) -> Paused<'_> {
        let scripts = &mut self.state.scripts;
        Paused { run: &mut scripts.paused, replies: &mut scripts.replies }
    }

    fn busy_after(&self) -> Option<Duration> {
        let threshold = self.state.config.busy_after_ms;
        (threshold > 0).then(|| Duration::from_millis(threshold))
    }

    fn script_time_max(&self) -> Option<Duration> {
        self.state.persistence.replay_limits.map(|limits| limits.script_time)
    }

    fn is_no_touch(&self) -> bool {
        self.client.borrow().profile.no_touch
    }

    fn tracks_reads(&self) -> bool {
        self.state.clients.tracking.is_on() && self.client.borrow().tracks_reads()
    }

    fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        let entry = self.state.table.entry(spec);
        self.client.borrow().user.as_ref().is_none_or(|user| user.check(entry, args).is_ok())
    }

    fn check_access(&mut self, spec: &Spec, args: &[&[u8]], origin: Origin) -> Answer<()> {
        let entry = self.state.table.entry(spec);
        match origin {
            Origin::Multi => self.state.check_access(self.client, entry, args, true),
            Origin::Script => self.state.check_script_access(self.client, entry, args),
        }
    }

    fn check_role_in_script(&self, spec: &Spec, has_written: bool) -> Answer<()> {
        let command = self.state.table.entry(spec).command;
        self.state.check_role_in_script(&self.client.borrow(), command, has_written)
    }
}
