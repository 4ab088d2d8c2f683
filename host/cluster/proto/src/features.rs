//! The cluster's features, and the cluster version that enables each.
//!
//! 1. Anything that an earlier release would reject or misread is a [`Feature`], and is used only at its
//!    version.
//! 2. A released version never gains a feature. Raise [`NEWEST_VERSION`] for the first feature after a
//!    release.
//! 3. A release runs beside its predecessor only. So it raises [`OLDEST_VERSION`] to the newest version of
//!    that one, and deletes the features up to it.

use crate::v1::{StoreInfo, StoreState};

/// A node that starts on a lower cluster version raises it to this one, and ignores the nodes that lack it.
pub const OLDEST_VERSION: u32 = 8;
/// The highest cluster version that this build supports.
pub const NEWEST_VERSION: u32 = 9;

/// A behaviour that all stores must support before any uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Commits with a [receipt](crate::receipt). An earlier release would not keep their status records.
    Receipts,
    /// Snapshot files that several transfers have written. An earlier release would misread one.
    ContinuedSnapshots,
    /// A leader fetches the timestamp of a get. An earlier release would not answer its question.
    FetchedTimestamps,
}

impl Feature {
    /// The first cluster version with this feature.
    pub const fn since(self) -> u32 {
        match self {
            Self::Receipts | Self::ContinuedSnapshots | Self::FetchedTimestamps => 9,
        }
    }

    /// Returns whether a cluster at `version` has this feature.
    pub const fn is_in(self, version: u32) -> bool {
        version >= self.since()
    }
}

/// Returns the ids of the stores that keep a cluster at `version`, if that is below [`NEWEST_VERSION`].
///
/// A dead store counts until it is removed, but its state is `Gone` either way. It is named only if no other
/// store is.
pub fn held_back_by<'a>(version: u32, stores: impl Iterator<Item = (&'a StoreInfo, StoreState)>) -> Vec<u64> {
    if version < NEWEST_VERSION { limited_to(version, stores) } else { Vec::new() }
}

/// Returns the ids of the stores that support `version` and no more.
fn limited_to<'a>(version: u32, stores: impl Iterator<Item = (&'a StoreInfo, StoreState)>) -> Vec<u64> {
    // A store that has never reported has level 0.
    let lowest = stores.filter(|(store, _)| store.level.max(OLDEST_VERSION) == version);
    let (gone, others): (Vec<_>, Vec<_>) = lowest.partition(|(_, state)| *state == StoreState::Gone);
    let named = if others.is_empty() { gone } else { others };
    named.into_iter().map(|(store, _)| store.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use StoreState::{Gone, Good};

    #[test]
    fn a_store_that_is_gone_holds_the_version_back_only_if_no_other_does() {
        let levels = [(OLDEST_VERSION, Gone), (OLDEST_VERSION + 1, Good), (OLDEST_VERSION, Good), (0, Good)];
        let stores = Vec::from_iter(
            (1..)
                .zip(levels)
                .map(|(id, (level, state))| (StoreInfo { id, level, ..StoreInfo::default() }, state)),
        );
        let first = |count: usize| stores[..count].iter().map(|(store, state)| (store, *state));

        assert_eq!(limited_to(OLDEST_VERSION, first(4)), [3, 4]);
        assert_eq!(limited_to(OLDEST_VERSION, first(2)), [1]);
        assert_eq!(limited_to(OLDEST_VERSION + 1, first(4)), [2]);
    }

    #[test]
    fn no_store_holds_the_newest_version_back() {
        let store = StoreInfo { id: 1, level: NEWEST_VERSION, ..StoreInfo::default() };
        assert!(held_back_by(NEWEST_VERSION, [(&store, Good)].into_iter()).is_empty());
    }
}
