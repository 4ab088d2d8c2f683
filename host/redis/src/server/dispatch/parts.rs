//! Divides requests into commands that each read one key or one member, so that no cache miss hides another.

use nokv_redis_data::commands::reads::Reads;

use crate::commands::{Flags, Table};
use crate::resp::request::{Limits, Parser};

/// The most commands of one rehearsal. On the connection thread, they share the budget of one tentative attempt.
pub(super) const COMMANDS_MAX: usize = 128;
/// The most bytes of later requests that a rehearsal parses.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// The commands of a rehearsal.
pub struct Parts<'a> {
    table: &'static Table,
    pub all: Vec<Vec<&'a [u8]>>,
}

impl<'a> Parts<'a> {
    pub const fn new(table: &'static Table) -> Self {
        Self { table, all: Vec::new() }
    }

    fn is_full(&self) -> bool {
        self.all.len() >= COMMANDS_MAX
    }

    /// Adds the parts of a command. If `has_run`, leaves out a part that equals the command.
    pub fn add(&mut self, args: &[&'a [u8]], has_run: bool) {
        let Ok(entry) = self.table.resolve(args) else { return };
        let (command, room) = (entry.command, COMMANDS_MAX - self.all.len());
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

    /// Adds the parts of the complete requests in `input`, and returns the length of those requests.
    pub(super) fn add_requests(&mut self, input: &'a [u8]) -> usize {
        let (mut covered, mut parser) = (0, Parser::default());
        for _ in 0..COMMANDS_MAX {
            let bytes = &input[covered..input.len().min(AHEAD_BYTES_MAX)];
            // The words of an inline request are not slices of `bytes`.
            if self.is_full() || bytes.first() != Some(&b'*') {
                break;
            }
            let Ok(Some(request)) = parser.parse(bytes, &Limits::USUAL) else { break };
            let args: Vec<&[u8]> = parser.places().iter().map(|place| &bytes[place.clone()]).collect();
            self.add(&args, false);
            covered += request.len;
            parser.clear();
        }
        covered
    }
}
