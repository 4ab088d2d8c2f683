//! The audit records of the Redis port.
//!
//! 1. A denial is recorded at once.
//! 2. An administrative command waits in its unit's journal until the last attempt has ended. So it is
//!    recorded once, with the result of the commit, and under the user that ran it.
//! 3. The commands of a master's replication stream are not recorded: the master does that.

use nokv_core::Error;
use nokv_net::internal::audit::{Actor, Outcome, Port, word};
use nokv_redis_executor::journal::Audited;

use crate::acl::user::may_be_secret;
use crate::commands::args::is;
use crate::commands::{Entry, Flags};
use crate::executor::{Journal, Request, borrowed};
use crate::fail::Fail;
use crate::resp::reply::Reply;
use crate::server::clients::client::{Client, ClientRef};
use crate::server::clients::monitor::is_secret;
use crate::server::state::State;
use crate::settings;

const HIDDEN: &str = "(redacted)";
/// More arguments would not fit into a record.
const ARGS_MAX: usize = 1024;

/// Describes a client for the audit log.
pub(crate) fn actor(client: &Client) -> Actor {
    Actor::new(Port::Redis, client.user.as_ref().map(|user| user.name.as_str()), &client.link.peer)
}

/// Records a refused connection.
pub(in crate::server) fn connection_denied(from: &str, reason: &str) {
    Actor::new(Port::Redis, None, from).denied("connect", reason);
}

/// Returns a command without its secrets, and whether it is complete; `None` if the command needs no record.
fn action(entry: &Entry, args: &[&[u8]], db: u8) -> Option<(String, bool)> {
    let rest = args.get(1 + usize::from(entry.parent.is_some())..)?;
    let rest = &rest[..rest.len().min(ARGS_MAX)];
    let shown = |arg: &[u8], is_hidden: bool| if is_hidden { HIDDEN.to_owned() } else { word(arg) };

    let mut words: Vec<String> = match entry.full.as_str() {
        "acl|setuser" => {
            let is_hidden = |at: usize, arg: &[u8]| {
                may_be_secret(arg) && (at > 0 || arg.iter().any(|byte| b"><#!".contains(byte)))
            };
            rest.iter().enumerate().map(|(at, arg)| shown(arg, is_hidden(at, arg))).collect()
        }
        "config|set" => {
            // An unknown name may be a part of a password that lacks its quotes.
            let pairs = rest.chunks(2).flat_map(|pair| {
                let is_unknown = settings::find(&String::from_utf8_lossy(pair[0])).is_none();
                let value = pair.get(1).map(|value| shown(value, is_unknown || is_secret(pair[0])));
                std::iter::once(shown(pair[0], is_unknown)).chain(value)
            });
            pairs.collect()
        }
        // Without the keys, the calls of one migration are repetitions.
        "migrate" => rest.iter().take(2).map(|arg| word(arg)).collect(),
        "acl|log" if rest.first().is_some_and(|arg| is(arg, "reset")) => vec!["reset".to_owned()],
        "acl|deluser" | "acl|load" | "acl|save" | "config|rewrite" | "flushall" | "flushdb" | "swapdb"
        | "function|flush" | "replicaof" | "slaveof" | "save" | "bgsave" | "bgrewriteaof"
        | "nokv-checkpoint" | "sync" | "psync" | "monitor" | "shutdown" => {
            rest.iter().map(|arg| word(arg)).collect()
        }
        _ => return None,
    };

    let is_complete = entry.full != "migrate" && words.iter().all(|word| word != HIDDEN);
    words.insert(0, entry.full.replace('|', " "));
    if entry.full == "flushdb" {
        words.push(format!("(database {db})"));
    }
    Some((words.join(" "), is_complete))
}

/// Describes a command that is about to run; `None` if it needs no record.
pub(crate) fn describe(client: &ClientRef, entry: &Entry, args: &[&[u8]], db: u8) -> Option<Audited> {
    let flags = entry.command.flags;
    if !(flags.has(Flags::ADMIN) || flags.has(Flags::WRITE)) {
        return None;
    }
    let (action, is_complete) = action(entry, args, db)?;
    let client = client.borrow();
    if client.replication.is_master {
        return None;
    }
    let user = client.user.as_ref()?.name.clone();
    Some(Audited { command: entry.index, user, action, is_complete, error: None, count: 1 })
}

