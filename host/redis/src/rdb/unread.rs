//! Warns about Redis AOF files in the directory of a new database. Without `appendonly yes` they are not
//! loaded, and they may hold writes that `dump.rdb` lacks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::start::is_new;
use crate::config::Config;
use crate::fail::Answer;
use crate::settings;
use crate::store::backend::Backend;

/// The modification time of a file, or of the newest file in a directory.
fn written(path: &Path) -> Option<SystemTime> {
    let about = fs::metadata(path).ok()?;
    if !about.is_dir() {
        return about.modified().ok();
    }
    let files = fs::read_dir(path).ok()?.filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok());
    files.max()
}

/// The append-only files: a directory since Redis 7, one file before.
fn append_only(config: &Config) -> Option<(PathBuf, SystemTime)> {
    let names = ["appenddirname", "appendfilename"].into_iter().filter_map(settings::find);
    let paths = names.map(|setting| config.dir.join(setting.get(config)));
    paths.filter_map(|path| written(&path).map(|at| (path, at))).max_by_key(|(_, at)| *at)
}

/// Returns the startup warning if a new database's directory has AOF files. A replica needs none, since its
/// data comes from the master.
///
/// # Errors
/// A storage error.
pub fn warning(backend: &dyn Backend, config: &Config) -> Answer<Option<String>> {
    if config.dir.as_os_str().is_empty()
        || config.replicated.master.is_some()
        || crate::aof::is_enabled(config)
    {
        return Ok(None);
    }
    let Some((log, log_at)) = append_only(config) else { return Ok(None) };
    if !is_new(backend)? {
        return Ok(None);
    }

    let dump = config.dir.join(&config.dump_file);
    let log = log.display();
    let shown = dump.display();
    let dump_at = if dump.is_file() { written(&dump) } else { None };
    let what = match dump_at {
        None => format!("{log}, and the database starts empty"),
        Some(at) if at < log_at => {
            format!("{log}; the older {shown} is loaded, and later writes are missing")
        }
        Some(_) => format!("{log}; {shown} is loaded"),
    };

    let next = "run `redis-cli save` on the old server after its last write, use REPLICAOF, or delete this database and start with --appendonly yes";
    Ok(Some(format!("the append-only file of Redis is not read: {what}: {next}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nokv_vfs_mem::MemFs;

    use super::*;
    use crate::store::embedded::Embedded;
    use crate::testing::database;

    fn write(path: &Path, seconds: u64) {
        let file = fs::File::create(path).expect("a file");
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).expect("a time");
    }

    #[test]
    fn files_that_are_not_read_are_named_with_the_dump() {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = Embedded::new(database(&MemFs::new())).expect("families");
        let mut config = Config { dir: dir.path().to_owned(), ..Config::default() };
        let told = |config: &Config| {
            warning(&backend, config)
                .expect("an answer")
                .unwrap_or_default()
                .replace(std::path::MAIN_SEPARATOR, "/")
        };
        write(&dir.path().join("dump.rdb"), 100);
        assert_eq!(told(&config), "");

        // The Redis 7 layout, with custom names.
        fs::create_dir(dir.path().join("aof")).expect("a directory");
        write(&dir.path().join("aof/a.1.incr.aof"), 200);
        assert_eq!(told(&config), "");
        settings::find("appenddirname").expect("a setting").set(&mut config, "aof").expect("a name");
        let said = told(&config);
        assert!(
            said.contains("/aof; the older ") && said.contains("/dump.rdb is loaded, and later"),
            "{said}"
        );
        write(&dir.path().join("dump.rdb"), 300);
        let said = told(&config);
        assert!(
            said.contains("/aof; ") && said.contains("/dump.rdb is loaded: run `redis-cli save`"),
            "{said}"
        );

        // Redis 6.
        write(&dir.path().join("appendonly.aof"), 400);
        fs::remove_file(dir.path().join("dump.rdb")).expect("a file");
        let said = told(&config);
        assert!(said.contains("/appendonly.aof, and the database starts empty: run"), "{said}");
        config.replicated.master = Some(("127.0.0.1".to_owned(), 1));
        assert_eq!(told(&config), "");
    }
}
