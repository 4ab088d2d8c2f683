//! All commands by name.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::LazyLock;

use nokv_redis_data::commands as data;

use super::*;
use crate::acl::categories::Categories;
use crate::executor::leader::{self, Needs};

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
    /// `get`, `config|get`.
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
    /// Indexes into `entries`.
    by_name: HashMap<&'static str, usize, BuildHasherDefault<NameHasher>>,
    /// Commands by name, each followed by its subcommands.
    entries: Vec<Entry>,
    /// For each of `entries`, the data command that it stands for.
    data: Vec<Option<&'static data::Command>>,
}

/// FNV-1a. The set of names is fixed, so hash flooding is impossible.
struct NameHasher(u64);

impl Default for NameHasher {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        // `HashMap` takes its control byte from the upper bits of the hash, so mix the lower bits into them.
        self.0 ^ (self.0 << 32)
    }
}

static SHARED: LazyLock<Table> = LazyLock::new(Table::new);

impl Table {
    /// The longest name of a command, those of `rename-command` included.
    pub const NAME_BYTES_MAX: usize = 64;

    /// Builds the table with the default names.
    pub fn new() -> Self {
        let own = GROUPS.iter().flat_map(|group| group.iter()).map(|command| (command, None));
        let mut all: Vec<_> =
            own.chain(adapter::commands().map(|(command, data)| (command, Some(data)))).collect();
        all.sort_by_key(|(command, _)| command.name);
        let mut table = Self { by_name: HashMap::default(), entries: Vec::new(), data: Vec::new() };
        for (command, data) in all {
            table.by_name.insert(command.name, table.entries.len());
            table.add(command, None, data);
            for (at, sub) in command.subcommands.iter().enumerate() {
                table.add(sub, Some(command), data.map(|data| &data.subcommands[at]));
            }
        }
        table
    }

    /// The table after `rename-command`, given (old, new) pairs. An empty new name disables the command. The
    /// table is leaked.
    pub fn renamed(names: &[(String, String)]) -> &'static Self {
        if names.is_empty() {
            return Self::shared();
        }
        let mut table = Self::new();
        let places: Vec<_> = names.iter().map(|(old, _)| table.by_name.remove(old.as_str())).collect();
        for ((_, new), place) in names.iter().zip(places) {
            if let Some(place) = place.filter(|_| !new.is_empty()) {
                table.by_name.insert(String::leak(new.clone()), place);
            }
        }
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
        let debug = parent.filter(|parent| parent.name == "debug").and_then(|_| self.place_of(b"debug"));
        let counted = debug.unwrap_or(index);
        let categories = Categories::of(command, parent);
        let is_plain = command.flags.has(Flags::CHEAP);
        let at_leader = data.and_then(|_| leader::needs(command));
        self.entries.push(Entry { command, parent, full, categories, index, counted, is_plain, at_leader });
        self.data.push(data);
    }

    /// The data command that an entry stands for; `None` if it needs the server's state.
    pub fn data(&self, entry: &Entry) -> Option<&'static data::Command> {
        self.data.get(entry.index).copied().flatten()
    }

    /// The entry of a full name, such as `xinfo|stream`, whatever `rename-command` says.
    pub fn by_full_name(&self, name: &str) -> Option<&Entry> {
        let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
        let entry = Self::shared().named(&[command.as_bytes(), subcommand.as_bytes()])?;
        self.entries.get(entry.index)
    }

    /// The process-wide table with the default names.
    pub fn shared() -> &'static Self {
        &SHARED
    }

    /// All commands and subcommands, by name.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// All top-level commands, sorted by name.
    pub fn all(&self) -> Vec<&'static Command> {
        self.entries.iter().filter(|entry| entry.parent.is_none()).map(|entry| entry.command).collect()
    }

    /// Finds a command by name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<&'static Command> {
        self.place_of(name).and_then(|at| self.entries.get(at)).map(|entry| entry.command)
    }

    fn place_of(&self, name: &[u8]) -> Option<usize> {
        let mut lower = [0u8; Self::NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.by_name.get(std::str::from_utf8(lower).ok()?).copied()
    }

    /// Finds the command or subcommand of `args`, without checking the arity.
    pub fn named(&self, args: &[&[u8]]) -> Option<&Entry> {
        let at = self.place_of(args.first()?)?;
        let entry = self.entries.get(at)?;
        let subs = self.entries.get(at + 1..=at + entry.command.subcommands.len()).unwrap_or_default();
        let sub = args
            .get(1)
            .and_then(|name| subs.iter().find(|sub| sub.command.name.as_bytes().eq_ignore_ascii_case(name)));
        sub.or(Some(entry))
    }

    /// Finds the command or subcommand of `args`, and checks the arity.
    ///
    /// # Errors
    /// The command is unknown, or the number of arguments is wrong.
    pub fn resolve(&self, args: &[&[u8]]) -> Answer<&Entry> {
        let name = args.first().copied().unwrap_or_default();
        let place = self.place_of(name);
        let Some((at, entry)) = place.and_then(|at| Some((at, self.entries.get(at)?))) else {
            return Err(unknown(args));
        };
        let command = entry.command;
        if command.subcommands.is_empty() || args.len() < 2 {
            if !command.takes(args.len()) {
                return Err(Fail::arity(command.name));
            }
            return Ok(entry);
        }
        let subs = self.entries.get(at + 1..=at + command.subcommands.len()).unwrap_or_default();
        let is_named = |sub: &&Entry| sub.command.name.as_bytes().eq_ignore_ascii_case(args[1]);
        match subs.iter().find(is_named) {
            Some(sub) if !sub.command.takes(args.len()) => Err(Fail::arity(&sub.full)),
            Some(sub) => Ok(sub),
            None => Ok(entry),
        }
    }
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

/// Bytes of a command's name, and of its arguments, that an error shows.
const SHOWN_BYTES_MAX: usize = 128;

fn unknown(args: &[&[u8]]) -> Fail {
    let shown = |bytes: &[u8], most: usize| -> String {
        String::from_utf8_lossy(&bytes[..bytes.len().min(most)]).into_owned()
    };
    let name = shown(args.first().copied().unwrap_or_default(), SHOWN_BYTES_MAX);
    let (mut rest, mut bytes) = (String::new(), 0);
    for arg in args.iter().skip(1) {
        let Some(room @ 1..) = SHOWN_BYTES_MAX.checked_sub(bytes) else { break };
        rest.push_str(&format!("'{}' ", shown(arg, room)));
        bytes += arg.len().min(room) + 3;
    }
    Fail::text(format!("ERR unknown command '{name}', with args beginning with: {rest}"))
}