/// Returns the reason to record for an error, which may quote a redacted argument.
fn reason<'l>(call: &Audited, line: &'l str) -> &'l str {
    if call.is_complete { line } else { line.split(' ').next().unwrap_or_default() }
}

fn write(client: &Client, call: &Audited, outcome: Outcome<'_>) {
    let actor = Actor::new(Port::Redis, Some(&call.user), &client.link.peer);
    match call.count {
        1 => actor.ran(&call.action, outcome),
        count => actor.ran(&format!("{} ({count} times)", call.action), outcome),
    }
}

/// Records the end of a command that kept its client blocked, such as `SAVE`.
pub(in crate::server) fn finished(client: &ClientRef, entry: &Entry, args: &[&[u8]], reply: &Reply) {
    let Some(call) = describe(client, entry, args, 0) else { return };
    let outcome = match reply {
        Reply::Error(line) => Outcome::Failed(reason(&call, line)),
        _ => Outcome::Ok,
    };
    write(&client.borrow(), &call, outcome);
}

impl State {
    /// Records the administrative commands of a unit after its last attempt. With a `failure`, the unit did
    /// not commit.
    #[cold]
    pub(in crate::server) fn audit(
        &self,
        client: &ClientRef,
        request: Request<'_>,
        journal: &mut Journal,
        failure: Option<&Fail>,
    ) {
        let mut calls = std::mem::take(&mut journal.audited);
        let has_run = !calls.is_empty();
        if !has_run {
            // The unit has failed before its commands ran, or the journal of its attempt is lost.
            let db = client.borrow().db;
            calls.extend(describe(client, request.entry, request.args, db));
            for args in request.multi.iter().flat_map(|multi| &multi.commands) {
                let args = borrowed(args);
                calls.extend(self.table.named(&args).and_then(|entry| describe(client, entry, &args, db)));
            }
        }

        let client = client.borrow();
        let line = failure.map(Fail::line);
        let is_unknown = matches!(failure, Some(Fail::Store(Error::OutcomeUnknown(_))));
        for call in &calls {
            let command = self.table.entries()[call.command].command;
            // On a standalone server, the users and settings that a failed transaction has changed stay
            // changed.
            let stays =
                has_run && request.multi.is_some() && !self.is_gateway() && !command.flags.has(Flags::WRITE);
            let continues = matches!(command.name, "bgsave" | "bgrewriteaof" | "sync" | "psync");
            let unit_error = if stays { None } else { line.as_deref() };

            let outcome = match (call.error.as_deref(), unit_error) {
                (None, Some(line)) if is_unknown => Outcome::Unknown(reason(call, line)),
                (Some(line), _) | (None, Some(line)) => Outcome::Failed(reason(call, line)),
                (None, None) if continues || client.blocked.is_some() => Outcome::Started,
                (None, None) => Outcome::Ok,
            };
            write(&client, call, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Table;

    #[test]
    fn an_action_names_the_change_and_holds_no_secret() {
        for (command, expected) in [
            ("GET k", None),
            ("ACL LOG 5", None),
            ("FLUSHDB async", Some("flushdb async (database 3)")),
            ("ACL SETUSER bob on >p ~a:* +get", Some("acl setuser bob on (redacted) ~a:* +get")),
            ("ACL SETUSER >p #1 <p !1", Some("acl setuser (redacted) (redacted) (redacted) (redacted)")),
            ("ACL SETUSER bob p (>p)", Some("acl setuser bob (redacted) (redacted)")),
            ("CONFIG SET MasterAuth p timeout 3", Some("config set MasterAuth (redacted) timeout 3")),
            ("CONFIG SET requirepass p q r", Some("config set requirepass (redacted) (redacted) (redacted)")),
            ("MIGRATE h 1 k 0 9 AUTH p", Some("migrate h 1")),
            ("ACL DELUSER a\nb", Some(r"acl deluser a\x0ab")),
        ] {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let action = action(Table::shared().named(&args).expect("a command"), &args, 3);
            assert_eq!(action.map(|(text, _)| text).as_deref(), expected, "{command}");
        }
    }
}
