use std::path::Path;

use nokv_redis::SyncPolicy;

use super::*;

struct NoFlags;

impl NodeFlags for NoFlags {
    fn find(&mut self, _: &str) -> Option<String> {
        None
    }

    fn names(&mut self) -> Vec<String> {
        Vec::new()
    }

    fn values(&mut self, _: &str, _: &toml::de::DeValue<'_>) -> Result<Vec<String>, String> {
        Err("is not a flag".to_owned())
    }
}

fn argument(text: &str) -> Directive {
    let (name, values) = text.split_once(' ').expect("a value");
    Directive::new(name, nokv_redis::conf_file::split(values.as_bytes()).expect("words"))
}

/// The command line of `nokv redis`, with its files.
struct Start {
    dir: tempfile::TempDir,
    files: Vec<PathBuf>,
    arguments: Vec<String>,
    sync: Option<SyncPolicy>,
}

impl Start {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a directory"),
            files: Vec::new(),
            arguments: Vec::new(),
            sync: None,
        }
    }

    /// Writes a file, and returns its path as a word of `redis.conf`.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).expect("a file");
        nokv_redis::conf_file::quoted(path.as_os_str().as_encoded_bytes())
    }

    fn config(&mut self, name: &str, text: &str) {
        self.write(name, text);
        self.files.push(self.dir.path().join(name));
    }

    /// Gives `appendfsync` and `block_bytes` these values, as far as this row of the manual can.
    fn set_by(&mut self, row: &str, (sync, policy, block): (&str, SyncPolicy, usize)) {
        let line = format!("appendfsync {sync}");
        let key = format!("block_bytes = {block}");
        let file = format!("{block}.toml");
        match row {
            "The defaults" => {}
            "The file that `nokv-options` names in a `redis.conf`" => {
                let named = format!("nokv-options {}", self.write(&file, &key));
                self.config("naming.conf", &named);
            }
            "An earlier `--config` file" | "A later `--config` file" => {
                self.config(&format!("{block}.conf"), &line);
                self.config(&file, &key);
            }
            "The file that `--nokv-options` names" => {
                self.arguments.push(format!("nokv-options {}", self.write(&file, &key)))
            }
            "Redis settings as arguments" => self.arguments.push(line),
            "The command's own flags" => self.sync = Some(policy),
            row => panic!("the manual has an unknown source: {row}"),
        }
    }

    fn resolve(&self) -> Settings {
        let files = Vec::from_iter(self.files.iter().map(PathBuf::as_path));
        let arguments = Vec::from_iter(self.arguments.iter().map(|text| argument(text)));
        let mut sources = Sources::of_redis(&files, &arguments, &mut NoFlags).expect("sources");
        sources.add_flag("--sync", "appendfsync", self.sync, |config| &mut config.sync);
        resolve(&sources).expect("settings")
    }
}

#[test]
fn each_row_of_the_manuals_table_overrides_the_rows_above_it() {
    const LOSER: (&str, SyncPolicy, usize) = ("no", SyncPolicy::No, 8192);
    const WINNER: (&str, SyncPolicy, usize) = ("always", SyncPolicy::Always, 16384);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/server.md");
    let page = std::fs::read_to_string(path).expect("the manual");
    let table = page
        .lines()
        .skip_while(|line| !line.starts_with("| source |"))
        .take_while(|line| line.starts_with('|'));
    let rows =
        Vec::from_iter(table.skip(2).map(|line| Vec::from_iter(line.split('|').map(str::trim).skip(1))));
    assert_eq!(rows.len(), 7);

    for (index, later) in rows.iter().enumerate() {
        for earlier in &rows[..index] {
            let mut start = Start::new();
            start.set_by(earlier[0], LOSER);
            start.set_by(later[0], WINNER);
            let settings = start.resolve();
            let has_redis = settings.redis.is_some_and(|config| config.sync == WINNER.1);
            let has_option = settings.options.is_some_and(|options| options.block_bytes == WINNER.2);
            assert_eq!(
                [has_redis, has_option],
                [later[1] == "yes", later[2] == "yes"],
                "{later:?} over {earlier:?}"
            );
        }
    }
}

