//! Decodes a master's stream into the commands to run, for a standalone replica and for a cluster.
//!
//! 1. An envelope is opened, and a command that clients cannot send becomes its equivalent.
//! 2. With `nokv-skip-unsupported`, a command that writes a type which is not stored here is dropped or
//!    replaced.
//! 3. Relative TTLs, which masters before Redis 7 send, become absolute: see [`absolute`].

use std::borrow::Cow;

use nokv_redis_data::envelope;

use super::equivalents::translate;
use super::times::absolute;
use super::unsupported::Skipper;
use crate::commands::args::is;
use crate::resp::request::{Limits, Parser, ProtocolError};
use crate::server::clock::now_ms;

/// Redis takes more arguments than a client may send here, and passes them on.
pub(crate) const LIMITS: Limits = Limits { args_max: i32::MAX as usize, ..Limits::USUAL };

/// Reads commands from the start of a buffer that grows.
#[derive(Default)]
pub struct Decoder {
    parser: Parser,
    /// The parser still holds the last command, which may borrow from it.
    is_spent: bool,
    skipper: Skipper,
}

/// One command of the stream.
pub struct Command<'a> {
    /// Its encoded length.
    pub len: usize,
    /// The master sent `REPLCONF GETACK`.
    pub wants_ack: bool,
    args: Vec<&'a [u8]>,
    /// Replaces `args` if they have a relative TTL.
    timed: Option<Vec<Vec<u8>>>,
}

impl Command<'_> {
    /// The arguments to run. They are empty if only the offset moves.
    pub fn args(&self) -> Cow<'_, [&[u8]]> {
        match &self.timed {
            Some(timed) => timed.iter().map(Vec::as_slice).collect(),
            None => Cow::Borrowed(&self.args),
        }
    }
}

impl Decoder {
    /// Decodes the command at the start of `bytes`. If it is incomplete, returns `None`, and the next call
    /// must pass the same bytes and more. `skips` is the setting `nokv-skip-unsupported`.
    ///
    /// # Errors
    /// The bytes are no command. A call with the same bytes fails again.
    #[inline]
    pub fn decode<'a>(
        &'a mut self,
        bytes: &'a [u8],
        skips: bool,
    ) -> Result<Option<Command<'a>>, ProtocolError> {
        if self.is_spent {
            self.parser.clear();
        }
        let parsed = self.parser.parse(bytes, &LIMITS);
        self.is_spent = !matches!(parsed, Ok(None));
        let Some(request) = parsed? else { return Ok(None) };

        let sent: Vec<&[u8]> = self.parser.args(bytes).collect();
        let mut args = translate(envelope::open(&sent).unwrap_or(sent));
        let mut wants_ack = false;
        if args.first().is_some_and(|name| is(name, "replconf")) {
            wants_ack = args.get(1).is_some_and(|word| is(word, "getack"));
            args.clear();
        } else if skips && let Some(replacement) = self.skipper.replacement(&args) {
            args = replacement;
        }

        let timed = absolute(&args, now_ms);
        Ok(Some(Command { len: request.len, wants_ack, args, timed }))
    }

    /// Forgets an incomplete command, so that the next call may start elsewhere.
    pub(super) fn rewind(&mut self) {
        self.parser.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::replicas::push_command;
    use crate::testing::words;

    /// The command to run for `line`, and whether the master wants an acknowledgement.
    fn decoded(line: &str, skips: bool) -> (String, bool) {
        let mut bytes = Vec::new();
        push_command(&mut bytes, &words(line));
        let mut decoder = Decoder::default();
        assert!(decoder.decode(&bytes[..bytes.len() - 1], skips).expect("a start").is_none());
        let command = decoder.decode(&bytes, skips).expect("a command").expect("all of it");
        assert_eq!(command.len, bytes.len());
        (String::from_utf8_lossy(&command.args().join(&b' ')).into_owned(), command.wants_ack)
    }

    #[test]
    fn a_command_becomes_what_a_replica_runs() {
        assert_eq!(decoded("REPLCONF GETACK *", false), (String::new(), true));
        assert_eq!(decoded("RESTORE-ASKING k 0 v", false), ("RESTORE k 0 v".to_owned(), false));
        assert_eq!(decoded("TS.ADD t 1 1", false).0, "TS.ADD t 1 1");
        assert_eq!(decoded("TS.ADD t 1 1", true).0, "");
        assert!(decoded("SETEX k 10 v", false).0.starts_with("SET k v PXAT "));
    }

    #[test]
    fn a_master_may_send_more_arguments_than_a_client() {
        let header = format!("*{}\r\n", Limits::USUAL.args_max + 1);
        assert!(Decoder::default().decode(header.as_bytes(), false).is_ok());
    }
}
