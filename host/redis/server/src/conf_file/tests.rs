//! Files that people have, read and written.

use super::*;
use proptest::prelude::*;

/// The line after which relative paths start in `dir`.
pub(super) fn dir_line(dir: &Path) -> String {
    format!("dir {}\n", quoted(dir.as_os_str().as_encoded_bytes()))
}

#[test]
fn lines_of_newer_servers_are_accepted_unless_a_protection_would_be_lost() {
    let mut config = Config::default();
    let text = "array-slice-size 4096\nprimaryauth secret\ncommandlog-execution-slower-than 7\ntls-cert-file \"\"\n\
                tls-protocols \"TLSv1.2 TLSv1.3\"\nserver-cpulist 0-3\nloadmodule /opt/rejson.so\n\
                nokv-rdb-target valkey\nuser a on alldbs +@all -@array -@search -vadd -ts.add -client|capa (alldbs +@json)";
    read(text, &mut config).expect("harmless lines");
    assert_eq!((config.replicated.password.as_deref(), config.slow_micros), (Some("secret"), 7));
    assert_eq!((config.rdb_target, &config.tls.cert), (crate::rdb::Target::Valkey, &None));
    for (line, why) in [
        ("tls-auth-clients-user CN", "default user"),
        ("tls-protocols TLSv1.3", "TLSv1.2"),
        ("hot_ring_enabled = true", "nokv-options"),
        ("hot_ring_enabled=true", "nokv-options"),
        ("import-mode yes", "expire"),
        ("loadmodule /opt/redisearch.so", "no modules"),
        ("user b on db=0,1 +@all", "some databases"),
        ("user b on (resetdbs +get)", "some databases"),
    ] {
        let error = read(line, &mut Config::default()).expect_err(line);
        assert!(error.what.contains(why), "{line}: {}", error.what);
    }
}

#[test]
fn config_file_parses_and_errors_name_their_line() {
    let mut config = Config::default();
    let text = "save\n# mine\nport 7000\nbind 127.0.0.1 ::1\nrequirepass \"a b\"\nsave \"\"\nuser bob on >p ~* +@all\n\
                client-output-buffer-limit pubsub 1mb 0 0\n";
    assert_eq!(read(text, &mut config), Ok(()));
    assert_eq!((config.port, config.bind.len(), config.password.as_deref()), (7000, 2, Some("a b")));
    assert_eq!(config.users[0][0], b"bob");
    for (text, line) in [
        ("port 1\nrename-command a b\n", 2),
        ("port x", 1),
        ("maxmemory 1xb", 1),
        ("timeout 1 2", 1),
        ("save 60", 1),
        ("port", 1),
        ("requirepass \"a", 1),
        ("port 1\nuser bob on +nosuch\n", 2),
        ("user", 1),
    ] {
        assert_eq!(read(text, &mut Config::default()).map_err(|e| e.line), Err(line), "{text}");
    }
    let all = read("port x\ntimeout 1\nhx 10\nsave 1\n", &mut Config::default()).expect_err("three");
    assert_eq!((all.line, all.others.iter().map(|e| e.line).collect::<Vec<_>>()), (1, vec![3, 4]));
    let wrong = read("user bob on +nosuch", &mut Config::default()).expect_err("no such command");
    assert!(wrong.what.starts_with("user bob: the rule '+nosuch': "), "{}", wrong.what);
}

#[test]
fn rewriting_after_a_promotion_gives_a_line_that_redis_reads() {
    assert_eq!(rewritten(b"replicaof old 6379\n", &Config::default(), &[]), b"replicaof no one\n");
}

#[test]
fn rewrite_keeps_comments_and_round_trips() {
    let mut config = Config::default();
    let text = "# mine\ntimeout 5\nuser old on\n";
    assert_eq!(read(text, &mut config), Ok(()));
    config.timeout = 6;
    config.password = Some("a \"b".to_owned());
    let new = rewritten(text.as_bytes(), &config, &[vec![b"bob".to_vec(), b"on".to_vec()]]);
    assert_eq!(String::from_utf8_lossy(&new), "# mine\ntimeout 6\nrequirepass \"a \\\"b\"\nuser bob on\n");
    let mut again = Config::default();
    assert_eq!(read(&new, &mut again), Ok(()));
    assert_eq!((again.timeout, again.password), (6, config.password));
}

