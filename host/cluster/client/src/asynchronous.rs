//! The asynchronous client for applications: [`Cluster`] with plain keys, and with the types and errors of
//! [`CoreApi`](nokv_db::CoreApi).

use futures_channel::oneshot;
use nokv_db::{CfId, Entry, Error, Expiry, IterOptions, Result, Seq};
use nokv_net::Credentials;
use nokv_proto::v1::{Change, Mutation, Pair, Value};
use tokio::runtime::Handle;

use crate::backoff::Backoff;
use crate::blocking::api::{entry_of, expires_at};
use crate::blocking::snapshot::{plain, span_of};
use crate::blocking::transaction::ATTEMPTS_MAX;
use crate::space::{cluster_key, redis_collection, user_key};
use crate::{Cluster, ClusterError, ClusterOptions, Feed, Position, Txn, Wire, delete, put};

/// The longest time for which an idle watch does not read.
const IDLE_MS: u64 = 1000;

/// A cluster client for asynchronous programs on Tokio. Clones share their connections.
///
/// Transient failures are retried for [`ClusterOptions::deadline_ms`]. After an error of the kind
/// [`OutcomeUnknown`](nokv_db::ErrorKind::OutcomeUnknown), or if its future is dropped, a write may have taken effect.
#[derive(Debug, Clone)]
pub struct AsyncClient {
    cluster: Cluster<Wire>,
}

impl AsyncClient {
    /// Creates a client from the `addresses` (`HOST:PORT`) of one or more nodes, using
    /// [`Credentials::of_process`]. It connects on the first operation.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `addresses` is empty, or the caller is outside a Tokio runtime.
    pub fn new<A: AsRef<str>>(addresses: &[A], options: ClusterOptions) -> Result<Self> {
        Self::with_credentials(addresses, options, Credentials::of_process())
    }

    /// Like [`AsyncClient::new`], with explicit credentials.
    ///
    /// # Errors
    /// As [`AsyncClient::new`].
    pub fn with_credentials<A: AsRef<str>>(
        addresses: &[A],
        options: ClusterOptions,
        credentials: Credentials,
    ) -> Result<Self> {
        if addresses.is_empty() {
            return Err(Error::InvalidArgument("a client needs the address of at least one node".to_owned()));
        }
        let runtime = Handle::try_current().map_err(|error| Error::InvalidArgument(error.to_string()))?;
        Ok(Self { cluster: Cluster::new(Wire::with_credentials(runtime, credentials), addresses, options) })
    }

    /// Returns the client core, for administration and stored rows.
    pub const fn cluster(&self) -> &Cluster<Wire> {
        &self.cluster
    }

    /// Returns the id of the column family `name`: see [`Cluster::family`].
    ///
    /// # Errors
    /// As [`Cluster::family`].
    pub async fn family(&self, name: &str) -> Result<CfId> {
        Ok(self.cluster.family(name).await?)
    }

    /// Reads the latest value of `key`.
    ///
    /// # Errors
    /// [`Error::RedisCollection`] if the key holds one. [`Error::Unavailable`] after the deadline.
    pub async fn get(&self, cf: CfId, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = cluster_key(cf, key.as_ref())?;
        let found = plain(&key, self.cluster.get_plain(cf, key.clone()).await?)?;
        Ok(found.map(|found| entry_of(found, self.cluster.clock_offset())))
    }

