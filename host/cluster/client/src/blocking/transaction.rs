//! The transaction of [`CoreApi`](nokv_db::CoreApi) on a cluster: a serializable [`Txn`] with the embedded
//! database's iterator. The commit therefore checks the keys that an iterator has passed, not the whole pages
//! that it fetched.

use nokv_db::internal::{ScannedRange, TransactionState};
use nokv_db::{BoxedIter, CfId, CoreTransaction, Error, ErrorKind, Expiry, IterOptions, Result, Seq, Value};

use super::Client;
use super::snapshot::{ClusterSnapshot, plain, span_of};
use crate::backoff::Backoff;
use crate::space::{cluster_key, family_span};
use crate::{ClusterError, Mutation, Txn, Wire, put, unix_ms};

/// How often a transaction's closure runs before its conflict is returned.
pub(crate) const ATTEMPTS_MAX: usize = 100;

pub(super) struct ClusterTransaction<'c> {
    client: &'c Client,
    txn: Txn<Wire>,
    state: TransactionState,
}

impl<'c> ClusterTransaction<'c> {
    pub(super) fn begin(client: &'c Client) -> Result<Self> {
        let txn = client.wait(client.cluster.begin_serializable())?;
        let snapshot = ClusterSnapshot::at(client, txn.start());
        let state =
            TransactionState::new(move |options| Ok(Box::new(snapshot.again().rows(span_of(options)?))));
        Ok(Self { client, txn, state })
    }

    /// Runs and commits `body` until it does not conflict.
    pub(super) fn run(
        client: &'c Client,
        body: &mut dyn FnMut(&mut dyn CoreTransaction) -> Result<()>,
    ) -> Result<()> {
        let net = client.cluster.net();
        let mut backoff = Backoff::new(net, u64::MAX);
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                client.wait(backoff.wait(net, 0, ClusterError::RolledBack))?;
            }
            let mut tx = Box::new(Self::begin(client)?);
            body(&mut *tx)?;
            match tx.commit() {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                result => return result.map(drop),
            }
        }
        Err(Error::Conflict)
    }
}

impl CoreTransaction for ClusterTransaction<'_> {
    fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        let key = cluster_key(cf, key)?;
        self.client.check_family(cf)?;
        let found = self.client.wait(self.txn.get(key.clone()))?;
        Ok(plain(&key, found)?.map(|found| Value::owned(found.value.into())))
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        // Refuse invalid options now, and not at the first row.
        span_of(&options)?;
        self.client.check_family(options.cf)?;
        Ok(Box::new(self.state.iter(options)))
    }

    fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.txn.put(cluster_key(cf, key)?, value.to_vec().into());
        self.state.write(cf, key, Some(value));
        Ok(())
    }

    fn set_with_ttl(&mut self, cf: CfId, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        let now_ms = self.txn.now_ms();
        let expires_at = self.client.expires_at(expiry, now_ms);
        self.txn.write(Mutation { expires_at, ..put(cluster_key(cf, key)?, value.to_vec()) });
        // The transaction's own reads judge the expiry as of its snapshot.
        let is_live = expires_at == 0 || expires_at > unix_ms(self.txn.start());
        self.state.write(cf, key, is_live.then_some(value));
        Ok(())
    }

    fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()> {
        self.txn.delete(cluster_key(cf, key)?);
        self.state.write(cf, key, None);
        Ok(())
    }

    fn commit(self: Box<Self>) -> Result<Seq> {
        let Self { client, mut txn, state } = *self;
        let (ranges, expires_at) = state.take_reads();
        for ScannedRange { cf, start, end } in ranges {
            txn.check_range(family_span(cf, &[], &start, end.as_deref())?);
        }
        if let Some(at) = expires_at {
            txn.commit_before(at);
        }
        match client.wait(txn.commit_plain()) {
            Ok(commit) => Ok(Seq(commit)),
            // A deadlock victim has written nothing either, and must begin again.
            Err(error) if error.is_contention() => Err(Error::Conflict),
            Err(error) => Err(error.into()),
        }
    }
}
