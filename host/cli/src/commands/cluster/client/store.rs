//! Implements [`Backend`] and [`Store`] on a cluster, so that commands accept `--cluster` in place of
//! `--workdir`.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use nokv_client::internal::Chunks;
use nokv_client::{Client, ClusterError, ClusterOptions, Mutation, NextStep, Span, space};
use nokv_db::{CfId, Expiry, IterOptions};
use nokv_metrics::internal::Listener;
use nokv_metrics::{MetricsOptions, MetricsServer};
use nokv_proto::v1::Purpose;
use nokv_redis_cluster::overwrite;
use nokv_server::monitor::not_served;
use serde_json::Value as Json;

use super::past::Past;
use super::swapped::is_swapped;
use super::waiting::Waiting;
use crate::args::moment::Moment;
use crate::commands::cluster::monitor::page;
use crate::output::progress::Progress;
use crate::store::{
    Access, Backend, CheckReport, Failure, Others, RepairReport, Result, Row, Store, Visit, WalEnd,
    WalRecord, Walk, of_cluster,
};

/// How long an operation retries while the cluster is unavailable, for example during a leader election.
const DEADLINE_MS: u64 = 30_000;
/// How long a command waits while every address refuses connections. A crashed node restarts within seconds.
pub(crate) const REFUSED_TIMEOUT: Duration = Duration::from_secs(5);
// A cluster that is down is reported well before the deadline.
const _: () = assert!(REFUSED_TIMEOUT.as_secs() * 1000 <= DEADLINE_MS / 2);
/// Timeout of the connection probe. If it expires, the client's own retries take over.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The backend for clusters. Its "directory" is a comma-separated list of node addresses.
#[derive(Debug)]
pub struct Clusters {
    /// How long [`Backend::open`] waits while every address refuses connections.
    refused_for: Duration,
    /// How long an operation is retried.
    deadline_ms: u64,
    /// If set, [`Backend::open`] waits indefinitely until the cluster is available.
    is_server: bool,
    /// The time at which records are read, if not the present.
    at: Option<Moment>,
    /// The command's name in the audit log.
    purpose: Option<Purpose>,
}

/// A client connection to one cluster.
pub struct ClusterStore {
    client: Client,
    addresses: String,
    waiting: Waiting,
    /// The snapshot that `--at` names.
    past: Option<Past>,
    /// The counters of the Redis server, once it has started.
    counters: Arc<OnceLock<page::Counters>>,
    /// Whether its metrics name keys.
    shows_keys: bool,
    /// Whether Redis database 0 is not the column family `default`.
    is_swapped: bool,
}

/// Returns whether every address refuses connections. Timeouts and other errors do not count as refusals.
fn is_refused(addresses: &[&str]) -> bool {
    let refuses = |at| {
        TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)
            .is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
    };
    addresses.iter().all(|name| name.to_socket_addrs().is_ok_and(|mut all| all.all(refuses)))
}

/// Explains a wait if every node answers that it belongs to no cluster.
fn missing_init(addresses: &str) -> Option<&'static str> {
    const STATUS_MS: u64 = 500;
    let list: Vec<&str> = addresses.split(',').map(str::trim).filter(|addr| !addr.is_empty()).collect();
    let options = ClusterOptions { deadline_ms: STATUS_MS, try_ms: STATUS_MS, ..ClusterOptions::default() };
    let client = Client::new(&list, options).ok()?;
    for address in list {
        let status = client.wait(client.cluster().status(address)).ok()?;
        if status.cluster != 0 {
            return None;
        }
    }
    Some("waiting for nokv cluster init or a join, because no node belongs to a cluster yet")
}

