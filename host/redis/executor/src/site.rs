//! Where a unit runs: on the connection thread, with the server's state, or detached from it, on a worker or
//! at a leader.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use nokv_redis_data::commands::{Host, Session};
use nokv_redis_data::cursors::Cursors;
use nokv_redis_data::unit::{Caller, Rules};
use parking_lot::Mutex;

use crate::catalog::{Catalog, Spec};
use crate::executor::WOULD_BLOCK;
use crate::fail::{Answer, Fail};
use crate::glob::Matcher;
use crate::journal::{Audited, Origin};
use crate::resp::reply::Reply;
use crate::runtime::Runtime;
use crate::scripts::libraries::Libraries;
use crate::scripts::{Paused, ScriptCache, Scripts};
use crate::store::effects::Listeners;
use crate::store::keyspace::Keyspace;

/// Maximum total size of a published message's copies on a worker or region leader. A larger fan-out is left
/// to the connection thread, which checks it against the server's limits.
const FAN_OUT_BYTES_MAX: usize = 16 << 20;

/// Where a unit runs.
pub enum Site<'s> {
    Server(&'s mut dyn Server),
    Detached(Detached<'s>),
}

/// The server and the calling client, on the connection thread.
pub trait Server: Host {
    /// Runs a command that needs the server's state, in the open transaction.
    fn run(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        db: u8,
        keys: &mut Keyspace,
        session: &mut Session,
        in_exec: bool,
    ) -> Answer<Reply>;

    /// Describes one of its commands for the audit log; `None` if the command needs no record.
    fn audited(&self, spec: &Spec, args: &[&[u8]], db: u8) -> Option<Audited>;

    /// The server's scripts and functions.
    fn scripts(&mut self) -> Scripts<'_>;

    /// Where a script waits while other clients are answered.
    fn paused(&mut self) -> Paused<'_>;

    /// `busy-reply-threshold`; `None` if it is off.
    fn busy_after(&self) -> Option<Duration>;

    /// The time after which a script fails. Only the scripts of a file have one.
    fn script_time_max(&self) -> Option<Duration>;

    /// `CLIENT NO-TOUCH`.
    fn is_no_touch(&self) -> bool;

    /// Returns whether the client caches the keys that it reads now (`CLIENT TRACKING`).
    fn tracks_reads(&self) -> bool;

    /// Returns whether the client's user may run a command. Logs nothing.
    fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool;

    /// Checks the ACL for a nested command, and logs a denial.
    fn check_access(&mut self, spec: &Spec, args: &[&[u8]], origin: Origin) -> Answer<()>;

    /// Checks that the replication state permits a script's command.
    fn check_role_in_script(&self, spec: &Spec, has_written: bool) -> Answer<()>;
}

/// The ACL of a restricted user, on a worker or region leader.
pub trait Permissions {
    /// Returns whether the user may run a command.
    fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool;

    /// Returns whether the user may run a command that can read any key.
    fn allows_any_key(&self, spec: &Spec, args: &[&[u8]]) -> bool;
}

/// Parses [`Caller::user`]. Returns `None` if a rule is invalid.
pub type ParseUser = fn(&Rules) -> Option<Rc<dyn Permissions>>;

/// The substitute for the server's state on a worker or region leader.
pub struct Detached<'d> {
    pub catalog: &'static Catalog,
    pub caller: &'d Caller,
    pub cache: &'d mut ScriptCache,
    pub libraries: &'d mut Libraries,
    /// The server rejects writes now. A script that tries to write must rerun on the connection thread to get
    /// the error.
    pub denies_writes: bool,
    /// The caller's rights; `None` if they are unrestricted.
    pub user: Option<&'d dyn Permissions>,
    /// The server's `SCAN` cursors; `None` on a region leader.
    pub cursors: Option<&'d Cursors>,
    /// Lets the connection thread watch and kill scripts. `None` on a region leader, where a step budget
    /// limits them.
    pub control: Option<&'d ScriptControl>,
    pub is_no_touch: bool,
    pub tracks_reads: bool,
    /// Set if the attempt was abandoned because only the connection thread can run the unit.
    pub needs_server: &'d Cell<bool>,
}

/// Lets the connection thread watch and kill the scripts of a worker.
#[derive(Debug, Default)]
pub struct ScriptControl {
    /// `busy-reply-threshold`; `None` if it is off.
    pub busy_after: Option<Duration>,
    /// The script that has run for longer than that: its name, whether it is a function, and its start.
    pub slow: Mutex<Option<(String, bool, Instant)>>,
    /// The command of that script, for `FUNCTION STATS`.
    pub command: Mutex<Vec<Vec<u8>>>,
    /// The number of slow scripts of the whole server, so that admission needs no lock.
    pub slow_scripts: std::sync::Arc<std::sync::atomic::AtomicUsize>,
    pub has_written: AtomicBool,
    /// `SCRIPT KILL`: the running script ends with an error.
    pub is_killed: AtomicBool,
    /// The server is stopping: the unit ends without effect.
    pub is_aborted: AtomicBool,
}

