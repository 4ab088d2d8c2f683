//! A unit that has left the inline route: it owns its arguments, and knows what it needs.

use nokv_redis_data::cursors;
use nokv_redis_data::unit::{Audience, Caller, Code, Multi, SpaceKey, Unit, owned};
use nokv_redis_executor::catalog::Needs;

use crate::commands::{Entry, Flags, Keys};
use crate::executor::{Request, borrowed};
use crate::fail::Answer;
use crate::server::clients::client::ClientRef;
use crate::server::remote::Topic;
use crate::server::state::{Server, State};
use crate::store::effects::Listeners;
use crate::store::keyspace::Keyspace;

/// Approximate memory overhead per argument.
const ARG_BYTES: usize = 16;
/// A script that runs on a worker or region leader needs subscriber counts if it calls `PUBLISH`. Up to this
/// size, the list of all subscriptions is sent with every script, in case it does.
const AUDIENCE_BYTES_MAX: usize = 2048;

/// Why a unit did not finish inline.
pub enum Deferral {
    /// The unit would wait for the disk or the network, or would run too long.
    Slow,
    /// Other units own these keys.
    Owners(Vec<SpaceKey>),
    /// It needs the commit lock: another unit holds it, or writers are parked. A reader needs it if the holder
    /// withholds an expiry.
    Turn,
    /// The pool has no room for its reply.
    Memory,
    /// `maxmemory` is exceeded, and the victims are on disk. If nothing can go, a unit that `grows` fails.
    Eviction { grows: bool },
}

/// A deferred unit with its routing requirements.
pub struct Pending {
    pub entry: &'static Entry,
    pub unit: Unit,
    /// The union of the flags of its commands. A script that may write has [`Flags::WRITE`].
    pub flags: Flags,
    /// Database and name of its declared and watched keys.
    pub keys: Vec<(u8, Vec<u8>)>,
    /// The database in which the unit starts.
    pub db: u8,
    /// The version of a cluster's shared state under which it was admitted.
    pub version: u64,
    /// The size of its arguments.
    pub bytes: usize,
    /// The unit can only run on the connection thread.
    pub needs_server: bool,
    /// No region leader can run the unit, so it needs a transaction.
    pub needs_transaction: bool,
    /// A region leader can run the unit only if its region also holds the elements of the unit's keys.
    pub needs_elements: bool,
    /// The unit's scripts receive the list of all subscriptions, even beyond [`AUDIENCE_BYTES_MAX`].
    needs_audience: bool,
    /// The unit may select another database.
    pub selects: bool,
    may_block: bool,
    /// The unit is another attempt of the command in which the client is blocked.
    pub is_retry: bool,
    /// The replies of requests that came after it and needed no execution, such as `QUEUED`.
    pub(crate) later_replies: Vec<u8>,
    pub(super) deferral: Deferral,
    /// `maxmemory` was exceeded at its admission.
    pub lacks_room: bool,
    /// The shared state has changed since its admission.
    is_renewed: bool,
    /// The cursors of the scans that its commands resume.
    pub cursors: Vec<u64>,
    code: Vec<Code>,
    channels: Vec<(Listeners, Vec<u8>)>,
}

