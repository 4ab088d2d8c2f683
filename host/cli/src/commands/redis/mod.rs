//! `nokv redis`: the database as a Redis server.
//!
//! Precedence of settings, lowest first: defaults, the `--config` files, `redis.conf` settings passed as
//! arguments (`--port 7000`), the flags of this command.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use clap::Args;

pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod host;
mod process;
pub(crate) mod settings;

use nokv_redis::{Bound, Config, SyncPolicy, TlsClients, conf_file};

use super::cluster::MemoryArgs;
use super::cluster::topology::{Scope, Topology};
use super::monitor::options::Loaded;
use crate::process::memory::{self, Budget, Parts};
use crate::process::service::{ServiceArgs, serve_source};
use crate::process::signals;
use crate::session::Session;
use crate::store::{Access, Backend, Failure, Result, Store};

const LOG_TARGET: &str = "nokv::cli::redis";

/// `nokv redis`.
#[derive(Debug, Args)]
#[command(mut_arg("memory", |flag| flag.display_order(0)))]
pub struct RedisArgs {
    /// Listen address [default: 127.0.0.1:6380]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Listen port [default: 6380]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,

    /// When to sync writes to disk, like appendfsync in Redis [default: everysec]
    #[arg(long, value_enum, value_name = "WHEN")]
    pub sync: Option<Sync>,

    /// Disable protected mode: accept remote clients without a password or TLS
    #[arg(long)]
    pub insecure: bool,

    /// Port for TLS connections, on the host of --addr
    ///
    /// If the port in --addr is 0, the server accepts only TLS.
    #[arg(long, value_name = "PORT")]
    pub tls_port: Option<u16>,

    /// Certificate chain of the server (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: Option<PathBuf>,

    /// Private key of the server (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_key_file: Option<PathBuf>,

    /// CA certificates for verifying client certificates (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_ca_cert_file: Option<PathBuf>,

    /// Whether TLS clients must present a certificate [default: yes]
    #[arg(long, value_enum, value_name = "WHO")]
    pub tls_auth_clients: Option<AuthClients>,

    /// Serve the cluster described by this NoKV 0.7 topology file
    #[arg(long, value_name = "FILE")]
    pub raft_config: Option<PathBuf>,

    /// Which addresses of the topology file to use: host or docker
    #[arg(long, value_name = "SCOPE", default_value = "host")]
    pub addr_scope: String,

    /// Serve a cluster instead of a directory: the address of any of its nodes [env: NOKV_CLUSTER]
    #[arg(long = "cluster", visible_alias = "pd-addr", value_name = "HOST:PORT")]
    pub pd_addr: Option<String>,

    /// One `redis.conf` line. The module `settings` rewrites `--NAME VALUE` arguments to this flag.
    #[arg(long, hide = true, value_name = "LINE")]
    pub setting: Vec<String>,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,

    #[command(flatten)]
    pub budget: MemoryArgs,
}

/// `--sync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Sync {
    /// Before each reply: a power failure loses no acknowledged write
    Always,
    /// Once per second: a power failure loses up to about one second of writes
    Everysec,
    /// Left to the operating system: a power failure loses whatever it has not written back
    No,
}

/// `--tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AuthClients {
    /// A valid certificate is required
    Yes,
    /// A certificate is optional, but must be valid if presented
    Optional,
    /// No certificate is requested
    No,
}

impl From<AuthClients> for TlsClients {
    fn from(clients: AuthClients) -> Self {
        match clients {
            AuthClients::Yes => Self::Yes,
            AuthClients::Optional => Self::Optional,
            AuthClients::No => Self::No,
        }
    }
}

impl From<Sync> for SyncPolicy {
    fn from(sync: Sync) -> Self {
        match sync {
            Sync::Always => Self::Always,
            Sync::Everysec => Self::EverySecond,
            Sync::No => Self::No,
        }
    }
}

/// Returns whether `path` names a database options file (`.toml`) rather than a `redis.conf`.
pub(crate) fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

/// The settings from the files and the arguments.
pub(crate) struct LoadedSettings {
    pub(crate) config: Config,
    /// The files of `--config` after the one that set `dir`. Empty if no file did, or if `--dir` overrides
    /// it.
    files_after_dir: Vec<PathBuf>,
}

impl LoadedSettings {
    /// Returns the database directory: that of `dir`, unless a later file among `options` has `work_dir`.
    pub(crate) fn database(&self, options: Option<&Loaded>) -> Option<PathBuf> {
        let by_dir = database_of(&self.config);
        let Some(options) = options else { return by_dir };
        let is_overridden = options.work_dir_files.iter().any(|file| self.files_after_dir.contains(file));
        if is_overridden || by_dir.is_none() { options.work_dir.clone() } else { by_dir }
    }
}

