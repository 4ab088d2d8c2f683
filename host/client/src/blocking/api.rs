//! Implements [`CoreApi`], the interface shared with the embedded database, for a cluster.
//!
//! 1. An entry's version and sequence number are both its commit timestamp.
//! 2. A write is durable on a majority of replicas when it returns.
//! 3. Reading a key that holds a Redis collection is an error. Iterators skip such keys, unless they return keys only.

use nokv_db::core::formats::CfId;
use nokv_db::{BoxedIter, CoreApi, Entry, Error, Expiry, IterOptions, Seq, StatsSnapshot, Value, Version};
use nokv_proto::v1::{self, Mutation};

use super::Client;
use crate::cluster::{ClockOffset, Page, SnapshotPin, Span};
use crate::space::{cluster_key, family_span, redis_collection, user_key};
use crate::{Wire, delete, put};

type Result<T> = nokv_db::Result<T>;

fn entry_of(found: v1::Value, offset: ClockOffset) -> Entry {
    Entry {
        value: Value::owned(found.value.into()),
        version: Version(found.version),
        meta: found.meta as u8,
        expires_at: (found.expires_at != 0).then(|| offset.to_wall(found.expires_at)),
        seq: Seq(found.version),
    }
}

impl Client {
    /// Converts `expiry` to the value of [`Mutation::expires_at`], for a write at cluster time `now_ms`.
    #[doc(hidden)]
    pub fn expires_at(&self, expiry: Expiry, now_ms: u64) -> u64 {
        match expiry {
            Expiry::At(unix_ms) => self.cluster.clock_offset().to_cluster(unix_ms),
            Expiry::In(time) => now_ms.saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        }
    }

    fn write_one(&self, mutation: Mutation) -> Result<()> {
        Ok(self.wait(self.cluster.write(vec![mutation])).map(|_| ())?)
    }
}

impl CoreApi for Client {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.set_cf(CfId::DEFAULT, key, value)
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        let mut mutation = put(cluster_key(CfId::DEFAULT, key)?, value.to_vec());
        let write = self.cluster.write_with(|now| {
            mutation.expires_at = self.expires_at(expiry, now);
            vec![mutation]
        });
        Ok(self.wait(write).map(|_| ())?)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.get_cf(CfId::DEFAULT, key)
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        self.del_cf(CfId::DEFAULT, key)
    }

    fn set_cf(&self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.write_one(put(cluster_key(cf, key)?, value.to_vec()))
    }

    fn get_cf(&self, cf: CfId, key: &[u8]) -> Result<Option<Entry>> {
        let key = cluster_key(cf, key)?;
        let Some(found) = self.wait(self.cluster.get(key.clone()))? else { return Ok(None) };
        match redis_collection(&key, &found) {
            Some(name) => Err(Error::InvalidArgument(format!("the key holds {name} of the Redis server"))),
            None => Ok(Some(entry_of(found, self.cluster.clock_offset()))),
        }
    }

    fn del_cf(&self, cf: CfId, key: &[u8]) -> Result<()> {
        self.write_one(delete(cluster_key(cf, key)?))
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        let (prefix, lower) = (options.prefix.unwrap_or_default(), options.lower.unwrap_or_default());
        let span = family_span(options.cf, &prefix, &lower, options.upper.as_deref())?;
        let span = Span { reverse: options.reverse, keys_only: options.key_only, ..span };
        let at = self.wait(self.cluster.timestamps(1))?;
        Ok(Box::new(Pages {
            client: self.clone(),
            at,
            _pin: self.cluster.pin_snapshot(at),
            rest: Some(span),
            page: Vec::new().into_iter(),
        }))
    }

    /// Always returns an error: a cluster client has no statistics. Each store serves its own at its metrics address.
    fn stats(&self) -> Result<StatsSnapshot> {
        let what = "a client has no statistics: each node shows its own at its metrics address";
        Err(Error::InvalidArgument(what.to_owned()))
    }

    fn close(&self) -> Result<()> {
        Self::close(self);
        Ok(())
    }
}

/// An iterator that fetches a key range page by page from one snapshot.
struct Pages {
    client: Client,
    at: u64,
    _pin: SnapshotPin<Wire>,
    rest: Option<Span>,
    page: std::vec::IntoIter<v1::Pair>,
}

impl Iterator for Pages {
    type Item = Result<(Vec<u8>, Value)>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(pair) = self.page.next() {
                let value = pair.value.unwrap_or_default();
                if redis_collection(&pair.key, &value).is_some() {
                    continue;
                }
                return Some(Ok((user_key(&pair.key).into(), Value::owned(value.value.into()))));
            }
            let span = self.rest.take()?;
            match self.client.wait(self.client.cluster.scan(self.at, &span, 0)) {
                Ok(Page { pairs, rest, .. }) => (self.page, self.rest) = (pairs.into_iter(), rest),
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}
