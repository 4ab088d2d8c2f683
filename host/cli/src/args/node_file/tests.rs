use std::time::Duration;

use clap::FromArgMatches;
use nokv_db::OptionField;
use nokv_server::settings::Settings;

use super::*;
use crate::args::{self, Cli, go_flags};
use crate::commands::cluster::ServeArgs;

/// Parses `nokv serve --config FILE` and `more`.
fn parse(file: impl AsRef<[u8]>, more: &str) -> Result<(Option<PathBuf>, ServeArgs, Settings)> {
    parse_files(&[("node.toml", file)], more)
}

/// Like [`parse`], with a `--config` for each name and content.
fn parse_files(
    files: &[(&str, impl AsRef<[u8]>)],
    more: &str,
) -> Result<(Option<PathBuf>, ServeArgs, Settings)> {
    let dir = tempfile::tempdir().unwrap();
    let mut start = vec!["nokv".to_owned(), "serve".to_owned()];
    for (name, content) in files {
        let path = dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        start.extend(["--config".to_owned(), path.display().to_string()]);
    }
    let line = start.iter().map(String::as_str).chain(more.split_whitespace());
    let (typed, command): (Vec<OsString>, _) = (line.map(OsString::from).collect(), help::command());
    let args = go_flags::take(&command, typed.clone());
    let (file_flags, sources) = read(&command, &typed, &args)?;
    let command = file_flags.fill(command);
    let file = resolve(&sources.unwrap())?;
    let cli = Cli::from_arg_matches(&command.try_get_matches_from(args).unwrap()).unwrap();
    let args::Command::Serve(serve) = cli.command else { panic!("another command") };
    Ok((cli.workdir.or(file.work_dir.clone()), serve, file))
}

const FILE: &str = r#"# A node.
workdir = "data"
store-id = 0x10
join = [
  "a:1",
  "b:1",
]
block_cache_bytes = "1GiB"   # the engine's
history = "2h"
split_bytes = "64MiB"
reserve_bytes = 1_000
insecure = true
metrics_addr = "9090"

[redis]
requirepass = "a \"b\" #c"
maxclients = 7
protected_mode = false
bind = ["127.0.0.1", "-::1"]
user = ["ann on >x ~* +@all", "bob off"]
"#;

#[test]
fn a_file_sets_flags_options_and_redis_settings_however_it_was_saved() {
    let windows = format!("\u{feff}{}", FILE.trim_end().replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [FILE.as_bytes(), windows.as_bytes(), &utf16] {
        let (dir, args, file) = parse(text, "").unwrap();
        assert_eq!((dir, file.work_dir), (Some("data".into()), Some("data".into())));
        assert_eq!(
            (args.store_id, args.split_bytes, args.node.reserve_bytes),
            (16, Some(64 << 20), Some(1000))
        );
        assert_eq!((args.node.history, args.node.insecure), (Some(Duration::from_secs(7200)), true));
        assert_eq!(args.node.join, ["a:1", "b:1"]);
        assert_eq!(file.options.as_ref().unwrap().block_cache_bytes, 1 << 30);
        assert!(file.explicit.iter().eq(["block_cache_bytes"]));
        let redis = file.redis.unwrap();
        assert_eq!((redis.password.as_deref(), redis.clients_max), (Some("a \"b\" #c"), 7));
        assert_eq!((redis.is_protected, redis.bind.len(), redis.users.len()), (false, 2, 2));
    }
}

#[test]
fn flags_override_the_file() {
    let more = "--workdir other --join c:1 -store-id 2 --insecure=false --metrics-allow-remote";
    let (dir, args, _) = parse(FILE, more).unwrap();
    assert_eq!((dir, args.store_id, args.node.insecure), (Some("other".into()), 2, false));
    assert_eq!(args.node.join, ["c:1"]);
    assert_eq!((args.split_bytes, args.node.service.metrics_allow_remote), (Some(64 << 20), true));
}

#[test]
fn a_file_sets_global_flags_and_lists_with_commas() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, "pd_addr = 'file:1'\ntoken_file = 'token'\njoin = 'a:1,b:1'\nzone = '-a'").unwrap();
    for (before, pd_addr) in [(&[][..], "file:1"), (&["--cluster", "flag:1"], "flag:1")] {
        let line = [&["nokv"], before, &["serve", "--config", path.to_str().unwrap()]].concat();
        let args = Vec::from_iter(line.into_iter().map(OsString::from));
        let command = read(&help::command(), &args, &args).unwrap().0.fill(help::command());
        let cli = Cli::from_arg_matches(&command.try_get_matches_from(args).unwrap()).unwrap();
        assert_eq!(
            (cli.pd_addr.as_deref(), cli.credentials.token_file),
            (Some(pd_addr), Some("token".into()))
        );
        let args::Command::Serve(serve) = cli.command else { panic!("another command") };
        assert_eq!(serve.node.join, ["a:1", "b:1"]);
        assert_eq!(serve.node.zone, "-a");
    }
}