/// Parses each `redis.conf` among `files`, then applies `lines` on top. Returns `None` if there is neither.
///
/// # Errors
/// Returns the first invalid setting with its file and line, followed by any others.
pub(crate) fn load(files: &[&Path], lines: &[String]) -> Result<Option<LoadedSettings>> {
    let (tomls, confs): (Vec<&Path>, Vec<&Path>) = files.iter().partition(|path| is_toml(path));
    if confs.is_empty() && lines.is_empty() {
        return Ok(None);
    }
    let mut config = Config { options_file: tomls.last().map(PathBuf::from), ..memory::redis_defaults() };
    let wrong = |name: &dyn std::fmt::Display, error: conf_file::ConfError| {
        let place = |error: &conf_file::ConfError| match (&error.file, error.line) {
            (Some(file), line) => format!("{} line {line}", file.display()),
            (None, 0) => name.to_string(),
            (None, line) => format!("{name} line {line}"),
        };
        let other = |other: &conf_file::ConfError| match &other.file {
            None => format!("\n  line {}: {}", other.line, other.what),
            Some(_) => format!("\n  {}: {}", place(other), other.what),
        };
        let others: String = error.others.iter().map(other).collect();
        let next = "docs/redis-compatibility.md lists the settings; database options belong in a .toml file, named by nokv-options or another --config";
        Failure::new(&*error.what, place(&error), format!("{next}{others}"))
    };
    let mut files_after_dir: Vec<PathBuf> = Vec::new();
    for (index, path) in files.iter().enumerate().filter(|(_, path)| !is_toml(path)) {
        let earlier_dir = std::mem::take(&mut config.dir);
        conf_file::load_first(path, &mut config).map_err(|error| wrong(&path.display(), error))?;
        if config.dir.as_os_str().is_empty() {
            config.dir = earlier_dir;
        } else {
            files_after_dir = files.iter().skip(index + 1).map(PathBuf::from).collect();
        }
    }
    // Apply `dir` first, because relative paths are resolved against it, including those in the config file.
    let (dirs, others): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.starts_with("dir "));
    if !dirs.is_empty() {
        files_after_dir.clear();
    }
    let none = String::new();
    for line in dirs.into_iter().chain(others).chain([&none]) {
        let read = conf_file::read(line, &mut config);
        let name = line.split(' ').next().unwrap_or_default().to_lowercase();
        let is_secret = name == "user" || name.ends_with("pass") || name.ends_with("auth");
        let shown = if is_secret { &name } else { line };
        read.map_err(|error| {
            // An argument has no line number, but a file that it includes has.
            let line = if error.file.is_some() { error.line } else { 0 };
            wrong(&format!("--{shown}"), conf_file::ConfError { line, ..error })
        })?;
    }
    Ok(Some(LoadedSettings { config, files_after_dir }))
}

/// Returns the database directory that the setting `dir` implies. `dir` may also hold other files of this
/// server or of a previous Redis server.
pub(crate) fn database_of(config: &Config) -> Option<PathBuf> {
    let dir = Some(&config.dir).filter(|dir| !dir.as_os_str().is_empty())?;
    let files = [&config.acl_file, &config.log_file, &config.pid_file, &config.unix_socket];
    let has_others = files.into_iter().flatten().any(|file| file.parent() == Some(dir));
    Some(crate::store::db::server_database_dir(dir, has_others))
}

/// Sets the bind address and port from `HOST:PORT`.
pub(crate) fn set_address(config: &mut Config, addr: &str) -> Result<()> {
    let wrong =
        |what: &str| Failure::new(what, format!("address {addr}"), "use HOST:PORT, such as 127.0.0.1:6380");
    let missing = if addr.parse::<u16>().is_ok() { "the host is missing" } else { "the port is missing" };
    let (host, port) = addr.rsplit_once(':').ok_or_else(|| wrong(missing))?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    config.bind = vec![if host.is_empty() { "0.0.0.0" } else { host }.to_owned()];
    if host.parse() == Ok(Ipv6Addr::UNSPECIFIED) {
        // As for every flag that takes an address, `[::]` is dual-stack. The setting `bind ::` is IPv6 only.
        config.bind.push("-0.0.0.0".to_owned());
    }
    config.port = port.parse().map_err(|_| wrong("the port is not a number up to 65535"))?;
    config.takes_free_port = true;
    Ok(())
}

pub(crate) fn bind_with(config: Config) -> Result<Bound> {
    let wanted = format!("{}:{}", config.bind.join(","), config.port);
    Bound::bind(config).map_err(|error| Failure::new(error.to_string(), wanted, listen_hint(&error)))
}

