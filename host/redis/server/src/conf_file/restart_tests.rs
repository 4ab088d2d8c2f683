//! `CONFIG REWRITE` and a restart, with settings from every source.

use nokv_testkit::Rng;

use super::tests::dir_line;
use super::*;
use crate::config::SyncPolicy;
use crate::testing::Bench;

/// Settings, each with its default and two other values.
const CHOICES: [(&str, [&str; 3]); 10] = [
    ("appendfsync", ["everysec", "no", "always"]),
    ("client-output-buffer-limit", ["normal 0 0 0", "normal 1mb 0 0", "pubsub 2mb 0 0"]),
    ("hz", ["10", "20", "30"]),
    ("maxclients", ["10000", "50", "5000"]),
    ("maxmemory", ["0", "1gb", "2gb"]),
    ("maxmemory-policy", ["noeviction", "allkeys-lru", "allkeys-lrm"]),
    ("replicaof", ["no one", "a 1", "b 2"]),
    ("requirepass", ["", "one", "two"]),
    ("save", ["", "60 1", "9 9"]),
    ("timeout", ["0", "1", "2"]),
];

fn draw(rng: &mut Rng) -> Vec<(&'static str, &'static str)> {
    let mut drawn = Vec::new();
    for (name, values) in CHOICES {
        if rng.one_in(3) {
            drawn.push((name, values[rng.below(3) as usize]));
        }
    }
    drawn
}

fn draw_text(rng: &mut Rng) -> String {
    let mut text = String::new();
    for (name, value) in draw(rng) {
        let value = if value.is_empty() { "\"\"" } else { value };
        text.extend([name, " ", value, "\n"]);
    }
    text
}

/// What a server derives from a small memory budget, a low limit of open files, and `sync_writes`.
fn derive_all(config: &mut Config) {
    config.derive_clients_limit(12_345);
    config.derive("maxclients", |config| config.clients_max = 7);
    config.derive("appendfsync", |config| config.sync = SyncPolicy::Always);
}

fn users_of(config: &Config) -> Vec<Vec<Vec<u8>>> {
    let acl = Acl::new(config).expect("users");
    acl.all().map(|user| user.words()).collect()
}

fn rewritten_with_users(text: &[u8], config: &Config) -> Vec<u8> {
    let acl = Acl::new(config).expect("users");
    let users: Vec<_> = acl.all().cloned().collect();
    rewritten(text, config, &user_lines(config, &acl, &users).expect("unchanged users"))
}

#[test]
fn a_rewrite_and_a_restart_keep_all_chosen_settings_and_no_derived_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &[u8]| fs::write(dir.path().join(name), text).expect("a file");
    let start = || {
        let mut config = Config::default();
        for name in ["first.conf", "last.conf"] {
            load(&dir.path().join(name), &mut config).expect("settings");
        }
        config
    };
    for seed in 0..64 {
        let rng = &mut Rng::new(seed);
        write("first.conf", format!("{}user first on >a +get\n", draw_text(rng)).as_bytes());
        write("included.conf", format!("{}user included off\n", draw_text(rng)).as_bytes());
        let text = format!("{}include included.conf\n{}user last on\n", draw_text(rng), draw_text(rng));
        let text = dir_line(dir.path()) + &text;
        write("last.conf", text.as_bytes());
        let mut chosen = start();
        read(draw_text(rng), &mut chosen).expect("flags");
        if rng.one_in(2) {
            read(dir_line(&dir.path().join("data")), &mut chosen).expect("a flag");
        }
        let mut running = chosen.clone();
        derive_all(&mut running);
        for (name, value) in draw(rng) {
            let setting = settings::find(name).expect("a setting");
            for config in [&mut chosen, &mut running] {
                setting.set(config, value).expect("a value");
                config.record_source(setting, Source::ConfigSet);
            }
        }
        let text = rewritten_with_users(text.as_bytes(), &running);
        write("last.conf", &text);
        let mut restarted = start();
        for setting in settings::all() {
            assert_eq!(setting.get(&restarted), setting.get(&chosen), "seed {seed}: {}", setting.name);
        }
        assert_eq!(restarted.sources.current("maxmemory-clients"), Source::Default, "seed {seed}");
        assert_eq!(users_of(&restarted), users_of(&chosen), "seed {seed}");
        derive_all(&mut restarted);
        assert_eq!(rewritten_with_users(&text, &restarted), text, "seed {seed}");
    }
}

