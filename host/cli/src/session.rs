//! What all commands share: the output streams, the loaded configuration, and opening the database.

use std::io::Write;
use std::path::{Path, PathBuf};

use nokv_db::Options;

use crate::args::{Cli, Command, config_files};
use crate::commands::monitor::options;
#[cfg(feature = "redis")]
use crate::commands::redis;
use crate::output;
use crate::process::hangup;
use crate::store::{Access, Backend, Failure, Result, Store, db};

/// The error for a command that needs `--workdir` and did not get it.
pub(crate) fn unnamed() -> Failure {
    Failure::new("no database specified", "command line", "pass its directory with --workdir DIR")
}

/// The state of one command invocation.
pub(crate) struct Session<'a, B> {
    pub backend: &'a B,
    pub out: &'a mut dyn Write,
    pub err: &'a mut dyn Write,
    pub json: bool,
    pub draw: bool,
    /// A flag used Go syntax (`-name`), which selects the NoKV 0.7 output format of `nokv regions`.
    pub has_go_flags: bool,
    /// The database options loaded from `--config`.
    pub config: Option<Options>,
    /// The TOML files that they came from, merged.
    pub file: Option<options::Loaded>,
    /// The Redis server runs on a cluster.
    #[cfg(feature = "redis")]
    pub is_gateway: bool,
    #[cfg(feature = "cluster")]
    pub config_paths: Vec<PathBuf>,
    /// The Redis settings loaded from `--config` and the arguments.
    #[cfg(feature = "redis")]
    pub redis_config: Option<nokv_redis::Config>,
}

impl<'a, B: Backend> Session<'a, B> {
    pub(crate) fn new(
        backend: &'a B,
        out: &'a mut dyn Write,
        err: &'a mut dyn Write,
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
            config_paths: Vec::new(),
            #[cfg(feature = "redis")]
            redis_config: None,
        }
    }

    /// Loads the `--config` files and returns the database directory that they name, if any.
    pub(crate) fn load_config(&mut self, cli: &Cli) -> Result<Option<PathBuf>> {
        #[cfg(feature = "redis")]
        if let Command::Redis(args) = &cli.command
            && let Some(settings) = redis::load(&cli.config_files(), &args.setting)?
        {
            let files = config_files::of_server(cli, settings.config.options_file.as_deref(), &args.setting);
            self.load_options(&files, &cli.command)?;
            let dir = settings.database(self.file.as_ref());
            self.redis_config = Some(settings.config);
            return Ok(dir);
        }
        let files = cli.config_files();
        #[cfg(feature = "cluster")]
        {
            self.config_paths = files.iter().copied().map(Path::to_path_buf).collect();
        }
        self.load_options(&files, &cli.command)
    }

    /// Loads TOML files, unless that has been done, and returns the database directory that they name.
    fn load_options(&mut self, paths: &[&Path], command: &Command) -> Result<Option<PathBuf>> {
        let mut merged = self.file.take();
        if merged.is_none() {
            for path in paths {
                let file = options::load(path)?;
                if hangup::is_server(command) && !matches!(command, Command::Serve(_)) {
                    file.node.refuse()?;
                }
                merged = Some(match merged {
                    Some(earlier) => config_files::merge(earlier, file, path)?,
                    None => file,
                });
            }
        }
        let Some(file) = merged else { return Ok(None) };
        self.config = Some(file.options.clone());
        Ok(self.file.insert(file).work_dir.clone())
    }

    /// Returns the names of the database options that the user has set.
    #[cfg(any(feature = "redis", feature = "cluster"))]
    pub(crate) fn explicit_options(&self) -> std::collections::BTreeSet<String> {
        self.file.as_ref().map(|file| file.keys.clone()).unwrap_or_default()
    }

    /// Returns the database directory, or an error if none was specified.
    pub(crate) fn named<'p>(&self, workdir: Option<&'p Path>) -> Result<&'p Path> {
        workdir.ok_or_else(unnamed)
    }

    /// Opens the database for writing and prints notes about any recovery.
    pub(crate) fn open(&mut self, dir: &Path, access: Access) -> Result<B::Store> {
        let store = match &self.config {
            None => self.backend.open(dir, access)?,
            Some(options) => self.backend.open_with(dir, access, options)?,
        };
        self.notes(&store.notes())?;
        Ok(store)
    }

    /// Opens a database for record access. Rejects a cluster node's directory and a partly loaded RDB file.
    pub(crate) fn open_records(&mut self, dir: &Path, access: Access) -> Result<B::Store> {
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

    pub(crate) fn notes(&mut self, notes: &[String]) -> Result<()> {
        notes.iter().try_for_each(|note| self.note(note))
    }

    /// Prints a note to standard error, after flushing standard output to preserve the order.
    pub(crate) fn note(&mut self, note: &str) -> Result<()> {
        self.out.flush().map_err(|e| Failure::output(&e))?;
        // Failing to print a note is not an error.
        let _ = writeln!(self.err, "nokv: note: {note}");
        Ok(())
    }

    /// Prints the result of a command as text or JSON.
    pub(crate) fn done(&mut self, text: String, json: serde_json::Value) -> Result<()> {
        if self.json {
            return self.answer(&json);
        }
        writeln!(self.out, "{text}").map_err(|error| Failure::output(&error))
    }

    pub(crate) fn answer(&mut self, value: &serde_json::Value) -> Result<()> {
        output::answer(self.out, value, self.json).map_err(|e| Failure::output(&e))
    }
}