/// Binds a gateway with default settings to `addr`. Its dumps go to `dir`.
#[cfg(feature = "cluster")]
pub(crate) fn bind(addr: &str, dir: &Path, budget: Budget) -> Result<Bound> {
    let mut config = memory::redis_defaults();
    set_address(&mut config, addr)?;
    config.dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let request_bytes = Parts::default().redis(&config).divide(budget)?.size_redis(&mut config);
    let mut bound = bind_with(config)?;
    bound.limit_requests(request_bytes);
    Ok(bound)
}

impl RedisArgs {
    /// Returns the addresses of the cluster to serve: PD first, then the stores of the topology file.
    pub(crate) fn cluster(&self, pd: Option<&String>) -> Result<Option<String>> {
        let pd = self.pd_addr.as_ref().or(pd).cloned();
        let Some(path) = &self.raft_config else { return Ok(pd) };
        let file = Topology::load(path)?;
        let scope = if self.addr_scope.eq_ignore_ascii_case("docker") { Scope::Docker } else { Scope::Host };
        let mut all = vec![pd.unwrap_or_else(|| file.pd_address(scope))];
        all.extend(file.stores.iter().map(|store| store.address(scope)));
        all.retain(|address| !address.is_empty());
        if all.is_empty() {
            let next = "add pd.addr, or pass the address of a node with --cluster";
            return Err(Failure::new("the file has no address", path.display().to_string(), next));
        }
        Ok(Some(all.join(",")))
    }

    /// Returns `max_retries` of the topology file, or 0 without a file.
    #[cfg(feature = "cluster")]
    pub(crate) fn max_retries(&self) -> Result<i64> {
        self.raft_config.as_deref().map_or(Ok(0), |path| Ok(Topology::load(path)?.max_retries))
    }

    fn apply(&self, config: &mut Config) -> Result<()> {
        config.port = self.port.unwrap_or(config.port);
        if let Some(addr) = &self.addr {
            set_address(config, addr)?;
        }
        if let Some(sync) = self.sync {
            config.sync = sync.into();
        }
        if self.insecure {
            config.is_protected = false;
        }
        let tls = &mut config.tls;
        tls.port = self.tls_port.unwrap_or(tls.port);
        for (file, given) in [
            (&mut tls.cert, &self.tls_cert_file),
            (&mut tls.key, &self.tls_key_file),
            (&mut tls.ca_cert, &self.tls_ca_cert_file),
        ] {
            if given.is_some() {
                file.clone_from(given);
            }
        }
        if let Some(clients) = self.tls_auth_clients {
            tls.clients = clients.into();
        }
        Ok(())
    }
}

/// Returns the hint for a failed bind.
fn listen_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        _ if nokv_redis::internal::is_unix_socket_error(error) => {
            "choose another path with --unixsocket PATH, or none with --unixsocket \"\""
        }
        std::io::ErrorKind::AddrInUse => {
            "another program uses this port: choose another one with --addr HOST:PORT (--redis-addr for nokv cluster and nokv serve)"
        }
        std::io::ErrorKind::InvalidInput => "docs/security.md explains addresses, users and TLS",
        std::io::ErrorKind::PermissionDenied => {
            "ports below 1024 need special permissions: choose another one with --addr"
        }
        _ => "use an address of this machine, such as 127.0.0.1:6380",
    }
}

