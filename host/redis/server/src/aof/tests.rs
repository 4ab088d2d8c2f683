use std::io::BufRead;

use nokv_core::formats::redis::SYSTEM_MASTER;
use nokv_vfs_mem::MemFs;

use super::*;
use crate::commands::Flags;
use crate::rdb::start::Progress;
use crate::replication::replicas::push_command;
use crate::store::backend::Table;
use crate::testing::{Bench, assert_sound, keyspace, words};

/// The key `old`, whose expiry has passed.
const DUMP: &[u8] = b"REDIS0004\xfd\x01\x00\x00\x00\x00\x03old\x011\xff";

fn encoded(lines: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    for line in lines {
        if line.starts_with('#') {
            out.extend([line.as_bytes(), b"\r\n"].concat());
        } else {
            push_command(&mut out, &words(line));
        }
    }
    out
}

fn replay(files: &[&[u8]], config: &Config) -> Result<(Bench, Replayed), String> {
    replay_within(files, config, Limits::default())
}

fn replay_within(files: &[&[u8]], config: &Config, limits: Limits) -> Result<(Bench, Replayed), String> {
    let progress = Progress::default();
    let mut replay = Replay::new(keyspace(&MemFs::new()), config, limits, &progress).expect("a server");
    for (index, file) in files.iter().enumerate() {
        let open = || Ok(Box::new(std::io::Cursor::new(file.to_vec())) as Box<dyn BufRead>);
        replay.file(&open, index + 1 == files.len()).map_err(|trouble| trouble.to_string())?;
    }
    let (mut keys, replayed) = replay.finish();
    assert_sound(&mut keys);
    assert!(keys.txn().backend().get(Table::System, SYSTEM_MASTER).expect("a read").is_none());
    Ok((Bench::on(keys), replayed))
}

#[test]
fn nothing_expires_before_the_last_command() {
    let tail =
        encoded(&["INCR old", "PERSIST old", "SET gone 1 PXAT 5", "INCR gone", "SELECT 2", "SET two 1"]);
    let (mut bench, replayed) =
        replay(&[&[DUMP, &tail].concat(), &encoded(&["SET zero 1"])], &Config::default()).expect("a load");
    assert_eq!(bench.run("MGET old gone two zero"), "[2 nil nil 1]");
    assert_eq!((replayed.loaded.keys, replayed.commands, replayed.cut), (1, 7, None));
}

#[test]
fn an_emptied_json_document_goes_unless_a_dump_names_another_server_than_redis_8() {
    let tail = encoded(&["JSON.SET j $ [1]", "JSON.DEL j $[0]"]);
    let dump = |field: &str| [b"REDIS0004\xfa", field.as_bytes(), b"\xff"].concat();
    for (first, found) in [
        (dump("\x09redis-ver\x057.4.0"), "[]"),
        (dump("\x09redis-ver\x058.2.1"), "nil"),
        (dump("\x0avalkey-ver\x059.2.2"), "[]"),
        (encoded(&["SELECT 0"]), "nil"),
    ] {
        let (mut bench, _) = replay(&[&first, &tail], &Config::default()).expect("a load");
        assert_eq!(bench.run("JSON.GET j"), found, "{}", first.escape_ascii());
    }
}

#[test]
fn commands_may_follow_a_compressed_dump() {
    let mut frame = lz4_flex::frame::FrameEncoder::new(b"VCS\x01\x01\x00\x01".to_vec());
    let dump = [&b"VALKEY081\x00\x01k\x011\xff"[..], &[0; 8]].concat();
    std::io::Write::write_all(&mut frame, &dump).expect("a write");
    let file = [frame.finish().expect("a frame"), encoded(&["INCR k", "INCR k"])].concat();
    let (mut bench, replayed) = replay(&[&file], &Config::default()).expect("a load");
    assert_eq!((bench.run("GET k").as_str(), replayed.cut), ("3", None));
}

#[test]
fn a_file_that_is_cut_anywhere_gives_its_whole_commands_and_transactions() {
    let first = encoded(&["#TS:1", "SET a 1"]);
    let file = [first.clone(), encoded(&["MULTI", "INCR a", "#TS:2", "SET b 1", "EXEC"])].concat();
    for len in first.len()..=file.len() {
        let (mut bench, replayed) = replay(&[&file[..len]], &Config::default()).expect("a load");
        assert_eq!(bench.run("MGET a b"), if len == file.len() { "[2 1]" } else { "[1 nil]" }, "{len}");
        assert_eq!(replayed.cut.is_some(), len != first.len() && len != file.len(), "{len}");
    }
}

