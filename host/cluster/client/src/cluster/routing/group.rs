//! Groups an operation's keys into size-limited requests, each for a single region.

use nokv_formats::key::KEY_BYTES_MAX;
use nokv_proto::Bytes;
use nokv_proto::v1::Mutation;

use super::locate::CONTROL;
use super::region_cache::Route;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::{REQUEST_BYTES, REQUEST_KEYS_MAX};

/// Upper bound on a mutation's encoding overhead, beyond its key and value.
const MUTATION_BYTES: usize = 32;

/// The items of one request, all in the same region.
#[derive(Debug)]
pub(in crate::cluster) struct Group<T> {
    pub(in crate::cluster) route: Route,
    pub(in crate::cluster) items: Vec<T>,
}

/// A key, or an item with a key, that can be grouped by region.
pub(in crate::cluster) trait Item: Send {
    fn key(&self) -> &Bytes;

    /// Returns the item's size in a request, in bytes.
    fn bytes(&self) -> usize {
        self.key().len()
    }
}

impl Item for Bytes {
    fn key(&self) -> &Bytes {
        self
    }
}

impl Item for (Bytes, usize) {
    fn key(&self) -> &Bytes {
        &self.0
    }
}

impl Item for Mutation {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + MUTATION_BYTES
    }
}

impl<N: Net> Cluster<N> {
    /// Splits `items`, which must be sorted by key, into requests. `more` is an additional size per item, in
    /// bytes.
    pub(in crate::cluster) async fn group<T: Item>(
        &self,
        items: Vec<T>,
        more: usize,
        backoff: &mut Backoff,
    ) -> Result<Vec<Group<T>>> {
        let mut groups: Vec<Group<T>> = Vec::new();
        let mut bytes = 0;
        for item in items {
            check_key(item.key())?;
            bytes += item.bytes() + more;
            match groups.last_mut() {
                Some(last)
                    if last.route.covers(item.key())
                        && last.items.len() < REQUEST_KEYS_MAX
                        && bytes <= REQUEST_BYTES =>
                {
                    last.items.push(item);
                }
                _ => {
                    bytes = item.bytes() + more;
                    let route = self.locate(item.key(), backoff).await?;
                    groups.push(Group { route, items: vec![item] });
                }
            }
        }
        Ok(groups)
    }
}

/// Rejects keys that are too long or belong to the control region.
pub(in crate::cluster) fn check_key(key: &Bytes) -> Result<()> {
    if key.is_empty() || key.starts_with(&CONTROL) {
        return Err(ClusterError::Invalid("the key is empty or reserved for the control region".to_string()));
    }
    if key.len() > KEY_BYTES_MAX {
        let what = format!("the key of {} bytes is above the limit of {KEY_BYTES_MAX}", key.len());
        return Err(ClusterError::Invalid(what));
    }
    Ok(())
}