impl<B: Backend> Session<'_, B> {
    /// Adapts the database options to a server, and names those that it does not simply apply.
    fn adapt_options(&mut self, args: &RedisArgs) {
        let Some(options) = &mut self.config else { return };
        if self.is_gateway {
            for field in
                nokv_db::OPTION_FIELDS.iter().filter(|field| field.value(options) != field.default_value())
            {
                tracing::warn!(target: LOG_TARGET, "the option {} has no effect: a gateway has no database", field.name);
            }
            return;
        }
        for warning in nokv_db::internal::Host::Server.adapt(options) {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        options.sync_writes &= args.sync.is_none();
    }

    /// Divides the memory budget, and sizes the database by its share.
    fn divide_memory(&mut self, config: &Config, budget: Budget, has_backup: bool) -> Result<memory::Shares> {
        let parts = if has_backup { Parts::default().backup() } else { Parts::default() }.redis(config);
        if self.is_gateway {
            return parts.divide(budget);
        }
        let explicit = self.explicit_options();
        let options = self.config.get_or_insert_default();
        let shares = parts.database(options, explicit).divide(budget)?;
        shares.size_engine(options);
        Ok(shares)
    }

    pub(crate) fn redis(&mut self, dir: &Path, args: &RedisArgs) -> Result<()> {
        let mut config = self.redis_config.take().unwrap_or_else(memory::redis_defaults);
        args.apply(&mut config)?;
        let is_by_settings = database_of(&config).is_some_and(|by_settings| by_settings == dir);
        let has_data_source =
            config.replicated.master.is_some() || config.dir.join(&config.dump_file).is_file();
        if is_by_settings && !has_data_source {
            crate::store::db::refuse_backup(&config.dir)?;
        }
        // A gateway's `dir` holds only its dumps. As in Redis, it is the current directory by default.
        let home = match self.is_gateway {
            true => Path::new(".").join(&config.dir),
            false if is_by_settings => config.dir.clone(),
            false => dir.to_owned(),
        };
        config.dir = std::path::absolute(&home).unwrap_or(home);
        let located = crate::store::db::locate(dir);
        let dir = if self.is_gateway { dir } else { located.as_path() };
        if process::should_daemonize(config.daemonize) {
            let said = process::start_background()?;
            return self.out.write_all(&said).map_err(|error| Failure::output(&error));
        }
        let wanted = config.port;
        args.service.start_log_of(&mut config)?;
        self.adapt_options(args);
        let backup = backup::Settings::of(&config, self.is_gateway)?;
        let shares = self.divide_memory(&config, Budget::new(args.budget.memory), backup.is_some())?;
        let request_bytes = shares.size_redis(&mut config);
        let pid_file = config.pid_file.clone();
        let has_log_file = config.log_file.is_some();
        // Bind first, so that a server that cannot start does not create a database.
        let mut bound = bind_with(config.clone())?;
        bound.limit_requests(request_bytes);
        if let Some(at) = bound.local_addrs().first().copied()
            && self.is_gateway
        {
            // A gateway's `dir` is the list of the cluster's addresses.
            bound.set_host(host::choose(&config, at.ip(), None, &dir.to_string_lossy()));
        }
        // A gateway with a token shows that the nodes require one.
        #[cfg(feature = "cluster")]
        if nokv_net::internal::is_ca_shared() && nokv_net::Credentials::of_process().files().token.is_none() {
            let warning = nokv_net::internal::SHARED_CA_WARNING;
            tracing::warn!(target: LOG_TARGET, "unless the nodes require tokens, {warning}");
        }
        backup.iter().try_for_each(|backup| backup.check(dir))?;
        let store = self.open_records(dir, Access::Serve)?;
        let backup = backup
            .zip(store.database())
            .map(|(backup, db)| backup.start(db, shares.backup_bytes()))
            .transpose()?;
        match &backup {
            Some(backup) => {
                bound.report_backup(backup.status.info.clone());
                bound.share_standing(backup.status.standing.clone());
            }
            None => store
                .database()
                .iter()
                .try_for_each(|db| db.engine().release_unclaimed_backup())
                .map_err(backup::local_failure)?,
        }
        let metrics = self.serve_with(&args.service, |addr, options| {
            let Some(source) = store.database().map(nokv_metrics::internal::Handle::beside_log) else {
                return store.serve(addr, options);
            };
            let backup = backup.as_ref().map(|backup| backup.status.clone());
            serve_source(backup::status::WithBackup { source, backup }, addr, options)
        })?;
        if let Some(caches) = store.caches()
            && shares.lends
        {
            bound.lend_to(caches);
        }
        let (backend, connector) = store.redis_with_connector()?;
        // A storage error is ignored here: it also stops the server below.
        if let Ok(Some(warning)) = bound.warning(&*backend) {
            // Always print the warning to standard error, regardless of the log settings.
            self.note(&warning)?;
            if has_log_file {
                tracing::warn!(target: LOG_TARGET, "{warning}");
            }
        }
        let addresses = bound.local_addrs();
        let at = match (addresses.first(), bound.unix_socket()) {
            (Some(at), _) => at.to_string(),
            (None, Some(file)) => file.display().to_string(),
            (None, None) => format!(":{wanted}"),
        };
        let version = env!("CARGO_PKG_VERSION");
        // Install the handlers before printing the startup line, because a script may signal the server as
        // soon as it sees it.
        let mut signals = signals::catch()?;
        let (tls, scheme) = match () {
            () if addresses.is_empty() => ("", "unix"),
            () if bound.is_encrypted() => (" --tls", "rediss"),
            () => ("", "redis"),
        };
        let how = match at.rsplit_once(':') {
            Some((host, port)) if !addresses.is_empty() => {
                let host = host.trim_start_matches('[').trim_end_matches(']');
                format!("redis-cli -h {host} -p {port}{tls}")
            }
            _ => format!("redis-cli -s {at}"),
        };
        // Record the URL in the lock file, so that commands that find the database locked can point to this
        // server.
        store.announce(&format!("{scheme}://{at}"));
        writeln!(self.out, "nokv {version} serves {} at {at}: {how}", dir.display())
            .and_then(|()| self.out.flush())
            .map_err(|error| Failure::output(&error))?;
        let pid_file = process::PidFile::write(pid_file.as_deref());
        process::notify_ready();
        let is_cluster = backend.is_shared();
        let served = with_storage_log(store.database(), || {
            signals::until_stop(&mut signals, |stopped| bound.run_with(backend.clone(), connector, stopped))
        });
        // The last flush must not drop expired keys that the stored counters include.
        backend.keep_expired_from(0);
        drop(backend);
        if backup.is_some_and(|backup| !backup.finish()) {
            tracing::warn!(target: LOG_TARGET, "the backup may lack the last writes: nokv backup or the next start stores them");
        }
        drop(metrics);
        store.close()?;
        drop(pid_file);
        served.map_err(|error| {
            let what = error.to_string();
            // The error of a failed load has its own advice, and the database is not at fault.
            let next = if nokv_redis::internal::is_failed_load(&error) {
                ""
            } else {
                "run nokv check to see whether the database is damaged; --log info shows more"
            };
            Failure::new(what, dir.display().to_string(), next)
        })?;
        let place = if is_cluster { "stored in the cluster" } else { "on disk" };
        self.note(&format!("the Redis server has stopped, and all its writes are {place}: {}", dir.display()))
    }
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
            tracing::warn!(target: LOG_TARGET, %error, "cannot start the thread that logs storage conditions");
        }
        serve()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ipv6_wildcard_of_addr_is_dual_stack() {
        for (addr, bind) in [("[::]:1", ":: -0.0.0.0"), ("[::1]:1", "::1"), (":1", "0.0.0.0")] {
            let mut config = Config::default();
            assert!(set_address(&mut config, addr).is_ok(), "{addr}");
            assert_eq!(config.bind.join(" "), bind);
        }
    }

    #[test]
    fn every_config_file_applies_in_any_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut files =
            [("a.conf", "requirepass x"), ("b.conf", "timeout 7"), ("c.toml", "")].map(|(name, text)| {
                let file = dir.path().join(name);
                std::fs::write(&file, text).expect("a file");
                file
            });
        for _ in 0..files.len() {
            files.rotate_left(1);
            let config =
                load(&files.each_ref().map(PathBuf::as_path), &[]).ok().flatten().expect("settings").config;
            assert_eq!(config.password.as_deref(), Some("x"));
            assert_eq!(config.timeout, 7);
            assert_eq!(config.options_file, Some(dir.path().join("c.toml")));
        }
    }

    #[test]
    fn the_last_of_dir_and_work_dir_names_the_database() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            let file = dir.path().join(name);
            std::fs::write(&file, text).expect("a file");
            file
        };
        let conf = write("a.conf", "dir by-conf");
        let toml = write("b.toml", "work_dir = 'by-toml'");
        let empty = write("c.conf", "");
        let options = crate::commands::monitor::options::load(&toml).ok();
        for (files, flag, expected) in [
            ([&conf, &toml, &empty], "", "by-toml"),
            ([&toml, &conf, &empty], "", "by-conf"),
            ([&empty, &conf, &toml], "dir by-flag", "by-flag"),
        ] {
            let settings =
                load(&files.map(PathBuf::as_path), &[flag.to_owned()]).ok().flatten().expect("settings");
            let database = settings.database(options.as_ref()).expect("a directory");
            assert!(database.ends_with(expected), "{expected}: {}", database.display());
        }
    }

    /// As in Redis, an argument says where the files of the settings are, whatever stands before it.
    #[test]
    fn relative_names_start_at_the_last_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("redis.conf");
        std::fs::write(&file, "dir /old\nlogfile l.log\naclfile /etc/users\n").expect("a file");
        for (lines, expected) in [
            (&[][..], ["/old", "/old/l.log"]),
            (&["dir /new"], ["/new", "/new/l.log"]),
            (&["logfile m.log", "dir /new"], ["/new", "/new/m.log"]),
        ] {
            let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
            let config = load(&[&file], &lines).ok().flatten().expect("settings").config;
            assert_eq!(
                [Some(config.dir), config.log_file],
                expected.map(|path| std::path::absolute(path).ok())
            );
            assert_eq!(config.acl_file, std::path::absolute("/etc/users").ok());
        }
    }
}
