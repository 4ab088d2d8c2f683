//! `CONFIG GET`, `SET`, `RESETSTAT` and `REWRITE`.

use std::path::Path;

use super::{Answer, Call, Command, Fail, Flags, HELP, Reply};
use crate::acl::{DEFAULT, User};
use crate::conf_file;
use crate::config::{Config, DebugAccess};
use crate::glob::Matcher;
use crate::server::memory::{eviction, oom};
use crate::server::net::descriptors;
use crate::server::net::tls_client::TlsClient;
use crate::server::remote::Change;
use crate::server::state::{CommandCounters, State};
use crate::settings::noted::HIDDEN;
use crate::settings::{self, Setting};

/// Names a file in which `CONFIG SET` records its changes. Python's `serve` includes it when it restarts the
/// server.
const CHANGES_FILE_VARIABLE: &str = "NOKV_CONFIG_CHANGES_FILE";

const ADMIN: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);
const SUB: Command = Command { group: "server", flags: ADMIN, since: "2.0.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "config",
    arity: -2,
    flags: Flags::KEYLESS,
    group: "server",
    since: "2.0.0",
    summary: "Groups the subcommands that read and change settings.",
    subcommands: &[
        Command {
            name: "get",
            arity: -3,
            flags: ADMIN.and(Flags::READS_SHARED),
            handler: get,
            summary: "Reads the settings whose names fit glob patterns.",
            usage: "parameter [parameter ...]",
            ..SUB
        },
        Command {
            name: "set",
            arity: -4,
            flags: ADMIN.and(Flags::CHANGES_SHARED),
            handler: set,
            summary: "Changes settings without a restart.",
            usage: "parameter value [parameter value ...]",
            ..SUB
        },
        Command {
            name: "resetstat",
            arity: 2,
            handler: reset_statistics,
            summary: "Zeroes the counters that INFO reports.",
            ..SUB
        },
        Command {
            name: "rewrite",
            arity: 2,
            flags: ADMIN.and(Flags::CHANGES_SHARED),
            handler: rewrite,
            since: "2.8.0",
            summary: "Updates the configuration file with the current settings.",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

fn get(call: &mut Call<'_>) -> Answer<Reply> {
    let is_glob = |pattern: &[u8]| pattern.iter().any(|byte| b"*?[\\".contains(byte));
    let patterns: Vec<(&[u8], bool)> =
        call.args[2..].iter().map(|pattern| (*pattern, is_glob(pattern))).collect();
    let mut matcher = Matcher::new();
    let mut pairs = Vec::new();
    for (name, setting) in
        settings::all().flat_map(|setting: &'static Setting| setting.names().map(move |name| (name, setting)))
    {
        for &(pattern, is_glob) in &patterns {
            let is_meant = if is_glob {
                !HIDDEN.contains(&name) && matcher.matches(pattern, name.as_bytes(), true)?
            } else {
                pattern.eq_ignore_ascii_case(name.as_bytes())
            };
            if is_meant {
                pairs.push((Reply::Text(name), Reply::bulk(setting.get(&call.state.config))));
                break;
            }
        }
    }
    Ok(Reply::Map(pairs))
}

fn set(call: &mut Call<'_>) -> Answer<Reply> {
    let (pairs, rest) = call.args[2..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(Fail::SYNTAX);
    }

    let is_shared = call.state.is_gateway() && sets_shared_setting(call.args);
    if is_shared {
        call.change(Change::Begin)?;
    }
    let mut config = call.state.config.clone();
    let mut done: Vec<&str> = Vec::new();
    let mut changes = Vec::with_capacity(pairs.len());

    // Validate all names before any value, as Redis does.
    for [name, value] in pairs {
        let name = String::from_utf8_lossy(name);
        let setting = settings::find(&name).ok_or_else(|| {
            Fail::text(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
        })?;
        changes.push((setting, *value));
    }

    // The changes go to a copy of the configuration, so that an invalid value changes nothing.
    for (setting, value) in changes {
        let wrong = |what: String| {
            let name = setting.name;
            Fail::text(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {what}"))
        };
        if done.contains(&setting.name) {
            return Err(wrong("duplicate parameter".to_owned()));
        }
        if setting.is_protected && !is_allowed(call, call.state.config.protected_settings) {
            return Err(wrong("can't set protected config".to_owned()));
        }
        if !setting.is_mutable {
            // Setting the current value is allowed.
            if setting.get(&config).as_bytes() == value {
                // Request a backup only if this is the sole setting, so that a tool which sets all values
                // again does not trigger one.
                if setting.name == "nokv-backup" && pairs.len() == 1 {
                    call.state.publish_standing(|standing| standing.requests += 1);
                }
                continue;
            }
            return Err(wrong("can't set immutable config".to_owned()));
        }
        let value = std::str::from_utf8(value).map_err(|_| wrong("this is no UTF-8".to_owned()))?;
        setting.set(&mut config, value).map_err(wrong)?;
        config.record_source(setting, conf_file::Source::ConfigSet);
        done.push(setting.name);
    }

    if config.clients_max > call.state.config.clients_max {
        let most = descriptors::room_for(config.clients_max, call.state.clients.files_kept);
        if most < config.clients_max {
            return Err(Fail::text(format!(
                "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able to handle \
                 the specified number of clients, try with {most}"
            )));
        }
    }

    let default = if done.contains(&"requirepass") { call.state.access.acl.get(DEFAULT) } else { None };
    let default = default.map(|user| {
        let mut user = User::clone(user);
        user.set_only_password(config.password.as_deref());
        user
    });
    if let Some(user) = &default {
        call.change(Change::CheckUser(user))?;
    }

    eviction::configure(call.keys, &config, call.state.is_gateway())?;
    let old = std::mem::replace(&mut call.state.config, config);
    if let Err((name, what)) = ask_system(call.state, &old) {
        call.state.config = old;
        eviction::configure(call.keys, &call.state.config, call.state.is_gateway())?;
        return Err(Fail::text(format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - {what}"
        )));
    }

    apply(call.state, &old);
    for name in &done {
        call.state.config.warn_if_ignored(name);
    }

    if is_shared {
        let stored =
            done.iter().filter(|name| **name != "requirepass").filter_map(|name| settings::find(name));
        for setting in stored.filter(|setting| setting.is_shared) {
            call.change(Change::Setting(setting))?;
        }
    }
    match default {
        Some(user) if is_shared => call.change(Change::Password(user, old.password))?,
        Some(user) => {
            // Authenticated clients stay authenticated.
            let user = call.state.access.acl.insert(user);
            call.state.clients.replace_user(call.client, DEFAULT, Some(&user));
        }
        None => {}
    }

    if let Some(file) = std::env::var_os(CHANGES_FILE_VARIABLE)
        && let Err(error) = conf_file::record(Path::new(&file), &call.state.config, &done)
    {
        tracing::warn!(%error, "the changed settings cannot be saved, and will be lost at a restart");
    }
    Ok(Reply::Ok)
}

/// Applies the changes that the OS may reject: TLS files, the OOM score and the listeners. `old` is the
/// previous configuration.
///
/// # Errors
/// The failed setting's name and the reason. The changes are rolled back.
fn ask_system(state: &mut State, old: &Config) -> Result<(), (&'static str, String)> {
    let config = &state.config;
    if config.bind != old.bind && config.tls.port != 0 {
        return Err(("bind", "tls-port keeps its addresses until a restart".to_owned()));
    }
    if config.has_outgoing_tls() && !old.has_outgoing_tls() {
        TlsClient::new(config).load().map_err(|error| ("tls-replication", error.to_string()))?;
    }
    let is_changed = |name: &&str| config.noted.get(name) != old.noted.get(name);
    let has_score = ["oom-score-adj", "oom-score-adj-values"].iter().any(is_changed);
    if has_score {
        oom::apply(config).map_err(|what| ("oom-score-adj", what))?;
    }
    if (&config.bind, config.port) != (&old.bind, old.port) {
        let name = if config.port == old.port { "bind" } else { "port" };
        if let Err(what) = state.access.listeners.listen_again(config) {
            let _ = if has_score { oom::apply(old) } else { Ok(()) };
            return Err((name, what));
        }
        state.access.tcp_port = state.access.listeners.port().unwrap_or_default();
    }
    Ok(())
}

/// Propagates changed settings to the running server.
fn apply(state: &mut State, old: &Config) {
    let config = &state.config;
    if config.log_level != old.log_level
        && let Some(set) = config.set_log_level
    {
        set(config.log_level.unwrap_or_default());
    }
    state.clients.common.output.set(config.output_limits());
    state.diagnostics.slow.commands.truncate(config.slow_kept);
    state.access.acl.log.truncate(config.acl_log_kept);
    state.resize_pool();
    state.access.acl.all_channels = config.all_channels;
    if config.sync != old.sync
        && let Some(sync) = &state.persistence.sync
    {
        sync.follow(config.sync);
    }
}

/// Returns whether `access` permits this client.
pub(crate) fn is_allowed(call: &Call<'_>, access: DebugAccess) -> bool {
    match access {
        DebugAccess::No => false,
        DebugAccess::Local => call.client.borrow().is_local(),
        DebugAccess::Yes => true,
    }
}

fn reset_statistics(call: &mut Call<'_>) -> Answer<Reply> {
    call.keys.counts().expired_fields = 0;
    call.state.watch.reset_statistics();
    call.state.replication.resync.syncs = Default::default();
    call.state.scripts.cache.evicted = 0;
    let counters = &mut call.state.diagnostics.counters;
    let commands = counters.by_command.len();
    *counters = Default::default();
    counters.by_command = vec![CommandCounters::default(); commands];
    Ok(Reply::Ok)
}

fn rewrite(call: &mut Call<'_>) -> Answer<Reply> {
    call.change(Change::Begin)?;
    let (mut config, mut users) = call
        .state
        .gateway
        .as_ref()
        .map(|gateway| gateway.own_configuration(call.state))
        .unwrap_or_else(|| (call.state.config.clone(), call.state.access.acl.all().cloned().collect()));
    if let Some(file) = &config.acl_file {
        users.clear();
        let stays_open = !crate::acl::Acl::of_file(file, false).is_ok_and(|saved| saved.at_start().is_none());
        // Only `ACL SAVE` stores the default user. Until then, no restart may find it without a password.
        if config.password.is_none() && call.state.access.acl.at_start().is_none() {
            let acl = &call.state.access.acl;
            config.password =
                acl.start_password.clone().or_else(|| acl.outdated_password.clone().filter(|_| stays_open));
        }
    }

    let Some(file) = &config.file else {
        return Err(Fail::of("ERR The server is running without a config file"));
    };
    let fail = |error: std::io::Error| {
        tracing::warn!(%error, file = %file.display(), "CONFIG REWRITE has failed: a restart loses a changed role");
        Fail::text(format!("ERR Rewriting config file: {error}"))
    };

    let text = std::fs::read(file).or_else(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Ok(Vec::new()),
        _ => Err(fail(error)),
    })?;
    let lines = match conf_file::user_lines(&config, &call.state.access.acl, &users) {
        Ok(lines) => lines,
        Err(what) => {
            // Sentinel ignores the reply, and a restart with the old role would lose writes.
            if let Some(text) = conf_file::with_role(&text, &config) {
                conf_file::replace(file, &text).map_err(fail)?;
                call.state.config.note_rewritten(&config, true);
                call.state.note_rewritten_role();
            }
            return Err(Fail::text(format!("ERR Rewriting config file: {what}")));
        }
    };

    conf_file::replace(file, &conf_file::rewritten(&text, &config, &lines)).map_err(fail)?;
    call.state.config.note_rewritten(&config, false);
    call.state.note_rewritten_role();
    call.state.access.acl.start_password = conf_file::next_password(&config);
    call.change(Change::SaveUsers(&users))?;
    Ok(Reply::Ok)
}

/// Returns whether `CONFIG SET` names a setting that the servers of a remote store share.
pub(crate) fn sets_shared_setting(args: &[&[u8]]) -> bool {
    let is_shared =
        |name| settings::find(&String::from_utf8_lossy(name)).is_some_and(|found| found.is_shared);
    args.iter().copied().skip(2).step_by(2).any(is_shared)
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::testing::Bench;

    #[test]
    fn recorded_changes_override_the_settings_of_the_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("changes.conf");
        let mut bench = Bench::new();
        for (name, value) in
            [("hz", "20"), ("save", "'60 2'"), ("hz", "30"), ("requirepass", r#""a b\x0a#""#)]
        {
            assert_eq!(bench.run(&format!("CONFIG SET {name} {value}")), "+OK");
            crate::conf_file::record(&file, &bench.server.state.config, &[name]).expect("a file");
        }
        let mut again = Config::default();
        crate::conf_file::read("hz 5\nsave 900 1\nrequirepass old\ntimeout 7", &mut again).expect("settings");
        crate::conf_file::load(&file, &mut again).expect("a file that reads");
        for (name, value) in [("hz", "30"), ("save", "60 2"), ("requirepass", "a b\n#"), ("timeout", "7")] {
            assert_eq!(crate::settings::find(name).expect("a setting").get(&again), value);
        }
    }

    /// The file that a rewrite leaves is one that a server starts with, with the same users.
    #[test]
    fn a_rewritten_file_makes_the_same_users() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("redis.conf");
        std::fs::write(&file, "# mine\ntimeout 5\n").expect("a file");
        let mut bench = Bench::new();
        crate::conf_file::load(&file, &mut bench.server.state.config).expect("settings");
        for line in [
            r#"ACL SETUSER q on nopass ~a"\x22"b +get"#,
            r#"ACL SETUSER "a'b" on >p "~\xff*" "&it's" +GET"#,
            "ACL SETUSER default resetkeys ~d:*",
            r#"CONFIG SET requirepass "two words\x0a#""#,
            "CONFIG REWRITE",
        ] {
            assert_eq!(bench.run(line), "+OK", "{line}");
        }
        let mut again = Config::default();
        crate::conf_file::load(&file, &mut again).expect("a file that reads");
        assert_eq!(again.password.as_deref(), Some("two words\n#"));
        let acl = crate::acl::Acl::new(&again).expect("users");
        assert!(acl.all().eq(bench.server.state.access.acl.all()));
        assert_eq!(acl.get("q").map(|user| user.root.key_rules()), Some(vec![b"~a\"b".to_vec()]));
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }

    #[test]
    fn config_set_of_several_settings_is_atomic() {
        let mut bench = Bench::new();
        bench.script(
            r#"
            > CONFIG SET maxmemory-clients 5% save "3000 5" hz 20
            +OK
            > CONFIG GET maxmemory-clients save HZ
            [maxmemory-clients 5% save 3000 5 hz 20]
            > CONFIG SET hz 30 maxmemory-clients 200% client-query-buffer-limit invalid
            -ERR CONFIG SET failed (possibly related to argument 'maxmemory-clients') - percentage argument must be less or equal to 100
            > CONFIG SET daemonize yes
            -ERR CONFIG SET failed (possibly related to argument 'daemonize') - can't set immutable config
            > CONFIG SET daemonize no
            +OK
            > CONFIG SET dbfilename a
            -ERR CONFIG SET failed (possibly related to argument 'dbfilename') - can't set protected config
            > CONFIG GET hash-max-ziplist-* hz
            [hash-max-ziplist-entries 512 hash-max-ziplist-value 64 hz 20]
            > HSET h a 1 b 2
            :2
            > OBJECT ENCODING h
            listpack
            > CONFIG SET hash-max-ziplist-entries 1
            +OK
            > OBJECT ENCODING h
            hashtable
            "#,
        );
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = taken.local_addr().expect("an address").port();
        let noted = bench.server.keys.uses().noted();
        let refused =
            bench.run(&format!("CONFIG SET hz 40 maxmemory 1gb maxmemory-policy allkeys-lfu port {port}"));
        assert_eq!(bench.server.keys.uses().noted(), noted);
        assert!(refused.contains("'port') - Unable to listen on this port"), "{refused}");
        assert_eq!(bench.run("CONFIG GET hz port"), "[port 6380 hz 20]");
    }
}
