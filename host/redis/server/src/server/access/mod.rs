//! Admission checks: authentication, connection state, ACL and `CLIENT PAUSE`.

use std::time::{Duration, Instant};

use nokv_redis_executor::replication::effects::is_propagated_read;

use super::clients::client::take_multi;
use super::clients::client::{Client, ClientRef};
use super::clock::now_ms;
use super::diagnostics::audit;
use super::state::Server;
use super::state::State;
use crate::acl::{Denied, Refusal};
use crate::commands::{Command, Entry, Flags, clients};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Protocol;
use crate::server::state::Access;

pub(crate) mod ports;

const SHUT_OUT: &str = "NOAUTH Another port of this server asks for a certificate or a secret, so this one asks for a \
    password. Start the server with one. To open it instead, pass --insecure, or delete a cluster's file SECRET.";

/// Why a request does not run.
pub(super) enum Objection {
    /// The connection's state forbids the command.
    State(Fail),
    /// The user lacks an ACL permission.
    Rights(Denied),
}

/// Returns why the client may not run this command now. Has no side effects.
fn objection(client: &Client, entry: &Entry, args: &[&[u8]]) -> Option<Objection> {
    let command = entry.command;
    let flags = entry.command.flags;
    let Some(user) = &client.user else {
        // Where no password is set, probes expect an answer to `PING`.
        let is_free = flags.has(Flags::NO_AUTH) || (client.link.is_shut_out && command.name == "ping");
        let fail =
            Fail::of(if client.link.is_shut_out { SHUT_OUT } else { "NOAUTH Authentication required." });
        return (!is_free).then_some(Objection::State(fail));
    };
    if client.queue.is_some() && flags.has(Flags::NO_MULTI) && !is_of_multi(command) {
        return Some(Objection::State(Fail::of("ERR Command not allowed inside a transaction")));
    }
    if let Err(denied) = user.check(entry, args) {
        return Some(Objection::Rights(denied));
    }
    if client.protocol == Protocol::V2 && client.subscriptions() > 0 && !may_run_subscribed(command) {
        return Some(Objection::State(Fail::text(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context",
            entry.full
        ))));
    }
    None
}

/// Returns whether the command counts as a write for `CLIENT PAUSE`. Publishing does.
pub(super) fn may_write<A: AsRef<[u8]>>(state: &State, command: &Command, args: &[A]) -> bool {
    match command.name {
        "eval" | "evalsha" | "fcall" => {
            let said = args.get(1).and_then(|script| state.scripts.said_by(command.name, script.as_ref()));
            said.is_none_or(|flags| flags.are_unsaid() || !flags.is_read_only())
        }
        _ => command.flags.has(Flags::WRITE) || is_propagated_read(command.name),
    }
}

/// Detects an HTTP `POST` line or `Host:` header (cross-protocol scripting).
pub(super) fn is_http_request(args: &[&[u8]]) -> bool {
    args.first().is_some_and(|word| word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:"))
}

impl Server {
    /// Returns whether `CLIENT PAUSE` delays this request. An invalid request is answered at once.
    pub fn is_postponed(&self, client: &ClientRef, args: &[&[u8]]) -> bool {
        let Some(pause) = &self.state.clients.pause else { return false };
        let Ok(entry) = self.state.table.resolve(args) else { return false };
        let client = client.borrow();
        if objection(&client, entry, args).is_some() {
            return false;
        }
        let queue_writes = || {
            let queue = client.queue.iter().flat_map(|queue| &queue.commands);
            let mut commands = queue.filter_map(|args| Some((self.state.table.find(args.first()?)?, args)));
            commands.any(|(command, args)| may_write(&self.state, command, args))
        };
        pause.is_for_all
            || may_write(&self.state, entry.command, args)
            || (entry.command.name == "exec" && queue_writes())
    }

    /// The rules of admission, for a single request as for one that shares a commit. A refused `EXEC` ends
    /// its transaction.
    #[inline]
    pub(super) fn objection_to(
        &mut self,
        client: &ClientRef,
        entry: &Entry,
        args: &[&[u8]],
    ) -> Option<Objection> {
        let of_client = objection(&client.borrow(), entry, args);
        of_client.or_else(|| {
            let allowed = self
                .state
                .check_cluster(client, entry.command)
                .and_then(|()| self.check_storage(entry.command));
            allowed
                .and_then(|()| self.state.check_role(client, entry.command, args))
                .and_then(|()| self.state.check_demotion(client, entry.command))
                .err()
                .map(Objection::State)
        })
    }

    /// Records the client's activity and checks that the command may run.
    ///
    /// # Errors
    /// The connection state, the ACL or the server's role forbids the command.
    pub(super) fn may_run(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        args: &[&[u8]],
    ) -> Answer<()> {
        {
            let mut client = client.borrow_mut();
            client.link.active = self.clock.last();
            client.last_command = &entry.full;
        }

        match self.objection_to(client, entry, args) {
            None => Ok(()),
            Some(Objection::State(fail)) => {
                if client.borrow().user.is_none() && !entry.command.flags.has(Flags::NO_AUTH) {
                    audit::actor(&client.borrow()).denied(&entry.full, "NOAUTH");
                }
                Err(fail)
            }
            Some(Objection::Rights(denied)) => {
                let context = if client.borrow().queue.is_some() { "multi" } else { "toplevel" };
                let fail = self.state.refuse(client, entry, &denied, context);
                Err(match take_multi(client, entry.command) {
                    Some(_) => {
                        Fail::text(format!("EXECABORT Transaction discarded because of: {}", fail.line()))
                    }
                    None => fail,
                })
            }
        }
    }

    /// Closes a connection that sent an HTTP request, before its body can run as commands.
    pub(super) fn close_http_client(&mut self, client: &ClientRef) {
        /// Rate limit of the warning, since a web page can retry indefinitely.
        const LOGGED_EVERY: Duration = Duration::from_secs(60);
        let mut client = client.borrow_mut();
        if self.state.access.web_page_logged.is_none_or(|last| last.elapsed() >= LOGGED_EVERY) {
            self.state.access.web_page_logged = Some(Instant::now());
            tracing::warn!(
                client = client.link.peer,
                "a connection sent POST or Host: as a web page does that tries to send commands; it ends"
            );
        }
        client.drop_now();
    }
}

impl Access {
    /// What the log may say of a failure that can quote keys. A server with passwords shows those only to its
    /// users.
    pub(crate) fn loggable<'f>(&self, failure: &'f str) -> &'f str {
        if self.acl.has_passwords() {
            "it may name a key, so only INFO or the command's reply has it"
        } else {
            failure
        }
    }
}

