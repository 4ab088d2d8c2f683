use std::fs;

use crate::acl::Acl;
use crate::conf_file::{load, quoted, read};
use crate::config::Config;
use crate::testing::Bench;

const OPEN: &str = "user default on nopass ~* &* +@all";

/// Where the line of the default user is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    Conf,
    Included,
    AclFile,
}

/// A server's files, with `requirepass old` in `redis.conf` or as a flag.
struct Site {
    dir: tempfile::TempDir,
    is_flag: bool,
}

impl Site {
    fn new(place: Line, line: &str, is_flag: bool) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let users = dir.path().join("users");
        fs::write(&users, line).expect("a file");
        let users = quoted(users.as_os_str().as_encoded_bytes());
        let line = match place {
            Line::Conf => line.to_owned(),
            Line::Included => format!("include {users}"),
            Line::AclFile => format!("aclfile {users}"),
        };
        let password = if is_flag { "" } else { "requirepass old" };
        fs::write(dir.path().join("redis.conf"), format!("{line}\n{password}\n")).expect("a file");
        Self { dir, is_flag }
    }

    fn all(line: &str) -> impl Iterator<Item = (Line, Self)> {
        let places = [Line::Conf, Line::Included, Line::AclFile].into_iter();
        places.flat_map(move |place| [false, true].map(|is_flag| (place, Self::new(place, line, is_flag))))
    }

    fn start(&self) -> Result<Bench, String> {
        let mut config = Config::default();
        load(&self.dir.path().join("redis.conf"), &mut config).expect("settings");
        if self.is_flag {
            read("requirepass old", &mut config).expect("a flag");
        }
        let mut bench = Bench::new();
        bench.server.state.access.acl = Acl::new(&config)?;
        bench.server.state.config = config;
        Ok(bench)
    }

    fn edit(&self, name: &str, from: &str, to: &str) {
        let file = self.dir.path().join(name);
        fs::write(&file, fs::read_to_string(&file).expect("a file").replace(from, to)).expect("a file");
    }
}

/// The passwords that the default user takes.
fn logins(bench: &Bench) -> Vec<&'static str> {
    let works =
        |password: &&str| bench.server.state.access.acl.log_in(b"default", password.as_bytes()).is_some();
    ["old", "new", "any"].into_iter().filter(works).collect()
}

#[test]
fn the_password_is_in_force_or_the_start_fails() {
    for (line, expected) in [
        ("", Some(&["old"][..])),
        (OPEN, Some(&["old"])),
        ("user default on +get", Some(&["old"])),
        ("user default on >old >new", Some(&["old", "new"])),
        ("user default on >old <old >new", Some(&["new"])),
        ("user default on >old <old nopass", Some(&["old"])),
        ("user default off >old", Some(&[])),
        ("user default on >new", None),
        ("user default off", None),
        ("user default off nopass", None),
    ] {
        for (place, site) in Site::all(line) {
            match site.start() {
                Ok(bench) => assert_eq!(Some(&logins(&bench)[..]), expected, "{line}, {place:?}"),
                Err(what) => assert!(expected.is_none() && what.contains("requirepass"), "{line}: {what}"),
            }
        }
    }
}

#[test]
fn the_default_user_keeps_the_rights_of_its_line() {
    let site = Site::new(Line::Conf, "user default on nopass ~a* +get", false);
    let bench = site.start().expect("a start");
    let line = bench.server.state.access.acl.get("default").expect("a user").line();
    assert!(line.ends_with(b" ~a* resetchannels -@all +get"), "{}", line.escape_ascii());
}

#[test]
fn an_edited_password_applies_after_a_rewrite() {
    for (place, site) in Site::all(OPEN).filter(|(_, site)| !site.is_flag) {
        assert_eq!(site.start().expect("a start").run("CONFIG REWRITE"), "+OK", "{place:?}");
        site.edit("redis.conf", "requirepass old", "requirepass new");
        assert_eq!(logins(&site.start().expect("a start")), ["new"], "{place:?}");
    }
}

#[test]
fn a_stored_change_of_the_password_survives_restarts_with_the_old_one() {
    for (change, expected) in [
        ("CONFIG SET requirepass new", &["new"][..]),
        ("ACL SETUSER default resetpass >new", &["new"]),
        ("ACL SETUSER default resetpass", &[]),
        ("ACL SETUSER default off nopass", &[]),
    ] {
        for line in ["", OPEN, "user default on >old ~* &* +@all"] {
            for (place, site) in Site::all(line).filter(|(place, _)| *place != Line::Included) {
                let store: &[&str] = if place == Line::AclFile {
                    &["ACL SAVE", "CONFIG REWRITE"]
                } else {
                    &["CONFIG REWRITE"]
                };
                let mut bench = site.start().expect("a start");
                assert_eq!(bench.run(change), "+OK");
                for command in [store, store].concat() {
                    let context = format!("{change}, {command}, {line}, {place:?}, {}", site.is_flag);
                    assert_eq!(bench.run(command), "+OK", "{context}");
                    assert_eq!(logins(&site.start().expect(&context)), expected, "{context}");
                }

                let mut bench = site.start().expect("a start");
                store.iter().for_each(|command| assert_eq!(bench.run(command), "+OK"));
                assert_eq!(logins(&site.start().expect("a start")), expected, "{change}, {line}, {place:?}");
            }
        }
    }
}

#[test]
fn a_rewrite_fails_if_another_file_would_undo_the_new_password() {
    for (place, way_out) in [(Line::AclFile, "ACL SAVE"), (Line::Included, "user 'default' differs")] {
        let site = Site::new(place, "user default on >old ~* &* +@all", false);
        let mut bench = site.start().expect("a start");
        assert_eq!(bench.run("CONFIG SET requirepass new"), "+OK");
        let refusal = bench.run("CONFIG REWRITE");
        assert!(refusal.contains(way_out), "{refusal}");
        assert_eq!(logins(&site.start().expect("a start")), ["old"]);
    }
}

#[test]
fn acl_load_neither_opens_the_server_nor_takes_a_file_that_stops_the_next_start() {
    let site = Site::new(Line::AclFile, OPEN, false);
    let mut bench = site.start().expect("a start");
    assert_eq!((bench.run("ACL LOAD").as_str(), logins(&bench)), ("+OK", vec!["old"]));

    site.edit("users", "nopass", ">new");
    assert!(bench.run("ACL LOAD").contains("requirepass would have no effect"));
    assert_eq!(logins(&bench), ["old"]);

    assert_eq!(bench.run("CONFIG SET requirepass new"), "+OK");
    assert!(bench.run("ACL LOAD").contains("requirepass would have no effect"), "the file has the old one");
    assert_eq!(bench.run("CONFIG REWRITE"), "+OK");
    assert_eq!(bench.run("ACL LOAD"), "+OK");
    site.edit("users", ">new", "nopass");
    assert_eq!((bench.run("ACL LOAD").as_str(), logins(&bench)), ("+OK", vec!["new"]));
}
