//! ACL permission checks for commands, keys and channels.

use super::selector::{Selector, Which};
use super::user::User;
use crate::commands::key_access::{self, Access};
use crate::commands::{Command, Entry, Flags};
use crate::glob;
use crate::server::clients::client::Client;

/// The object to which access was denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// The command.
    Command,
    /// A key.
    Key(Vec<u8>),
    /// A channel.
    Channel(Vec<u8>),
}

impl Denied {
    /// The `reason` field of `ACL LOG`.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key(_) => "key",
            Self::Channel(_) => "channel",
        }
    }

    /// The error line.
    pub fn line(&self, user: &User, command: &str) -> String {
        match self {
            Self::Command => {
                format!("NOPERM User {} has no permissions to run the '{command}' command", user.name)
            }
            Self::Key(_) => "NOPERM No permissions to access a key".to_owned(),
            Self::Channel(_) => "NOPERM No permissions to access a channel".to_owned(),
        }
    }

    /// The stage at which the check failed. Among several selectors, the latest stage is reported.
    const fn stage(&self) -> usize {
        match self {
            Self::Command => 0,
            Self::Key(_) => 1,
            Self::Channel(_) => 2,
        }
    }
}

/// A denial and the index of the offending argument.
type Refused = (Denied, usize);

impl User {
    /// Checks that at least one selector permits the call.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check(&self, entry: &Entry, args: &[&[u8]]) -> Result<(), Denied> {
        if self.is_unrestricted() {
            return Ok(());
        }
        let mut worst: Option<Refused> = None;
        for selector in self.all_selectors() {
            let Err(refused) = selector.check(entry, args) else { return Ok(()) };
            let rank = |(denied, at): &Refused| (denied.stage(), *at);
            if worst.as_ref().is_none_or(|worst| rank(&refused) > rank(worst)) {
                worst = Some(refused);
            }
        }
        worst.map_or(Ok(()), |(denied, _)| Err(denied))
    }

    /// Returns whether one selector permits both the command and reading every key.
    pub(crate) fn may_read_all(&self, entry: &Entry, args: &[&[u8]]) -> bool {
        let reads_all = |selector: &Selector| {
            selector.all_keys || selector.keys.iter().any(|keys| keys.reads && keys.pattern == b"*")
        };
        self.all_selectors().any(|selector| selector.may_run(entry, args) && reads_all(selector))
    }

    /// Returns whether the user is permitted all of the client's subscriptions.
    pub(crate) fn may_keep(&self, client: &Client) -> bool {
        let may_subscribe =
            |name: &[u8], is_pattern| self.all_selectors().any(|s| s.may_subscribe(name, is_pattern));
        client
            .subscribed
            .channels
            .iter()
            .chain(client.subscribed.shard_channels.iter())
            .all(|name| may_subscribe(name, false))
            && client.subscribed.patterns.iter().all(|pattern| may_subscribe(pattern, true))
    }
}

impl Selector {
    fn check(&self, entry: &Entry, args: &[&[u8]]) -> Result<(), Refused> {
        // Commands that need no authentication, such as `AUTH`, are always permitted.
        if !self.may_run(entry, args) && !entry.command.flags.has(Flags::NO_AUTH) {
            return Err((Denied::Command, 0));
        }
        if !self.all_keys {
            self.check_keys(entry, args)?;
        }
        if !self.all_channels {
            self.check_channels(entry.command, args)?;
        }
        Ok(())
    }