impl Pending {
    pub fn request<'r>(&'r self, args: &'r [&'r [u8]]) -> Request<'r> {
        Request {
            prepared: None,
            entry: self.entry,
            args,
            multi: self.unit.multi.as_ref(),
            ready: self.unit.ready.as_deref(),
            is_retry: self.is_retry,
            lacks_room: self.lacks_room,
        }
    }

    pub const fn writes(&self) -> bool {
        self.flags.has(Flags::WRITE)
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.entry.command.name == "watch"
    }

    /// Returns whether the unit may read all keys of a database, and not only a page or a count of them.
    pub(crate) fn scans_all(&self) -> bool {
        self.flags.has(Flags::SCANS_KEYS)
            && !matches!(self.entry.command.name, "scan" | "dbsize" | "randomkey")
    }

    /// Returns whether the unit runs nested commands: it is a transaction or a script.
    pub(crate) const fn is_compound(&self) -> bool {
        self.unit.multi.is_some() || self.flags.has(Flags::SCRIPT)
    }

    /// Returns whether the client's next request has to wait for its result before it is even admitted.
    pub(crate) const fn ends_batch(&self) -> bool {
        self.needs_server || self.selects || self.may_block()
    }

    pub(crate) const fn may_block(&self) -> bool {
        self.may_block
    }

    /// The scripts and libraries that the unit calls.
    pub fn code(&self) -> &[Code] {
        &self.code
    }

    /// The size of its arguments and its code.
    pub fn size(&self) -> usize {
        self.bytes + self.code.iter().map(|code| code.text.len()).sum::<usize>()
    }

    /// Prepares to retry a unit that needed server state. A script may only have needed subscriber counts for
    /// `PUBLISH`, so it is first retried with all subscriptions, and only then on the connection thread.
    pub(crate) const fn escalate(&mut self) {
        self.needs_server |= self.needs_audience || !self.flags.has(Flags::SCRIPT);
        self.needs_audience = true;
        self.needs_transaction = true;
    }

    /// Turns the unit into the next attempt of a blocked command, after `key` was written.
    pub(crate) fn wake(&mut self, key: &(u8, Vec<u8>)) {
        self.is_retry = true;
        self.unit.ready = Some(key.1.clone());
        // Route a pop by this key alone: it reads its other keys only if this one has an element. A region
        // leader that lacks those keys then declines the unit.
        if !matches!(self.entry.command.keys, Keys::Streams | Keys::Range { last: 2, .. }) {
            self.keys = vec![key.clone()];
        }
    }

    /// Replaces this unit with `new`, the same request analyzed under a newer version of the cluster's shared
    /// state.
    pub fn renew(&mut self, mut new: Self) {
        new.is_renewed = true;
        new.later_replies = std::mem::take(&mut self.later_replies);
        if let Some(key) = self.unit.ready.take() {
            new.wake(&(self.db, key));
        }
        *self = new;
    }

    /// Its declared keys, in the key spaces that their databases have now.
    pub(crate) fn space_keys<'p>(&'p self, keys: &'p Keyspace) -> impl Iterator<Item = (u8, &'p [u8])> {
        self.keys.iter().map(|(db, key)| (keys.space(*db), &key[..]))
    }
}

/// Returns whether a command may block. A stream read blocks only with `BLOCK`. Mistaking a name for that
/// option is harmless: it only ends the batch early.
fn may_block(entry: &Entry, args: &[&[u8]]) -> bool {
    let reads_streams = matches!(entry.command.keys, Keys::Streams);
    let has_option = || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"block"));
    entry.command.flags.has(Flags::BLOCKING) && (!reads_streams || has_option())
}

/// The declared keys of some units.
pub(crate) fn declared_keys(units: &[Pending], keys: &Keyspace) -> Vec<SpaceKey> {
    units.iter().flat_map(|unit| unit.space_keys(keys)).map(|(space, key)| (space, key.to_vec())).collect()
}

