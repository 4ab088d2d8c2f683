//! The assembly of `nokv redis`: a standalone server, or a gateway in a process of its own.
//!
//! The caller does its own work between the steps:
//!
//! ```text
//! Plan::new      chooses the directories; changes nothing       then: go to the background, start the log
//! Plan::bind     divides the memory, listens, checks the backup then: open the store
//! Server::new    starts the backup                              then: serve metrics, say that it is ready
//! Server::run    serves, and finishes the backup                then: close the store
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nokv_core::table::TableShared;
use nokv_db::internal::{RESTORED_FILE, State};
use nokv_db::origin::{COPIED_FILE, Origin};
use nokv_db::{Db, OPTION_FIELDS, Options};
use nokv_metrics::internal::Handle;
use nokv_metrics::{MetricsOptions, MetricsServer};
use nokv_redis::internal::{Directory, Router, require_usable_ports};
use nokv_redis::store::backend::Backend;
use nokv_redis::{Bound, Config};
use tokio::sync::oneshot;

use crate::backup::continuous::{self, status::WithBackup};
use crate::directory::{is_database, locate, server_database_dir};
use crate::listener::Listener;
use crate::memory::{self, Budget, Parts};
use crate::monitor::serve_source;
use crate::settings::{Overridden, Settings};
use crate::{Error, Result};

/// Returns the database directory that the settings name.
pub fn database_of(settings: &Settings) -> Option<PathBuf> {
    settings.work_dir.clone().or_else(|| database_in_dir(settings.redis.as_ref()?))
}

/// Returns the database directory that the setting `dir` implies. `dir` may also hold other files of this
/// server or of a previous Redis server.
fn database_in_dir(config: &Config) -> Option<PathBuf> {
    let dir = Some(&config.dir).filter(|dir| !dir.as_os_str().is_empty())?;
    let files = [&config.acl_file, &config.log_file, &config.pid_file, &config.unix_socket];
    let has_others = files.into_iter().flatten().any(|file| file.parent() == Some(dir));
    Some(server_database_dir(dir, has_others))
}

/// A server that has its settings, and has changed nothing yet.
pub struct Plan {
    pub config: Config,
    /// The directory of the database, or the addresses of a gateway's cluster.
    pub storage: PathBuf,
    /// Whether the server would start empty in its `dir`, whatever other files that holds.
    pub has_no_data_source: bool,
    is_gateway: bool,
    settings: Settings,
}

impl Plan {
    /// Chooses the server's directories. `storage` is what the user has named: a directory, or the addresses
    /// of a cluster.
    pub fn new(mut settings: Settings, storage: &Path, is_gateway: bool) -> Result<Self> {
        let mut config = settings.redis.take().unwrap_or_else(memory::redis_defaults);
        let is_in_dir = database_in_dir(&config).is_some_and(|dir| dir == storage);
        let has_data_source =
            config.replicated.master.is_some() || config.dir.join(&config.dump_file).is_file();

        // A gateway's `dir` holds only its dumps. As in Redis, it is the current directory by default.
        let home = if is_gateway {
            Path::new(".").join(&config.dir)
        } else if is_in_dir {
            config.dir.clone()
        } else {
            storage.to_owned()
        };
        let named_dir = std::mem::replace(&mut config.dir, std::path::absolute(&home).unwrap_or(home));
        let storage = if is_gateway { storage.to_owned() } else { locate(storage) };
        let is_other = named_dir.is_dir() && named_dir.canonicalize().ok() != config.dir.canonicalize().ok();
        // The dumps beside another database are that one's, as when a restored copy starts with its settings.
        if is_other && !is_gateway && !is_database(&locate(&named_dir)) {
            config.overridden_dir = Some(std::path::absolute(&named_dir).unwrap_or(named_dir));
        }

        if is_in_dir && let Some(unused) = settings.unused_work_dir.take() {
            settings.overridden.extend(check_unused_work_dir(unused, &storage)?);
        }
        let has_no_data_source = is_in_dir && !has_data_source;
        Ok(Self { config, storage, has_no_data_source, is_gateway, settings })
    }

