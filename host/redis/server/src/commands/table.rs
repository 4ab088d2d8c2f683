//! All commands by name: the executor's [`Catalog`], and an [`Entry`] with the handler and documentation of
//! each.

use std::sync::LazyLock;

use nokv_redis_data::commands as data;
use nokv_redis_executor::catalog::{Catalog, Needs, Spec};

use super::*;
use crate::acl::categories::Categories;

/// The commands that need the server's state.
const GROUPS: &[&[Command]] = &[
    acl::COMMANDS,
    checkpoint::COMMANDS,
    clients::COMMANDS,
    config::COMMANDS,
    connection::COMMANDS,
    databases::COMMANDS,
    debug::COMMANDS,
    functions::COMMANDS,
    info::COMMANDS,
    introspection::COMMANDS,
    latency::COMMANDS,
    memory::COMMANDS,
    messaging::COMMANDS,
    migrate::COMMANDS,
    replication::COMMANDS,
    scripts::COMMANDS,
    sentinel::COMMANDS,
    server::COMMANDS,
    transactions::COMMANDS,
];

/// A command with its precomputed metadata.
pub struct Entry {
    /// The command.
    pub command: &'static Command,
    /// The parent, for a subcommand.
    pub parent: Option<&'static Command>,
    /// The full name, such as `get` or `config|get`.
    pub full: String,
    /// Its categories.
    pub categories: Categories,
    /// The index in the table and in per-command arrays.
    pub index: usize,
    /// The index under which calls are counted. As in Redis, all `DEBUG` subcommands share one.
    pub counted: usize,
    /// The command may share one commit with other pipelined commands; see [`crate::server::pipeline`].
    pub is_plain: bool,
    /// The data that a region must hold for its leader to run the command; `None` if a leader never runs it.
    pub at_leader: Option<Needs>,
}

/// All commands by name.
pub struct Table {
    catalog: Catalog,
    /// In the order of the catalog.
    entries: Vec<Entry>,
}

static SHARED: LazyLock<Table> = LazyLock::new(Table::new);

impl Table {
    /// The longest name of a command, those of `rename-command` included.
    pub const NAME_BYTES_MAX: usize = Catalog::NAME_BYTES_MAX;

    /// Builds the table with the default names.
    pub fn new() -> Self {
        let own = GROUPS.iter().flat_map(|group| group.iter()).map(|command| (command, None));
        let mut all: Vec<_> =
            own.chain(adapter::commands().map(|(command, data)| (command, Some(data)))).collect();
        all.sort_by_key(|(command, _)| command.name);
        let mut table = Self { catalog: Catalog::default(), entries: Vec::new() };
        for (command, data) in all {
            table.add(command, None, data);
            for (at, sub) in command.subcommands.iter().enumerate() {
                table.add(sub, Some(command), data.map(|data| &data.subcommands[at]));
            }
        }
        table
    }

    /// The table after `rename-command`, given (old, new) pairs. An empty new name disables the command. The
    /// table is leaked.
    pub(crate) fn renamed(names: &[(String, String)]) -> &'static Self {
        if names.is_empty() {
            return Self::shared();
        }
        let mut table = Self::new();
        table.catalog.rename(names);
        Box::leak(Box::new(table))
    }

    fn add(
        &mut self,
        command: &'static Command,
        parent: Option<&'static Command>,
        data: Option<&'static data::Command>,
    ) {
        let full = match parent {
            Some(parent) => format!("{}|{}", parent.name, command.name),
            None => command.name.to_owned(),
        };
        let index = self.entries.len();
        let debug = parent.filter(|parent| parent.name == "debug").and_then(|_| self.catalog.find(b"debug"));
        let counted = debug.map_or(index, |debug| debug.index);
        let categories = Categories::of(command, parent);
        let is_plain = command.flags.has(Flags::CHEAP);

        let Command { name, arity, flags, keys, group, .. } = *command;
        let is_subcommand = parent.is_some();
        let subcommands = command.subcommands.len();
        let spec = Spec {
            name,
            full: full.clone(),
            arity,
            flags,
            keys,
            group,
            index,
            is_subcommand,
            subcommands,
            data,
        };

        let at_leader = spec.needs();
        self.catalog.push(spec);
        self.entries.push(Entry { command, parent, full, categories, index, counted, is_plain, at_leader });
    }

    /// The commands as the executor knows them.
    pub(crate) const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The executor's description of an entry. All tables have the same indexes.
    pub(crate) fn spec(&self, entry: &Entry) -> &Spec {
        self.catalog.at(entry.index)
    }

    /// The inverse of [`Table::spec`].
    pub(crate) fn entry(&self, spec: &Spec) -> &Entry {
        &self.entries[spec.index]
    }

    /// The data command that an entry stands for; `None` if it needs the server's state.
    pub(crate) fn data(&self, entry: &Entry) -> Option<&'static data::Command> {
        self.spec(entry).data
    }

    /// The command with a full name, such as `xinfo|stream`, whatever `rename-command` says.
    pub(crate) fn by_full_name(&self, name: &str) -> Option<&Spec> {
        let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
        let entry = Self::shared().named(&[command.as_bytes(), subcommand.as_bytes()])?;
        Some(self.spec(entry))
    }

    /// The process-wide table with the default names.
    pub fn shared() -> &'static Self {
        &SHARED
    }

    /// All commands and subcommands, by name.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entries that clients may see and call.
    pub fn listed(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter().filter(|entry| !entry.command.flags.has(Flags::OF_MASTERS))
    }

    /// All top-level commands, sorted by name.
    pub fn all(&self) -> Vec<&'static Command> {
        self.entries.iter().filter(|entry| entry.parent.is_none()).map(|entry| entry.command).collect()
    }

    /// Finds a command by name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<&'static Command> {
        self.catalog.find(name).map(|spec| self.entry(spec).command)
    }

    /// Finds the command or subcommand of `args`, without checking the arity.
    pub fn named(&self, args: &[&[u8]]) -> Option<&Entry> {
        self.catalog.named(args).map(|spec| self.entry(spec))
    }

    /// Finds the command or subcommand of `args`, and checks the arity.
    ///
    /// # Errors
    /// The command is unknown, or the number of arguments is wrong.
    pub fn resolve(&self, args: &[&[u8]]) -> Answer<&Entry> {
        self.catalog.resolve(args).map(|spec| self.entry(spec))
    }
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}
