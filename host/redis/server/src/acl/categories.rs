//! ACL command categories such as `@read`, mostly derived from a command's flags and group.

use crate::commands::{Command, Flags};

/// The names, in Redis' order.
pub const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Categories of Redis 8, its modules, and Valkey. Rules may name them; only the first two have commands here.
const OF_MODULES: [&str; 10] =
    ["json", "bloom", "array", "cms", "cuckoo", "search", "tdigest", "timeseries", "topk", "pathhash"];

/// A set of categories: one bit for each of [`NAMES`], and for each category of a module.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Categories(u32);

impl Categories {
    /// The category of a name.
    pub fn named(name: &str) -> Option<Self> {
        let at = NAMES.iter().chain(&OF_MODULES).position(|known| known.eq_ignore_ascii_case(name))?;
        Some(Self(1 << at))
    }

    /// Returns whether the two sets intersect.
    pub(crate) const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// The names of the categories in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter(move |(at, _)| self.0 >> at & 1 == 1).map(|(_, name)| name)
    }

    /// The categories of a command. `parent` is set for a subcommand.
    pub fn of(command: &Command, parent: Option<&Command>) -> Self {
        let name = parent.map_or(command.name, |parent| parent.name);
        let has = |flag| command.flags.has(flag);
        // Redis also counts these as `@admin`.
        let is_admin = has(Flags::ADMIN)
            || matches!(name, "role" | "lastsave")
            || (name == "cluster" && matches!(command.name, "addslots" | "forget" | "meet" | "replicas"));
        let is_cluster_mode = matches!(name, "asking" | "readonly" | "readwrite");
        let is_help = command.name == "help";

        let mut all = Self(0);
        let mut add = |name: &str, when: bool| {
            if when {
                all.0 |= Self::named(name).map_or(0, |category| category.0);
            }
        };

        // `+@read` must not permit scripts, such as `EVAL_RO`.
        add("read", has(Flags::READ) && command.group != "scripting");
        add("write", has(Flags::WRITE));
        add("admin", is_admin);
        add("pubsub", has(Flags::PUBSUB));
        add("blocking", has(Flags::BLOCKING));
        add(if has(Flags::FAST) || is_cluster_mode { "fast" } else { "slow" }, true);
        add("dangerous", is_admin || DANGEROUS.contains(&name));
        add("keyspace", is_keyspace(name, if command.group.is_empty() { "" } else { command.group }));
        add(
            "connection",
            command.group == "connection"
                || is_cluster_mode
                || matches!(name, "command" | "wait" | "waitaof")
                || (is_help && name == "client"),
        );
        add("scripting", is_help && matches!(name, "script" | "function"));

        for (group, category) in [
            ("string", "string"),
            ("bitmap", "bitmap"),
            ("geo", "geo"),
            ("hyperloglog", "hyperloglog"),
            ("list", "list"),
            ("set", "set"),
            ("sorted-set", "sortedset"),
            ("hash", "hash"),
            ("scripting", "scripting"),
            ("stream", "stream"),
            ("transactions", "transaction"),
        ] {
            add(category, command.group == group);
        }

        add("json", name.starts_with("json."));
        add("bloom", name.starts_with("bf."));
        let is_sort = matches!(name, "sort" | "sort_ro");
        for category in ["list", "set", "sortedset"] {
            add(category, is_sort);
        }
        all
    }
}

const DANGEROUS: [&str; 12] = [
    "keys",
    "flushall",
    "flushdb",
    "sort",
    "sort_ro",
    "info",
    "role",
    "swapdb",
    "restore",
    "lastsave",
    "replicaof",
    "migrate",
];

fn is_keyspace(name: &str, group: &str) -> bool {
    match group {
        "generic" => !matches!(name, "sort" | "sort_ro" | "wait" | "waitaof"),
        _ => matches!(name, "dbsize" | "flushall" | "flushdb" | "swapdb"),
    }
}