impl Server {
    /// Copies a unit for later execution, and determines its routing requirements.
    pub fn defer(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        (args, multi): (&[&[u8]], Option<Multi>),
        deferral: Deferral,
    ) -> Pending {
        let mut pending = Pending {
            entry,
            unit: Unit { args: owned(args), multi: None, ready: None },
            flags: Flags(0),
            keys: Vec::new(),
            db: client.borrow().db,
            version: self.state.remote_status.version,
            is_renewed: false,
            bytes: 0,
            needs_server: false,
            needs_transaction: false,
            needs_elements: false,
            needs_audience: false,
            selects: false,
            may_block: may_block(entry, args),
            is_retry: false,
            later_replies: Vec::new(),
            deferral,
            lacks_room: false,
            cursors: Vec::new(),
            code: Vec::new(),
            channels: Vec::new(),
        };

        let mut db = client.borrow().db;
        let Some(multi) = multi else {
            self.state.describe(&mut pending, entry, args, &mut db);
            pending.needs_server |=
                client.borrow().user.as_ref().is_some_and(|user| user.check(entry, args).is_err());
            return pending;
        };

        for watched in &multi.watches {
            pending.bytes += ARG_BYTES + watched.condition.key.len();
            pending.keys.push((watched.db, watched.condition.key.clone()));
        }

        for args in &multi.commands {
            let args = borrowed(args);
            let user = client.borrow().user.clone();
            // Only the connection thread can record a denial in `ACL LOG`.
            match self.state.table.resolve(&args) {
                Ok(entry) if user.is_none_or(|user| user.check(entry, &args).is_ok()) => {
                    self.state.describe(&mut pending, entry, &args, &mut db);
                }
                _ => pending.needs_server = true,
            }
        }

        pending.unit.multi = Some(multi);
        pending
    }

    /// Repeats the checks of admission whose outcome may have changed while a unit waited.
    pub(crate) fn readmit(&mut self, client: &ClientRef, pending: &Pending) -> Answer<()> {
        if pending.is_retry || pending.is_renewed {
            self.state.check_access(client, pending.entry, &borrowed(&pending.unit.args), false)?;
        }
        if self.state.takes_all() {
            return Ok(());
        }
        pending.unit.commands().iter().try_for_each(|args| {
            let args = borrowed(args);
            self.state.check_role(client, self.state.table.resolve(&args)?.command, &args)
        })
    }

    /// Collects the client and server state that a worker or region leader needs to run `units`.
    pub fn caller(&self, client: &ClientRef, units: &[Pending]) -> Caller {
        let state = &self.state;
        let client = client.borrow();
        let mut code: Vec<Code> = Vec::new();
        for new in units.iter().flat_map(|unit| &unit.code) {
            if !code.iter().any(|known| std::sync::Arc::ptr_eq(&known.text, &new.text)) {
                code.push(new.clone());
            }
        }

        let has_script = units.iter().any(|unit| unit.flags.has(Flags::SCRIPT));
        let needs_all = units.iter().any(|unit| unit.needs_audience);
        let bytes_max = if needs_all { usize::MAX } else { AUDIENCE_BYTES_MAX };
        let mut audience = if has_script { state.whole_audience(bytes_max) } else { Audience::default() };
        for (to, channel) in units.iter().flat_map(|unit| &unit.channels) {
            let at_peers = state.remote_status.subscribers.reached(*to, channel);
            let count = state.clients.pubsub.checked_count(*to, channel).ok().map(|own| own + at_peers);
            audience.channels.extend(count.map(|count| (*to, channel.clone(), count)));
        }

        // Scripts and SORT check rights while they run.
        let checks_rights = units.iter().any(|unit| unit.is_compound() || !unit.flags.has(Flags::CHEAP));
        let user = client.user.as_ref().filter(|user| checks_rights && !user.is_unrestricted()).map(|user| {
            let rights = crate::acl::User { passwords: Vec::new(), ..(**user).clone() };
            rights.words()
        });

        Caller {
            db: client.db,
            spaces: self.keys.spaces(),
            protocol: client.protocol,
            settings: state.data_settings(),
            events: state.listened(),
            user,
            code,
            audience,
        }
    }
}