impl State {
    /// Returns whether this gateway's cached ACL rules or replication role would reject the request. Both may
    /// be stale.
    pub(crate) fn lacks_permission(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let by_role = (self.is_replica() || self.persistence.loading.is_some()) && {
            let flags = self.flags_of(entry.command, args);
            flags.has(Flags::WRITE)
                || (!flags.has(Flags::LOADING) && (self.persistence.loading.is_some() || self.is_stale()))
        };
        by_role || client.borrow().user.as_ref().is_some_and(|user| user.check(entry, args).is_err())
    }

    /// Returns the command's flags, adjusted by the flags that its script declares, if any.
    pub(crate) fn flags_of<A: AsRef<[u8]>>(&self, command: &Command, args: &[A]) -> Flags {
        let said = args.get(1).and_then(|script| self.scripts.said_by(command.name, script.as_ref()));
        said.map_or(command.flags, |said| said.of_command(command.flags))
    }

    /// Checks the ACL permissions of the client's user.
    ///
    /// # Errors
    /// The Redis `NOPERM` error.
    pub(crate) fn check_access(
        &mut self,
        client: &ClientRef,
        entry: &Entry,
        args: &[&[u8]],
        in_exec: bool,
    ) -> Answer<()> {
        let denied = match &client.borrow().user {
            Some(user) => user.check(entry, args),
            None => Ok(()),
        };
        let context = if in_exec { "multi" } else { "toplevel" };
        denied.map_err(|denied| {
            let fail = self.refuse(client, entry, &denied, context);
            if in_exec { lost_since_queued(&denied) } else { fail }
        })
    }

    /// Checks the ACL permissions of `caller` for a command issued by its script.
    ///
    /// # Errors
    /// The Redis `NOPERM` error.
    pub(crate) fn check_script_access(
        &mut self,
        caller: &ClientRef,
        entry: &Entry,
        args: &[&[u8]],
    ) -> Answer<()> {
        let denied = caller.borrow().user.as_ref().map_or(Ok(()), |user| user.check(entry, args));
        denied.map_err(|denied| self.refuse(caller, entry, &denied, "lua"))
    }

    /// Records a denial in the ACL log and the counters, and returns the error for the client.
    fn refuse(&mut self, client: &ClientRef, entry: &Entry, denied: &Denied, context: &'static str) -> Fail {
        let client = client.borrow();
        let Some(user) = &client.user else { return Fail::of("NOAUTH Authentication required.") };
        let object = match denied {
            Denied::Command => entry.full.clone().into_bytes(),
            Denied::Key(name) | Denied::Channel(name) => name.clone(),
        };

        // Only `ACL LOG` names the key or the channel.
        let reason = format!("NOPERM for the {} ({context})", denied.reason());
        audit::actor(&client).denied(&entry.full, &reason);
        let totals = &mut self.diagnostics.counters.totals;
        match denied {
            Denied::Command => totals.commands_denied += 1,
            Denied::Key(_) => totals.keys_denied += 1,
            Denied::Channel(_) => totals.channels_denied += 1,
        }

        let now = now_ms();
        let refusal = Refusal {
            id: 0,
            count: 1,
            reason: denied.reason(),
            context,
            object,
            user: user.name.clone(),
            client: clients::line(&client),
            created_ms: now,
            updated_ms: now,
        };
        self.access.acl.note(refusal, self.config.acl_log_kept);
        Fail::text(denied.line(user, &entry.full))
    }
}

/// The error for a queued command that the user may no longer run.
fn lost_since_queued(denied: &Denied) -> Fail {
    let reason = match denied {
        Denied::Command => "execute the command or subcommand",
        Denied::Key(_) => "touch the specified keys",
        Denied::Channel(_) => "access one of the channels used as arguments",
    };
    Fail::text(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
         command is no longer allowed for the following reason: no permission to {reason}"
    ))
}

/// Commands that act on the transaction itself.
pub(super) fn is_of_multi(command: &Command) -> bool {
    matches!(command.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
}

fn may_run_subscribed(command: &Command) -> bool {
    matches!(
        command.name,
        "subscribe"
            | "unsubscribe"
            | "psubscribe"
            | "punsubscribe"
            | "ssubscribe"
            | "sunsubscribe"
            | "ping"
            | "quit"
            | "reset"
    )
}

#[cfg(test)]
mod tests;