impl ScriptControl {
    /// Sets or clears the slow script.
    pub fn set_slow(&self, script: Option<(String, bool, Instant)>) {
        use std::sync::atomic::Ordering::Relaxed;
        let mut slow = self.slow.lock();
        match (slow.is_some(), script.is_some()) {
            (false, true) => drop(self.slow_scripts.fetch_add(1, Relaxed)),
            (true, false) => drop(self.slow_scripts.fetch_sub(1, Relaxed)),
            _ => {}
        }
        *slow = script;
    }
}

impl Site<'_> {
    pub(crate) fn host(&self) -> &dyn Host {
        match self {
            Self::Server(server) => &**server,
            Self::Detached(detached) => detached,
        }
    }

    pub(crate) fn scripts(&mut self) -> Scripts<'_> {
        match self {
            Self::Server(server) => server.scripts(),
            Self::Detached(Detached { cache, libraries, .. }) => {
                Scripts { cache, libraries, may_run_all: false }
            }
        }
    }

    /// Returns where a paused script is kept. `None` on a worker or leader, where scripts do not pause.
    pub(crate) fn paused(&mut self) -> Option<Paused<'_>> {
        match self {
            Self::Server(server) => Some(server.paused()),
            Self::Detached(_) => None,
        }
    }

    pub(crate) fn is_paused(&mut self) -> bool {
        self.paused().is_some_and(|paused| paused.run.is_some())
    }

    pub(crate) const fn control(&self) -> Option<&ScriptControl> {
        match self {
            Self::Server(..) => None,
            Self::Detached(detached) => detached.control,
        }
    }

    /// Abandons the attempt, so that the unit runs on the connection thread.
    pub(crate) fn need_server(&self) -> Fail {
        match self {
            Self::Server(..) => WOULD_BLOCK,
            Self::Detached(detached) => detached.need_server(),
        }
    }

    pub(crate) fn is_no_touch(&self) -> bool {
        match self {
            Self::Server(server) => server.is_no_touch(),
            Self::Detached(detached) => detached.is_no_touch,
        }
    }

    pub(crate) fn tracks_reads(&self) -> bool {
        match self {
            Self::Server(server) => server.tracks_reads(),
            Self::Detached(detached) => detached.tracks_reads,
        }
    }

    /// Returns whether the caller's user may run a command.
    pub(crate) fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        match self {
            Self::Server(server) => server.allows(spec, args),
            Self::Detached(detached) => detached.user.is_none_or(|user| user.allows(spec, args)),
        }
    }

    /// Checks a command of a transaction again, because the user may have changed since it was queued. A
    /// transaction leaves the connection thread only after all its commands have passed this check.
    pub(crate) fn check_queued(&mut self, spec: &Spec, args: &[&[u8]]) -> Answer<()> {
        match self {
            Self::Server(server) => server.check_access(spec, args, Origin::Multi),
            Self::Detached(_) => Ok(()),
        }
    }
}

impl<'d> Detached<'d> {
    /// A site for an unrestricted user, without the server's cursors and without control of scripts.
    pub const fn new(
        catalog: &'static Catalog,
        caller: &'d Caller,
        runtime: &'d mut Runtime,
        needs_server: &'d Cell<bool>,
    ) -> Self {
        Self {
            catalog,
            caller,
            cache: &mut runtime.cache,
            libraries: &mut runtime.libraries,
            denies_writes: false,
            user: None,
            cursors: None,
            control: None,
            is_no_touch: false,
            tracks_reads: false,
            needs_server,
        }
    }

    fn need_server(&self) -> Fail {
        self.needs_server.set(true);
        WOULD_BLOCK
    }

    /// Counts the subscribers that a message reaches. `None` if the caller's lists do not tell, or a pattern
    /// cannot be matched.
    fn count_subscribers(&self, to: Listeners, channel: &[u8]) -> Option<usize> {
        let audience = &self.caller.audience;
        let known = audience.channels.iter().find(|(kind, name, _)| *kind == to && name == channel);
        if known.is_some() || !audience.is_complete {
            return known.map(|(.., count)| *count);
        }
        if to != Listeners::Channels {
            return Some(0);
        }
        let mut matcher = Matcher::for_name(channel);
        audience
            .patterns
            .iter()
            .map(|(pattern, count)| {
                Some(usize::from(matcher.matches_again(pattern, channel, false).ok()?) * count)
            })
            .sum()
    }
}

impl Host for Detached<'_> {
    fn cursors(&self) -> Answer<&Cursors> {
        // A region leader has no cursor cache. The error makes the gateway run the unit on a worker.
        self.cursors.ok_or(WOULD_BLOCK)
    }

    fn subscribers(&self, to: Listeners, channel: &[u8], message_bytes: usize) -> Answer<usize> {
        let fits = |count: &usize| count.saturating_mul(channel.len() + message_bytes) <= FAN_OUT_BYTES_MAX;
        self.count_subscribers(to, channel).filter(fits).ok_or_else(|| self.need_server())
    }

    fn may_read_any_key(&self, args: &[&[u8]]) -> bool {
        self.user
            .is_none_or(|user| self.catalog.resolve(args).is_ok_and(|spec| user.allows_any_key(spec, args)))
    }
}
