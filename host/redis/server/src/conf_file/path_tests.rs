//! Relative paths and patterns. `tests/redis/differential/configuration.py` compares them with Redis.

use super::*;

/// A directory in which each of `files` defines a user named after its position, so the order of reading shows.
struct Layout(tempfile::TempDir);

impl Layout {
    fn new(files: &[&str]) -> Self {
        let layout = Self(tempfile::tempdir().expect("a directory"));
        for (index, name) in files.iter().enumerate() {
            layout.write(name, &format!("user {index}\n"));
        }
        layout
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.0.path().join(name);
        fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        fs::write(file, text).expect("a file");
    }

    fn word(&self, name: &str) -> String {
        quoted(self.0.path().join(name).as_os_str().as_encoded_bytes())
    }

    fn load(&self, text: &str) -> Result<Config, String> {
        self.write("etc/redis.conf", text);
        let mut config = Config::default();
        load(&self.0.path().join("etc/redis.conf"), &mut config).map_err(|error| error.what)?;
        Ok(config)
    }

    /// The positions of the files that `include pattern` reads after `dir data`.
    fn included(&self, pattern: &str) -> Result<String, String> {
        let config =
            self.load(&format!("dir {}\ninclude {}", self.word("data"), quoted(pattern.as_bytes())))?;
        Ok(config.users.iter().map(|words| String::from_utf8_lossy(&words[0])).collect())
    }
}

#[cfg(unix)]
#[test]
fn patterns_match_as_in_glob_3() {
    let names = ["data/1.conf", "data/_b.conf", "data/a*.conf", "data/.c.conf", "data/x-y/r", "data/x/r"];
    let layout = Layout::new(&names);
    for (pattern, expected) in [
        ("*", "012"),
        ("**.conf", "012"),
        ("[!_]*.conf", "02"),
        ("[^_]*.conf", "02"),
        ("[]_]*", "1"),
        ("[[:digit:]_]*", "01"),
        ("[![:alpha:]]*", "01"),
        (r"?\*.conf", "2"),
        (".*.conf", "3"),
        ("*/r", "45"),
        ("**/r", "45"),
        ("x/../?.conf", "0"),
        ("none/*", ""),
    ] {
        assert_eq!(layout.included(pattern).as_deref(), Ok(expected), "{pattern}");
    }
    for pattern in ["[a", "[[:punct:]]", r"[\]]", r"*\"] {
        assert!(layout.included(pattern).is_err_and(|what| what.contains("not supported")), "{pattern}");
    }
}

#[test]
fn the_name_of_dir_is_no_pattern() {
    let layout = Layout::new(&["[d]/a.conf", "d/a.conf"]);
    let config = layout.load(&format!("dir {}\ninclude *.conf", layout.word("[d]"))).expect("settings");
    assert_eq!(config.users, [[b"0"]]);
}

#[cfg(unix)]
#[test]
fn a_broken_link_stops_the_start() {
    let layout = Layout::new(&["data/a.conf"]);
    std::os::unix::fs::symlink("missing", layout.0.path().join("data/secret")).expect("a link");
    for pattern in ["*", "secret", "secret/*.conf", "*/a.conf"] {
        assert!(layout.included(pattern).is_err_and(|what| what.contains("data/secret: ")), "{pattern}");
    }
    assert_eq!(layout.included("*.conf").as_deref(), Ok("0"));
}

#[test]
fn files_that_are_only_beside_the_including_one_stop_the_start() {
    let layout = Layout::new(&["etc/conf.d/a.conf"]);
    assert!(layout.included("conf.d/*.conf").is_err_and(|what| what.contains("use an absolute path")));
    assert!(layout.included("conf.d/a.conf").is_err());
    layout.write("data/conf.d/a.conf", "user 1");
    assert_eq!(layout.included("conf.d/*.conf").as_deref(), Ok("1"));
}

#[test]
fn all_paths_start_in_the_last_dir_and_a_relative_dir_in_the_one_before() {
    let layout = Layout::new(&["data/below/file"]);
    let files = [
        "aclfile",
        "logfile",
        "pidfile",
        "tls-ca-cert-file",
        "tls-cert-file",
        "tls-client-cert-file",
        "tls-client-key-file",
        "tls-key-file",
        "unixsocket",
    ];
    let lines: String = files.iter().map(|name| format!("{name} file\n")).collect();
    let text = format!("{lines}dir {}\ndir below\n", layout.word("data"));
    let config = layout.load(&text).expect("settings");
    for name in files {
        assert_eq!(Path::new(&config.text_of(name)), layout.0.path().join("data/below/file"), "{name}");
    }
    assert_eq!(rewritten(text.as_bytes(), &config, &[]), text.as_bytes());

    let missing = layout.load(&format!("dir {}\ndir none", layout.word("data")));
    assert!(missing.is_err_and(|what| what.contains("there is no directory")));
}

#[test]
fn a_stored_dir_neither_moves_an_include_nor_is_joined_with_its_own_flag() {
    let layout = Layout::new(&["data/conf.d/a.conf"]);
    let text = format!("dir {}\ninclude conf.d/*.conf\n", layout.word("data"));
    let mut config = layout.load(&text).expect("settings");
    read(format!("dir {}", layout.word("other")), &mut config).expect("a flag");
    let text = rewritten(text.as_bytes(), &config, &[]);
    let restarted = layout.load(str::from_utf8(&text).expect("text")).expect("settings");
    assert_eq!((&restarted.dir, &restarted.users), (&config.dir, &config.users));

    let mut config = Config::default();
    read("dir data", &mut config).expect("a flag");
    let mut restarted = Config::default();
    read(rewritten(b"", &config, &[]), &mut restarted).expect("settings");
    read("dir data", &mut restarted).expect("a flag");
    assert_eq!(restarted.dir, config.dir);
}

#[test]
fn a_relative_flag_that_names_two_directories_stops_the_start() {
    let layout = Layout::new(&["data/file"]);
    let mut config = layout.load(&format!("dir {}", layout.word("data"))).expect("settings");
    assert!(read("dir .", &mut config).is_err_and(|error| error.what.contains("both ")));
}
