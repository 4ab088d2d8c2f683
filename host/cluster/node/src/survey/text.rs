//! Phrases that the descriptions of a survey share.

use nokv_db::internal::units;

use super::StoreView;

/// Formats a size in bytes, as in `1.50 KiB`.
pub fn size(bytes: u64) -> String {
    units::bytes(bytes as f64)
}

pub(super) fn list(ids: impl IntoIterator<Item = u64>) -> String {
    ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}

/// Names a list of nodes, as in `node 2` or `nodes 1, 2`.
pub fn stores(ids: &[u64]) -> String {
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, list(ids.iter().copied()))
}

pub(super) fn named(store: &StoreView) -> String {
    format!("node {} at {}", store.id(), store.info.address)
}
