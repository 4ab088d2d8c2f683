//! ACL: users and their rules.

use super::args::{integer, is};
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply};
use crate::acl::categories::{Categories, NAMES};
use crate::acl::{DEFAULT, Denied, Selector};
use crate::server::remote::Change;

const USUAL: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);
const ADMIN: Flags = USUAL.and(Flags::ADMIN);
const CHANGES: Flags = ADMIN.and(Flags::CHANGES_SHARED);
const SUB: Command =
    Command { group: "server", flags: ADMIN.and(Flags::READS_SHARED), since: "6.0.0", ..Command::NEW };
const NO_FILE: Fail = Fail::of(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
     command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store \
     users in the Redis configuration.",
);

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "acl",
    arity: -2,
    flags: Flags::KEYLESS,
    group: "server",
    since: "6.0.0",
    summary: "Groups the subcommands that manage users and their permissions.",
    subcommands: &[
        Command {
            name: "cat",
            arity: -2,
            flags: USUAL,
            handler: cat,
            summary: "Names all permission categories, or the commands of one.",
            usage: "[category]",
            ..SUB
        },
        Command {
            name: "deluser",
            arity: -3,
            flags: CHANGES,
            handler: delete,
            summary: "Removes users and disconnects their clients.",
            usage: "username [username ...]",
            ..SUB
        },
        Command {
            name: "dryrun",
            arity: -4,
            handler: dry_run,
            since: "7.0.0",
            summary: "Tests whether a user's permissions would allow a command.",
            usage: "username command [arg [arg ...]]",
            ..SUB
        },
        Command {
            name: "genpass",
            arity: -2,
            flags: USUAL,
            handler: generate,
            summary: "Draws a random password in hexadecimal.",
            usage: "[bits]",
            ..SUB
        },
        Command {
            name: "getuser",
            arity: 3,
            handler: get,
            summary: "Shows one user's flags, password hashes and permissions.",
            usage: "username",
            ..SUB
        },
        Command {
            name: "list",
            arity: 2,
            handler: |call| {
                Ok(Reply::Array(call.state.access.acl.all().map(|user| Reply::bulk(user.line())).collect()))
            },
            summary: "Shows each user as a line of rules.",
            ..SUB
        },
        Command {
            name: "load",
            arity: 2,
            flags: CHANGES,
            handler: load,
            summary: "Replaces the users with those in the aclfile.",
            ..SUB
        },
        Command {
            name: "log",
            arity: -2,
            flags: ADMIN,
            handler: log,
            summary: "Shows or clears the record of denied commands and logins.",
            usage: "[count | RESET]",
            ..SUB
        },
        Command {
            name: "save",
            arity: 2,
            flags: CHANGES,
            handler: save,
            summary: "Writes all users to the aclfile.",
            ..SUB
        },
        Command {
            name: "setuser",
            arity: -3,
            flags: CHANGES,
            handler: set,
            summary: "Applies rules to a user, adding the user if needed.",
            usage: "username [rule [rule ...]]",
            ..SUB
        },
        Command {
            name: "users",
            arity: 2,
            handler: |call| {
                Ok(Reply::Array(call.state.access.acl.all().map(|user| Reply::bulk(&user.name)).collect()))
            },
            summary: "Names every user.",
            ..SUB
        },
        Command {
            name: "whoami",
            arity: 2,
            flags: USUAL.and(Flags::READS_SHARED),
            handler: |call| {
                let client = call.client.borrow();
                Ok(Reply::bulk(client.user.as_ref().map_or(DEFAULT, |user| &user.name)))
            },
            summary: "Names the user that this connection is logged in as.",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn too_many_arguments(subcommand: &[u8]) -> Fail {
    let name = text(subcommand);
    Fail::text(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."))
}

fn cat(call: &mut Call<'_>) -> Answer<Reply> {
    match call.args {
        [_, _] => Ok(Reply::Array(NAMES.into_iter().map(Reply::Text).collect())),
        [_, _, name] => {
            let category = Categories::named(&text(name))
                .ok_or_else(|| Fail::text(format!("ERR Unknown category '{}'", text(name))))?;
            let entries = call.state.table.listed();
            let found = entries.filter(|entry| entry.command.subcommands.is_empty());
            let found = found.filter(|entry| entry.categories.meets(category));
            Ok(Reply::Array(found.map(|entry| Reply::bulk(&entry.full)).collect()))
        }
        _ => Err(too_many_arguments(call.args[1])),
    }
}

fn delete(call: &mut Call<'_>) -> Answer<Reply> {
    if call.args[2..].iter().any(|name| *name == DEFAULT.as_bytes()) {
        return Err(Fail::of("ERR The 'default' user cannot be removed"));
    }
    call.change(Change::Begin)?;
    let before = call.state.access.acl.all().count();
    for name in &call.args[2..] {
        call.change(Change::DeleteUser(&text(name)))?;
    }
    Ok(Reply::count(before - call.state.access.acl.all().count()))
}

fn dry_run(call: &mut Call<'_>) -> Answer<Reply> {
    let name = text(call.args[2]);
    let user = call.state.access.acl.get(&name).cloned();
    let user = user.ok_or_else(|| Fail::text(format!("ERR User '{name}' not found")))?;

    let args = &call.args[3..];
    let not_found = || Fail::text(format!("ERR Command '{}' not found", text(args[0])));
    if call.state.table.find(args[0]).is_none() {
        return Err(not_found());
    }
    let entry = call.state.table.resolve(args)?;
    // An unknown subcommand resolves to its container. In Redis, `DEBUG` is no container.
    if args.len() > 1 && !entry.command.subcommands.is_empty() && entry.command.name != "debug" {
        return Err(not_found());
    }

    Ok(match user.check(entry, args) {
        Ok(()) => Reply::Ok,
        Err(denied) => Reply::bulk(match denied {
            Denied::Command => {
                format!("User {name} has no permissions to run the '{}' command", entry.full)
            }
            Denied::Key(key) => format!("User {name} has no permissions to access the '{}' key", text(&key)),
            Denied::Channel(channel) => {
                format!("User {name} has no permissions to access the '{}' channel", text(&channel))
            }
        }),
    })
}

fn generate(call: &mut Call<'_>) -> Answer<Reply> {
    let bits = match call.args {
        [_, _] => 256,
        [_, _, bits] => integer(bits)?,
        _ => return Err(too_many_arguments(call.args[1])),
    };
    if !(1..=4096).contains(&bits) {
        return Err(Fail::of(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             4096",
        ));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random)
        .map_err(|error| Fail::text(format!("ERR the system has no randomness: {error}")))?;
    let mut password = base16ct::lower::encode_string(&random);
    password.truncate(digits);
    Ok(Reply::bulk(password))
}

fn get(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(user) = call.state.access.acl.get(&text(call.args[2])) else { return Ok(Reply::Nil) };
    let [commands, keys, channels] = rights(&user.root);
    let selectors = user.selectors.iter().map(|selector| Reply::Map(rights(selector).into()));
    let passwords =
        user.passwords.iter().map(|hash| Reply::bulk(base16ct::lower::encode_string(hash))).collect();
    let mut fields = vec![
        (Reply::Text("flags"), Reply::Set(user.flags().into_iter().map(Reply::Text).collect())),
        (Reply::Text("passwords"), Reply::Array(passwords)),
        commands,
        keys,
        channels,
        (Reply::Text("selectors"), Reply::Array(selectors.collect())),
    ];
    fields.extend(
        call.state
            .gateway
            .clone()
            .map(|gateway| (Reply::Text("owner"), Reply::Text(gateway.owner_of(&user.name)))),
    );
    Ok(Reply::Map(fields))
}

/// The `commands`, `keys` and `channels` fields of a selector, for `ACL GETUSER`.
fn rights(selector: &Selector) -> [(Reply, Reply); 3] {
    [
        (Reply::Text("commands"), Reply::bulk(selector.command_rules())),
        (Reply::Text("keys"), Reply::bulk(selector.key_rules().join(&b' '))),
        (Reply::Text("channels"), Reply::bulk(selector.channel_rules().join(&b' '))),
    ]
}

/// The path of `aclfile`. If the file is inside the server's directory, the path follows a rename of that
/// directory.
fn acl_file(call: &Call<'_>) -> Answer<std::path::PathBuf> {
    let config = &call.state.config;
    let file = config.acl_file.as_ref().ok_or(NO_FILE)?;
    let Ok(name) = file.strip_prefix(&config.dir) else { return Ok(file.clone()) };
    Ok(call.state.dir().map_err(|error| Fail::text(format!("ERR {error}")))?.join(name))
}

fn load(call: &mut Call<'_>) -> Answer<Reply> {
    let file = acl_file(call)?;
    let wrong = |what: String| {
        Fail::text(format!(
            "ERR {what}WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
        ))
    };
    call.change(Change::LoadUsers(&file, wrong))?;
    Ok(Reply::Ok)
}

fn save(call: &mut Call<'_>) -> Answer<Reply> {
    let file = acl_file(call)?;
    call.change(Change::Begin)?;
    let users: Vec<_> = call.state.access.acl.all().cloned().collect();
    call.change(Change::SaveUsers(&users))?;
    call.state.access.acl.save(&file).map_err(|error| {
        tracing::warn!(file = %file.display(), %error, "the users were not saved");
        Fail::text(format!("ERR There was an error trying to save the ACLs: {error}"))
    })?;
    Ok(Reply::Ok)
}

fn log(call: &mut Call<'_>) -> Answer<Reply> {
    let count = match call.args {
        [_, _] => 10,
        [_, _, word] if is(word, "reset") => {
            call.state.access.acl.log.clear();
            return Ok(Reply::Ok);
        }
        [_, _, count] => usize::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(too_many_arguments(call.args[1])),
    };

    let now = call.keys.now();
    let entries = call.state.access.acl.log.iter().take(count).map(|refusal| {
        let age = now.saturating_sub(refusal.created_ms) as f64 / 1000.0;
        Reply::Map(vec![
            (Reply::Text("count"), Reply::count(refusal.count)),
            (Reply::Text("reason"), Reply::Text(refusal.reason)),
            (Reply::Text("context"), Reply::Text(refusal.context)),
            (Reply::Text("object"), Reply::bulk(&refusal.object)),
            (Reply::Text("username"), Reply::bulk(&refusal.user)),
            (Reply::Text("age-seconds"), Reply::Double(age)),
            (Reply::Text("client-info"), Reply::bulk(&refusal.client)),
            (Reply::Text("entry-id"), Reply::count(refusal.id)),
            (Reply::Text("timestamp-created"), Reply::count(refusal.created_ms)),
            (Reply::Text("timestamp-last-updated"), Reply::count(refusal.updated_ms)),
        ])
    });
    Ok(Reply::Array(entries.collect()))
}

fn set(call: &mut Call<'_>) -> Answer<Reply> {
    let name = std::str::from_utf8(call.args[2]).map_err(|_| Fail::of("ERR Usernames must be UTF-8"))?;
    if name.bytes().any(|b| b.is_ascii_whitespace() || b == 0) {
        return Err(Fail::of("ERR Usernames can't contain spaces or null characters"));
    }
    call.change(Change::Begin)?;
    let user = call.state.access.acl.changed(name, &call.args[3..]).map_err(Fail::text)?;
    call.change(Change::CheckUser(&user))?;
    let says_off = |rule: &&[u8]| rule.eq_ignore_ascii_case(b"off") || rule.eq_ignore_ascii_case(b"reset");
    let is_switched_off = !user.is_on && call.args[3..].iter().any(says_off);
    call.change(Change::PutUser(user))?;
    if is_switched_off {
        call.change(Change::SwitchOff(name))?;
    }
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn acl_getuser_and_dryrun_report_permissions() {
        Bench::new().script(
            r#"
            > ACL SETUSER u on nopass -@all +get resetchannels &c1 %R~r %W~w ~rw "(-@all +set" "&c2" "%W~s)"
            +OK
            > ACL GETUSER u
            [flags [on nopass sanitize-payload] passwords [] commands -@all +get keys %R~r %W~w ~rw channels &c1 selectors [[commands -@all +set keys %W~s channels &c2]]]
            > ACL DRYRUN u get r
            +OK
            > ACL DRYRUN u get w
            User u has no permissions to access the 'w' key
            > ACL DRYRUN u set s v
            +OK
            > ACL DRYRUN u set s v get
            User u has no permissions to access the 's' key
            > ACL DRYRUN u set s
            -ERR wrong number of arguments for 'set' command
            > ACL DRYRUN u incr s
            User u has no permissions to run the 'incr' command
            > ACL SETUSER u (+get
            -ERR Unmatched parenthesis in acl selector starting at '(+get'.
            > ACL SETUSER u "(&* &fail)"
            -ERR Error in ACL SETUSER modifier '(&* &fail)': Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels
            > CONFIG SET acl-pubsub-default allchannels
            +OK
            > ACL SETUSER new
            +OK
            > ACL SETUSER u reset
            +OK
            > ACL LIST
            [user default on nopass sanitize-payload ~* &* +@all user new off sanitize-payload &* -@all user u off sanitize-payload &* -@all]
            "#,
        );
    }

    #[test]
    fn wrong_calls_get_the_replies_of_redis() {
        let mut bench = Bench::new();
        bench.script(
            "
            > ACL LOG 1 2
            -ERR unknown subcommand or wrong number of arguments for 'LOG'. Try ACL HELP.
            > ACL GENPASS 1 2
            -ERR unknown subcommand or wrong number of arguments for 'GENPASS'. Try ACL HELP.
            > ACL DRYRUN default CONFIG NOSUCH
            -ERR Command 'CONFIG' not found
            ",
        );
        let client = bench.connect();
        bench.server.request(&client, &[b"ACL", b"GETUSER", b"nobody"]);
        assert_eq!(&client.borrow().output.buffer[..], b"$-1\r\n");
    }

    #[test]
    fn a_client_that_failed_to_log_in_is_shown_as_default() {
        let mut bench = Bench::new();
        bench.run("CONFIG SET requirepass p");
        let client = bench.connect();
        bench.run_as(&client, "HELLO 2 AUTH nobody x");
        let log = bench.run("ACL LOG");
        assert!(log.contains("object HELLO") && log.contains(" user=default "), "{log}");
    }

    #[test]
    fn a_denial_is_merged_only_into_the_ten_newest_entries() {
        for (others, entries) in [(9, 10), (10, 12)] {
            let mut bench = Bench::new();
            for user in (0..=others).chain([0]) {
                bench.run(&format!("AUTH user{user} x"));
            }
            assert_eq!(bench.server.state.access.acl.log.len(), entries);
        }
    }

    #[test]
    fn acl_load_applies_new_rules_to_clients_and_disconnects_those_of_deleted_users() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("users.acl");
        let mut bench = Bench::new();
        assert!(bench.run("ACL SAVE").contains("not configured to use an ACL file"));
        bench.server.state.config.acl_file = Some(file.clone());
        bench.run("ACL SETUSER u on nopass ~* +@all");
        assert_eq!(bench.run("ACL SAVE"), "+OK");
        let other = bench.connect();
        bench.run_as(&other, "AUTH u x");
        std::fs::write(&file, "user u on nopass +ping\n").expect("a file");
        assert_eq!([bench.run("ACL LOAD"), bench.run_as(&other, "PING")], ["+OK", "+PONG"]);
        assert!(bench.run_as(&other, "GET k").starts_with("-NOPERM"));
        std::fs::write(&file, "user u on\nuser u off\n").expect("a file");
        let refused = bench.run("ACL LOAD");
        assert!(refused.contains(":2: Duplicate user 'u' found"), "{refused}");
        assert_eq!((bench.run("ACL USERS"), other.borrow().close), ("[default u]".into(), None));
        std::fs::write(&file, "user v on nopass +@all\n").expect("a file");
        assert_eq!((bench.run("ACL LOAD"), bench.run("ACL USERS")), ("+OK".into(), "[default v]".into()));
        assert!(other.borrow().close.is_some() && bench.client.borrow().close.is_none());
    }
}