    /// Sets `key`, and returns the commit timestamp.
    ///
    /// # Errors
    /// As [`CoreApi::set`](nokv_db::CoreApi::set).
    pub async fn set(&self, cf: CfId, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Seq> {
        let mutation = put(cluster_key(cf, key.as_ref())?, value.as_ref().to_vec());
        Ok(Seq(self.cluster.write_plain(Some(cf), |_| vec![mutation]).await?))
    }

    /// Sets `key` with an expiry time, and returns the commit timestamp.
    ///
    /// # Errors
    /// As [`AsyncClient::set`].
    pub async fn set_with_ttl(
        &self,
        cf: CfId,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: Expiry,
    ) -> Result<Seq> {
        let mutation = put(cluster_key(cf, key.as_ref())?, value.as_ref().to_vec());
        let timed = |now_ms| Mutation {
            expires_at: expires_at(expiry, now_ms, self.cluster.clock_offset()),
            ..mutation
        };
        Ok(Seq(self.cluster.write_plain(Some(cf), |now_ms| vec![timed(now_ms)]).await?))
    }

    /// Removes `key`, and returns the commit timestamp.
    ///
    /// # Errors
    /// As [`AsyncClient::set`].
    pub async fn del(&self, cf: CfId, key: impl AsRef<[u8]>) -> Result<Seq> {
        let mutation = delete(cluster_key(cf, key.as_ref())?);
        Ok(Seq(self.cluster.write_plain(Some(cf), |_| vec![mutation]).await?))
    }

    /// Begins a serializable transaction. One that is never committed is a snapshot.
    ///
    /// # Errors
    /// [`Error::Unavailable`] after the deadline.
    pub async fn begin(&self) -> Result<AsyncTransaction> {
        let txn = Some(self.cluster.begin_serializable().await?);
        Ok(AsyncTransaction { cluster: self.cluster.clone(), txn, lender: None })
    }

    /// Runs `body` in a transaction and commits that. After a conflict it runs `body` again, up to 100 times.
    /// Returns the last result of `body`, and the commit timestamp.
    ///
    /// # Errors
    /// The error of `body`, or as [`AsyncTransaction::commit`]. [`Error::InvalidArgument`] if `body` commits or
    /// keeps the transaction.
    pub async fn transaction<T, F>(&self, mut body: impl FnMut(AsyncTransaction) -> F) -> Result<(T, Seq)>
    where
        F: Future<Output = Result<T>>,
    {
        let net = self.cluster.net();
        let mut backoff = Backoff::new(net, u64::MAX);
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                backoff.wait(net, 0, ClusterError::RolledBack).await?;
            }

            // `body` owns the transaction, because the compiler cannot prove that a future is `Send` if an
            // asynchronous closure borrows one.
            let (lender, mut returned) = oneshot::channel();
            let mut tx = self.begin().await?;
            tx.lender = Some(lender);
            let result = body(tx).await?;
            let Ok(Some(txn)) = returned.try_recv() else { return Err(not_returned()) };

            match commit(txn).await {
                Err(Error::Conflict) => {}
                committed => return Ok((result, committed?)),
            }
        }
        Err(Error::Conflict)
    }

    /// Watches the range of `options`. `from` is a position of an earlier watch, or
    /// [`AsyncTransaction::position`].
    ///
    /// # Errors
    /// The kind [`NotFound`](nokv_db::ErrorKind::NotFound) if the position is from another or a restored cluster.
    pub async fn watch(&self, options: &IterOptions, from: Position) -> Result<Watch> {
        let feed = self.cluster.changes_since(&span_of(options)?, from).await?;
        self.cluster.check_family(options.cf).await?;
        let position = feed.position().clone();
        Ok(Watch { cluster: self.cluster.clone(), cf: options.cf, feed, fetched: Vec::new(), position })
    }
}

/// A serializable transaction of an [`AsyncClient`]. It reads a snapshot and its own writes. Dropping it
/// discards the writes.
pub struct AsyncTransaction {
    cluster: Cluster<Wire>,
    /// `None` only once it is committed or dropped.
    txn: Option<Txn<Wire>>,
    /// Gives the transaction back to [`AsyncClient::transaction`].
    lender: Option<oneshot::Sender<Txn<Wire>>>,
}

impl Drop for AsyncTransaction {
    fn drop(&mut self) {
        if let (Some(lender), Some(txn)) = (self.lender.take(), self.txn.take()) {
            // If nobody waits for it, its writes are discarded.
            let _ = lender.send(txn);
        }
    }
}

fn not_returned() -> Error {
    Error::InvalidArgument(
        "the closure of `transaction` must neither commit nor keep its transaction".to_owned(),
    )
}

async fn commit(txn: Txn<Wire>) -> Result<Seq> {
    match txn.commit_plain().await {
        // A deadlock victim has written nothing either.
        Err(error) if error.is_contention() => Err(Error::Conflict),
        committed => Ok(Seq(committed?)),
    }
}

impl AsyncTransaction {
    const fn txn(&mut self) -> &mut Txn<Wire> {
        self.txn.as_mut().expect("the transaction is open")
    }

    /// The position from which a watch gets exactly the changes that this snapshot lacks.
    pub fn position(&self) -> Position {
        Position::after(self.txn.as_ref().map_or(0, Txn::start)).in_cluster(self.cluster.id())
    }

    /// Reads `key`.
    ///
    /// # Errors
    /// As [`AsyncClient::get`].
    pub async fn get(&mut self, cf: CfId, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = cluster_key(cf, key.as_ref())?;
        self.cluster.check_family(cf).await?;
        let found = plain(&key, self.txn().get(key.clone()).await?)?;
        Ok(found.map(|found| entry_of(found, self.cluster.clock_offset())))
    }