/// Names of files that start at a relative `dir` lead to the same files after a rewrite, and after another
/// one.
#[test]
fn files_in_a_relative_directory_read_back() {
    let text = "dir ./r1/\nlogfile l.log\naclfile /a/users\n";
    let mut config = Config::default();
    assert_eq!(read(text, &mut config), Ok(()));
    let dir = std::env::current_dir().expect("a directory").join("r1");
    assert_eq!((&config.dir, config.log_file.as_ref()), (&dir, Some(&dir.join("l.log"))));
    let mut text = text.as_bytes().to_vec();
    for _ in 0..2 {
        text = rewritten(&text, &config, &[]);
        let mut again = Config::default();
        assert_eq!(read(&text, &mut again), Ok(()));
        assert_eq!((&again.dir, &again.log_file), (&config.dir, &config.log_file));
        assert_eq!(again.acl_file, std::path::absolute("/a/users").ok());
    }
}

/// `ACL SETUSER q on nopass ~a"b`, and a pattern that is no UTF-8: the first made a file that could not be
/// read, the second another user.
#[test]
fn users_with_quotes_and_bytes_read_back() {
    let rules: [&[u8]; 6] = [b"on", b"nopass", b"~a\"b", b"~\xff*", b"~it's", b"+get"];
    let mut acl = Acl::new(&Config::default()).expect("users");
    acl.set("q", &rules).expect("rules");
    let users: Vec<_> = acl.all().map(|user| user.words()).collect();
    let text = rewritten(b"", &Config::default(), &users);
    let mut again = Config::default();
    assert_eq!(read(&text, &mut again), Ok(()));
    assert_eq!(Acl::new(&again).expect("users").get("q"), acl.get("q"));
}

#[cfg(unix)]
#[test]
fn rewrite_keeps_the_file_mode_and_creates_private_files() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let mode = |path: &Path| fs::metadata(path).expect("a file").permissions().mode() & 0o777;
    let file = dir.path().join("new.conf");
    replace(&file, b"port 1\n").expect("a file");
    assert_eq!((mode(&file), fs::read(&file).expect("its text")), (0o600, b"port 1\n".to_vec()));
    for bits in [0o600, 0o640, 0o644] {
        fs::set_permissions(&file, fs::Permissions::from_mode(bits)).expect("a mode");
        replace(&file, b"port 2\n").expect("a file");
        assert_eq!((mode(&file), fs::read(&file).expect("its text")), (bits, b"port 2\n".to_vec()));
    }
    let link = dir.path().join("link.conf");
    std::os::unix::fs::symlink(&file, &link).expect("a link");
    replace(&link, b"port 3\n").expect("a file");
    assert!(fs::symlink_metadata(&link).expect("a link").is_symlink());
    assert_eq!(fs::read(&file).expect("its text"), b"port 3\n");
    // Nothing is left beside it.
    assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 2);
    assert!(replace(&dir.path().join("none/new.conf"), b"").is_err());
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    let odd = prop::sample::select(b"\"'\\#~& *?ax\xc3\xa4\xff\x7f\x01".to_vec());
    prop::collection::vec(prop_oneof![odd, any::<u8>()], 0..8)
}

fn rule() -> impl Strategy<Value = Vec<u8>> {
    let fixed = prop::sample::select(vec![
        "on",
        "off",
        "nopass",
        "resetpass",
        "allkeys",
        "resetkeys",
        "allchannels",
        "resetchannels",
        "reset",
        "+@all",
        "-@all",
        "+get",
        "-GET",
        "+Config|Get",
        "-config|set",
        "+@read",
        "-@DANGEROUS",
        "+config",
    ]);
    prop_oneof![
        fixed.prop_map(|rule| rule.as_bytes().to_vec()),
        (prop::sample::select(b"~&>".to_vec()), word())
            .prop_map(|(mark, word)| [&[mark], &word[..]].concat()),
    ]
}

fn user_name() -> impl Strategy<Value = String> {
    let odd = prop::sample::select("\"'\\#aäbu".chars().collect::<Vec<_>>());
    prop_oneof![
        Just("default".to_owned()),
        prop::collection::vec(odd, 1..4).prop_map(|name| name.into_iter().collect())
    ]
}

