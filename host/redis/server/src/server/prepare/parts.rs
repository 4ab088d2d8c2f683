//! Divides requests into commands that each read one key or one member, so that no cache miss hides another.

use nokv_redis_data::commands::reads::Reads;

use crate::acl::User;
use crate::commands::{Flags, Table};
use crate::executor::{Executor, Request, would_block};

/// The most commands of one trial run, which only finds cache misses. On the connection thread,
/// they share the budget of one tentative attempt.
pub(in crate::server) const COMMANDS_MAX: usize = 128;

/// The commands of a trial run, which finds cache misses, and never commits.
pub struct Parts<'a> {
    table: &'static Table,
    /// The arguments of each command.
    pub all: Vec<Vec<&'a [u8]>>,
}

impl<'a> Parts<'a> {
    /// Starts without commands.
    pub const fn new(table: &'static Table) -> Self {
        Self { table, all: Vec::new() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.all.len() >= COMMANDS_MAX
    }

    /// Adds the parts of a command. If `has_run`, leaves out a part that equals the command.
    pub fn add(&mut self, args: &[&'a [u8]], has_run: bool) {
        let Ok(entry) = self.table.resolve(args) else { return };
        let command = entry.command;
        let room = COMMANDS_MAX - self.all.len();
        let (split, has_one_key) = match Reads::of(command.keys, command.flags) {
            Reads::Key => (None, true),
            Reads::Members(members) => (Some((2, members.step)), true),
            Reads::Keys(keys) => (Some((1, keys.step)), false),
            Reads::Other => (None, false),
        };
        let has_one_key = has_one_key && self.table.data(entry).is_some();
        // What a local command changes in the server's memory outlives its transaction.
        if (!entry.is_plain && !has_one_key) || command.flags.has(Flags::LOCAL) {
            let read: &[u8] = if command.runs_script() { b"get" } else { b"exists" };
            let positions = command.keys.positions(args).unwrap_or_default();
            let keys = positions.iter().filter_map(|at| args.get(*at));
            self.all.extend(keys.take(room).map(|key| vec![read, *key]));
        } else if let Some((shared, step)) = split.filter(|(shared, step)| args.len() > shared + step) {
            let (shared, rest) = args.split_at(shared);
            self.all.extend(rest.chunks_exact(step).take(room).map(|own| [shared, own].concat()));
        } else if !has_run && room > 0 {
            self.all.push(args.to_vec());
        }
    }

    /// Runs the parts that `user` may run, so that the thread's fetch records all their cache misses. Returns
    /// whether nothing missed. The transaction must not commit.
    pub(in crate::server) fn find_misses(&self, executor: &mut Executor<'_>, user: Option<&User>) -> bool {
        // A write that misses may leave its key half changed. Only plain commands can follow each other
        // there.
        let mut interrupted = Vec::new();
        let mut is_warm = true;
        for args in &self.all {
            let Ok(entry) = self.table.resolve(args) else { continue };
            let may_run = user.is_none_or(|user| user.check(entry, args).is_ok())
                && interrupted
                    .iter()
                    .all(|(key, was_plain)| *key != args.get(1) || (*was_plain && entry.is_plain));
            // The request reports any error when it runs.
            if may_run && would_block(&executor.execute(Request::command(entry, args))) {
                is_warm = false;
                if executor.keys.budget().check().is_err() {
                    break;
                }
                if entry.command.flags.has(Flags::WRITE) {
                    interrupted.push((args.get(1), entry.is_plain));
                }
            }
        }
        is_warm
    }
}