    fn may_run(&self, entry: &Entry, args: &[&[u8]]) -> bool {
        let decides = |which: &Which| match which {
            Which::All => true,
            Which::Category(_, categories) => entry.categories.meets(*categories),
            Which::Command(name) => {
                let rest = entry.full.strip_prefix(name.as_str());
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
            }
            Which::First(name, first) => {
                entry.full == *name
                    && args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(first.as_bytes()))
            }
        };
        let deciding = self.commands.iter().rev().find(|(_, which)| decides(which));
        deciding.is_some_and(|(is_allowed, _)| *is_allowed)
    }

    fn may_use(&self, key: &[u8], access: Access) -> bool {
        let reads = key_access::reads(access);
        let writes = key_access::writes(access);
        let has_rights = |keys: &&super::selector::Keys| (keys.reads || !reads) && (keys.writes || !writes);
        self.keys.iter().filter(has_rights).any(|keys| glob::matches(&keys.pattern, key, false))
    }

    fn check_keys(&self, entry: &Entry, args: &[&[u8]]) -> Result<(), Refused> {
        // Deny access if the keys cannot be determined.
        let keys = key_access::keys(entry, args).ok_or_else(|| (Denied::Key(Vec::new()), 0))?;
        for (at, access) in keys {
            if let Some(key) = args.get(at)
                && !self.may_use(key, access)
            {
                return Err((Denied::Key(key.to_vec()), at));
            }
        }
        Ok(())
    }

    fn check_channels(&self, command: &Command, args: &[&[u8]]) -> Result<(), Refused> {
        let (last, is_pattern) = match command.name {
            "publish" | "spublish" => (2, false),
            "subscribe" | "ssubscribe" => (args.len(), false),
            "psubscribe" => (args.len(), true),
            _ => return Ok(()),
        };
        let mut channels = args.iter().enumerate().take(last).skip(1);
        let denied = channels.find(|(_, channel)| !self.may_subscribe(channel, is_pattern));
        denied.map_or(Ok(()), |(at, channel)| Err((Denied::Channel(channel.to_vec()), at)))
    }

    fn may_subscribe(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_channels
            || self.channels.iter().any(|pattern| {
                if is_pattern {
                    // A subscription pattern must equal an allowed pattern; glob matching would not prove
                    // containment.
                    pattern == channel
                } else {
                    glob::matches(pattern, channel, false)
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Table;

    fn check(rules: &str, command: &str) -> Result<(), Denied> {
        let mut user = User::nothing("bob");
        let rules = super::super::user::merged(&rules.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        rules.expect("rules").iter().for_each(|rule| user.apply(rule).expect("a rule"));
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let table = Table::shared();
        user.check(table.resolve(&args).expect("a command"), &args)
    }

    #[test]
    fn the_last_rule_that_names_a_command_decides() {
        for (rules, command, is_allowed) in [
            ("~* +@all -@dangerous", "get a", true),
            ("~* +@all -@dangerous", "config get a", false),
            ("~* +@all -@dangerous +config|get", "config get a", true),
            ("~* +@all -@dangerous +config|get", "config set a b", false),
            ("~* -@all +config -config|set", "config get a", true),
            ("~* -@all +config -config|set", "config set a b", false),
            ("~* +@read", "set a b", false),
            ("~* +@write", "set a b", true),
            ("~* +@read", "eval_ro s 0", false),
            ("~* +@read", "fcall_ro f 0", false),
            ("~* +@scripting", "eval_ro s 0", true),
            ("+@scripting", "script help", true),
            ("+@all -@admin", "role", false),
            ("+@all -@admin", "lastsave", false),
            ("+@all -@dangerous", "cluster forget n", false),
            ("+@all -@dangerous", "cluster slots", true),
            ("+@connection", "wait 0 0", true),
            ("+@connection", "client help", true),
            ("+@fast", "readonly", true),
            ("~* -@all", "auth a", true),
            ("~a* +@all", "watch a1 b", false),
            ("~a* +@all", "watch a1 a2", true),
            ("~* +@all &c*", "publish c1 m", true),
            ("~* +@all &c*", "publish d m", false),
            ("~* +@all &c*", "psubscribe c*", true),
            ("~* +@all &c*", "psubscribe c1*", false),
            ("-@all +select|0", "select 0", true),
            ("-@all +select|0", "select 1", false),
            ("-@all +debug|sleep", "debug sleep 0", true),
            ("-@all +debug|sleep", "debug object a", false),
            ("%R~r* %W~w* +@all", "copy r w", true),
            ("%R~r* %W~w* +@all", "copy w r", false),
            ("%R~r* %W~w* +@all", "set w v", true),
            ("%R~r* %W~w* +@all", "set w v get", false),
            ("%R~r* %W~w* +@all", "strlen w", true),
            ("%R~r* %W~w* +@all", "strlen x", false),
            ("(%R~r* +@all) (%W~w* +@all)", "lpush w 1", true),
            ("(%R~r* +@all) (%W~w* +@all)", "copy r w", false),
            ("+get ~a (+set ~b)", "set b v", true),
            ("+get ~a (+set ~b)", "set a v", false),
        ] {
            assert_eq!(check(rules, command).is_ok(), is_allowed, "{rules}: {command}");
        }
    }

    #[test]
    fn denial_comes_from_the_selector_that_matched_furthest() {
        let key = |name: &str| Err(Denied::Key(name.into()));
        assert_eq!(check("+mget ~k (+mget ~k ~o)", "get k"), Err(Denied::Command));
        assert_eq!(check("+mget ~k (+mget ~k ~o)", "mget o x"), key("x"));
        assert_eq!(check("+mget ~k (+mget ~k ~o)", "mget k o x"), key("x"));
    }
}
