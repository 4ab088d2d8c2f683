//! `nokv import --format rdb`: loads a Redis RDB file in the layout that `nokv redis` uses.
//! `nokv export --format rdb` writes one.
//!
//! The file is validated in a first pass, so nothing is stored from one that is corrupt or has an unsupported
//! type, or that other data follows.

use std::cell::Cell;
use std::io::{BufRead, BufReader, BufWriter, Read};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nokv_redis::fail::Fail;
use nokv_redis::rdb::file::{Record, Rest, Trouble, check_with, rest_of};
use nokv_redis::rdb::known::Imported;
use nokv_redis::rdb::load::{Expired, Loaded, load};
use nokv_redis::rdb::{Target, dump};
use nokv_redis::store::keyspace::Keyspace;

use super::args;
use super::losses::{self, Carries};
use super::rereadable::Rereadable;
use crate::output;
use crate::output::progress::{Progress, Unit};
use crate::records::source::Source;
use crate::session::Session;
use crate::store::{Access, Backend, Failure, Result, Store};

pub(super) const NOTHING_STORED: &str = "nothing of it was stored";

/// A reader that updates a progress bar.
struct Watched<'p> {
    input: Box<dyn BufRead>,
    read: Rc<Cell<u64>>,
    seen: u64,
    total: Option<u64>,
    progress: &'p Progress,
}

impl<'p> Watched<'p> {
    fn new(source: Source, progress: &'p Progress) -> Self {
        let read = source.bytes_read();
        let total = source.bytes_total;
        Self { input: source.reader, read, seen: 0, total, progress }
    }
}

impl Read for Watched<'_> {
    fn read(&mut self, to: &mut [u8]) -> std::io::Result<usize> {
        let read = self.read.get();
        if read != self.seen {
            self.seen = read;
            self.progress.at(read, self.total);
        }
        self.input.read(to)
    }
}

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Converts a load error into a failure. `stored` says how much of the input was stored.
pub(super) fn failed(trouble: &Trouble, name: &str, stored: &str) -> Failure {
    match trouble {
        Trouble::File { offset, what } => {
            Failure::new(what.clone(), format!("{name} at byte {offset}"), stored.to_owned())
        }
        Trouble::Taker(fail) => {
            let line = fail.line();
            Failure::new(line.trim_prefix("ERR "), name, stored.to_owned())
        }
    }
}

/// The state before an import has read its input.
pub(super) struct Started {
    at: Instant,
    files: Imported,
    /// Tells the input from others, so that only the same one finishes an interrupted import.
    fingerprint: Vec<u8>,
}

impl Started {
    pub(super) fn now(input: &Path) -> Result<Self> {
        let refused = |fail| failed(&Trouble::Taker(fail), &input.display().to_string(), NOTHING_STORED);
        let at = Instant::now();
        let files = Imported::of(input).map_err(refused)?;
        Ok(Self { at, fingerprint: files.fingerprint().to_vec(), files })
    }
}