proptest! {
    /// Rewrite and read back: the same users and settings, byte by byte, and a second time the same file.
    #[test]
    fn rewritten_config_round_trips(
        users in prop::collection::vec((user_name(), prop::collection::vec(rule(), 0..8)), 0..4),
        password in prop::option::of(".{1,8}"),
        (timeout, slow, clients) in (0..100_000u64, -1..1_000_000i64, 1..10_000usize),
        before in prop::sample::select(vec!["", "# x\n", "requirepass a\nuser b on\ntimeout 3", "user default off\n"]),
    ) {
        let mut config = Config::default();
        prop_assert_eq!(read(before, &mut config), Ok(()));
        (config.timeout, config.slow_micros, config.clients_max) = (timeout, slow, clients);
        let mut acl = Acl::new(&config).expect("users");
        for (name, rules) in &users {
            for rule in rules {
                // A rule that is refused changes nothing.
                let _ = acl.set(name, &[rule]);
                if name == "default" {
                    config.password = None;
                }
            }
        }
        if password.is_some() {
            config.password = password;
            acl.set_default_password(config.password.as_deref());
        }
        let words: Vec<_> = acl.all().map(|user| user.words()).collect();
        let text = rewritten(before.as_bytes(), &config, &words);
        let mut again = Config::default();
        prop_assert_eq!(read(&text, &mut again), Ok(()));
        for setting in settings::all() {
            prop_assert_eq!(setting.get(&again), setting.get(&config));
        }
        let same = Acl::new(&again).expect("users");
        prop_assert!(same.all().eq(acl.all()), "{}", String::from_utf8_lossy(&text));
        let words: Vec<_> = same.all().map(|user| user.words()).collect();
        prop_assert_eq!(rewritten(&text, &again, &words), text);
    }
}

/// The settings that the `redis.conf` of Redis 7 has, with those values that say something else than the
/// default here.
#[test]
fn settings_without_effect_are_accepted_and_reported() {
    let mut config = Config::default();
    let text = "\u{feff}BIND 127.0.0.1 -::1\r\nProtected-Mode YES\r\ndaemonize yes\r\nlazyfree-lazy-expire yes\r\n\
                save 900 1\r\nsave 300 10\r\nappendonly no\r\nlogfile \"\"\r\nhash-max-ziplist-entries 20\r\nslave-priority 5";
    assert_eq!(read(text, &mut config), Ok(()));
    let shown = |name: &str| settings::find(name).expect("a setting").get(&config);
    assert_eq!((shown("save"), shown("lazyfree-lazy-expire")), ("900 1 300 10".into(), "yes".into()));
    assert_eq!((shown("hash-max-listpack-entries"), shown("replica-priority")), ("20".into(), "5".into()));
    assert_eq!(Vec::from_iter(config.noted.keys()), [&"lazyfree-lazy-expire"]);
    let text = rewritten(text.as_bytes(), &config, &[]);
    let mut again = Config::default();
    assert_eq!(read(&text, &mut again), Ok(()));
    assert!(settings::all().all(|setting| setting.get(&again) == setting.get(&config)));

    // Each line adds to those before, and an empty one takes them away.
    assert_eq!(read("save 60 5", &mut again), Ok(()));
    assert_eq!(again.save, [(900, 1), (300, 10), (60, 5)]);
    assert_eq!(read("save \"\"", &mut again), Ok(()));
    assert_eq!(again.save, []);
    assert_eq!(Config::default().save.len(), 0);

    let utf16 = "\u{feff}timeout 9\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    assert_eq!(read(&utf16, &mut config), Ok(()));
    assert!(config.timeout == 9 && rewritten(&utf16, &config, &[]).starts_with(b"timeout 9\n"));
    let wrong = read(&utf16[2..], &mut config).expect_err("no byte order mark");
    assert!(wrong.line == 0 && wrong.what.contains("UTF-16 without a byte order mark"), "{wrong:?}");
    let wrong = read("p\0\0\0o\0\0\0", &mut config).expect_err("UTF-32");
    assert!(wrong.line == 0 && wrong.what.contains("UTF-32"), "{wrong:?}");
}

