//! The settings of a server, from all their sources.
//!
//! 1. [`Sources`] reads each file and argument once, into assignments with a name, a value and an origin. A
//!    mistake within one source is reported there.
//! 2. `resolve` decides which assignments apply. It reads no file, and `docs/reference/server.md` has
//!    its precedence as a table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

use nokv_db::Options;
#[cfg(feature = "redis")]
use nokv_redis::conf_file::Directive;

#[cfg(feature = "redis")]
mod conf;
#[cfg(feature = "redis")]
mod flags;
#[cfg(feature = "redis")]
mod redis_table;
mod resolve;
mod toml_file;

#[cfg(feature = "redis")]
use flags::RedisFlag;
#[cfg(feature = "redis")]
pub use flags::{read_password, set_address};
pub use resolve::resolve;
pub use toml_file::{NodeFlags, scalar_text};

/// Where settings come from, in the order of precedence: each overrides those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The options file that a `redis.conf` names with `nokv-options`.
    OptionsOfConf,
    /// The file of `--config` at this position.
    File(usize),
    /// The options file that `--nokv-options` names.
    OptionsOfArgument,
    /// Redis settings as arguments, such as `--maxmemory 1gb`.
    Arguments,
    /// The command's own flags.
    Flags,
}

#[derive(Debug, Clone)]
enum Value {
    /// An option of the engine: the field of that name in this file's options.
    Option(Rc<OptionsFile>),
    /// The directory of the database, as the key `work_dir` or `workdir`.
    WorkDir(PathBuf),
    /// A flag of `nokv serve`, with its checked values.
    NodeFlag(Vec<String>),
    /// A Redis setting or directive. An `include` has the lines of its files.
    #[cfg(feature = "redis")]
    Lines(Vec<Directive>),
    /// A flag that sets a Redis setting.
    #[cfg(feature = "redis")]
    Flag(RedisFlag),
}

/// The options of one TOML file, on top of the defaults.
#[derive(Debug)]
struct OptionsFile {
    name: String,
    options: Options,
}

#[derive(Debug, Clone)]
struct Assignment {
    name: String,
    value: Value,
    /// The file and line, or the flag. It never shows the value, which may be a password.
    place: String,
}

/// The assignments of one source, in its order.
#[derive(Debug, Clone)]
struct Layer {
    source: Source,
    /// The file, if it is a `redis.conf`.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "there is no such file"))]
    conf: Option<PathBuf>,
    assignments: Vec<Assignment>,
}

/// All sources of settings that have been read.
#[derive(Debug, Default)]
pub struct Sources {
    layers: Vec<Layer>,
    has_options_file: bool,
    /// What `CONFIG GET nokv-options` shows unless that is set.
    #[cfg(feature = "redis")]
    shown_options_file: Option<PathBuf>,
}

/// The settings that apply.
#[derive(Debug, Default)]
pub struct Settings {
    /// The options of the engine. `None` if no file has any.
    pub options: Option<Options>,
    /// The names of the options that the user has set.
    pub explicit: BTreeSet<String>,
    /// `work_dir`, unless the Redis setting `dir` has overridden it.
    pub work_dir: Option<PathBuf>,
    /// A `work_dir` that `dir` has overridden. Whether that matters depends on what the directories hold.
    pub unused_work_dir: Option<(PathBuf, Overridden)>,
    /// The flags of `nokv serve` that the files set, by their long names.
    pub node_flags: BTreeMap<String, NodeFlag>,
    /// The Redis settings; `None` if no source has one.
    #[cfg(feature = "redis")]
    pub redis: Option<nokv_redis::Config>,
    /// The values that were overridden where the user may not expect it.
    pub overridden: Vec<Overridden>,
}

/// A flag of `nokv serve` that a file sets.
#[derive(Debug)]
pub struct NodeFlag {
    /// One checked text, or those of a list.
    pub values: Vec<String>,
    /// The file and line.
    pub place: String,
}

/// A value that does not apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overridden {
    pub name: String,
    /// The location of the overridden value.
    pub loser: String,
    /// The location of the value that applies.
    pub winner: String,
    /// Whether the overridden value is in a file that `nokv-options` names.
    pub is_of_named_file: bool,
}

impl std::fmt::Display for Overridden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} has no effect, because {} overrides it", self.name, self.loser, self.winner)
    }
}

#[cfg(all(test, feature = "redis"))]
mod tests;