#[test]
fn a_file_that_allows_remote_metrics_needs_their_address() {
    let file = "\nmetrics_allow_remote = true";
    assert!(parse(file, "--metrics-addr 9090").is_ok());
    assert!(parse(file, "--metrics-allow-remote=false").is_ok());
    assert!(parse(file, "").err().unwrap().place.ends_with("node.toml line 2"));
}

/// `read` and `with_default` must know each flag that requires another.
#[test]
fn only_one_flag_requires_another() {
    let mut root = help::command();
    root.build();
    let lacks_another = |arg: &&Arg| {
        let long = arg.get_long().unwrap();
        let value = if long.ends_with("bytes") { "16MiB" } else { "16" };
        let word =
            if arg.get_action().takes_values() { format!("--{long}={value}") } else { format!("--{long}") };
        let parsed = root.clone().try_get_matches_from(["nokv", "serve", &word]);
        parsed.is_err_and(|error| error.kind() == clap::error::ErrorKind::MissingRequiredArgument)
    };
    let requiring = Vec::from_iter(flags(&root).filter(lacks_another).filter_map(Arg::get_long));
    assert_eq!(requiring, ["metrics-allow-remote"]);
}

#[test]
fn all_files_apply_and_later_keys_win() {
    let second = "work_dir = 'other'\njoin = ['c:1']\ninsecure = false";
    let third = "store_id = 3\n[redis]\nmaxclients = 9\nuser = ['bob on', 'eve off']";
    let (dir, args, file) =
        parse_files(&[("a.toml", FILE), ("b.toml", second), ("c.toml", third)], "").unwrap();
    assert_eq!(dir.or(file.work_dir), Some(PathBuf::from("other")));
    assert_eq!((args.store_id, args.split_bytes, args.node.insecure), (3, Some(64 << 20), false));
    assert_eq!(args.node.join, ["c:1"]);
    assert_eq!(file.options.as_ref().unwrap().block_cache_bytes, 1 << 30);
    let redis = file.redis.unwrap();
    assert_eq!(redis.password.as_deref(), Some("a \"b\" #c"));
    assert_eq!((redis.clients_max, redis.users.len()), (9, 3));
}

#[test]
fn a_later_file_closes_what_an_earlier_one_opened() {
    let open = "insecure = true\nredis_addr = '0.0.0.0:1'\nredis_password_file = 'old'\n[redis]\nuser = 'default on nopass'";
    let closed = "[redis]\nbind = '127.0.0.1'\nrequirepass = 'new'\nprotected-mode = true";
    let (_, _, file) = parse_files(&[("a.toml", open), ("b.toml", closed)], "").unwrap();
    assert!(file.node_flags.is_empty(), "{:?}", file.node_flags);
    let redis = file.redis.unwrap();
    assert_eq!(redis.password.as_deref(), Some("new"));
    assert!(nokv_redis::internal::Acl::new(&redis).unwrap().is_closed());
    assert_eq!(file.overridden.len(), 3, "{:?}", file.overridden);
}

