//! What all commands share: the output streams, the loaded configuration, and opening the database.

use std::io::Write;
use std::path::{Path, PathBuf};

use nokv_db::Options;
use nokv_server::settings::{Settings, Source, Sources, resolve};

use crate::args::node_file::{FileFlags, ServeFlags};
use crate::args::{Cli, Command};
use crate::output;
use crate::process::hangup;
use crate::store::{Access, Backend, Failure, Result, Store, db};

/// The error for a command that needs `--workdir` and did not get it.
pub(crate) fn unnamed() -> Failure {
    Failure::new("no database specified", "command line", "pass its directory with --workdir DIR")
}

fn read_sources(cli: &Cli) -> Result<Sources> {
    let files = cli.config_files();
    let mut flags = ServeFlags::default();
    #[cfg(feature = "redis")]
    if let Command::Redis(args) = &cli.command {
        let mut sources = Sources::of_redis(&files, &args.settings, &mut flags)?;
        args.add_flags(&mut sources);
        return Ok(sources);
    }

    let mut sources = Sources::default();
    let refuses_node_keys = hangup::is_server(&cli.command) && !matches!(cli.command, Command::Serve(_));
    for (index, file) in files.into_iter().enumerate() {
        sources.read_toml(file, Source::File(index), &mut flags, refuses_node_keys)?;
    }
    Ok(sources)
}

/// The state of one command invocation.
pub(crate) struct Session<'a, B> {
    pub backend: &'a B,
    pub out: &'a mut dyn Write,
    pub err: &'a mut dyn Write,
    pub json: bool,
    pub draw: bool,
    /// A flag used Go syntax (`-name`), which selects the Go original's output of `nokv regions`.
    pub has_go_flags: bool,
    /// The database options loaded from `--config`.
    pub config: Option<Options>,
    /// The files and arguments, once they are read, and the settings that they give.
    pub sources: Option<Sources>,
    pub settings: Settings,
    #[cfg_attr(not(feature = "cluster"), expect(dead_code, reason = "only a node has such flags"))]
    pub file_flags: FileFlags,
    /// The Redis server runs on a cluster.
    #[cfg(feature = "redis")]
    pub is_gateway: bool,
    #[cfg(feature = "cluster")]
    pub config_paths: Vec<PathBuf>,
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
            sources: None,
            settings: Settings::default(),
            file_flags: FileFlags::default(),
            #[cfg(feature = "redis")]
            is_gateway: false,
            #[cfg(feature = "cluster")]
            config_paths: Vec::new(),
        }
    }

    /// Resolves the settings, and returns the database directory that they name, if any.
    pub(crate) fn load_config(&mut self, cli: &Cli) -> Result<Option<PathBuf>> {
        let sources = self.sources.take().map_or_else(|| read_sources(cli), Ok)?;
        self.settings = resolve(self.sources.insert(sources))?;
        self.config.clone_from(&self.settings.options);
        #[cfg(feature = "cluster")]
        {
            self.config_paths = cli.config_files().into_iter().map(Path::to_path_buf).collect();
        }

        #[cfg(feature = "redis")]
        if matches!(cli.command, Command::Redis(_)) {
            return Ok(nokv_server::redis::database_of(&self.settings));
        }
        Ok(self.settings.work_dir.clone())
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
        let store = self.open_standalone(dir, access)?;
        match if access == Access::Serve { Ok(()) } else { store.check_loaded() } {
            Ok(()) => Ok(store),
            Err(failure) => store.close().and(Err(failure)),
        }
    }

    /// Opens a database in any state. Rejects a cluster node's directory.
    pub(crate) fn open_standalone(&mut self, dir: &Path, access: Access) -> Result<B::Store> {
        let store = match access {
            Access::Read => self.backend.open(dir, access)?,
            _ => self.open(dir, access)?,
        };
        if store.is_cluster_node() { store.close().and(Err(db::node_failure(dir))) } else { Ok(store) }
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
