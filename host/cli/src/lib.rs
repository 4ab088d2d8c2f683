//! The `nokv` command line: parses the arguments and dispatches to the commands.
//!
//! - Results go to standard output; errors, notes and progress go to standard error.
//! - An error is one line: `nokv: what: where: what to do next`.
//! - If the reader closes standard output early (`| head`), the command exits without an error.
//! - Commands on a directory access the engine through the traits in `store`, which `db` implements.
#![forbid(unsafe_code)]

mod args;
mod cluster;
#[cfg_attr(
    not(test),
    deprecated(
        note = "the parts of the command line are no API: run the program, or call `nokv::cli::main`"
    )
)]
pub mod compat;
mod db;
mod flash;
mod go_flags;
mod hangup;
mod help;
mod import;
mod inspect;
mod interrupt;
mod keys;
mod location;
mod log;
mod man;
#[cfg(any(feature = "redis", feature = "cluster"))]
mod memory;
mod meter;
mod moment;
mod names;
mod node_file;
mod offsite;
mod options;
mod output;
mod progress;
mod quantity;
#[cfg(feature = "redis")]
mod rdb;
mod records;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "redis")]
mod redis_checkpoint;
mod regions;
mod remote;
mod screen;
mod service;
#[cfg(any(feature = "redis", feature = "cluster"))]
mod signals;
mod store;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod top;
mod topology;
mod units;
mod wal;
mod workload;

use std::ffi::{OsStr, OsString};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::FromArgMatches;
use nokv_db::Options;

use args::{Cli, Command};
use progress::{Progress, Unit};
use records::source::Source;
use records::tsv;
use store::{Access, Backend, Exit, Failure, Result, Store};

/// For the tests of NoKV. Not part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::help::command;
    pub use crate::remote::Endpoint;
    pub use crate::units::clip;

    pub mod records {
        pub use crate::records::*;
    }
}

/// Runs the command in the process's arguments, with the real file system and the standard streams.
pub fn main() -> ExitCode {
    // The main thread has 1 or 2 MiB of stack on Windows, and 8 MiB elsewhere.
    if cfg!(windows)
        && let Ok(thread) =
            std::thread::Builder::new().name("main".to_owned()).stack_size(8 << 20).spawn(on_stdio)
    {
        return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
    on_stdio()
}

fn on_stdio() -> ExitCode {
    let stdout = io::stdout();
    let draw = !stdout.is_terminal();
    let mut out = BufWriter::with_capacity(256 << 10, stdout.lock());
    let exit = run(&db::Files, std::env::args_os(), &mut out, &mut log::stderr::Stderr, draw);
    log::stderr::finish();
    ExitCode::from(exit.code())
}

/// Runs one command. `draw` allows progress bars while the command prints records.
pub fn run(
    backend: &impl Backend,
    args: impl IntoIterator<Item = OsString>,
    out: &mut dyn Write,
    err: &mut dyn Write,
    draw: bool,
) -> Exit {
    let command = help::command();
    let mut typed = args.into_iter().collect();
    let name = names::Name::take(&mut typed);
    let args = go_flags::take(&command, typed.iter().cloned());
    let has_go_flags = args != typed;
    #[cfg(feature = "redis")]
    let args = redis::settings::take(&command, args);
    let mut args = args;
    let file = match node_file::apply(&command, &typed, &mut args) {
        Ok(file) => file,
        Err(failure) => return name.report_failure(&failure, err),
    };
    let mut cli = match command.try_get_matches_from(args).and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => cli,
        Err(usage) => return name.usage(&help::suggest(usage), out, err),
    };
    let is_server = hangup::is_server(&cli.command);
    let out: &mut dyn Write = if is_server { &mut hangup::Output::new(out) } else { out };
    let result = cluster::addresses(&cli).and_then(|addresses| {
        // This command creates the credential files, so it must run before they are loaded.
        if let Some(args) = cluster::certs::requested(&cli.command) {
            return Session::new(backend, (out, err), cli.json, draw).certs(args);
        }
        if is_server {
            hangup::survive()?;
        }
        if addresses.is_some()
            || matches!(cli.command, Command::Serve(_) | Command::Pd(_) | Command::Cluster(_))
        {
            cli.credentials.install()?;
        }
        name.complete(&mut cli, addresses.is_some());
        match addresses {
            Some(addresses) => cluster::run(&addresses, &cli, (out, err), draw),
            None if cli.command.read_time().is_some() => Err(moment::needs_cluster()),
            None => {
                Session { has_go_flags, file, ..Session::new(backend, (out, err), cli.json, draw) }.run(&cli)
            }
        }
    });
    // Flush on failure too: `wal dump` must show the records that precede a corruption.
    let flushed = out.flush().map_err(|e| Failure::output(&e));
    result.and(flushed).map_or_else(|failure| name.report_failure(&failure, err), |()| Exit::Done)
}

