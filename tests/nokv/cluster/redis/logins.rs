//! A model test of who may log in, under random edits of files, `ACL` and `CONFIG` commands, restarts and
//! restores.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use nokv::cluster::backup::Backups;
use nokv_sim::Rng;

use crate::fixture::{Redis, Server, World};

const USERS: [&str; 3] = ["default", "ann", "bob"];
const PASSWORDS: u64 = 3;

/// The definition of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Line {
    is_on: bool,
    passwords: Vec<u64>,
}

impl Line {
    fn with(password: u64) -> Self {
        Self { is_on: true, passwords: vec![password] }
    }

    fn rules(&self) -> String {
        let passwords = self.passwords.iter().map(|password| format!(" >p{password}"));
        format!(
            "{}{} ~* &* +@all",
            if self.is_on { "on" } else { "off" },
            passwords.collect::<Vec<_>>().concat()
        )
    }
}

/// A user as one gateway sees it.
#[derive(Debug, Clone, Default)]
struct View {
    /// What its files said when it started.
    line: Option<Line>,
    /// It uses the definition of the last command.
    follows: bool,
    /// No command has switched the user on since it started.
    honours_off: bool,
}

/// A user of a cluster, by the rules of the manual.
#[derive(Debug, Clone, Default)]
struct Account {
    /// The definition of the last command.
    stored: Option<Line>,
    belongs_to_files: bool,
    /// The lines that the stored definition replaces after a restart too.
    replaced: Vec<Line>,
    has_had_a_line: bool,
    /// What commands have taken away.
    revoked: BTreeSet<u64>,
    is_off: bool,
    is_deleted: bool,
    views: [View; 2],
}

impl Account {
    fn at(&self, gateway: usize) -> Option<Line> {
        let View { line, follows, honours_off } = &self.views[gateway];
        let is_off = *honours_off && line.as_ref().is_some_and(|line| !line.is_on);
        if *follows {
            return self.stored.clone().map(|stored| Line { is_on: stored.is_on && !is_off, ..stored });
        }
        let mut line = line.clone().filter(|_| !self.is_deleted)?;
        line.passwords.retain(|password| !self.revoked.contains(password));
        Some(Line { is_on: line.is_on && !self.is_off, ..line })
    }

    fn start(&mut self, gateway: usize, line: Option<Line>) {
        let follows = line.as_ref().map_or(!self.belongs_to_files, |line| self.replaced.contains(line));
        self.views[gateway] = View { line, follows, honours_off: true };
    }

    fn follow(&mut self, line: Option<&Line>, follows: bool) {
        self.views
            .iter_mut()
            .filter(|view| view.line.as_ref() == line)
            .for_each(|view| view.follows = follows);
    }

    /// A command at `gateway`. `is_in_file`: it is `ACL LOAD` or `ACL SAVE`.
    fn change(&mut self, gateway: usize, new: Option<Line>, is_in_file: bool) {
        let (old, View { line, follows, .. }) = (self.at(gateway), self.views[gateway].clone());
        if is_in_file {
            self.replaced = Vec::from_iter(new.clone());
            [None, line.as_ref(), new.as_ref()].into_iter().for_each(|line| self.follow(line, true));
        } else if let Some(line) = &line {
            if !self.belongs_to_files {
                self.follow(None, self.stored.is_some());
            }
            self.replaced.extend((!follows).then(|| line.clone()));
            self.follow(Some(line), true);
        } else if old.is_none() && new.is_some() {
            self.belongs_to_files = false;
            self.follow(None, true);
        }
        self.belongs_to_files |= is_in_file || line.is_some();
        self.has_had_a_line |= is_in_file || line.is_some();
        let [was_on, is_on] = [&old, &new].map(|user| user.as_ref().is_some_and(|user| user.is_on));
        if new.is_none() || is_on || was_on || (old.is_none() && !is_in_file) {
            (self.is_deleted, self.is_off) = (new.is_none(), !is_on);
        }
        if is_on && !was_on {
            self.views.iter_mut().for_each(|view| view.honours_off = false);
        }
        self.revoked.extend([&old, &line].into_iter().flatten().flat_map(|user| user.passwords.clone()));
        self.revoked.retain(|password| new.as_ref().is_none_or(|new| !new.passwords.contains(password)));
        if new.is_none() && old.is_some() && !self.has_had_a_line && !self.belongs_to_files {
            *self = Self { views: self.views.clone(), ..Self::default() };
        }
        self.stored = new;
    }
}