impl State {
    /// Adds one command of a unit to its description. `db` follows `SELECT`.
    fn describe(&mut self, pending: &mut Pending, entry: &'static Entry, args: &[&[u8]], db: &mut u8) {
        let command = entry.command;
        pending.flags = pending.flags.and(command.flags);
        pending.bytes += args.iter().map(|arg| ARG_BYTES + arg.len()).sum::<usize>();
        let key_at = |at: usize| args.get(at).map(|key| (*db, key.to_vec()));
        // The usual case needs no list of positions.
        if matches!(command.keys, Keys::Range { first: 1, last: 1, .. }) {
            pending.keys.extend(key_at(1));
        } else {
            pending.keys.extend(command.keys.positions(args).into_iter().flatten().filter_map(key_at));
        }

        if command.flags.has(Flags::SCRIPT) {
            // The connection thread reports a script that is unknown or does not compile.
            let Some((code, flags)) =
                self.scripts.cache.code_of(command.name, args[1], &self.scripts.libraries)
            else {
                pending.needs_server = true;
                return;
            };
            if !pending.code.iter().any(|known| std::sync::Arc::ptr_eq(&known.text, &code.text)) {
                pending.code.push(code);
            }
            pending.needs_server |= self.scripts.may_run_all || self.is_stale();
            if !command.flags.has(Flags::READ) && !flags.is_read_only() {
                pending.flags = pending.flags.and(Flags::WRITE);
            }
            return;
        }

        pending.needs_server |= self.table.data(entry).is_none();
        // Only the first unit of a batch passes admission again. A write that this server refuses now that it
        // is a replica must therefore not be batched.
        pending.needs_server |= self.is_replica() && self.is_gateway() && command.flags.has(Flags::WRITE);
        pending.cursors.extend(cursors::resumed_by(command.name, args));
        // A leader has no cursors.
        pending.needs_transaction |= entry.at_leader.is_none() || !pending.cursors.is_empty();
        pending.needs_elements |= entry.at_leader == Some(Needs::Elements);

        match command.name {
            "select" => {
                pending.selects = true;
                *db = std::str::from_utf8(args[1]).ok().and_then(|db| db.parse().ok()).unwrap_or(*db);
            }
            "publish" => pending.channels.push((Listeners::Channels, args[1].to_vec())),
            "spublish" => pending.channels.push((Listeners::Shards, args[1].to_vec())),
            // `PFCOUNT` caches the cardinality in the value, so it may write.
            "pfcount" => pending.flags = pending.flags.and(Flags::WRITE),
            _ => {}
        }
    }

    /// All subscriptions, if their names take at most `bytes_max`.
    fn whole_audience(&self, bytes_max: usize) -> Audience {
        let names = Topic::ALL.into_iter().flat_map(|topic| self.subscribed_names(topic));
        let mut sizes = names.scan(0, |bytes, name| {
            *bytes += ARG_BYTES + name.len();
            Some(*bytes)
        });
        if sizes.any(|bytes| bytes > bytes_max) {
            return Audience::default();
        }
        let channels = [(Listeners::Channels, Topic::Channel), (Listeners::Shards, Topic::Shard)];
        let channels = channels.into_iter().flat_map(|(to, topic)| {
            self.subscribed_names(topic).map(move |name| {
                (
                    to,
                    name.clone(),
                    self.clients.pubsub.count(to, name) + self.remote_status.subscribers.reached(to, name),
                )
            })
        });
        let patterns = self
            .subscribed_names(Topic::Pattern)
            .map(|pattern| (pattern.clone(), self.subscribers_of(Topic::Pattern, pattern)));
        Audience { channels: channels.collect(), patterns: patterns.collect(), is_complete: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn a_read_of_streams_ends_a_batch_only_with_block() {
        let mut bench = Bench::new();
        for (command, ends_batch) in [
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", false),
            ("XREAD STREAMS s 0", false),
            ("XREADGROUP GROUP g c Block 0 STREAMS s >", true),
            ("XREAD BLOCK 1 STREAMS s $", true),
            ("BLPOP l 1", true),
        ] {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let entry = bench.server.state.table.resolve(&args).expect("a command");
            let unit = bench.server.defer(&bench.client, entry, (&args, None), Deferral::Slow);
            assert_eq!(unit.ends_batch(), ends_batch, "{command}");
        }
    }
}