/// The error for a command that needs `--workdir` and did not get it.
fn unnamed() -> Failure {
    Failure::new("no database specified", "command line", "pass its directory with --workdir DIR")
}

/// The state of one command invocation.
struct Session<'a, B> {
    backend: &'a B,
    out: &'a mut dyn Write,
    err: &'a mut dyn Write,
    json: bool,
    draw: bool,
    /// A flag used Go syntax (`-name`), which selects the NoKV 0.7 output format of `nokv regions`.
    has_go_flags: bool,
    /// The database options loaded from `--config`.
    config: Option<Options>,
    /// The TOML file that they came from.
    file: Option<options::Loaded>,
    /// The Redis server runs on a cluster.
    #[cfg(feature = "redis")]
    is_gateway: bool,
    #[cfg(feature = "cluster")]
    config_path: Option<PathBuf>,
    /// The Redis settings loaded from `--config` and the arguments.
    #[cfg(feature = "redis")]
    redis_config: Option<nokv_redis::Config>,
}

impl<'a, B: Backend> Session<'a, B> {
    fn new(
        backend: &'a B,
        (out, err): (&'a mut dyn Write, &'a mut dyn Write),
        json: bool,
        draw: bool,
    ) -> Self {
        Self {
            backend,
            out,
            err,
            json,
            draw,
            has_go_flags: false,
            config: None,
            file: None,
            #[cfg(feature = "redis")]
            is_gateway: false,
            #[cfg(feature = "cluster")]
            config_path: None,
            #[cfg(feature = "redis")]
            redis_config: None,
        }
    }
}

