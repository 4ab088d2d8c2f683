//! Blocking reads at one timestamp, for [`CoreApi`](nokv_db::CoreApi).

use nokv_db::internal::ScannedRow;
use nokv_db::{BoxedIter, CfId, CoreSnapshot, Error, IterOptions, Result, Seq, Value};
use nokv_proto::v1;

use super::Client;
use crate::Wire;
use crate::cluster::{Page, SnapshotPin, Span};
use crate::space::{cluster_key, family_span, redis_collection, user_key};

/// Passes on the value of the cluster key `key`, unless it is the header of a Redis collection.
pub(crate) fn plain(key: &[u8], found: Option<v1::Value>) -> Result<Option<v1::Value>> {
    match found.as_ref().and_then(|found| redis_collection(key, found)) {
        Some(name) => Err(Error::RedisCollection(name)),
        None => Ok(found),
    }
}

pub(crate) fn span_of(options: &IterOptions) -> Result<Span> {
    let [prefix, lower] = [&options.prefix, &options.lower].map(|bound| bound.as_deref().unwrap_or_default());
    let span = family_span(options.cf, prefix, lower, options.upper.as_deref())?;
    Ok(Span { reverse: options.reverse, keys_only: options.key_only, ..span })
}

/// A timestamp that is protected from garbage collection.
pub(super) struct ClusterSnapshot {
    client: Client,
    at: u64,
    _pin: SnapshotPin<Wire>,
}

impl ClusterSnapshot {
    pub(super) fn take(client: &Client) -> Result<Self> {
        Ok(Self::at(client, client.wait(client.cluster.timestamps(1))?))
    }

    pub(super) fn at(client: &Client, at: u64) -> Self {
        Self { client: client.clone(), at, _pin: client.cluster.pin_snapshot(at) }
    }

    /// Another handle to the same timestamp.
    pub(super) fn again(&self) -> Self {
        Self::at(&self.client, self.at)
    }

    pub(super) fn rows(self, span: Span) -> Rows {
        Rows { snapshot: self, rest: Some(span), page: Vec::new().into_iter() }
    }

    fn pairs(self, span: Span) -> BoxedIter {
        Box::new(
            self.rows(span)
                .map(|row| row.and_then(|(key, value, _)| Ok((key, value.map_err(|error| *error)?)))),
        )
    }
}

impl CoreSnapshot for ClusterSnapshot {
    fn get(&self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        self.client.check_family(cf)?;
        let key = cluster_key(cf, key)?;
        let found = self
            .client
            .wait(self.client.cluster.get_many_at(self.at, std::slice::from_ref(&key)))?
            .pop()
            .flatten();
        Ok(plain(&key, found)?.map(|found| Value::owned(found.value.into())))
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        self.client.check_family(options.cf)?;
        Ok(self.again().pairs(span_of(&options)?))
    }

    fn seq(&self) -> Seq {
        Seq(self.at)
    }
}

/// An iterator that fetches a key range page by page. Expiry times are in cluster time.
pub(super) struct Rows {
    snapshot: ClusterSnapshot,
    rest: Option<Span>,
    page: std::vec::IntoIter<v1::Pair>,
}

impl nokv_db::internal::StoredRows for Rows {
    fn skip_to(&mut self, rest: &IterOptions) -> Result<()> {
        let is_passed = |pair: &v1::Pair| {
            let key = user_key(&pair.key);
            let key = Some(&key[..]);
            if rest.reverse { key >= rest.upper.as_deref() } else { key < rest.lower.as_deref() }
        };
        while self.page.as_slice().first().is_some_and(is_passed) {
            self.page.next();
        }
        if self.page.as_slice().is_empty() && self.rest.is_some() {
            self.rest = Some(span_of(rest)?);
        }
        Ok(())
    }
}

impl Iterator for Rows {
    type Item = Result<ScannedRow>;

    fn next(&mut self) -> Option<Self::Item> {
        let ClusterSnapshot { client, at, .. } = &self.snapshot;
        loop {
            if let Some(pair) = self.page.next() {
                let value = pair.value.unwrap_or_default();
                if redis_collection(&pair.key, &value).is_some() {
                    continue;
                }

                let expires_at = (value.expires_at != 0).then_some(value.expires_at);
                return Some(Ok((
                    user_key(&pair.key).into(),
                    Ok(Value::owned(value.value.into())),
                    expires_at,
                )));
            }

            let span = self.rest.take()?;
            match client.wait(client.cluster.scan(*at, &span, 0)) {
                Ok(Page { pairs, rest, .. }) => {
                    self.page = pairs.into_iter();
                    self.rest = rest;
                }
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}