#[test]
fn a_transaction_that_redis_left_open_ends_at_the_next_exec() {
    let file = encoded(&["MULTI", "INCR a", "SELECT 0", "SET b 1", "MULTI", "INCR a", "EXEC", "INCR b"]);
    let (mut bench, replayed) = replay(&[&file], &Config::default()).expect("a load");
    assert_eq!((bench.run("MGET a b").as_str(), replayed.cut), ("[2 2]", None));
}

#[test]
fn a_transaction_larger_than_a_batch_is_applied_whole() {
    let value = "x".repeat(1 << 20);
    let mut file = encoded(&["MULTI"]);
    for nth in 0..70 {
        push_command(&mut file, &["SET", &nth.to_string(), &value].map(str::as_bytes));
    }
    file.extend(encoded(&["EXEC", "DEL 0"]));
    let (mut bench, _) = replay(&[&file], &Config::default()).expect("a load");
    assert_eq!([bench.run("DBSIZE"), bench.run("STRLEN 69")], [":69", ":1048576"]);
}

#[test]
fn the_warning_counts_all_bytes_behind_a_transaction_that_stays_open() {
    let open = encoded(&[&["multi"][..], &["SET b exec"; 20_000]].concat());
    let file = [DUMP, &encoded(&["SET a multi"]), &open].concat();
    let (mut bench, replayed) = replay(&[&file], &Config::default()).expect("a load");
    assert_eq!(bench.run("MGET a b"), "[multi nil]");
    let warning = replayed.cut.expect("a warning");
    assert!(warning.contains(&format!("a transaction: its last {} bytes", open.len())), "{warning}");
}