#[test]
fn a_chosen_default_is_stored_where_no_line_would_mean_something_else() {
    for name in ["maxmemory-clients", "cluster-enabled"] {
        let mut config = Config::default();
        let line = format!("{name} {}\n", config.text_of(name));
        read(&line, &mut config).expect("a flag");
        assert_eq!(rewritten(b"", &config, &[]), line.as_bytes());
    }
}

#[test]
fn an_options_file_is_stored_only_if_the_setting_named_it() {
    let mut config = Config { options_file: Some("a.toml".into()), ..Config::default() };
    assert_eq!(rewritten(b"", &config, &[]), b"");
    read("nokv-options b.toml", &mut config).expect("a flag");
    assert_eq!(rewritten(b"", &config, &[]), b"nokv-options b.toml\n");
}

#[test]
fn a_rewrite_names_a_changed_user_of_another_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("last.conf");
    fs::write(dir.path().join("users.conf"), "user app on >a +get\n").expect("a file");
    for change in ["ACL SETUSER app off", "ACL DELUSER app"] {
        fs::write(&file, dir_line(dir.path()) + "include users.conf\n").expect("a file");
        let mut bench = Bench::new();
        load(&file, &mut bench.server.state.config).expect("settings");
        bench.server.state.access.acl = Acl::new(&bench.server.state.config).expect("users");
        assert_eq!(bench.run("CONFIG REWRITE"), "+OK");
        bench.run(change);
        let refused = bench.run("CONFIG REWRITE");
        assert!(refused.contains("user 'app'") && refused.contains("users.conf"), "{change}: {refused}");
    }
}

#[test]
fn the_default_user_is_stored_only_if_requirepass_does_not_give_it() {
    for (flags, password, has_line) in [
        ("", None, false),
        ("", Some("a"), false),
        ("requirepass a", Some("a"), false),
        ("requirepass a", Some("b"), true),
        ("requirepass ''", Some("b"), true),
        ("user default on nopass ~* &* +@all", None, true),
    ] {
        let mut config = Config::default();
        read(flags, &mut config).expect("flags");
        config.password = password.map(str::to_owned);
        let mut restarted = Config::default();
        read(rewritten_with_users(b"", &config), &mut restarted).expect("settings");
        assert_eq!(restarted.users.len(), usize::from(has_line), "{flags}, {password:?}");
        assert_eq!(users_of(&restarted), users_of(&config), "{flags}, {password:?}");
    }
}

#[test]
fn a_default_or_derived_value_is_not_chosen() {
    let mut config = Config::default();
    assert!(!config.is_chosen("appendfsync"));
    read("appendfsync everysec", &mut config).expect("a flag");
    assert!(config.is_chosen("appendfsync"));
    derive_all(&mut config);
    assert!(!config.is_chosen("appendfsync"));
}

#[test]
fn a_default_that_replaces_a_derived_value_is_stored() {
    let mut config = Config::default();
    derive_all(&mut config);
    config.sync = SyncPolicy::EverySecond;
    config.record_source(settings::find("appendfsync").expect("a setting"), Source::ConfigSet);
    assert_eq!(rewritten(b"", &config, &[]), b"appendfsync everysec\n");
}

/// A server whose last file is `redis.conf` in `dir`.
fn started_in(dir: &Path) -> Bench {
    let mut bench = Bench::new();
    bench.server.state.config.dir = dir.to_owned();
    load(&dir.join("first.conf"), &mut bench.server.state.config).expect("settings");
    load(&dir.join("redis.conf"), &mut bench.server.state.config).expect("settings");
    bench.server.state.access.acl = Acl::new(&bench.server.state.config).expect("users");
    bench
}

