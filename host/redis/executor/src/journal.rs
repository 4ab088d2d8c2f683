//! What the commands inside a transaction or script add to the statistics, `MONITOR`, `SLOWLOG` and the logs.
//!
//! A unit may run more than once, so none of this is shown before its last attempt has ended.

use std::time::Duration;

use nokv_redis_data::unit::{Args, Calls, owned};

use crate::catalog::Spec;

/// Limits on the size of one unit's journal. Command counters stay exact beyond these limits.
const TEXT_BYTES_MAX: usize = 16 << 20;
const ITEM_BYTES: usize = 64;
const ERROR_CODES_MAX: usize = 16;
const CODE_BYTES_MAX: usize = 256;
/// Beyond this many audit records, those of scripts lose their arguments.
const AUDITED_MAX: usize = 256;

/// The caller of a nested command: `EXEC` or a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Multi,
    Script,
}

/// A nested command, for `MONITOR`.
pub struct Trace {
    pub spec: &'static Spec,
    pub args: Args,
    pub db: u8,
    pub origin: Origin,
}

/// An administrative command, for the audit log.
pub struct Audited {
    /// The [`Spec::index`] of the command.
    pub command: usize,
    pub user: String,
    /// The command and its arguments, without secrets.
    pub action: String,
    /// No argument is left out, so an error cannot quote a secret.
    pub is_complete: bool,
    pub error: Option<String>,
    /// How often a script has repeated the command.
    pub count: u64,
}

/// The statistics, traces and log lines recorded by one attempt.
#[derive(Default)]
pub struct Journal {
    /// Record every command for `MONITOR`.
    pub is_monitored: bool,
    /// The duration from which a command is recorded as slow. With `None`, commands are not timed, as at a
    /// leader, which reads no clock.
    pub slow_from: Option<Duration>,
    pub calls: Vec<(&'static Spec, Calls)>,
    pub errors: Vec<(String, u64)>,
    pub traces: Vec<Trace>,
    pub slow: Vec<(&'static Spec, Args, Duration)>,
    pub logs: Vec<(u8, String)>,
    /// The audit records, including that of the unit's own command. The server takes them when it knows the
    /// result of the commit.
    pub audited: Vec<Audited>,
    bytes: usize,
}

impl Journal {
    /// Forgets all records.
    pub fn clear(&mut self) {
        self.calls.clear();
        self.errors.clear();
        self.audited.clear();
        if std::mem::take(&mut self.bytes) > 0 {
            self.traces = Default::default();
            self.slow = Default::default();
            self.logs = Default::default();
        }
    }

    pub const fn is_empty(&self) -> bool {
        self.calls.is_empty() && self.errors.is_empty() && self.bytes == 0
    }

    pub(crate) const fn is_timed(&self) -> bool {
        self.slow_from.is_some()
    }

    /// Charges an item of `bytes` to the journal, and returns whether it is still within its size limit.
    const fn has_room(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(ITEM_BYTES + bytes);
        self.bytes <= TEXT_BYTES_MAX
    }

    fn copy(&mut self, args: &[&[u8]]) -> Option<Args> {
        self.has_room(args.iter().map(|arg| ITEM_BYTES + arg.len()).sum()).then(|| owned(args))
    }

    /// Records the start of a nested command.
    pub(crate) fn before(&mut self, spec: &'static Spec, args: &[&[u8]], db: u8, origin: Origin) {
        if self.is_monitored
            && let Some(args) = self.copy(args)
        {
            self.traces.push(Trace { spec, args, db, origin });
        }
    }

    /// Records the duration and result of a nested command.
    pub(crate) fn after(&mut self, spec: &'static Spec, args: &[&[u8]], spent: Duration, has_failed: bool) {
        let calls = self.calls_of(spec);
        calls.calls += 1;
        calls.failed += u64::from(has_failed);
        calls.spent += spent;
        if self.slow_from.is_some_and(|from| spent >= from)
            && let Some(args) = self.copy(args)
        {
            self.slow.push((spec, args, spent));
        }
    }

    /// Counts a nested command that was rejected before it ran.
    pub(crate) fn rejected(&mut self, spec: &'static Spec) {
        self.calls_of(spec).rejected += 1;
    }

    fn calls_of(&mut self, spec: &'static Spec) -> &mut Calls {
        let at = self.calls.iter().position(|(known, _)| known.index == spec.index).unwrap_or_else(|| {
            self.calls.push((spec, Calls::default()));
            self.calls.len() - 1
        });
        &mut self.calls[at].1
    }

    /// Counts an error reply.
    pub(crate) fn error(&mut self, line: &str) {
        let code = line.split(' ').next().unwrap_or_default();
        let is_kept = code.len() <= CODE_BYTES_MAX && self.errors.len() < ERROR_CODES_MAX;
        let is_known = self.errors.iter().any(|(known, _)| known == code);
        let code = if is_kept || is_known { code } else { "ERR" };
        match self.errors.iter_mut().find(|(known, _)| known == code) {
            Some((_, count)) => *count += 1,
            None => self.errors.push((code.to_owned(), 1)),
        }
    }

    /// Records an administrative command. A script can repeat commands without limit, so its repetitions are
    /// counted.
    pub(crate) fn audit(&mut self, spec: &Spec, mut call: Audited, in_script: bool) {
        if in_script {
            if self.audited.len() >= AUDITED_MAX {
                call.action = format!("{} ...", spec.full);
            }
            let is_same = |known: &Audited| {
                (&known.action, &known.user, known.error.is_some())
                    == (&call.action, &call.user, call.error.is_some())
            };
            if let Some(at) = self.audited.iter().rposition(is_same) {
                self.audited[at].count += 1;
                return;
            }
        }
        self.audited.push(call);
    }

    /// Records a line that a script logged with `redis.log`.
    pub fn log(&mut self, level: u8, text: String) {
        if self.has_room(text.len()) {
            self.logs.push((level, text));
        }
    }
}
