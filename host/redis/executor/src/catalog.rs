//! Commands by name. The server fills the catalog, because the executor must also recognise the commands that
//! only the server can run.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use crate::commands::{Command, Flags, Keys};
use crate::fail::{Answer, Fail};

/// What the executor knows of a command or subcommand.
pub struct Spec {
    /// Its name, in lower case.
    pub name: &'static str,
    /// `get`, `config|get`.
    pub full: String,
    /// The argument count, including the command and subcommand names. A negative value is a minimum.
    pub arity: i32,
    pub flags: Flags,
    /// The positions of key arguments.
    pub keys: Keys,
    /// The group of `COMMAND DOCS`.
    pub group: &'static str,
    /// Its index in the catalog.
    pub index: usize,
    pub is_subcommand: bool,
    /// The number of its subcommands, which follow it in the catalog.
    pub subcommands: usize,
    /// The implementation of a data command; `None` for a script command or one that needs the server's
    /// state.
    pub data: Option<&'static Command>,
}

/// What a region must hold for its leader to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The keys.
    Keys,
    /// Also their elements, or their expiry index entries.
    Elements,
}

impl Spec {
    /// What the command needs at a leader; `None` if it never runs there.
    pub fn needs(&self) -> Option<Needs> {
        // A generic command mostly needs only the key. If not, the leader declines it.
        let is_single_row = matches!(self.group, "string" | "bitmap" | "hyperloglog" | "generic");
        self.runs_at_leader().then_some(if is_single_row { Needs::Keys } else { Needs::Elements })
    }

    pub(crate) const fn runs_at_leader(&self) -> bool {
        self.data.is_some() && !self.flags.has(Flags::SCANS_KEYS) && !self.flags.has(Flags::LOCAL)
    }

    /// Returns whether the arity allows this many arguments.
    #[inline]
    pub const fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }
}

/// All commands by name.
#[derive(Default)]
pub struct Catalog {
    /// Indexes into `specs`.
    by_name: HashMap<&'static [u8], usize, BuildHasherDefault<NameHasher>>,
    /// The entries of `by_name` that have a [`short_name`].
    by_short_name: HashMap<u64, usize, BuildHasherDefault<NameHasher>>,
    /// Each command is followed by its subcommands.
    specs: Vec<Spec>,
}

/// A name of up to seven bytes as an integer. A leading 1 keeps names of different lengths distinct.
fn short_name(name: impl ExactSizeIterator<Item = u8>) -> Option<u64> {
    (name.len() < 8).then(|| name.fold(1u64, |short, byte| (short << 8) | u64::from(byte)))
}

/// FNV-1a, or one multiplication for a short name. The set of names is fixed, so hash flooding is impossible.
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

    fn write_u64(&mut self, short: u64) {
        self.0 = short.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    }

    /// Skips the length prefix of a slice: a key is a single name.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        // `HashMap` takes its control byte from the upper bits of the hash, so mix the lower bits into them.
        self.0 ^ (self.0 << 32)
    }
}

impl Catalog {
    /// The longest name of a command, those of `rename-command` included.
    pub const NAME_BYTES_MAX: usize = 64;

    /// Appends a command, or the next subcommand of the last command.
    pub fn push(&mut self, spec: Spec) {
        assert_eq!(spec.index, self.specs.len(), "{} is out of order", spec.full);
        if !spec.is_subcommand {
            self.by_name.insert(spec.name.as_bytes(), spec.index);
            self.by_short_name.extend(short_name(spec.name.bytes()).map(|short| (short, spec.index)));
        }
        self.specs.push(spec);
    }

    /// Applies `rename-command`, given (old, new) pairs. An empty new name disables the command. The names
    /// are leaked.
    pub fn rename(&mut self, names: &[(String, String)]) {
        let places: Vec<_> = names.iter().map(|(old, _)| self.by_name.remove(old.as_bytes())).collect();
        for ((_, new), place) in names.iter().zip(places) {
            if let Some(place) = place
                && !new.is_empty()
            {
                let new: &'static str = String::leak(new.clone());
                self.by_name.insert(new.as_bytes(), place);
            }
        }
        self.by_short_name = self
            .by_name
            .iter()
            .filter_map(|(name, index)| Some((short_name(name.iter().copied())?, *index)))
            .collect();
    }

    /// The command with a [`Spec::index`].
    #[inline]
    pub fn at(&self, index: usize) -> &Spec {
        &self.specs[index]
    }

    /// Finds a top-level command by name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<&Spec> {
        if let Some(short) = short_name(name.iter().map(u8::to_ascii_lowercase)) {
            return self.specs.get(*self.by_short_name.get(&short)?);
        }
        let mut lower = [0u8; Self::NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.iter_mut().zip(name).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
        self.specs.get(*self.by_name.get(&*lower)?)
    }

    /// Finds the command or subcommand of `args`, without checking the arity.
    #[inline]
    pub fn named(&self, args: &[&[u8]]) -> Option<&Spec> {
        let command = self.find(args.first()?)?;
        args.get(1).and_then(|name| self.subcommand(command, name)).or(Some(command))
    }

    /// Finds the command or subcommand of `args`, and checks the arity.
    pub fn resolve(&self, args: &[&[u8]]) -> Answer<&Spec> {
        let command = self.find(args.first().copied().unwrap_or_default()).ok_or_else(|| unknown(args))?;
        self.resolve_found(command, args)
    }

    /// Resolves `args` like [`Catalog::resolve`], given their top-level command.
    pub(crate) fn resolve_found<'c>(&'c self, command: &'c Spec, args: &[&[u8]]) -> Answer<&'c Spec> {
        if command.subcommands == 0 || args.len() < 2 {
            return if command.takes(args.len()) { Ok(command) } else { Err(Fail::arity(command.name)) };
        }
        match self.subcommand(command, args[1]) {
            Some(sub) if !sub.takes(args.len()) => Err(Fail::arity(&sub.full)),
            Some(sub) => Ok(sub),
            None => Ok(command),
        }
    }

    fn subcommand(&self, parent: &Spec, name: &[u8]) -> Option<&Spec> {
        let subs = self.specs.get(parent.index + 1..=parent.index + parent.subcommands)?;
        subs.iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// Bytes of a command's name, and of its arguments, that an error shows.
const SHOWN_BYTES_MAX: usize = 128;

fn unknown(args: &[&[u8]]) -> Fail {
    let shown = |bytes: &[u8], most: usize| -> String {
        String::from_utf8_lossy(&bytes[..bytes.len().min(most)]).into_owned()
    };
    let name = shown(args.first().copied().unwrap_or_default(), SHOWN_BYTES_MAX);
    let mut rest = String::new();
    let mut bytes = 0;
    for arg in args.iter().skip(1) {
        let Some(room @ 1..) = SHOWN_BYTES_MAX.checked_sub(bytes) else { break };
        rest.push_str(&format!("'{}' ", shown(arg, room)));
        bytes += arg.len().min(room) + 3;
    }
    Fail::text(format!("ERR unknown command '{name}', with args beginning with: {rest}"))
}