impl<B: Backend> Session<'_, B> {
    /// Imports a dump, or an append-only file.
    pub(crate) fn import_of_redis(&mut self, dir: &Path, args: &args::Import, source: Source) -> Result<()> {
        super::aof::refuse_part(&args.file)?;
        let mut started = Started::now(&args.file)?;
        let is_commands = source.head.is_commands();
        let input = Rereadable::of(source, &args.file)?;
        if let Some(of_pipe) = input.fingerprint()? {
            started.fingerprint = of_pipe.to_vec();
        }

        let rest = if is_commands { Rest::Commands } else { self.check_rdb(args, &input)? };
        if rest == Rest::Commands {
            return self.import_aof_file(dir, args, &input, &started);
        }

        match rest.unread() {
            Some(what) if args.skip_unsupported => self.note(&format!("skipped: {what}"))?,
            Some(what) => {
                let next = format!(
                    "{NOTHING_STORED}; import each file by itself, or pass --skip-unsupported to skip the rest"
                );
                return Err(Failure::new(what, &input.name, next));
            }
            None => {}
        }
        self.store_dump(dir, args, &input, &started)
    }

    /// Stores a dump that has been checked.
    pub(super) fn store_dump(
        &mut self,
        dir: &Path,
        args: &args::Import,
        input: &Rereadable,
        started: &Started,
    ) -> Result<()> {
        let name = &input.name;
        let source = input.open()?;
        args.service.start_log()?;
        let store = self.open_standalone(dir, Access::Create)?;
        let server = self.serve(&store, &args.service)?;
        store.begin_import(&started.fingerprint)?;

        let progress = Progress::on_stderr("import", Unit::Bytes);
        let mut loaded = Loaded::default();
        let reopen = || input.open().map(|source| source.reader);
        let result = store_keys(&store, &started.files, Watched::new(source, &progress), reopen, &mut loaded);
        drop(progress);
        drop(server);
        if let Err(trouble) = result {
            // The load error is more useful than a subsequent close error.
            let _ = store.close();
            let stored = format!("{} before that are stored", output::plural(loaded.keys, "key"));
            return Err(failed(&trouble, name, &stored));
        }
        store.end_import()?;
        store.close()?;
        self.report_keys(&loaded, started.at.elapsed().as_secs_f64())
    }

    /// Writes all keys as of one moment to standard output.
    pub(crate) fn export_rdb(&mut self, dir: &Path, args: &args::Export) -> Result<()> {
        if args.time.at.is_some() {
            let next = "restore a backup with nokv cluster restore --at, and export that cluster";
            return Err(Failure::new("an RDB file cannot be of a past time", "--at", next));
        }
        if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            return Err(Failure::new(
                "an RDB file is binary",
                "--format rdb",
                "redirect the output to a file",
            ));
        }

        let store = self.open_records(dir, Access::Read)?;
        if let Some(note) = losses::check(&store, Carries::Redis, args.accept_loss)? {
            self.note(&note)?;
        }

        let mut keys = Keyspace::transient(store.redis()?.0, std::array::from_fn(|space| space as u8), 0..0);
        let now = keys.txn().backend().snapshot_ms().unwrap_or_else(now_ms);
        let chosen = args.rdb_target.as_deref();
        let target = Target::NAMES.into_iter().find(|(name, _)| Some(*name) == chosen);
        let written = dump::Source::new(&mut keys, now).and_then(|source| {
            let mut source = source.ok_or(Fail::of("ERR this store has no snapshots"))?;
            source.target = target.map_or_else(Target::default, |(_, target)| target);
            dump::write(&source, &mut BufWriter::new(&mut *self.out), &AtomicBool::new(false))
        });

        drop(keys);
        store.close()?;
        let name = dir.display().to_string();
        written.map_err(|fail| failed(&fail.into(), &name, "the output is incomplete: discard it"))?;
        Ok(())
    }

    /// Reads the dump to its end, and refuses or lists the keys of unsupported types. Returns what follows
    /// it.
    fn check_rdb(&mut self, args: &args::Import, input: &Rereadable) -> Result<Rest> {
        let skips = args.skip_unsupported;
        let mut accept = |record: &Record| {
            let Record::Key(key) = record else { return Ok(()) };
            match key.unsupported() {
                None => Ok(()),
                Some(what) if skips => {
                    self.note(&format!("skipped: {what}")).map_err(|failure| Fail::text(failure.to_string()))
                }
                Some(what) => Err(Fail::text(format!("{what}; --skip-unsupported skips such keys"))),
            }
        };

        let progress = Progress::on_stderr("check", Unit::Bytes);
        let mut reader = BufReader::new(Watched::new(input.open()?, &progress));
        check_with(&mut reader, &mut accept)
            .map_err(|trouble| failed(&trouble, &input.name, NOTHING_STORED))?;
        rest_of(&mut reader).map_err(|error| {
            Failure::new(format!("the input cannot be read ({error})"), &input.name, NOTHING_STORED)
        })
    }

    fn report_keys(&mut self, loaded: &Loaded, seconds: f64) -> Result<()> {
        let Loaded { keys, expired, unknown, functions, modules, bytes, .. } = *loaded;
        if self.json {
            return self.answer(&serde_json::json!({
                "keys": keys,
                "expired": expired,
                "unknown": unknown,
                "functions": functions,
                "modules": modules,
                "bytes": bytes,
                "seconds": seconds,
            }));
        }

        let rate = if seconds > 0.0 { keys as f64 / seconds } else { 0.0 };
        let count = output::plural(keys, "key");
        let size = output::bytes(bytes);
        writeln!(self.out, "{count}, {size}, in {seconds:.1} s ({rate:.0} keys/s)")
            .map_err(|error| Failure::output(&error))?;

        if functions > 0 {
            self.note(&format!("function libraries: {functions}"))?;
        }
        let left_out = [
            (expired, "keys that had expired"),
            (unknown, "keys of unsupported types"),
            (modules, "module auxiliary records"),
        ];
        for (count, what) in left_out.into_iter().filter(|(count, _)| *count > 0) {
            self.note(&format!("{what} were left out: {count}"))?;
        }
        Ok(())
    }
}