    /// Divides the memory budget, listens, and checks the backup. This comes before the database is opened,
    /// so that a server that cannot start creates no database. `note` gets lines for the operator.
    pub fn bind(self, budget: Budget, note: &mut dyn FnMut(&str)) -> Result<Listening> {
        let Self { config, storage, is_gateway, settings, .. } = self;
        for overridden in &settings.overridden {
            tracing::warn!("{overridden}");
        }

        let mut options = settings.options.unwrap_or_default();
        adapt_options(&mut options, is_gateway);

        let backup = continuous::Settings::of(&config, is_gateway)?;
        let mut parts = Parts::default().redis(&config);
        if backup.is_some() {
            parts = parts.backup();
        }
        if !is_gateway {
            parts = parts.database(&options, settings.explicit);
        }
        let shares = parts.divide(budget)?;
        if !is_gateway {
            shares.size_engine(&mut options);
        }

        if !is_gateway {
            require_usable_ports(&config, None).map_err(|why| Error::new(why, "", ""))?;
        }

        let master = config.replicated.master.clone();
        let mut listener = Listener::bind(config, &shares)?;
        if is_gateway {
            listener.choose_host(None, &storage.to_string_lossy());
        }

        // A gateway with a token shows that the nodes require one.
        #[cfg(feature = "cluster")]
        if nokv_net::internal::is_ca_shared() && nokv_net::Credentials::of_process().files().token.is_none() {
            let warning = nokv_net::internal::SHARED_CA_WARNING;
            tracing::warn!("unless the nodes require tokens, {warning}");
        }

        if let Some(backup) = &backup {
            backup.check(&storage, note)?;
        }
        Ok(Listening { options, listener, storage, master, backup, backup_bytes: shares.backup_bytes() })
    }
}

/// `dir` has won over a `work_dir`. Refuses to start empty beside a database there. Otherwise returns what to
/// report.
fn check_unused_work_dir(
    (unused, report): (PathBuf, Overridden),
    served: &Path,
) -> Result<Option<Overridden>> {
    let database = locate(&unused);
    if !is_database(&database) {
        // A file from `nokv options --toml` has the default, which nobody chose.
        return Ok((unused != Options::default().work_dir).then_some(report));
    }
    if !is_database(served) && report.is_of_named_file {
        let what = format!("work_dir names the database in {}, but dir overrides it", unused.display());
        let next = format!("remove work_dir or the dir of {}, or pass --workdir", report.winner);
        return Err(Error::new(what, report.loser, next));
    }
    let is_served = database.canonicalize().ok() == served.canonicalize().ok();
    Ok((!is_served).then_some(report))
}

/// Adapts the database options to a server, and names those that it does not simply apply.
fn adapt_options(options: &mut Options, is_gateway: bool) {
    if !is_gateway {
        for warning in nokv_db::internal::Host::Server.adapt(options) {
            tracing::warn!("{warning}");
        }
        return;
    }
    // `hot_ring_enabled` lets its metrics name keys.
    let unused = OPTION_FIELDS.iter().filter(|field| field.name != "hot_ring_enabled");
    for field in unused.filter(|field| field.value(options) != field.default_value()) {
        tracing::warn!("the option {} has no effect: a gateway has no database", field.name);
    }
}

/// A server whose clients wait for its store.
pub struct Listening {
    /// The options to open the database with.
    pub options: Options,
    listener: Listener,
    storage: PathBuf,
    /// The value of the setting `replicaof`.
    master: Option<(String, u16)>,
    backup: Option<continuous::Settings>,
    backup_bytes: usize,
}

/// A server with all its parts.
pub struct Server {
    pub listener: Listener,
    bound: Bound,
    storage: PathBuf,
    db: Option<Db>,
    backup: Option<continuous::Running>,
}

impl Server {
    /// Joins the sockets and the open store, and starts the backup. A gateway has no `db`.
    pub fn new(listening: Listening, db: Option<Db>, caches: Option<Arc<TableShared>>) -> Result<Self> {
        let Listening { mut listener, storage, master, backup, backup_bytes, .. } = listening;
        #[cfg(feature = "cluster")]
        if db.is_none()
            && listener.is_protected()
            && let Some(nodes) = crate::native_port::OpenNodes::find(&storage.to_string_lossy())?
        {
            listener.close(Arc::new(nodes)).map_err(|why| Error::new(why, storage.to_string_lossy(), ""))?;
        }
        let mut bound = listener.server(caches).map_err(|error| Error::new(error.to_string(), "", ""))?;
        let origin = db.as_ref().map(|db| admit(db, master, &mut bound)).transpose()?;
        let backup = match (backup, db.as_ref().zip(origin)) {
            (Some(backup), Some((db, origin))) => Some(backup.start(db.clone(), origin, backup_bytes)?),
            (None, Some((db, _))) => {
                db.engine().release_unclaimed_backup().map_err(continuous::local_failure)?;
                None
            }
            (_, None) => None,
        };
        if let Some(backup) = &backup {
            bound.report_backup(backup.status.published.clone(), backup.status.standing.clone());
        }
        Ok(Self { listener, bound, storage, db, backup })
    }