/// Waits until at least one address stops refusing connections.
pub(crate) fn wait_for_listener(addresses: &[&str], timeout: Duration, waiting: &Waiting) -> Result<()> {
    let _slow = waiting.begin();
    let end = Instant::now() + timeout;
    while is_refused(addresses) {
        if Instant::now() >= end {
            let next =
                "start the cluster (nokv cluster), or check --cluster; cluster.json lists the addresses";
            return Err(Failure::new("no node listens there", addresses.join(","), next));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// Returns the hint to print with a cluster error.
pub(crate) fn next_step(error: &ClusterError) -> &'static str {
    match error {
        ClusterError::NoCluster(_) => "bootstrap the cluster first with nokv cluster init",
        ClusterError::Unreachable { .. } if nokv_client::internal::is_wrong_protocol(error) => {
            "this may be a Redis, metrics or TLS port: --cluster takes the --addr of a running node"
        }
        ClusterError::Unreachable { .. } => "check that the node runs and that --cluster is its address",
        ClusterError::Failed { .. } => "see nokv cluster status and the log of that node",
        ClusterError::NoTime(why) if matches!(**why, ClusterError::Busy(_)) => {
            "try again, or see nokv cluster status"
        }
        ClusterError::NoLeader(_) | ClusterError::NoTime(_) => {
            "a cluster needs a majority of its nodes: start those that are down; if their disks are lost, see nokv \
             cluster recover --help"
        }
        ClusterError::OutcomeUnknown { .. } => "read the key to see whether it was written",
        ClusterError::Denied { .. } => crate::commands::cluster::security::CHECK_CREDENTIALS,
        ClusterError::Restoring => "wait for it, or run nokv cluster restore again",
        ClusterError::Syncing => "wait for the full sync, or keep that part with REPLICAOF ABORT SYNC",
        ClusterError::Following => "write to the master, or send REPLICAOF NO ONE to a gateway",
        ClusterError::TooLarge(_) => "shorten the record",
        _ => "run the command again",
    }
}

impl Clusters {
    /// A one-off command fails soon if there is no cluster. A server (`is_server`) waits, because it may
    /// start first.
    pub(crate) const fn new(is_server: bool) -> Self {
        Self { refused_for: REFUSED_TIMEOUT, deadline_ms: DEADLINE_MS, is_server, at: None, purpose: None }
    }

    pub(crate) const fn purpose(self, purpose: Purpose) -> Self {
        Self { purpose: Some(purpose), ..self }
    }

    /// Applies `--at`.
    pub(crate) const fn at(self, at: Option<Moment>) -> Self {
        Self { at, ..self }
    }

    /// Applies `max_retries` of a topology file. Each retry stands for 6 s of deadline, because a leader
    /// election can outlast any number of quick retries. Without it, a Redis command has the client's usual
    /// deadline.
    #[cfg(feature = "redis")]
    pub(crate) fn with_tries(self, tries: i64) -> Self {
        const TRY_MS: u64 = 6000;
        let given =
            u64::try_from(tries).ok().filter(|tries| *tries > 0).map(|tries| tries.saturating_mul(TRY_MS));
        Self { deadline_ms: given.unwrap_or_else(|| ClusterOptions::default().deadline_ms), ..self }
    }

    fn unsupported<T>(dir: &Path) -> Result<T> {
        let next = "pass the directory of a node with --workdir instead";
        Err(Failure::new("this command works on files, not on a cluster", dir.display().to_string(), next))
    }
}

impl Backend for Clusters {
    type Store = ClusterStore;

    fn open_with(
        &self,
        addresses: &Path,
        access: Access,
        options: &nokv_db::Options,
    ) -> Result<ClusterStore> {
        let mut store = self.open(addresses, access)?;
        store.shows_keys = options.hot_ring_enabled;
        Ok(store)
    }

    fn open(&self, addresses: &Path, _: Access) -> Result<ClusterStore> {
        let addresses = addresses.display().to_string();
        let list: Vec<&str> = addresses.split(',').map(str::trim).filter(|addr| !addr.is_empty()).collect();
        let options = ClusterOptions { deadline_ms: self.deadline_ms, ..ClusterOptions::default() };
        let client = Client::new(&list, options)
            .map_err(|error| Failure::new(error.to_string(), "--cluster", "use HOST:PORT of a node"))?;

        let waiting = Waiting::with_cause(addresses.clone(), missing_init);
        if !self.is_server {
            wait_for_listener(&list, self.refused_for, &waiting)?;
        }

        let slow = waiting.begin();
        if let Some(purpose) = self.purpose {
            client
                .wait(client.cluster().declare(purpose))
                .map_err(|error| Failure::new(error.to_string(), &addresses, next_step(&error)))?;
        }
        // A gateway checks for itself.
        let is_swapped = !self.is_server && is_swapped(&client);
        let past = self.at.map(|at| Past::pin(&client, at, &addresses)).transpose()?;
        drop(slow);

        let store = ClusterStore {
            client,
            addresses: addresses.clone(),
            waiting,
            past,
            counters: Arc::default(),
            shows_keys: false,
            is_swapped,
        };
        if self.is_server {
            store.wait_until_served()?;
        }
        Ok(store)
    }

    #[cfg(feature = "redis")]
    fn check(&self, addresses: &Path, _: &Progress) -> Result<CheckReport> {
        let store = self.open(addresses, Access::Read)?;
        // Reports an unavailable cluster with the usual advice.
        store.mark()?;
        let mut report =
            CheckReport { damage: Vec::new(), summary: serde_json::json!({}), notes: Vec::new() };
        crate::store::db::redis_data::add_check(&mut report, |report| {
            nokv_redis_cluster::rows::check(&store.client, report).map(Some)
        })
        .map_err(|error| {
            Failure::new(error.to_string(), store.addresses.clone(), "see nokv cluster status")
        })?;
        Ok(report)
    }

    #[cfg(not(feature = "redis"))]
    fn check(&self, dir: &Path, _: &Progress) -> Result<CheckReport> {
        Self::unsupported(dir)
    }

    fn advice_on_damage(&self, _: &Path) -> &'static str {
        "delete the named keys with DEL, and write them again or restore a backup"
    }

    fn repair(&self, dir: &Path, _: bool, _: &Progress) -> Result<RepairReport> {
        Self::unsupported(dir)
    }

    fn wal_dump(
        &self,
        dir: &Path,
        _: &str,
        _: &mut dyn FnMut(&WalRecord<'_>) -> Result<()>,
    ) -> Result<WalEnd> {
        Self::unsupported(dir)
    }
}

impl ClusterStore {
    /// Blocks on an operation, and prints a note if it is slow.
    fn wait<T>(&self, operation: impl Future<Output = nokv_client::Result<T>>) -> Result<T> {
        let _slow = self.waiting.begin();
        self.client.wait(operation).map_err(|error| self.fail(error))
    }

    /// Waits until the cluster issues timestamps. After a power failure, its nodes may start long after this
    /// process.
    fn wait_until_served(&self) -> Result<()> {
        let _slow = self.waiting.begin();
        loop {
            let Err(error) = self.client.wait(self.client.cluster().timestamps(1)) else { return Ok(()) };
            let cause = match &error {
                ClusterError::NoTime(cause) => cause,
                error => error,
            };
            if cause.next_step() != NextStep::TryAgain && !matches!(cause, ClusterError::NoCluster(_)) {
                return Err(self.fail(cause.clone()));
            }
            tracing::warn!(%error, "waiting for the cluster before starting the server");
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The timestamp of reads; 0 for the latest values.
    fn at(&self) -> u64 {
        self.past.as_ref().map_or(0, |past| past.at)
    }

    fn fail(&self, error: ClusterError) -> Failure {
        if let Some(failure) = self.past.as_ref().and_then(|past| past.explain(&error)) {
            return failure;
        }
        let is_unknown = matches!(error, ClusterError::OutcomeUnknown { .. });
        Failure { is_unknown, ..Failure::new(error.to_string(), self.addresses.clone(), next_step(&error)) }
    }

    fn unsupported<T>(&self) -> Result<T> {
        Clusters::unsupported(Path::new(&self.addresses))
    }

    fn require_numbering(&self) -> Result<()> {
        if self.is_swapped { Err(of_cluster::swapped(&self.addresses)) } else { Ok(()) }
    }

    fn key(&self, key: &[u8]) -> Result<nokv_client::Bytes> {
        self.require_numbering()?;
        space::cluster_key(CfId::DEFAULT, key).map_err(|error| self.fail(error))
    }
}

impl Store for ClusterStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let stored_key = self.key(key)?;
        let found = self
            .wait(self.client.cluster().get_many_at(self.at(), std::slice::from_ref(&stored_key)))?
            .pop()
            .flatten();
        let Some(found) = found else { return Ok(None) };
        if let Some(name) = space::redis_collection(&stored_key, &found) {
            return Err(Failure::new(
                format!("the key holds {name} of the Redis server"),
                format!("key {} in {}", key.escape_ascii(), self.addresses),
                "run nokv redis on this cluster and read it with redis-cli",
            ));
        }
        Ok(Some(found.value.into()))
    }

    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.write(&mut std::iter::once(Row::new(key, value)))
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<()> {
        let mut put = nokv_client::put(self.key(key)?, value.to_vec());
        put.expires_at = self.client.expires_at(Expiry::In(ttl), nokv_percolator::unix_ms(self.mark()?));
        self.wait(overwrite::write(self.client.cluster(), vec![put]))
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        self.remove_many(&[key.to_vec()])
    }

    fn remove_many(&self, keys: &[Vec<u8>]) -> Result<()> {
        let deletes = keys.iter().map(|key| self.key(key).map(nokv_client::delete)).collect::<Result<_>>()?;
        self.wait(overwrite::write(self.client.cluster(), deletes))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        let put = vec![nokv_client::put(self.key(key)?, value.to_vec())];
        self.wait(self.client.cluster().write(put)).map(drop)
    }

    fn remove(&self, key: &[u8]) -> Result<()> {
        let delete = vec![nokv_client::delete(self.key(key)?)];
        self.wait(self.client.cluster().write(delete)).map(drop)
    }

    fn write(&self, rows: &mut dyn Iterator<Item = Row<'_>>) -> Result<()> {
        let mut mutations = Vec::new();
        // The clock offset is known since the timestamp of `mark`.
        let offset = self.client.cluster().clock_offset();
        for row in rows {
            let expires_at = if row.expires_at == 0 { 0 } else { offset.to_cluster(row.expires_at).max(1) };
            mutations
                .push(Mutation { expires_at, ..nokv_client::put(self.key(row.key)?, row.value.to_vec()) });
        }
        self.wait(overwrite::write(self.client.cluster(), mutations))
    }

    fn mark(&self) -> Result<u64> {
        self.wait(self.client.cluster().timestamps(1))
    }

    fn changed_since(&self, key: &[u8], mark: u64) -> Result<bool> {
        Ok(self.count_changed(&[key], mark)? > 0)
    }

    fn count_changed(&self, keys: &[&[u8]], mark: u64) -> Result<u64> {
        let keys = keys.iter().map(|key| self.key(key)).collect::<Result<Vec<_>>>()?;
        let found = self.wait(self.client.cluster().stored(0, &keys))?;
        Ok(found.iter().filter(|value| value.version > mark).count() as u64)
    }

    fn scan(&self, range: IterOptions, visit: &mut Visit<'_>) -> Result<()> {
        self.require_numbering()?;
        let prefix = range.prefix.unwrap_or_default();
        let lower = range.lower.unwrap_or_default();
        let span = space::family_span(range.cf, &prefix, &lower, range.upper.as_deref())
            .map_err(|error| self.fail(error))?;

        let cluster = self.client.cluster();
        let at = self.past.as_ref().map_or_else(|| self.wait(cluster.timestamps(1)), |past| Ok(past.at))?;
        let _pin = cluster.pin_snapshot(at);

        let mut rest = Some(Span { reverse: range.reverse, keys_only: range.key_only, ..span });
        while let Some(span) = rest {
            let page = self.wait(cluster.scan_stored(at, &span, 0))?;
            // Only its head tells a collection from a chunked string, or from another program's value.
            let needs_head = |value: &Option<nokv_client::Value>| {
                range.key_only && value.as_ref().is_some_and(|value| value.meta != 0)
            };
            let tagged = page.pairs.iter().filter(|pair| needs_head(&pair.value));
            let tagged = Vec::from_iter(tagged.map(|pair| pair.key.clone()));
            let heads = if tagged.is_empty() { Vec::new() } else { self.wait(cluster.stored(at, &tagged))? };
            let mut heads = heads.into_iter();

            for pair in page.pairs {
                let value = if needs_head(&pair.value) { heads.next() } else { pair.value };
                let mut value = value.unwrap_or_default();
                if Chunks::of(&pair.key, &value).is_some() {
                    value = match range.key_only {
                        true => nokv_client::Value { meta: 0, ..value },
                        false => self.wait(cluster.joined(at, &pair.key, value))?,
                    };
                }
                if visit(of_cluster::row(&pair.key, &value, cluster.clock_offset()))? == Walk::Stop {
                    return Ok(());
                }
            }
            rest = page.rest;
        }
        Ok(())
    }

    fn others(&self) -> Result<Others> {
        let others = of_cluster::others("nokv cluster export", |span| {
            let mut rest = Some(Span { keys_only: true, ..span });
            while let Some(span) = rest {
                let page = match self.client.wait(self.client.cluster().scan_stored(self.at(), &span, 1)) {
                    // Data that the caller may not read is not its own to copy.
                    Err(ClusterError::Denied { .. }) => break,
                    page => page.map_err(|error| self.fail(error))?,
                };
                if let Some(pair) = page.pairs.into_iter().next() {
                    return Ok(Some(pair.key));
                }
                rest = page.rest;
            }
            Ok(None)
        })?;
        Ok(Others {
            has_dumps: cfg!(feature = "redis") && self.past.is_none(),
            is_swapped: self.is_swapped,
            ..others
        })
    }

    /// Does nothing: an acknowledged write is already synced on a majority of the replicas.
    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn stats(&self) -> Result<Json> {
        self.unsupported()
    }

    fn manifest(&self) -> Result<Json> {
        self.unsupported()
    }

    fn vlog(&self) -> Result<Json> {
        self.unsupported()
    }

    fn regions(&self) -> Result<Json> {
        self.unsupported()
    }

    fn serve(&self, addr: &str, options: MetricsOptions) -> Result<MetricsServer> {
        let listener = Listener::bind(addr, options).map_err(|error| not_served(&error))?;
        let counters = self.counters.clone();
        page::serve_client(
            listener,
            &self.client,
            &self.addresses,
            Box::new(move || counters.get()?()),
            self.shows_keys,
        )
    }

    #[cfg(feature = "redis")]
    fn redis(&self) -> Result<crate::store::RedisStore> {
        let (gateway, rows) = nokv_redis_cluster::Gateway::on_wire(self.client.clone());
        let counted = Arc::downgrade(&gateway);
        self.counters.get_or_init(|| Box::new(move || counted.upgrade()?.metrics()));
        Ok((rows, Some(gateway.router())))
    }

    fn compact(&self, _: &Progress) -> Result<Json> {
        self.unsupported()
    }

    fn checkpoint(&self, _: &Path, _: &Progress) -> Result<Json> {
        self.unsupported()
    }

    fn close(self) -> Result<()> {
        self.client.close();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn connecting_fails_early_if_no_node_listens() {
        let two = TcpListener::bind("127.0.0.1:0").expect("a port");
        let at_two = two.local_addr().expect("its address").to_string();
        let closed = TcpListener::bind("127.0.0.1:0").expect("a port");
        let one = closed.local_addr().expect("its address").to_string();
        // An accepted connection keeps the port from being assigned to another test.
        let _near = std::net::TcpStream::connect(&one).expect("a connection");
        let _far = closed.accept().expect("a connection");
        drop(closed);
        let open = |addresses: &str| {
            let clusters = Clusters { refused_for: Duration::from_millis(1), ..Clusters::new(false) };
            clusters.open(Path::new(addresses), Access::Read).map(|store| store.addresses.clone())
        };
        let refused = open(&one).expect_err("nobody is there");
        assert_eq!((refused.what.as_str(), refused.place.as_str()), ("no node listens there", one.as_str()));
        // One listener is enough to go on.
        let both = format!("{one}, {at_two}");
        assert_eq!(open(&both), Ok(both));
    }
}