/// Stores the keys and makes them durable. `input` comes from `files`, and `reopen` gives another reader of it.
fn store_keys(
    store: &impl Store,
    files: &Imported,
    mut input: impl Read,
    reopen: impl Fn() -> Result<Box<dyn BufRead>>,
    loaded: &mut Loaded,
) -> std::result::Result<(), Trouble> {
    let refused = |failure: Failure| Trouble::Taker(Fail::text(failure.to_string()));
    let (backend, router) = store.redis().map_err(refused)?;
    let now = now_ms();
    if let Some(router) = router {
        let reopen = || Ok(reopen().map_err(|failure| Fail::text(failure.to_string()))? as Box<dyn Read>);
        return nokv_redis::internal::import(&router, &mut input, &reopen, now, loaded);
    }

    let mut keys = Keyspace::open(backend, now)?;
    nokv_redis::store::position::forget(keys.txn().backend()).map_err(Fail::from)?;

    let result = load(input, &mut keys, now, Expired::LeftOut, loaded, &mut |_| Ok(()));

    let marked = if result.is_ok() {
        files.record(keys.txn().backend(), loaded.unknown + loaded.modules > 0)
    } else {
        Ok(())
    };

    keys.close();
    store.sync().map_err(refused)?;
    result?;
    Ok(marked?)
}

#[cfg(test)]
mod tests {
    use crate::store::Exit;
    use crate::store::db::Files;

    /// Exit code, output and messages of `nokv ARGS`.
    fn nokv(args: &[&str]) -> (Exit, String, String) {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let args = std::iter::once("nokv").chain(args.iter().copied()).map(Into::into);
        let exit = crate::run(&Files, args, &mut out, &mut err, false);
        (exit, String::from_utf8_lossy(&out).into_owned(), String::from_utf8_lossy(&err).into_owned())
    }

    #[test]
    fn a_dump_is_imported_whole_or_not_at_all() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
        let file = at("dump.rdb");
        let cut = at("cut.rdb");
        let db = at("db");
        // A string, a set, and a string that has expired.
        let bytes = b"REDIS0004\x00\x01k\x01v\x02\x01s\x01\x01m\xfd\x01\x00\x00\x00\x00\x01x\x01y\xff";
        std::fs::write(&file, bytes).expect("a file");
        std::fs::write(&cut, &bytes[..bytes.len() - 2]).expect("a file");
        let import = |file: &str| nokv(&["import", "--json", "--workdir", &db, "--format", "rdb", file]);
        let (exit, out, err) = import(&cut);
        assert_eq!((exit, &*out), (Exit::Error, ""));
        assert!(err.contains("the file ends early: it is cut") && err.contains("at byte 29"), "{err}");
        assert!(!std::path::Path::new(&db).exists());
        let (exit, out, err) = import(&file);
        assert_eq!((exit, &*err), (Exit::Done, ""));
        assert!(out.contains("\"keys\": 2") || out.contains("\"keys\":2"), "{out}");
        assert!(out.contains("\"expired\": 1") || out.contains("\"expired\":1"), "{out}");
        assert_eq!(nokv(&["get", "--workdir", &db, "k"]).1, "v\n");
        // Its first bytes say what it is.
        assert_eq!(nokv(&["import", "--workdir", &at("other"), &file]).0, Exit::Done);
        let (exit, _, err) = nokv(&["import", "--workdir", &db, "--format", "rdb", "--key", "x", &file]);
        assert_eq!(exit, Exit::Error);
        assert!(err.contains("leave out --key"), "{err}");
    }
}
