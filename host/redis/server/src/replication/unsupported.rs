//! Commands of a master that write a type which this server does not store. They stop the stream, unless
//! `nokv-skip-unsupported` is set. Other unknown commands always stop it: they may write a key that is stored
//! here.

use std::collections::HashSet;

use nokv_redis_data::rdb::unsupported::EXPIRING_SET;

use super::apply::shown;
use crate::acl::lacking::unsupported_type;
use crate::commands::args::is;
use crate::fail::Fail;

/// Skipped commands that are remembered, so that a busy key does not flood the log.
const LOGGED_MAX: usize = 4096;

/// The type that the command writes, if it is not stored here.
fn type_of(args: &[&[u8]]) -> Option<String> {
    match args {
        [name, _key, _ttl, payload, ..] if is(name, "restore") => {
            nokv_redis_data::rdb::unsupported::of_payload(nokv_redis_data::rdb::body(payload)?)
        }
        [name, ..] => {
            unsupported_type(&std::str::from_utf8(name).ok()?.to_ascii_lowercase()).map(str::to_owned)
        }
        [] => None,
    }
}

/// The error for a command that writes an unsupported type.
pub fn refusal(args: &[&[u8]]) -> Option<Fail> {
    type_of(args).map(|of| crate::rdb::file::refusal(&format!("the type {of} is not supported")))
}

/// Skips commands, and logs them.
#[derive(Default)]
pub(super) struct Skipper {
    logged: HashSet<String>,
}

impl Skipper {
    /// The command to run instead, which is empty if there is none; `None` if the command is not skipped.
    pub(super) fn replacement<'a>(&mut self, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let of = &type_of(args)?;
        let command = shown(args);
        if !self.logged.contains(&command) {
            tracing::warn!("skipped: {command} writes the unsupported type {of}");
            if self.logged.len() >= LOGGED_MAX {
                self.logged.clear();
            }
            self.logged.insert(command);
        }
        Some(match args {
            // These turn a key that this replica may store into one that it cannot.
            [name, key, ..] if is(name, "restore") || of == EXPIRING_SET => vec![&b"DEL"[..], *key],
            _ => Vec::new(),
        })
    }
}