#[test]
fn an_edit_of_any_file_applies_as_without_the_rewrite() {
    const FILES: [&str; 3] = ["first.conf", "local.conf", "redis.conf"];
    for seed in 0..96 {
        let rng = &mut Rng::new(seed);
        let main = format!("{}include local.conf\n{}user a on\n", draw_text(rng), draw_text(rng));
        let texts = [draw_text(rng), draw_text(rng), main];
        let edited = rng.below(3) as usize;
        let edit =
            format!("{}acl-pubsub-default allchannels\n", draw_text(rng).replace("replicaof", "# replicaof"));
        let is_edit_first = rng.one_in(2);

        let [with, without] = [true, false].map(|rewrites| {
            let dir = tempfile::tempdir().expect("a directory");
            for (name, text) in FILES.iter().zip(&texts) {
                fs::write(dir.path().join(name), text).expect("a file");
            }
            let mut bench = started_in(dir.path());
            assert_eq!(bench.run("CONFIG SET slowlog-max-len 7"), "+OK");
            for is_first in [true, false] {
                if is_first == is_edit_first {
                    let file = dir.path().join(FILES[edited]);
                    fs::write(&file, edit.clone() + &fs::read_to_string(&file).expect("a file"))
                        .expect("a file");
                } else if rewrites {
                    assert_eq!(bench.run("CONFIG REWRITE"), "+OK");
                }
            }
            started_in(dir.path()).server.state.config
        });

        assert_eq!(with.slow_kept, 7, "seed {seed}");
        for setting in settings::all().filter(|setting| !["dir", "slowlog-max-len"].contains(&setting.name)) {
            assert_eq!(setting.get(&with), setting.get(&without), "seed {seed}: {}", setting.name);
        }
        assert_eq!(users_of(&with), users_of(&without), "seed {seed}");
    }
}

#[test]
fn a_value_that_returns_to_that_of_the_start_is_stored_again() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("first.conf"), "hz 20\n").expect("a file");
    fs::write(dir.path().join("redis.conf"), "timeout 1\n").expect("a file");
    let mut bench = started_in(dir.path());
    for (hz, timeout, master) in [(30, 2, "a 1"), (20, 1, "no one")] {
        assert_eq!(bench.run(&format!("CONFIG SET hz {hz} timeout {timeout}")), "+OK");
        assert_eq!(bench.run(&format!("REPLICAOF {master}")), "+OK");
        assert_eq!(bench.run("CONFIG REWRITE"), "+OK");
        let restarted = started_in(dir.path()).server.state.config;
        assert_eq!((restarted.text_of("hz"), restarted.timeout), (hz.to_string(), timeout));
        assert_eq!(restarted.replicated.master, bench.server.state.config.replicated.master);
    }
}

#[test]
fn a_changed_role_is_stored_although_a_user_cannot_be() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("first.conf"), "user app on >a +get\nreplicaof old 1\n").expect("a file");
    fs::write(dir.path().join("redis.conf"), "user own on\n").expect("a file");
    let mut bench = started_in(dir.path());
    assert_eq!(bench.run("ACL DELUSER app"), ":1");
    assert_eq!(bench.run("REPLICAOF NO ONE"), "+OK");
    assert!(bench.run("CONFIG REWRITE").contains("user 'app'"));
    assert_eq!(fs::read(dir.path().join("redis.conf")).expect("a file"), b"user own on\nreplicaof no one\n");
}

#[test]
fn every_sequence_of_roles_survives_a_restart() {
    const ROLES: [&str; 3] = ["a 1", "b 2", "no one"];
    for seed in 0..32 {
        let rng = &mut Rng::new(seed);
        let mut line = || {
            format!("{}replicaof {}\n", if rng.one_in(2) { "# " } else { "" }, ROLES[rng.below(3) as usize])
        };
        let dir = tempfile::tempdir().expect("a directory");
        let main = format!("{}include local.conf\n{}", line(), line());
        for (name, text) in [("first.conf", line()), ("local.conf", line()), ("redis.conf", main)] {
            fs::write(dir.path().join(name), text).expect("a file");
        }

        let mut bench = started_in(dir.path());
        for _ in 0..5 {
            bench.run(&format!("REPLICAOF {}", ROLES[rng.below(3) as usize]));
            assert_eq!(bench.run("CONFIG REWRITE"), "+OK");
            let restarted = started_in(dir.path()).server.state.config;
            assert_eq!(
                restarted.replicated.master, bench.server.state.config.replicated.master,
                "seed {seed}"
            );
        }
    }
}