#[test]
fn a_mistake_names_its_own_file() {
    for text in ["\nhistory = 15", "\nblock_cache_bytes = 'lots'", "[redis]\nmaxclients = 'many'"] {
        let good = ("good.toml", FILE);
        let bad = ("bad.toml", text);
        for files in [&[good, bad], &[bad, good]] {
            let failure = parse_files(files, "").err().unwrap();
            assert!(failure.place.ends_with("bad.toml line 2"), "{failure}");
        }
    }
}

#[test]
fn every_flag_is_a_key_and_none_hides_an_option() {
    let mut root = help::command();
    root.build();
    assert!(flags(&root).count() > 35);
    for arg in flags(&root) {
        let key = arg.get_long().unwrap().replace('-', "_");
        assert!(OptionField::find(&key).is_none(), "{key}");
        let refused = parse(format!("{key} = 1979-05-27"), "").err().unwrap();
        assert!(refused.what.starts_with(&format!("{key} must be ")), "{refused}");
    }
}

#[test]
fn a_mistake_names_its_line_and_the_remedy() {
    for (text, line, words) in [
        ("zone = 'a'\nadvertize = 'x'", 2, "did you mean advertise?"),
        ("listen_addr = 'x'", 1, "addr?"),
        ("join = [\n'a:1',\n]\n\nblock_cache = 1", 5, "did you mean block_cache_bytes?"),
        ("zone = 'a'\n\nblock_cache_bytes = 'lots'", 3, "block_cache_bytes cannot be"),
        ("zone = 'a'\nValueThreshold = 1", 2, "is named value_threshold_bytes here"),
        ("\nsplit_bytes = '1KiB'", 2, "split_bytes cannot be \"1KiB\": it must be at least 1MiB"),
        ("history = 15", 1, "history cannot be \"15\""),
        ("log_format = 'xml'", 1, "use one of text, json"),
        ("workdir = ''", 1, "workdir cannot be \"\""),
        ("insecure = 'yes'", 1, "must be true or false"),
        ("addr = ['a:1']", 1, "must be a string or a number"),
        ("store_id = 1\nstore-id = 1", 2, "another spelling"),
        ("work_dir = 'a'\nworkdir = 'b'", 2, "the same key"),
        ("zone = 'a'\nzone = 'b'", 2, "duplicate key"),
        ("config = 'other.toml'", 1, "is not an option"),
        ("requirepass = 'x'", 1, "below the line [redis]"),
        ("\n[server]\naddr = 'x'", 2, "the only table is [redis]"),
        ("[[block_bytes]]\nx = 1", 1, "not a table"),
        ("[redis]\nmaxclients = 1\nzone = 'a'", 3, "move it above the line [redis]"),
        ("[redis]\nrequirepas = 'x'", 2, "did you mean requirepass?"),
        ("[redis]\nuser = ['ann on', 'bob \"on']", 2, "quotes do not end"),
        ("[redis]\n\nmaxclients = 'many'", 3, "maxclients: "),
        ("[redis]\nbind = \"127.0.0.1\"\n[redis.tls]\nport = 1", 3, "is not a Redis setting"),
    ] {
        let failure = parse(text, "").err().unwrap_or_else(|| panic!("{text:?} was accepted"));
        let is_located = failure.place.ends_with(&format!("node.toml line {line}"));
        assert!(is_located && failure.what.contains(words), "{text:?}: {failure}");
    }
}

#[test]
fn the_names_of_settings_work_as_flags_and_as_keys() {
    let keys = "gc_lifetime = \"2h\"\nsplit-size = \"8MiB\"\ncluster_version = 8\n";
    let flags = "--gc-lifetime 2h --split-size=8MiB --cluster-version 8";
    for (file, more) in [(keys, ""), ("history = \"1h\"\n", flags)] {
        let (_, serve, _) = parse(file, more).unwrap();
        assert_eq!(serve.node.history, Some(Duration::from_secs(7200)));
        assert_eq!((serve.split_bytes, serve.node.level), (Some(8 << 20), Some(8)));
    }
}
