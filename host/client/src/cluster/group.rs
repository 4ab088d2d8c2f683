//! Cuts the keys of an operation into requests.
//!
//! Who may call it: the core, with items in the order of their keys.

use nokv_formats::key::KEY_BYTES_MAX;
use nokv_proto::Bytes;
use nokv_proto::v1::Mutation;

use super::Cluster;
use super::locate::CONTROL;
use super::region_cache::Route;
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::{REQUEST_BYTES, REQUEST_KEYS_MAX};

/// What a mutation takes beside its key and value, at most.
const MUTATION_BYTES: usize = 32;

/// What goes into one request: items of one region.
#[derive(Debug)]
pub(super) struct Group<T> {
    pub(super) route: Route,
    pub(super) items: Vec<T>,
}

/// Something under a key.
pub(super) trait Item: Send {
    fn key(&self) -> &Bytes;

    /// Bytes that it takes in a request.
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
    /// Cuts `items`, which are in the order of their keys. Each brings `more` bytes with it.
    pub(super) async fn group<T: Item>(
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

/// May data be under this key?
pub(super) fn check_key(key: &Bytes) -> Result<()> {
    if key.is_empty() || key.starts_with(&CONTROL) {
        return Err(ClusterError::Invalid("a key of the control region".to_string()));
    }
    if key.len() > KEY_BYTES_MAX {
        let what = format!("the key of {} bytes is above the limit of {KEY_BYTES_MAX}", key.len());
        return Err(ClusterError::Invalid(what));
    }
    Ok(())
}