#[test]
fn work_dir_overrides_dir_only_from_a_later_file_and_the_loser_is_reported() {
    for (order, argument, is_by_work_dir) in [
        (["a.conf", "b.toml"], None, true),
        (["b.toml", "a.conf"], None, false),
        (["a.conf", "b.toml"], Some("dir c"), false),
    ] {
        let mut start = Start::new();
        for name in order {
            start.config(name, if name == "a.conf" { "dir a" } else { "work_dir = 'b'" });
        }
        start.arguments.extend(argument.map(str::to_owned));
        let settings = start.resolve();
        assert_eq!(settings.work_dir.is_some(), is_by_work_dir, "{order:?}");
        assert_eq!(settings.overridden.len(), usize::from(is_by_work_dir), "{order:?}");
        assert_eq!(settings.unused_work_dir.is_none(), is_by_work_dir, "{order:?}");
    }
}

#[test]
fn an_argument_that_changes_the_role_or_password_of_a_file_is_reported_without_its_value() {
    let mut start = Start::new();
    start.config("a.conf", "slaveof no one\nrequirepass same\ntimeout 1");
    start.arguments = ["replicaof old 1", "requirepass same", "timeout 2"].map(str::to_owned).into();
    assert_eq!(start.resolve().overridden.len(), 1);

    start.arguments.push("requirepass secret".to_owned());
    let reports = Vec::from_iter(start.resolve().overridden.iter().map(ToString::to_string));
    assert!(
        reports[0].contains("a.conf line 1 has no effect, because --replicaof overrides it"),
        "{reports:?}"
    );
    assert!(reports[1].starts_with("requirepass of ") && !reports[1].contains("secret"), "{reports:?}");
}

#[test]
fn options_that_conflict_across_files_name_the_later_file() {
    let mut start = Start::new();
    start.config("a.toml", "level0_stop_tables = 12");
    start.config("b line 1.toml", "num_level_zero_tables = 20");
    let files = Vec::from_iter(start.files.iter().map(PathBuf::as_path));
    let sources = Sources::of_redis(&files, &[], &mut NoFlags).expect("sources");
    assert_eq!(Path::new(&resolve(&sources).expect_err("a conflict").place), files[1]);
}

#[test]
fn an_empty_argument_does_not_remove_the_password_of_a_file() {
    for (text, is_refused) in [("requirepass secret", true), ("timeout 1", false)] {
        let mut start = Start::new();
        start.config("a.conf", text);
        let arguments = [Directive::new("requirepass", vec![Vec::new()])];
        let sources = Sources::of_redis(&[&start.files[0]], &arguments, &mut NoFlags).expect("sources");
        assert_eq!(resolve(&sources).is_err(), is_refused, "{text}");
    }
}

#[test]
fn an_error_does_not_show_a_password_that_has_slipped_into_the_next_line() {
    let mut start = Start::new();
    start.config("a.conf", "requirepass\nhunter2\ntimeot 1\n");
    let error = Sources::of_redis(&[&start.files[0]], &[], &mut NoFlags).expect_err("three errors");
    let said = format!("{error:?}");
    assert!(said.contains("line 2") && said.contains("timeot") && !said.contains("hunter2"), "{said}");
}

/// As in Redis, an argument says where the files of the settings are, whatever stands before it.
#[test]
fn relative_names_start_at_the_last_directory() {
    for (arguments, expected) in [
        (&[][..], ["/old", "/old/l.log"]),
        (&["dir /new"], ["/new", "/new/l.log"]),
        (&["logfile m.log", "dir /new"], ["/new", "/new/m.log"]),
    ] {
        let mut start = Start::new();
        start.config("redis.conf", "dir /old\nlogfile l.log\n");
        start.arguments = arguments.iter().map(|line| (*line).to_owned()).collect();
        let config = start.resolve().redis.expect("settings");
        assert_eq!([Some(config.dir), config.log_file], expected.map(|path| std::path::absolute(path).ok()));
    }
}