    /// Serves the metrics of the database and its backup. `None` for a gateway.
    pub fn serve_metrics(&self, addr: &str, options: MetricsOptions) -> Option<Result<MetricsServer>> {
        let source = Handle::beside_log(self.db.clone()?);
        let backup = self.backup.as_ref().map(|backup| backup.status.clone());
        Some(serve_source(WithBackup { source, backup }, addr, options))
    }

    /// Fails if the server would start beside data of Redis that it does not read.
    pub fn check_files(&self, backend: &dyn Backend) -> Result<()> {
        let refusal = self.bound.check_files(backend).map_err(|error| error.to_string());
        refusal.map_err(|what| Error::new(what.trim_start_matches("ERR "), "", ""))
    }

    /// Serves until `stop` fires or a client sends `SHUTDOWN`.
    pub fn run(
        self,
        backend: Arc<dyn Backend>,
        router: Option<Arc<dyn Router>>,
        stop: oneshot::Receiver<()>,
    ) -> Result<()> {
        let served = with_storage_log(self.db, || self.bound.run_with(backend.clone(), router, stop));

        // The last flush must not drop expired keys that the stored counters include.
        backend.keep_expired_from(0);
        drop(backend);
        if self.backup.is_some_and(|backup| !backup.finish()) {
            tracing::warn!("the backup may lack the last writes: nokv backup or the next start stores them");
        }

        served.map_err(|error| {
            // The database is not at fault if a load or a dump has failed.
            let next = if !matches!(error, nokv_redis::ServeError::Store(_)) {
                ""
            } else {
                "run nokv check to see whether the database is damaged; --log info shows more"
            };
            Error::new(error.to_string(), self.storage.display().to_string(), next)
        })
    }
}

/// Finds out what the database is, and tells the server. Fails if it must not be served with these settings.
fn admit(db: &Db, master: Option<(String, u16)>, bound: &mut Bound) -> Result<Origin> {
    let dir = db.engine().dir();
    let failure = |error: nokv_db::Error| Error::new(error.to_string(), dir, "");
    let mut restored_file = None;
    match (db.state().map_err(failure)?, master) {
        (State::Importing, _) => db.require_finished().map_err(failure)?,
        // The settings may be those of its original.
        (State::Restored, Some((host, port))) => {
            return Err(Error::new(
                "this database was just restored, and the data of its master would replace it",
                dir,
                format!(
                    "start it without replicaof; to follow that master all the same, then send REPLICAOF {host} {port}"
                ),
            ));
        }
        (State::Restored, None) => restored_file = Some(Path::new(dir).join(RESTORED_FILE)),
        // The server finishes a load or a repair itself.
        (State::Loading(_) | State::Repairing | State::Repaired | State::Whole, _) => {}
    }

    let origin = Origin::of(db.engine().fs(), dir, "").map_err(failure)?;
    let copied_file = Some(Path::new(dir).join(COPIED_FILE)).filter(|file| file.exists());
    bound.declare_directory(Directory { owns_role: !origin.is_copy(), restored_file, copied_file });
    Ok(origin)
}

/// Runs `serve`, and meanwhile logs the conditions of `db`. That has its own thread, because it may wait for
/// the disk.
fn with_storage_log<T>(db: Option<nokv_db::Db>, serve: impl FnOnce() -> T) -> T {
    const INTERVAL: Duration = Duration::from_millis(500);
    let Some(db) = db else { return serve() };
    std::thread::scope(|scope| {
        let (_serving, ended) = mpsc::channel::<()>();
        let watch = move || {
            let mut log = nokv_metrics::internal::StorageLog::default();
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                log.poll(&db);
            }
            // The last requests may have met a fault.
            log.poll(&db);
        };
        if let Err(error) =
            std::thread::Builder::new().name("nokv-health".to_owned()).spawn_scoped(scope, watch)
        {
            tracing::warn!(%error, "cannot start the thread that logs storage conditions");
        }
        serve()
    })
}
