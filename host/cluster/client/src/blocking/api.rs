//! Implements [`CoreApi`], the interface shared with the embedded database, for a cluster.
//!
//! 1. An entry's version and sequence number are both its commit timestamp.
//! 2. A write is durable on a majority of replicas when it returns.
//! 3. Reading a key that holds a Redis collection is an error. Iterators skip such keys, unless they return
//!    keys only. Chunked strings are joined.
//! 4. Transactions are serializable: see [`Cluster::begin_serializable`](crate::Cluster::begin_serializable).

use nokv_db::core::formats::CfId;
use nokv_db::{
    BoxedIter, CoreApi, CoreSnapshot, CoreTransaction, Entry, Error, ErrorKind, Expiry, IterOptions, Kind,
    Seq, StatsSnapshot, Value, Version, WriteBatch,
};
use nokv_proto::v1::{self, Mutation};

use super::Client;
use super::snapshot::{ClusterSnapshot, plain};
use super::transaction::ClusterTransaction;
use crate::cluster::ClockOffset;
use crate::space::cluster_key;
use crate::{delete, put};

type Result<T> = nokv_db::Result<T>;

pub(crate) fn entry_of(found: v1::Value, offset: ClockOffset) -> Entry {
    Entry {
        value: Value::owned(found.value.into()),
        version: Version(found.version),
        meta: found.meta as u8,
        expires_at: (found.expires_at != 0).then(|| offset.to_wall(found.expires_at)),
        seq: Seq(found.version),
    }
}

/// Converts a batch. Expiry times stay in Unix time.
fn mutations_of(batch: &WriteBatch) -> Result<Vec<Mutation>> {
    let unsupported = |what: &str| Error::Other {
        kind: ErrorKind::Unsupported,
        message: format!("a cluster's batch cannot hold {what}"),
    };
    if batch.is_conditional() {
        return Err(unsupported("preconditions: use a transaction"));
    }
    let mutations = batch.iter().map(|op| {
        let key = cluster_key(op.key.cf, op.key.user_key)?;
        match (op.kind, op.version) {
            (Kind::Put, Version::MAX) => Ok(Mutation {
                meta: op.meta.into(),
                expires_at: op.expires_at,
                ..put(key, op.value.to_vec())
            }),
            (Kind::Delete, Version::MAX) => Ok(delete(key)),
            (Kind::RangeDelete, _) => Err(unsupported("range deletes: delete the keys in a transaction")),
            _ => Err(unsupported("versioned writes or purges")),
        }
    });
    mutations.collect()
}

/// Converts `expiry` to the value of [`Mutation::expires_at`], for a write at cluster time `now_ms`.
pub(crate) fn expires_at(expiry: Expiry, now_ms: u64, offset: ClockOffset) -> u64 {
    match expiry {
        Expiry::At(unix_ms) => offset.to_cluster(unix_ms),
        Expiry::In(time) => now_ms.saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
    }
}

impl Client {
    /// Converts `expiry` to the value of [`Mutation::expires_at`], for a write at cluster time `now_ms`.
    #[doc(hidden)]
    pub fn expires_at(&self, expiry: Expiry, now_ms: u64) -> u64 {
        expires_at(expiry, now_ms, self.cluster.clock_offset())
    }

    pub(super) fn check_family(&self, cf: CfId) -> Result<()> {
        Ok(self.wait(self.cluster.check_family(cf))?)
    }

    fn write_one(&self, cf: CfId, build: impl FnOnce(u64) -> Mutation + Send) -> Result<()> {
        self.wait(self.cluster.write_plain(Some(cf), |now| vec![build(now)]))?;
        Ok(())
    }
}

impl CoreApi for Client {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.set_cf(CfId::DEFAULT, key, value)
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        let mutation = put(cluster_key(CfId::DEFAULT, key)?, value.to_vec());
        self.write_one(CfId::DEFAULT, |now| Mutation { expires_at: self.expires_at(expiry, now), ..mutation })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.get_cf(CfId::DEFAULT, key)
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        self.del_cf(CfId::DEFAULT, key)
    }

    fn set_cf(&self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        let mutation = put(cluster_key(cf, key)?, value.to_vec());
        self.write_one(cf, |_| mutation)
    }

    fn get_cf(&self, cf: CfId, key: &[u8]) -> Result<Option<Entry>> {
        let key = cluster_key(cf, key)?;
        let found = plain(&key, self.wait(self.cluster.get_plain(cf, key.clone()))?)?;
        Ok(found.map(|found| entry_of(found, self.cluster.clock_offset())))
    }

    fn del_cf(&self, cf: CfId, key: &[u8]) -> Result<()> {
        let mutation = delete(cluster_key(cf, key)?);
        self.write_one(cf, |_| mutation)
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        ClusterSnapshot::take(self)?.iter(options)
    }

    fn write_batch(&self, batch: WriteBatch) -> Result<Seq> {
        let mut mutations = mutations_of(&batch)?;
        let has_default = batch.iter().any(|op| op.key.cf == CfId::DEFAULT);
        let write = self.cluster.write_plain(has_default.then_some(CfId::DEFAULT), |now| {
            for mutation in mutations.iter_mut().filter(|mutation| mutation.expires_at != 0) {
                mutation.expires_at = self.expires_at(Expiry::At(mutation.expires_at), now);
            }
            mutations
        });
        Ok(Seq(self.wait(write)?))
    }

    fn snapshot(&self) -> Result<Box<dyn CoreSnapshot + '_>> {
        Ok(Box::new(ClusterSnapshot::take(self)?))
    }

    fn begin(&self) -> Result<Box<dyn CoreTransaction + '_>> {
        Ok(Box::new(ClusterTransaction::begin(self)?))
    }

    /// Runs `body` in a transaction and retries it after a conflict, with a backoff between attempts.
    fn transaction(&self, body: &mut dyn FnMut(&mut dyn CoreTransaction) -> Result<()>) -> Result<()> {
        ClusterTransaction::run(self, body)
    }

    /// Always returns an error: a cluster client has no statistics. Each store serves its own at its metrics
    /// address.
    fn stats(&self) -> Result<StatsSnapshot> {
        let what = "a client has no statistics: each node shows its own at its metrics address";
        Err(Error::InvalidArgument(what.to_owned()))
    }

    fn close(&self) -> Result<()> {
        Self::close(self);
        Ok(())
    }
}