impl<B: Backend> Session<'_, B> {
    fn run(&mut self, cli: &Cli) -> Result<()> {
        if matches!(cli.command, Command::Wal(_)) && (cli.workdir.is_some() || cli.config.is_some()) {
            let next = "pass the log directory instead: nokv wal COMMAND DIR";
            return Err(Failure::new("nokv wal does not use --workdir or --config", "command line", next));
        }
        // These commands interpret `--config` themselves.
        match &cli.command {
            Command::Config(command) => return self.topology(cli, command),
            Command::Pd(args) => return self.serve_pd(cli, args),
            Command::Restore(args) => return self.restore_checkpoint(cli, args),
            Command::Flash(command) => return self.flash(cli, command),
            _ => {}
        }
        let from_config = self.load_config(cli)?;
        let workdir = cli.workdir.clone().or(from_config);
        let workdir = workdir.as_deref();
        match &cli.command {
            Command::Options(args) => self.options(workdir, args),
            Command::Completions(args) => {
                self.out.write_all(&help::completions(args.shell)).map_err(|e| Failure::output(&e))
            }
            Command::Token(args) => self.token(args),
            Command::Man(args) => self.man(args),
            Command::Wal(command) => self.wal(command),
            Command::Stats(args) => self.stats(workdir, args),
            Command::Hot(args) => self.hot(workdir, args),
            Command::Pins(args) => self.pins(workdir, args),
            Command::Top(args) => self.top(workdir, args),
            Command::Serve(args) => self.serve_node(workdir, cli.pd_addr.as_deref(), args),
            Command::Cluster(args) => {
                // A cluster has its own default directory, so ignore the default `work_dir` of an options file.
                let is_default = cli.workdir.is_none() && workdir == Some(&Options::default().work_dir);
                let dir = workdir.filter(|_| !is_default).unwrap_or(Path::new(cluster::DIR));
                self.cluster(dir, args)
            }
            #[cfg(feature = "redis")]
            Command::Checkpoint(args) if args.redis_addr.is_some() => self.checkpoint_of_server(args),
            command => {
                let dir = self.named(workdir)?;
                let result = self.run_in(dir, command);
                #[cfg(feature = "cluster")]
                if let Err(refusal) = result {
                    return self.retry_on_node(dir, command, refusal);
                }
                result
            }
        }
    }

    /// Loads the `--config` file and returns the database directory that it names, if any.
    fn load_config(&mut self, cli: &Cli) -> Result<Option<PathBuf>> {
        #[cfg(feature = "redis")]
        if let Command::Redis(args) = &cli.command
            && let Some(config) = redis::load(cli.config.as_deref(), &args.setting)?
        {
            let mut dir = redis::database_of(&config);
            if let Some(path) = &config.options_file {
                dir = dir.or(self.load_options(path, &cli.command)?);
            }
            self.redis_config = Some(config);
            return Ok(dir);
        }
        let Some(path) = cli.config.as_deref() else { return Ok(None) };
        #[cfg(feature = "cluster")]
        {
            self.config_path = Some(path.to_owned());
        }
        self.load_options(path, &cli.command)
    }

    /// Loads a TOML file, unless that has been done, and returns the database directory that it names.
    fn load_options(&mut self, path: &Path, command: &Command) -> Result<Option<PathBuf>> {
        let file = self.file.take().map_or_else(|| options::load(path), Ok)?;
        if hangup::is_server(command) && !matches!(command, Command::Serve(_)) {
            file.node.refuse()?;
        }
        self.config = Some(file.options.clone());
        Ok(self.file.insert(file).work_dir.clone())
    }

    /// Returns the names of the database options that the user has set.
    #[cfg(any(feature = "redis", feature = "cluster"))]
    fn explicit_options(&self) -> std::collections::BTreeSet<String> {
        self.file.as_ref().map(|file| file.keys.clone()).unwrap_or_default()
    }

    /// Runs a command that needs a database directory.
    fn run_in(&mut self, dir: &Path, command: &Command) -> Result<()> {
        match command {
            Command::Import(args) => self.import(dir, args),
            Command::Export(args) => self.export(dir, args),
            Command::Scan(args) => self.scan(dir, &args.listing),
            Command::Get(args) => self.get(dir, &args.key),
            Command::Set(args) => self.set(dir, args),
            Command::Del(args) => self.del(dir, args),
            Command::Manifest => self.inspect(dir, B::Store::manifest),
            Command::Vlog => self.inspect(dir, B::Store::vlog),
            Command::Regions => self.regions(dir),
            Command::Workload(args) => self.workload(dir, args),
            #[cfg(feature = "redis")]
            Command::Redis(args) => self.redis(dir, args),
            Command::Compact(args) => self.compact(dir, args),
            Command::Checkpoint(args) if location::is_url(&args.to) => self.upload_checkpoint(dir, &args.to),
            Command::Checkpoint(args) => {
                let store = self.open(dir, Access::Write)?;
                let summary = store.checkpoint(&args.to, &Progress::on_stderr("checkpoint", Unit::Bytes))?;
                store.close()?;
                self.answer(&summary)
            }
            Command::Check => self.check(dir),
            Command::Repair(args) => {
                let progress = Progress::on_stderr("repair", Unit::Steps);
                let report = self.backend.repair(dir, args.apply, &progress)?;
                drop(progress);
                output::repair(self.out, &report, self.json).map_err(|e| Failure::output(&e))?;
                self.notes(&report.notes)
            }
            // These commands need no directory and are dispatched in `run`.
            Command::Wal(_)
            | Command::Stats(_)
            | Command::Hot(_)
            | Command::Pins(_)
            | Command::Top(_)
            | Command::Cluster(_)
            | Command::Serve(_)
            | Command::Pd(_)
            | Command::Completions(_)
            | Command::Token(_)
            | Command::Config(_)
            | Command::Man(_)
            | Command::Restore(_)
            | Command::Flash(_)
            | Command::Options(_) => Ok(()),
        }
    }

    fn options(&mut self, workdir: Option<&Path>, args: &args::OptionsArgs) -> Result<()> {
        let mut options = self.config.clone().unwrap_or_default();
        if let Some(dir) = workdir {
            if args.toml {
                db::text_of(dir)?;
            }
            options.work_dir = dir.to_path_buf();
        }
        options::print(self.out, &options, args.toml, self.json).map_err(|e| Failure::output(&e))
    }

    fn man(&mut self, args: &args::ManArgs) -> Result<()> {
        let Some(dir) = &args.dir else {
            let page = man::page().map_err(|e| Failure::output(&e))?;
            return self.out.write_all(&page).map_err(|e| Failure::output(&e));
        };
        let pages = man::write_pages(dir).map_err(|error| {
            let what = format!("cannot write the man pages ({error})");
            Failure::new(
                what,
                dir.display().to_string(),
                "check the path, its permissions and the free disk space",
            )
        })?;
        self.answer(&serde_json::json!({ "pages": pages }))
    }

    /// Returns the database directory, or an error if none was specified.
    fn named<'p>(&self, workdir: Option<&'p Path>) -> Result<&'p Path> {
        workdir.ok_or_else(unnamed)
    }

    /// Opens the database for writing and prints notes about any recovery.
    fn open(&mut self, dir: &Path, access: Access) -> Result<B::Store> {
        let store = match &self.config {
            None => self.backend.open(dir, access)?,
            Some(options) => self.backend.open_with(dir, access, options)?,
        };
        self.notes(&store.notes())?;
        Ok(store)
    }

    /// Opens a database for record access. Rejects a cluster node's directory and a partly loaded RDB file.
    fn open_records(&mut self, dir: &Path, access: Access) -> Result<B::Store> {
        let store = match access {
            Access::Read => self.backend.open(dir, access)?,
            _ => self.open(dir, access)?,
        };
        if access != Access::Serve
            && let Err(failure) = store.check_loaded()
        {
            return store.close().and(Err(failure));
        }
        match store.is_cluster_node() {
            true => store.close().and(Err(db::node_failure(dir))),
            false => Ok(store),
        }
    }

    fn notes(&mut self, notes: &[String]) -> Result<()> {
        notes.iter().try_for_each(|note| self.note(note))
    }

    /// Prints a note to standard error, after flushing standard output to preserve the order.
    fn note(&mut self, note: &str) -> Result<()> {
        self.out.flush().map_err(|e| Failure::output(&e))?;
        // Failing to print a note is not an error.
        let _ = writeln!(self.err, "nokv: note: {note}");
        Ok(())
    }

    fn compact(&mut self, dir: &Path, args: &args::Compact) -> Result<()> {
        args.service.start_log()?;
        let store = self.open(dir, Access::Write)?;
        let server = self.serve(&store, &args.service)?;
        let summary = store.compact(&Progress::on_stderr("compact", Unit::Bytes))?;
        drop(server);
        store.close()?;
        self.answer(&summary)
    }

    fn answer(&mut self, value: &serde_json::Value) -> Result<()> {
        output::answer(self.out, value, self.json).map_err(|e| Failure::output(&e))
    }

    fn import(&mut self, dir: &Path, args: &args::Import) -> Result<()> {
        // Open the input first, so that a wrong path does not leave an empty database behind.
        let source = Source::open(&args.file)?;
        #[cfg(feature = "redis")]
        if args.key.is_none()
            && args.format.map_or(source.head.is_rdb(), |format| format == args::InputFormat::Rdb)
        {
            return self.import_rdb(dir, args, source);
        }
        let (name, total, read) = (source.name.clone(), source.bytes_total, source.bytes_read());
        if let Some(note) = import::header_note(args, &source.head) {
            self.note(note)?;
        }
        let mut reader = import::reader(args, source)?;
        args.service.start_log()?;
        let store = self.open_records(dir, Access::Create)?;
        let server = self.serve(&store, &args.service)?;
        let progress = Progress::on_stderr("import", Unit::Bytes);
        let mut tick = |progress: &Progress| progress.at(read.get(), total);
        let result = import::run(&store, &mut *reader, &name, &progress, &mut tick);
        drop(progress);
        drop(server);
        let report = match result {
            Ok(report) => report,
            Err(failure) => {
                // The import error is more useful than a subsequent close error.
                let _ = store.close();
                return Err(failure);
            }
        };
        store.close()?;
        if self.json {
            return self.answer(&serde_json::json!({
                "records": report.records,
                "repeated": report.repeated,
                "bytes": report.bytes,
                "seconds": report.seconds,
            }));
        }
        let import::Report { records, repeated, bytes, seconds } = report;
        let rate = if seconds > 0.0 { records as f64 / seconds } else { 0.0 };
        let size = output::bytes(bytes);
        let records_read = output::plural(records, "record");
        writeln!(self.out, "{records_read}, {size}, in {seconds:.1} s ({rate:.0} records/s)")
            .and_then(|()| {
                let keys = output::plural(repeated, "repeated key");
                writeln!(self.out, "{keys} (the last record of each is stored)")
            })
            .map_err(|e| Failure::output(&e))
    }

    fn check(&mut self, dir: &Path) -> Result<()> {
        let progress = Progress::on_stderr("check", Unit::Bytes);
        let report = self.backend.check(dir, &progress)?;
        drop(progress);
        output::check(self.out, &report, self.json).map_err(|e| Failure::output(&e))?;
        self.notes(&report.notes)?;
        if report.damage.is_empty() {
            return Ok(());
        }
        let what = match report.damage.len() {
            1 => "there is damage in one place".to_owned(),
            n => format!("there is damage in {n} places"),
        };
        let next = "nokv repair shows what can be saved, and changes nothing";
        Err(Failure::new(what, dir.display().to_string(), next).with_exit(Exit::Negative))
    }
}

/// Returns the bytes of an argument, resolving TSV escapes if `escaped` is set.
fn bytes_of(arg: &OsStr, escaped: bool) -> Result<Vec<u8>> {
    // On Unix these are the bytes that the shell passed, elsewhere UTF-8 where the argument is valid.
    let bytes = arg.as_encoded_bytes();
    if !escaped {
        return Ok(bytes.to_vec());
    }
    let mut plain = Vec::new();
    tsv::unescape(bytes, &mut plain).map_err(|what| {
        let place = format!("argument {}", arg.display());
        Failure::new(what, place, "use \\t \\n \\r \\\\ or \\x with two hexadecimal digits")
    })?;
    Ok(plain)
}
