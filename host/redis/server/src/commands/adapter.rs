//! Runs data commands against the server's state: builds their session and host, and applies their side
//! effects.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nokv_redis_data::commands::{self as data, Host, Session, Settings, Wait};
use nokv_redis_data::cursors::Cursors;

use super::args::is;
use super::{Answer, Call, Command, Fail, Flags, Reply};
use crate::server::attempt::Staged;
use crate::server::clients::client::{Blocked, ClientRef};
use crate::server::clients::wait_queues::Class;
use crate::server::state::State;
use crate::store::effects::Listeners;

/// The subcommands of all data commands, in the order of their parents.
static SUBCOMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    data::all().flat_map(|command| command.subcommands).map(|command| adapt(command, &[])).collect()
});

static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let mut left = &SUBCOMMANDS[..];
    let commands = data::all().map(|command| {
        let own;
        (own, left) = left.split_at(command.subcommands.len());
        adapt(command, own)
    });
    commands.collect()
});

fn adapt(command: &data::Command, subcommands: &'static [Command]) -> Command {
    let data::Command { name, arity, flags, keys, group, since, summary, usage, .. } = *command;
    Command { name, arity, flags, keys, handler: run_by_executor, group, since, summary, usage, subcommands }
}

/// Each data command, with its description in the server's table.
pub(super) fn commands() -> impl Iterator<Item = (&'static Command, &'static data::Command)> {
    COMMANDS.iter().zip(data::all())
}

/// The handler of data commands and scripts in the server's table. The executor runs those itself.
pub(super) fn run_by_executor(call: &mut Call<'_>) -> Answer<Reply> {
    unreachable!("the executor runs {}", call.command.name)
}

impl Call<'_> {
    /// Lets a server command run non-blocking code that needs the context of a data command.
    pub(crate) fn with_data<T>(&mut self, work: impl FnOnce(&mut data::Call<'_>) -> T) -> T {
        self.in_session(&data::Command::NEW, work)
    }

    /// Runs `work` as the data command `command`, then applies its session's side effects to the server.
    pub(crate) fn in_session<T>(
        &mut self,
        command: &'static data::Command,
        work: impl FnOnce(&mut data::Call<'_>) -> T,
    ) -> T {
        let mut session = {
            let client = self.client.borrow();
            Session {
                is_master: client.replication.is_master,
                in_script: self.state.scripts.is_client(self.client),
                is_subscribed: client.subscriptions() > 0,
                may_stream: self.may_stream(),
                ..Session::new(self.state.data_settings(), client.protocol)
            }
        };

        let result = work(&mut data::Call {
            args: self.args,
            command,
            db: self.db,
            keys: self.keys,
            session: &mut session,
            host: &ServerHost { state: self.state, client: self.client, staged: self.staged },
            in_exec: self.in_exec,
            ready: None,
        });

        debug_assert!(session.wait.is_none(), "a server command runs no code that blocks");
        self.state.diagnostics.counters.keys.hits += session.hits;
        self.state.diagnostics.counters.keys.misses += session.misses;
        if let Some(db) = session.selected {
            self.client.borrow_mut().db = db;
        }
        if let Some(rest) = session.rest {
            self.client.borrow_mut().output.rest = Some(rest);
        }
        result
    }
}

impl State {
    /// The settings that data commands depend on.
    pub(crate) fn data_settings(&self) -> Settings {
        Settings {
            bulk_bytes_max: self.config.bulk_bytes_max,
            request_bytes_max: self.request_bytes_max(),
            hll_sparse_bytes_max: self.config.hll_sparse_bytes_max,
            stream_node_entries: self.config.stream_node_entries,
            small: self.config.small,
            eviction: self.config.eviction,
            rdb_target: self.config.rdb_target,
            master: data::MasterRules {
                skips_keys: self.config.skips_unsupported,
                deletes_empty_json: self.replication.link.deletes_empty_json,
            },
        }
    }

    /// Blocks a client on keys of `db`, or until the key counts are known. The timeout starts now.
    pub(crate) fn block(&self, client: &ClientRef, db: u8, wait: Wait) {
        let since = Instant::now();
        let until = (wait.seconds > 0.0)
            .then(|| Duration::try_from_secs_f64(wait.seconds).ok())
            .flatten()
            .and_then(|timeout| since.checked_add(timeout));
        let args: Vec<&[u8]> = wait.args.iter().map(Vec::as_slice).collect();
        let keys: Vec<&[u8]> = wait.keys.iter().map(Vec::as_slice).collect();
        let blocked = Blocked::new(&args, db, &keys, (since, until), wait.otherwise);
        let mut client = client.borrow_mut();
        let class = self.table.named(&args).map_or(Class::Each, |entry| class_of(entry.command, &args));
        self.clients.common.waiting.add_in(client.id, &blocked, class);
        if wait.is_for_count {
            self.clients.common.waiting.add_for_count(client.id);
        }
        client.blocked = Some(blocked);
    }
}

/// The class of a blocked command.
fn class_of(command: &Command, args: &[&[u8]]) -> Class {
    match command.group {
        "list" => Class::List,
        "sorted-set" => Class::SortedSet,
        // `XREADGROUP` with `CLAIM` may find entries even if the previous consumer found none, so it is
        // always tried.
        "stream" if command.flags.has(Flags::WRITE) && !args.iter().any(|arg| is(arg, "claim")) => {
            let group = args.windows(2).find(|pair| is(pair[0], "group"));
            group.map_or(Class::Each, |pair| Class::Group(pair[1].to_vec()))
        }
        _ => Class::Each,
    }
}

/// The server as the host of a client's data commands. The client must not be borrowed mutably while they
/// run.
pub(crate) struct ServerHost<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) client: &'a ClientRef,
    pub(crate) staged: &'a mut Staged,
}

impl Host for ServerHost<'_> {
    fn cursors(&self) -> Answer<&Cursors> {
        Ok(&self.state.cursors)
    }

    fn subscribers(&self, to: Listeners, channel: &[u8], message_bytes: usize) -> Answer<usize> {
        /// Channel names up to this length skip the check of pattern-matching cost. Only a pathological
        /// pattern is too expensive for them, and its subscriber then gets the error instead of the
        /// publisher.
        const SHORT_CHANNEL_BYTES: usize = 256;
        let state = &*self.state;
        let bytes = channel.len() + message_bytes;
        let at_peers = state.remote_status.subscribers.reached(to, channel);
        let most = state.request_bytes_max().max(bytes);
        let fits = |copies: usize| bytes.saturating_mul(copies) <= most;

        if (channel.len() <= SHORT_CHANNEL_BYTES && fits(state.clients.by_id.len()))
            || self.client.borrow().replication.is_master
        {
            return Ok(state.clients.pubsub.count(to, channel) + at_peers);
        }

        let count = state.clients.pubsub.checked_count(to, channel)?;
        // A client with many matching patterns is bounded by its own output limit.
        let copies = count.min(state.clients.by_id.len());
        if fits(copies) {
            return Ok(count + at_peers);
        }
        Err(Fail::text(format!(
            "ERR {copies} copies of the message would exceed the memory limit of one request ({} bytes); it was not sent",
            state.request_bytes_max()
        )))
    }

    fn may_read_any_key(&self, args: &[&[u8]]) -> bool {
        let client = self.client.borrow();
        let Ok(entry) = self.state.table.resolve(args) else { return false };
        client.user.as_ref().is_none_or(|user| user.may_read_all(entry, args))
    }
}
