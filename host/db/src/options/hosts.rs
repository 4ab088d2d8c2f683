//! How a Redis server and a node treat each option. Their effective options, their warnings and the manual's
//! list all come from this table. An option without a row is applied.

use std::time::Duration;

use super::{OptionField, Options};

/// A node's memtable must hold the largest command together with the rest of its apply batch.
pub const NODE_MEM_TABLE_BYTES_MIN: usize = 32 << 20;

/// A program that runs a database for its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// A standalone Redis server.
    Server,
    /// A node of a cluster.
    Node,
}

/// How a host treats one option. Each text is shown to users.
#[derive(Clone, Copy)]
pub(super) enum Treatment {
    Applied,
    /// The option takes effect in another way than in the library.
    Mapped(&'static str),
    /// The host changes the option with this function, for the given reason.
    Overridden(&'static str, fn(&mut Options)),
}

use Treatment::{Applied, Mapped, Overridden};

const NO_LIMIT: &str = "0, since a replica must apply every write";
const RAFT_GROUPS: &str = "Raft groups the writes";
const MUST_WRITE: Treatment = Mapped("it stops if it has to write, usually at its start");
const CONFLICTS: Treatment = Overridden("always on", |o| o.detect_conflicts = true);

/// For each option, its treatment by a server and then by a node.
pub(super) const TREATMENTS: &[(&str, [Treatment; 2])] = &[
    ("read_only", [MUST_WRITE, MUST_WRITE]),
    ("create_if_missing", [Overridden("always on", |o| o.create_if_missing = true), Applied]),
    (
        "mem_table_bytes",
        [
            Applied,
            Overridden("at least 32 MiB", |o| {
                o.mem_table_bytes = o.mem_table_bytes.max(NODE_MEM_TABLE_BYTES_MIN)
            }),
        ],
    ),
    (
        "sync_writes",
        [
            Mapped("it starts with `appendfsync always`, unless `--sync` is given"),
            Mapped("every write is synced in any case"),
        ],
    ),
    (
        "manifest_sync",
        [Applied, Overridden("always on, since flushes truncate the Raft log", |o| o.manifest_sync = true)],
    ),
    ("max_batch_count", [Applied, Overridden(NO_LIMIT, |o| o.max_batch_count = 0)]),
    ("max_batch_bytes", [Applied, Overridden(NO_LIMIT, |o| o.max_batch_bytes = 0)]),
    ("write_batch_wait", [Applied, Overridden(RAFT_GROUPS, |o| o.write_batch_wait = Duration::ZERO)]),
    ("detect_conflicts", [CONFLICTS, CONFLICTS]),
    (
        "write_hot_key_limit",
        [
            Mapped("it counts commits, except those of replication"),
            Mapped("it counts commit attempts; further writes wait, as do commands batched with them"),
        ],
    ),
    (
        "hot_write_burst_threshold",
        [
            Applied,
            Overridden(RAFT_GROUPS, |o| {
                o.hot_write_burst_threshold = Options::default().hot_write_burst_threshold
            }),
        ],
    ),
    (
        "hot_write_batch_multiplier",
        [
            Applied,
            Overridden(RAFT_GROUPS, |o| {
                o.hot_write_batch_multiplier = Options::default().hot_write_batch_multiplier
            }),
        ],
    ),
];

impl std::fmt::Display for Treatment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Applied => f.write_str("applied"),
            Mapped(how) => write!(f, "mapped: {how}"),
            Overridden(why, _) => write!(f, "overridden: {why}"),
        }
    }
}

impl Host {
    /// Overrides the options that this host depends on. Returns a warning for each option that is set and not
    /// simply applied.
    pub fn adapt(self, options: &mut Options) -> Vec<String> {
        let warning = |(name, treatments): &(&str, [Treatment; 2])| {
            let field = OptionField::find(name)?;
            let treatment = treatments[self as usize];
            let given = field.value(options);
            let silent_value = match treatment {
                Applied => return None,
                Mapped(_) => field.default_value(),
                Overridden(_, set) => {
                    set(options);
                    field.value(options)
                }
            };
            (given != silent_value).then(|| format!("the option {name} = {given} is {treatment}"))
        };
        TREATMENTS.iter().filter_map(warning).collect()
    }
}

#[cfg(all(test, feature = "toml"))]
mod tests {
    use super::*;
    use crate::OPTION_FIELDS;

    /// Options in which only `field` differs from its default.
    fn changed(field: &OptionField) -> Option<Options> {
        ["true", "false", "7", "\"7s\""].into_iter().find_map(|text| {
            let mut options = Options::default();
            field.parse_into(&mut options, ::toml::de::DeValue::parse(text).ok()?.get_ref()).ok()?;
            (field.value(&options) != field.default_value()).then_some(options)
        })
    }

    #[test]
    fn adapt_changes_only_overridden_options_and_names_each_that_is_not_applied() {
        assert!(TREATMENTS.iter().all(|(name, _)| OptionField::find(name).and_then(changed).is_some()));
        for host in [Host::Server, Host::Node] {
            assert_eq!(host.adapt(&mut Options::default()), [""; 0]);
            for (field, given) in OPTION_FIELDS.iter().filter_map(|field| Some((field, changed(field)?))) {
                let row = TREATMENTS.iter().find(|(name, _)| *name == field.name);
                let treatment = row.map_or(Applied, |row| row.1[host as usize]);
                let mut options = given.clone();
                let warnings = host.adapt(&mut options);
                let differ = OPTION_FIELDS.iter().filter(|of| of.value(&options) != of.value(&given));
                assert!(
                    differ.map(|of| of.name).eq(matches!(treatment, Overridden(..)).then_some(field.name))
                );
                assert_eq!(warnings.len(), usize::from(!matches!(treatment, Applied)), "{}", field.name);
                assert!(warnings.iter().all(|warning| warning.contains(field.name)));
            }
        }
    }
}
