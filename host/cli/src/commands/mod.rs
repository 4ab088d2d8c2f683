//! The commands, grouped by task as in `nokv --help`, and their dispatch. Each is a method of `Session`.

use std::path::Path;

use nokv_db::Options;

use crate::args::{Cli, Command, help};
use crate::session::Session;
use crate::store::{Backend, Failure, Result, Store, db, location};

pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod maintain;
pub(crate) mod monitor;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(test)]
mod tests;
pub(crate) mod tools;

impl<B: Backend> Session<'_, B> {
    pub(crate) fn run(&mut self, cli: &Cli) -> Result<()> {
        if matches!(cli.command, Command::Wal(_)) && (cli.workdir.is_some() || cli.config.is_some()) {
            let next = "pass the log directory instead: nokv wal COMMAND DIR";
            return Err(Failure::new("nokv wal does not use --workdir or --config", "command line", next));
        }

        // These commands interpret `--config` themselves.
        match &cli.command {
            Command::Config(command) => return self.topology(cli, command),
            Command::Pd(args) => return self.serve_pd(cli, args),
            Command::Restore(args) => return self.restore_database(cli, args),
            Command::Backups(args) => return self.list_backups(args),
            Command::Flash(command) => return self.flash(cli, command),
            _ => {}
        }

        let from_config = self.load_config(cli)?;
        let workdir = cli.workdir.clone().or(from_config).map(|dir| match &cli.command {
            Command::Serve(_) | Command::Cluster(_) => dir,
            // The server also needs the outer directory, for its dumps.
            #[cfg(feature = "redis")]
            Command::Redis(_) => dir,
            _ => db::locate(&dir),
        });
        let workdir = workdir.as_deref();

        if let Some(dir) = workdir
            && let Some(hint) = cluster::hints::of(&cli.command)
        {
            cluster::hints::refuse_local_cluster(dir, hint)?;
        }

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
                // A cluster has its own default directory, so ignore the default `work_dir` of an options
                // file.
                let is_default = cli.workdir.is_none() && workdir == Some(&Options::default().work_dir);
                let dir = match workdir {
                    Some(dir) if !is_default => dir,
                    _ => Path::new(cluster::DIR),
                };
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

    /// Runs a command that needs a database directory.
    pub(crate) fn run_in(&mut self, dir: &Path, command: &Command) -> Result<()> {
        match command {
            Command::Import(args) => self.import(dir, args),
            Command::Export(args) => self.export(dir, args),
            Command::Scan(args) => self.scan(dir, &args.listing),
            Command::Get(args) => self.get(dir, &args.key),
            Command::Set(args) => self.set(dir, args),
            Command::Del(args) => self.del(dir, args),
            Command::Manifest => self.inspect(dir, B::Store::manifest),
            Command::Vlog => self.vlog(dir),
            Command::Regions => self.regions(dir),
            Command::Workload(args) => self.workload(dir, args),
            #[cfg(feature = "redis")]
            Command::Redis(args) => self.redis(dir, args),
            Command::Compact(args) => self.compact(dir, args),
            Command::Checkpoint(args) if location::is_url(&args.to) => {
                self.upload_checkpoint(dir, &args.to).map_err(db::advise_live_copy)
            }
            Command::Checkpoint(args) => self.checkpoint(dir, args).map_err(db::advise_live_copy),
            Command::Backup(args) => self.back_up(dir, args).map_err(db::advise_live_copy),
            Command::Check => self.check(dir),
            Command::TakeOver => self.take_over(dir),
            Command::Repair(args) => self.repair(dir, args),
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
            | Command::Backups(_)
            | Command::Flash(_)
            | Command::Options(_) => Ok(()),
        }
    }
}