/// One server, or two gateways, with one `redis.conf` and one `aclfile`.
struct Site {
    dir: tempfile::TempDir,
    servers: Vec<Server>,
    world: Option<World>,
    file: BTreeMap<&'static str, Line>,
    requirepass: u64,
    accounts: BTreeMap<&'static str, Account>,
    /// The password that a standalone server was given since its start or the last `CONFIG REWRITE`, which
    /// stores only that.
    changed_requirepass: Option<u64>,
}

impl Site {
    fn new(world: Option<World>) -> Self {
        let mut site = Self {
            dir: tempfile::tempdir().expect("a directory"),
            servers: Vec::new(),
            world,
            file: BTreeMap::from([("ann", Line::with(0))]),
            requirepass: 0,
            accounts: USERS.map(|name| (name, Account::default())).into(),
            changed_requirepass: None,
        };
        site.write_aclfile();
        site.write_conf();
        (0..=usize::from(site.world.is_some())).for_each(|server| site.start(server));
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write_aclfile(&self) {
        let lines = self.file.iter().map(|(name, line)| format!("user {name} {}\n", line.rules()));
        let text = lines.collect::<Vec<_>>().concat() + "user admin on >admin ~* &* +@all\n";
        std::fs::write(self.path("users.acl"), text).expect("a file");
    }

    /// Lets the line of the default user apply whatever `requirepass` is, by removing each password first.
    fn prefer_aclfile(&self) {
        let removals = (0..PASSWORDS).map(|password| format!(">p{password} <p{password} "));
        let start = format!("user default {}", removals.collect::<Vec<_>>().concat());
        let text = std::fs::read_to_string(self.path("users.acl")).expect("a file");
        if !text.contains(&start) {
            std::fs::write(self.path("users.acl"), text.replace("user default ", &start)).expect("a file");
        }
    }

    fn write_conf(&self) {
        let aclfile = self.path("users.acl").display().to_string().replace('\\', "/");
        let text = format!("aclfile {aclfile}\nrequirepass p{}\n", self.requirepass);
        std::fs::write(self.path("redis.conf"), text).expect("a file");
    }

    fn start(&mut self, at: usize) {
        if at < self.servers.len() {
            self.servers.remove(at);
        }
        let (flag, store) = match &self.world {
            Some(world) => ("--pd-addr", world.addresses.join(",")),
            None => ("--workdir", self.path("db").display().to_string()),
        };
        self.prefer_aclfile();
        let conf = self.path("redis.conf").display().to_string();
        self.servers.insert(at, Server::with_settings(flag, &store, &["--config", &conf, "--insecure"]));
        self.changed_requirepass = None;
        for (name, account) in &mut self.accounts {
            let by_requirepass = (*name == "default").then(|| Line::with(self.requirepass));
            // A standalone server remembers nothing but its files.
            if self.world.is_none() {
                *account = Account::default();
            }
            account.belongs_to_files |= self.file.contains_key(name) && account.stored.is_some();
            account.start(at, self.file.get(name).cloned().or(by_requirepass));
        }
        self.admin(at);
    }

    fn admin(&self, server: usize) -> Redis {
        let mut redis = self.servers[server].connect();
        assert_eq!(redis.ask("AUTH admin admin"), "+OK");
        redis
    }

    fn account(&mut self, name: &str) -> &mut Account {
        self.accounts.get_mut(name).expect("a user")
    }

    /// Moves to a new cluster, whose gateways run before the restore.
    fn restore(&mut self) {
        let backups = Backups::new(
            &tempfile::tempdir_in(self.dir.path()).expect("a directory").keep().display().to_string(),
        );
        let old = self.world.replace(World::for_redis(1)).expect("a cluster");
        backups.take(&old.client, &mut |_| {}).expect("a backup");
        // The new cluster has no users yet that the gateways' files could take over.
        let owners: Vec<bool> = self.accounts.values().map(|account| account.belongs_to_files).collect();
        (0..2).for_each(|gateway| self.start(gateway));
        self.accounts.values_mut().zip(owners).for_each(|(account, owner)| account.belongs_to_files = owner);
        backups
            .restore(&self.world.as_ref().expect("a cluster").client, None, &mut |_| {})
            .expect("a restore");
    }

    /// Takes a random step, and describes it.
    fn step(&mut self, rng: &mut Rng) -> String {
        let (at, name) = (rng.below(self.servers.len() as u64) as usize, USERS[rng.below(3) as usize]);
        let (password, mut user) = (rng.below(PASSWORDS), self.accounts[name].at(at).unwrap_or_default());
        let command = match rng.below(20) {
            0..4 => {
                let line = Line { is_on: rng.below(4) > 0, passwords: vec![password] };
                if rng.below(3) > 0 {
                    self.file.insert(name, line)
                } else {
                    self.file.remove(name)
                };
                self.write_aclfile();
                return format!("the aclfile has {:?}", self.file);
            }
            4 => {
                self.requirepass = password;
                self.write_conf();
                return format!("redis.conf has the password {password}");
            }
            5 if self.world.is_some() && rng.below(3) == 0 => {
                self.restore();
                return "a restore".to_owned();
            }
            5..10 => {
                self.start(at);
                return format!("server {at} restarts");
            }
            10..14 => {
                match rng.below(3) {
                    0 => user.is_on = !user.is_on,
                    1 if !user.passwords.contains(&password) => user.passwords.push(password),
                    _ => user = Line::with(password),
                }
                self.account(name).change(at, Some(user.clone()), false);
                self.account(name).is_off = !user.is_on;
                format!("ACL SETUSER {name} resetpass {}", user.rules())
            }
            14 if name != "default" => {
                self.account(name).change(at, None, false);
                format!("ACL DELUSER {name}")
            }
            14 | 15 => {
                let default = self.accounts["default"].at(at).expect("the default user");
                self.account("default").change(
                    at,
                    Some(Line { passwords: vec![password], ..default }),
                    false,
                );
                if self.world.is_none() {
                    self.changed_requirepass = Some(password);
                }
                format!("CONFIG SET requirepass p{password}")
            }
            16 => {
                self.requirepass = self.changed_requirepass.take().unwrap_or(self.requirepass);
                "CONFIG REWRITE".to_owned()
            }
            17 => self.save(at),
            _ => self.load(at),
        };
        self.prefer_aclfile();
        let reply = self.admin(at).ask(&command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        // These hold whatever the model says.
        for server in 0..self.servers.len() {
            if command.contains(" off ") {
                assert_eq!(self.logins(server, name), [0; 0], "{command}");
            }
            for name in USERS[1..].iter().filter(|_| command == "ACL LOAD") {
                let line = self.file.get(name).filter(|line| line.is_on).cloned().unwrap_or_default();
                assert!(
                    self.logins(server, name).iter().all(|known| line.passwords.contains(known)),
                    "{name}"
                );
            }
        }
        format!("at server {at}: {command}")
    }

    fn save(&mut self, at: usize) -> String {
        self.file.clear();
        for (name, account) in &mut self.accounts {
            let Some(user) = account.at(at) else { continue };
            if account.views[at].follows && account.stored.as_ref() == Some(&user) {
                account.change(at, Some(user.clone()), true);
            }
            self.file.insert(name, user);
        }
        "ACL SAVE".to_owned()
    }

    fn load(&mut self, at: usize) -> String {
        for (name, account) in &mut self.accounts {
            match self.file.get(name) {
                Some(line) => account.change(at, Some(line.clone()), true),
                None if *name == "default" => continue,
                None if account.at(at).is_some() || account.stored.is_some() => {
                    account.change(at, None, false)
                }
                None => {}
            }
            account.views.iter_mut().for_each(|view| view.follows |= view.line.is_some());
        }
        "ACL LOAD".to_owned()
    }

    /// The passwords with which a user logs in.
    fn logins(&self, server: usize, name: &str) -> Vec<u64> {
        let mut redis = self.servers[server].connect();
        (0..PASSWORDS).filter(|password| redis.ask(&format!("AUTH {name} p{password}")) == "+OK").collect()
    }

    fn check(&self, steps: &[String]) {
        for (at, server) in self.servers.iter().enumerate() {
            let mut redis = server.connect();
            assert!(redis.ask("GET k").starts_with("-NOAUTH"), "server {at} is open after {steps:#?}");
            for (name, account) in &self.accounts {
                let found = BTreeSet::from_iter(self.logins(at, name));
                let expected = account.at(at).filter(|user| user.is_on).unwrap_or_default().passwords;
                assert_eq!(found, BTreeSet::from_iter(expected), "{name} at server {at} after {steps:#?}");
                let is_taken_away =
                    account.is_off || account.is_deleted || !found.is_disjoint(&account.revoked);
                assert!(found.is_empty() || !is_taken_away, "{name} is back at server {at} after {steps:#?}");
            }
        }
    }
}

fn run(seeds: u64, steps: usize, world: impl Fn() -> Option<World>) {
    let seeds = if std::env::var_os("NOKV_WHOLE_SLICES").is_some() { 10 * seeds } else { seeds };
    for seed in 1..=seeds {
        let (mut site, mut rng, mut taken) = (Site::new(world()), Rng::new(seed), Vec::new());
        for _ in 0..steps {
            taken.push(site.step(&mut rng));
            site.check(&taken);
        }
    }
}

#[test]
fn a_server_admits_what_its_files_and_later_commands_say() {
    run(2, 100, || None);
}

#[test]
fn two_gateways_admit_nothing_that_a_file_or_a_command_has_taken_away() {
    run(1, 100, || Some(World::for_redis(1)));
}

impl Site {
    /// Edits one line of the `aclfile`, and restarts the first gateway.
    fn edit(&mut self, name: &'static str, line: Option<Line>) {
        self.file.remove(name);
        self.file.extend(line.map(|line| (name, line)));
        self.write_aclfile();
        self.start(0);
    }
}

#[test]
fn deleting_a_line_does_not_bring_back_the_user_that_a_command_created_before_it() {
    let mut site = Site::new(Some(World::for_redis(1)));
    assert_eq!(site.admin(0).ask("ACL SETUSER bob on >p1"), "+OK");
    site.edit("bob", Some(Line::with(2)));
    assert_eq!(site.logins(0, "bob"), [2]);
    site.edit("bob", None);
    assert_eq!(site.logins(0, "bob"), [0; 0]);
}

#[test]
fn a_command_at_a_gateway_with_newer_files_also_applies_at_one_with_older_files() {
    let off = Line { is_on: false, ..Line::with(0) };
    for (line, command, expected) in [
        (None, "ACL LOAD", &[][..]),
        (Some(off.clone()), "ACL LOAD", &[]),
        (Some(Line::with(1)), "ACL LOAD", &[1]),
        (Some(off), "ACL SETUSER ann off", &[]),
    ] {
        let mut site = Site::new(Some(World::for_redis(1)));
        site.edit("ann", line);
        assert_eq!(site.logins(1, "ann"), [0]);
        assert_eq!(site.admin(0).ask(command), "+OK");
        assert_eq!(site.logins(1, "ann"), expected, "{command}");
    }
}

#[test]
fn a_restored_password_replaces_a_stored_default_user_without_one() {
    let (old, new, dir) =
        (World::for_redis(1), World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let gateways = [&old, &new]
        .map(|world| Server::with_settings("--pd-addr", &world.addresses.join(","), &["--insecure"]));
    assert_eq!(gateways[0].connect().ask("CONFIG SET requirepass p1"), "+OK");
    assert_eq!(gateways[1].connect().ask("ACL SETUSER default -keys"), "+OK");
    let backups = Backups::new(&dir.path().display().to_string());
    backups.take(&old.client, &mut |_| {}).expect("a backup");
    backups.restore(&new.client, None, &mut |_| {}).expect("a restore");
    assert!(gateways[1].connect().ask("GET k").starts_with("-NOAUTH"));
}

#[test]
fn a_saved_user_stays_at_gateways_with_other_files_until_those_are_edited() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let files = ["a.acl", "b.acl"].map(|name| dir.path().join(name).display().to_string());
    for file in &files {
        std::fs::File::create(file)
            .and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
            .expect("a file");
    }
    let start = |settings: &[&str]| Server::with_settings("--pd-addr", &world.addresses.join(","), settings);
    let admits = |settings: &[&str]| start(settings).connect().ask("AUTH app p") == "+OK";
    let saved = start(&["--aclfile", &files[0]]).connect().pipeline("ACL SETUSER app on >p\nACL SAVE");
    assert_eq!(saved, ["+OK", "+OK"]);

    assert!(admits(&["--aclfile", &files[0]]) && admits(&["--aclfile", &files[1]]) && admits(&[]));
    std::fs::write(&files[1], "").expect("a file");
    assert!(!admits(&["--aclfile", &files[1]]) && admits(&[]));

    // Whoever deletes the line that was saved revokes the user, also by putting an old file back.
    let old = std::fs::File::create(&files[0]).and_then(|file| file.set_modified(std::time::UNIX_EPOCH));
    old.expect("a file");
    assert!(!admits(&["--aclfile", &files[0]]) && !admits(&[]));
}

#[test]
fn a_save_at_one_gateway_does_not_bring_back_the_older_file_of_another() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let files = ["a.acl", "b.acl"].map(|name| dir.path().join(name));
    let start = |file: &PathBuf| {
        let opened = std::fs::File::options().append(true).create(true).open(file);
        opened.and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("a file");
        Server::with_settings(
            "--pd-addr",
            &world.addresses.join(","),
            &["--aclfile", &file.display().to_string()],
        )
    };
    for (file, rules) in files.iter().zip(["on >p ~* +@all", "-set <p >q"]) {
        assert_eq!(start(file).connect().pipeline(&format!("ACL SETUSER app {rules}\nACL SAVE")), ["+OK"; 2]);
    }
    let replies = start(&files[0]).connect().pipeline("AUTH app q\nSET k v");
    assert!(replies[0] == "+OK" && replies[1].starts_with("-NOPERM"), "{replies:?}");
}