#[test]
fn includes_are_read_and_cycles_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("a file");
    write(
        "a.conf",
        &format!("{}timeout 1\ninclude more/*.conf\ninclude none/*.conf\n", dir_line(dir.path())),
    );
    fs::create_dir(dir.path().join("more")).expect("a directory");
    write("more/1.conf", "timeout 2\nmaxclients 7\n");
    write("more/2.conf", "timeout 3\n");
    write("more/.3.conf", "nonsense\n");
    let mut config = Config::default();
    assert_eq!(load(&dir.path().join("a.conf"), &mut config), Ok(()));
    assert_eq!((config.timeout, config.clients_max), (3, 7));

    write("more/2.conf", "\ninclude a.conf\n");
    let wrong = load(&dir.path().join("a.conf"), &mut config).expect_err("a ring");
    assert_eq!(wrong.line, 2);
    assert!(wrong.file.is_some_and(|file| file.ends_with("more/2.conf")));
    assert!(wrong.what.contains("a.conf -> ") && wrong.what.ends_with("a.conf"), "{}", wrong.what);
    assert!(
        read("include nosuch.conf", &mut config).is_err_and(|wrong| wrong.what.contains("nosuch.conf: "))
    );
}

#[test]
fn rename_command_renames_or_disables_commands() {
    let mut config = Config::default();
    let text = "rename-command FLUSHDB badger\nrename-command config \"\"\nrename-command eval \"\"\n";
    assert_eq!(read(text, &mut config), Ok(()));
    for wrong in
        ["rename-command nosuch a", "rename-command get set", "rename-command flushdb x", "rename-command a"]
    {
        assert!(read(wrong, &mut config).is_err(), "{wrong}");
    }
    let table = Table::renamed(&config.renamed);
    assert!(
        table.find(b"flushdb").is_none() && table.find(b"config").is_none() && table.find(b"get").is_some()
    );
    assert_eq!(table.find(b"BADGER").map(|command| command.name), Some("flushdb"));
    let rewritten = rewritten(text.as_bytes(), &config, &[]);
    assert!(String::from_utf8_lossy(&rewritten).starts_with(text));
}

#[test]
fn config_file_reading_is_bounded() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = dir.path().display();
    for name in 0..10 {
        fs::create_dir(dir.path().join(name.to_string())).expect("a directory");
    }
    fs::write(dir.path().join("large"), format!("#{}\n", "x".repeat(1022)).repeat(6 << 10)).expect("a file");
    let large = format!("include {at}/large\n");
    assert_eq!(read(large.repeat(2), &mut Config::default()), Ok(()));
    for (text, limit) in [
        (large.repeat(3), "the configuration is larger than 16 MiB"),
        (format!("user a{}", " on".repeat(1 << 19)), "the line is longer than 1 MiB"),
        ("save 1 1\n".repeat(1000), "longer than 1024 bytes"),
        (format!("include {at}/{}x", "*/../".repeat(20)), "more than 100000 paths"),
        (format!("include {}", "a/".repeat(3000)), "longer than 4096 bytes"),
    ] {
        let error = read(text, &mut Config::default()).expect_err(limit);
        assert!(error.what.contains(limit), "{limit}: {}", error.what);
    }
    let error = read("wrong\n".repeat(1000), &mut Config::default()).expect_err("wrong lines");
    assert_eq!(1 + error.others.len(), ERRORS_MAX);
    let endless = load(Path::new("/dev/zero"), &mut Config::default()).expect_err("no end");
    assert_eq!(endless.what, "the configuration is larger than 16 MiB");
}

#[test]
fn a_rewrite_overrides_other_files_also_with_a_default() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = dir.path().join("first.conf");
    let last = dir.path().join("last.conf");
    fs::write(&first, "replicaof old 6379\nmaxmemory 1gb\nsave 60 1\n").expect("a file");
    let values = |config: &Config| Vec::from_iter(settings::all().map(|setting| setting.get(config)));
    for (files, text) in
        [(vec![&first, &last], ""), (vec![&last], &format!("{}include first.conf\n", dir_line(dir.path())))]
    {
        let start = |text: &[u8]| {
            fs::write(&last, text).expect("a file");
            let mut config = Config::default();
            files.iter().for_each(|file| load(file, &mut config).expect("settings"));
            config
        };
        let mut config = start(text.as_bytes());
        read("replicaof no one\nmaxmemory 0", &mut config).expect("settings");
        assert_eq!(values(&start(&rewritten(text.as_bytes(), &config, &[]))), values(&config));
    }
}