    /// Returns the first `limit` rows in the range of `options`, without Redis collections. To read on, move
    /// the bound of the range past the last key.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] after 4,096 separate ranges. [`Error::Unavailable`] after the deadline.
    pub async fn scan(&mut self, options: &IterOptions, limit: usize) -> Result<Vec<(Vec<u8>, Entry)>> {
        self.cluster.check_family(options.cf).await?;
        let mut rows = Vec::new();
        let mut rest = Some(span_of(options)?);
        while rows.len() < limit
            && let Some(span) = rest
        {
            let page = self.txn().scan(&span, u32::try_from(limit - rows.len()).unwrap_or(0)).await?;
            for Pair { key, value } in page.pairs {
                let value = value.unwrap_or_default();
                if redis_collection(&key, &value).is_none() {
                    rows.push((user_key(&key).into(), entry_of(value, self.cluster.clock_offset())));
                }
            }
            rest = page.rest;
        }
        rows.truncate(limit);
        Ok(rows)
    }

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the key is too long, or the family does not exist.
    pub fn set(&mut self, cf: CfId, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let key = cluster_key(cf, key.as_ref())?;
        self.txn().put(key, value.as_ref().to_vec().into());
        Ok(())
    }

    /// Sets `key` with an expiry time when the transaction commits. A TTL counts from this call.
    ///
    /// # Errors
    /// As [`AsyncTransaction::set`].
    pub fn set_with_ttl(
        &mut self,
        cf: CfId,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: Expiry,
    ) -> Result<()> {
        let expires_at = expires_at(expiry, self.txn().now_ms(), self.cluster.clock_offset());
        let key = cluster_key(cf, key.as_ref())?;
        self.txn().write(Mutation { expires_at, ..put(key, value.as_ref().to_vec()) });
        Ok(())
    }

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`AsyncTransaction::set`].
    pub fn del(&mut self, cf: CfId, key: impl AsRef<[u8]>) -> Result<()> {
        let key = cluster_key(cf, key.as_ref())?;
        self.txn().delete(key);
        Ok(())
    }

    /// Commits, and returns the commit timestamp. It is the version of the written keys.
    ///
    /// # Errors
    /// [`Error::Conflict`] if something that it has read or written has changed. Nothing was written then.
    pub async fn commit(mut self) -> Result<Seq> {
        match (self.txn.take(), &self.lender) {
            (Some(txn), None) => commit(txn).await,
            _ => Err(not_returned()),
        }
    }
}

/// A change of one key, from a [`Watch`]. Expiry causes none.
#[derive(Debug)]
pub enum Event {
    /// The key was set.
    Put(Vec<u8>, Entry),
    /// The key was removed.
    Delete(Vec<u8>),
    /// A Redis client has changed a collection, or a string that is stored in chunks.
    Update(Vec<u8>),
}

/// The changes of a range, in commit order.
pub struct Watch {
    cluster: Cluster<Wire>,
    cf: CfId,
    feed: Feed<Wire>,
    /// The changes that the feed has delivered and [`Watch::next`] has not yet returned.
    fetched: Vec<Change>,
    /// The position before them.
    position: Position,
}

impl Watch {
    /// The position after the returned events. Keep its text to resume later.
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Waits for the next events. If the future is dropped, none is lost.
    ///
    /// # Errors
    /// The kind [`NotFound`](nokv_db::ErrorKind::NotFound) if the position is older than the GC lifetime. After
    /// [`Error::Unavailable`], call it again.
    pub async fn next(&mut self) -> Result<Vec<Event>> {
        loop {
            if self.fetched.is_empty() {
                self.feed.wait(IDLE_MS).await;
                self.fetched = self.feed.next().await?;
            }
            // ORDER: changes from after a `SWAPDB` have brought its shared-state version.
            self.cluster.check_family(self.cf).await?;

            self.position.clone_from(self.feed.position());
            let changes = std::mem::take(&mut self.fetched);
            if !changes.is_empty() {
                return Ok(changes.into_iter().map(|change| self.event_of(change)).collect());
            }
        }
    }

    fn event_of(&self, change: Change) -> Event {
        let Change { key, commit, deleted, value, meta, expires_at, collection } = change;
        let key = user_key(&key).into();
        match (deleted, collection) {
            (true, _) => Event::Delete(key),
            (false, true) => Event::Update(key),
            (false, false) => {
                let value = Value { value, version: commit, meta, expires_at, deleted };
                Event::Put(key, entry_of(value, self.cluster.clock_offset()))
            }
        }
    }
}