#[test]
fn a_command_that_fails_is_refused_with_its_offset_and_the_way_around() {
    let before =
        encoded(&[&["MULTI", "#TS:1"][..], &["SET k 1"; 20_000], &["EXEC", "MULTI", "SET a 1"]].concat());
    let file = [DUMP, &before, &encoded(&["RPUSH k x", "SET b 1", "EXEC"])].concat();
    let error = replay(&[&file], &Config::default()).err().expect("a refusal");
    for part in ["WRONGTYPE", "migrate by its dump", &format!("at byte {}", DUMP.len() + before.len())] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_file_that_shrinks_during_the_load_is_refused() {
    let file = encoded(&["MULTI", "SET a 1", "EXEC"]);
    let len = std::cell::Cell::new(file.len());
    let open = || Ok(Box::new(std::io::Cursor::new(file[..len.replace(20)].to_vec())) as Box<dyn BufRead>);
    let progress = Progress::default();
    let mut replay = Replay::new(keyspace(&MemFs::new()), &Config::default(), Limits::default(), &progress)
        .expect("a server");
    let error = replay.file(&open, true).expect_err("a refusal").to_string();
    assert!(error.contains("has changed while it was read"), "{error}");
}

#[test]
fn damage_and_other_cuts_fail_the_load() {
    let whole = encoded(&["SET a 1"]);
    let cut = &whole[..whole.len() - 1];
    let mut strict = Config::default();
    crate::conf_file::read("aof-load-truncated no", &mut strict).expect("a setting");
    let mut renamed = Config::default();
    crate::conf_file::read("rename-command multi begin", &mut renamed).expect("a setting");
    for (files, config, why) in [
        (&[cut, &whole][..], &Config::default(), "another file follows"),
        (&[cut], &strict, "aof-load-truncated is no"),
        (&[&[&whole[..], &[0; 9]].concat()], &Config::default(), "no command: the file is damaged"),
        (&[b"SET a 1\r\n"], &Config::default(), "no command"),
        (&[b"*1\r\n$4\r\nPINGxx"], &Config::default(), "no command"),
        (&[&encoded(&["MULTI", "SET a 1", "DISCARD", "SET b 1"])], &Config::default(), "DISCARD"),
        (&[&encoded(&["BEGIN", "SET a 1", "EXEC"])], &renamed, "renamed MULTI"),
        (&[&encoded(&["NOSUCH a"])], &Config::default(), "NOSUCH"),
        (&[&encoded(&["ARSET a 0 x"])], &Config::default(), "type array"),
    ] {
        let error = replay(files, config).err().expect(why);
        assert!(error.contains(why), "{error}");
    }
    assert!(replay(&[&encoded(&["ARSET a 0 x"])], &Replay::import_config(true)).is_ok());
}

#[test]
fn a_command_that_no_server_logs_is_refused_before_any_other_runs() {
    let mut renamed = Config::default();
    crate::conf_file::read("rename-command migrate move-away", &mut renamed).expect("a setting");
    let mut sealed = Vec::new();
    push_command(&mut sealed, &nokv_redis_data::envelope::seal(&[b"CONFIG", b"SET", b"hz", b"1"]));
    // If it ran, this would fail first.
    let before = encoded(&["SET k v", "MULTI", "INCR k"]);
    for (command, config, name) in [
        (encoded(&["migrate 127.0.0.1 0 k 0 1"]), &Config::default(), "MIGRATE"),
        (encoded(&["MOVE-AWAY 127.0.0.1 0 k 0 1"]), &renamed, "MIGRATE"),
        (sealed, &Config::default(), "CONFIG SET"),
        (encoded(&["REPLICAOF NO ONE"]), &Config::default(), "REPLICAOF"),
        (encoded(&["SAVE"]), &Config::default(), "SAVE"),
        (encoded(&["KEYS *"]), &Config::default(), "KEYS"),
        (encoded(&["SCRIPT KILL"]), &Config::default(), "SCRIPT KILL"),
    ] {
        let file = [&before[..], &command, &encoded(&["EXEC"])].concat();
        let error = replay(&[&file], config).err().expect(name);
        assert_eq!(error, format!("no server logs the command {name} (at byte {})", before.len()));
    }
}

#[test]
fn no_administrative_command_counts_as_a_write_or_runs_in_a_script() {
    let mut bench = Bench::new();
    let listed = bench.run("COMMAND LIST");
    let names = Vec::from_iter(listed.trim_matches(['[', ']']).split(' '));
    assert!(names.len() > 300, "{listed}");
    for name in names {
        let args = Vec::from_iter(name.split('|').map(str::as_bytes));
        let flags = bench.server.state.table.named(&args).expect(name).command.flags;
        // These touch at most the keys and statistics of the replay's own server.
        let is_harmless = ["pf", "slowlog|", "cluster|"].iter().any(|start| name.starts_with(start));
        if (flags.has(Flags::ADMIN) && !is_harmless) || name == "migrate" {
            assert!(flags.has(Flags::NO_SCRIPT), "{name}");
            assert!(
                replay(&[&encoded(&[&name.replace('|', " ")])], &Config::default())
                    .is_err_and(|error| error.starts_with("no server logs")),
                "{name}"
            );
        }
    }
}

#[test]
fn the_scripts_and_functions_that_servers_log_are_applied() {
    let script = "return redis.call('incr', 'a')";
    let name = Bench::new().server.state.scripts.load(script.as_bytes()).expect("a script");
    let file = encoded(&[
        &format!("SCRIPT LOAD \"{script}\""),
        &format!("EVALSHA {} 0", name.escape_ascii()),
        "SCRIPT FLUSH",
        "EVAL \"for i = 1, 1000 do redis.call('incr', 'a') end\" 0",
        r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##,
        "FUNCTION DELETE l",
        "FUNCTION FLUSH",
        "PFCOUNT h",
        "PUBLISH c m",
    ]);
    assert_eq!(replay(&[&file], &Config::default()).expect("a load").0.run("GET a"), "1001");
}

#[test]
fn a_command_past_a_limit_is_refused_with_its_offset() {
    let small = Limits { request_bytes: 1 << 20, ..Limits::default() };
    let short = Limits { script_time: std::time::Duration::ZERO, ..Limits::default() };
    let before = encoded(&[&format!("RPUSH list {}", "x".repeat(100_000))]);
    for (command, limits, why) in [
        (
            "EVAL \"local t = {} for i = 1, 1e3 do t[i] = string.rep('x', 1e5) .. i end\" 0",
            small,
            "memory limit",
        ),
        ("EVAL \"for i = 1, 1e5 do redis.pcall('set', i, i) end\" 0", small, "memory limit"),
        (&format!("SORT list BY nosort{} STORE to", " GET #".repeat(100)), small, "memory limit"),
        ("EVAL \"while true do pcall(function() while true do end end) end\" 0", short, "has run for"),
        ("EVAL \"while true do redis.call('get', 'a') end\" 0", short, "has run for"),
    ] {
        let file = [before.clone(), encoded(&[command])].concat();
        let error = replay_within(&[&file], &Config::default(), limits).err().expect(command);
        assert!(error.contains(why) && error.ends_with(&format!("(at byte {})", before.len())), "{error}");
    }
}

#[test]
fn commands_larger_than_the_memory_limit_are_applied() {
    let limits = Limits { request_bytes: 1 << 20, ..Limits::default() };
    let members: String = (0..50_000).map(|member| format!(" {member}")).collect();
    let file = encoded(&[
        &format!("SET large {}", "x".repeat(3 << 20)),
        "APPEND large y",
        &format!("SADD set{members}"),
        "RENAME set other",
    ]);
    let (mut bench, _) = replay_within(&[&file], &Config::default(), limits).expect("a load");
    assert_eq!([bench.run("STRLEN large"), bench.run("SCARD other")], [":3145729", ":50000"]);
}

#[test]
fn a_manifest_lists_the_base_and_then_the_increments() {
    let text =
        b"# note\nfile old seq 1 type h\nfile a.2 seq 2 type i startoffset 9\ntype b seq 2 file \"a b\"\r\n";
    assert_eq!(manifest::parse(text).expect("names"), ["a b", "a.2"]);
    for text in [
        "",
        "file ../a seq 1 type b",
        "file a seq 1",
        "file a seq 2 type i\nfile b seq 2 type i",
        "file a seq 1 type x",
    ] {
        assert!(manifest::parse(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn the_manifest_is_found_before_a_single_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("a file");
    let config = Config { dir: dir.path().to_owned(), ..Config::default() };
    assert_eq!(wanted(&config.dir, &config).expect("an answer"), None);
    std::fs::create_dir(dir.path().join("appendonlydir")).expect("a directory");
    write("appendonlydir/appendonly.aof.1.incr.aof", "");
    assert!(wanted(&config.dir, &config).is_err());

    write("appendonly.aof", "");
    assert_eq!(wanted(&config.dir, &config).expect("an answer").as_deref(), Some("./appendonly.aof"));
    write("appendonlydir/appendonly.aof.manifest", "file appendonly.aof seq 1 type b\n");
    let manifest = dir.path().join(wanted(&config.dir, &config).expect("an answer").expect("a name"));
    assert_eq!(files_of(&manifest).expect("files"), [dir.path().join("appendonly.aof")]);
}

#[test]
fn the_file_of_a_resharded_node_loads() {
    // The slots of `a`, `b` and `c` are 15495, 3300 and 7365.
    let mut file =
        encoded(&["MSET a 1 b 2 c 3", "CLUSTER SYNCSLOTS ESTABLISH NAME x", "SELECT 1", "SET c 4"]);
    let payload = b"\x00\xc0\x0a\x09\x00\xbe\x6d\x06\x89\x5a\x28\x00\x0a";
    push_command(&mut file, &[&b"RESTORE-ASKING"[..], b"moved", b"0", payload].map(Vec::from));
    for key in 0..600 {
        file.extend(encoded(&[&format!("SADD {{b}}{key} member")]));
    }
    file.extend(encoded(&["TRIMSLOTS RANGES 2 1 1 3300 3301", "CLUSTER FLUSHSLOT 7365 ASYNC", "SET b 5"]));
    let (mut bench, _) = replay(&[&file], &Config::default()).expect("a load");
    assert_eq!(bench.run("MGET a b c"), "[1 nil nil]");
    bench.run("SELECT 1");
    assert_eq!([bench.run("MGET moved b c"), bench.run("DBSIZE")], ["[10 5 nil]", ":2"]);

    for wrong in ["TRIMSLOTS RANGES 1 5 4", "TRIMSLOTS RANGES 2 1 2", "CLUSTER FLUSHSLOT 16384"] {
        let error = replay(&[&encoded(&[wrong])], &Config::default()).err().expect("a refusal");
        assert!(error.contains("invalid slot ranges"), "{wrong}: {error}");
    }
}

#[test]
fn a_damaged_end_is_left_out_only_within_the_setting() {
    let file = [encoded(&["SET a 1", "MULTI", "SET b 2"]), vec![0; 600]].concat();
    for (settings, loads) in [
        ("", false),
        ("aof-load-corrupt-tail-max-size 600", false),
        ("aof-load-corrupt-tail-max-size 1kb\naof-load-truncated no", true),
        ("aof-load-broken yes", true),
    ] {
        let mut config = Config::default();
        crate::conf_file::read(settings, &mut config).expect("settings");
        let found = replay(&[&file], &config).ok().map(|(mut bench, _)| bench.run("MGET a b"));
        assert_eq!(found.as_deref(), loads.then_some("[1 nil]"), "{settings}");
        assert!(replay(&[&file, b""], &config).is_err(), "only the last file may be damaged");
    }
}
