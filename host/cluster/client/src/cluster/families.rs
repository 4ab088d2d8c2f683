//! The names of column families. A cluster's keys hold only a family's id, and [`FAMILY_NAMES`] maps names to ids.
//!
//! 1. A name keeps its id for as long as the cluster has its data. Only a restore replaces names.
//! 2. A new name gets a family without keys. The low ids come last, because programs use those by number.

use std::collections::BTreeMap;

use nokv_formats::CfId;
use nokv_formats::key::is_family_name;
use nokv_proto::Bytes;

use super::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{FAMILIES, FAMILY_NAMES, builtin_family, family_span, numbered_family};

/// The id of a cluster's first named family.
const FIRST_NAMED: u32 = 100;
/// An export would mistake a family with such a name for one of NoKV's own.
const RESERVED_PREFIXES: [&str; 2] = ["redis.", "nokv."];

fn key_of(name: &str) -> Result<Bytes> {
    if !is_family_name(name.as_bytes()) || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err(ClusterError::Invalid(
            "a family's name has 1 to 128 letters, digits, '_', '-' or '.', and does not start with '.', 'redis.' or 'nokv.'"
                .to_owned(),
        ));
    }
    FAMILY_NAMES.key(name.as_bytes())
}

fn id_in(row: &[u8]) -> Result<CfId> {
    match row {
        [id] if u32::from(*id) < FAMILIES => Ok(CfId((*id).into())),
        _ => Err(ClusterError::Invalid("the stored id of a named family is invalid".to_owned())),
    }
}

impl<N: Net> Cluster<N> {
    /// Returns the id of the column family `name`, which is created if it does not exist. It needs a token for
    /// all keys, except for `default`. `family-N` is the family with the id N, unless a promoted database had
    /// another of that name.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the name is invalid, or all 200 families are in use.
    pub async fn family(&self, name: &str) -> Result<CfId> {
        let mut backoff = self.backoff();
        loop {
            if let Some(family) = self.find_family(name).await? {
                return Ok(family);
            }
            match self.name_family(name).await {
                Err(error) if error.is_contention() => backoff.wait(&self.inner.net, 0, error).await?,
                // The next round shows whether it has committed.
                Err(ClusterError::OutcomeUnknown { why, .. }) => {
                    backoff.wait(&self.inner.net, 0, *why).await?
                }
                named => return named,
            }
        }
    }

    /// Returns the id of the column family `name`, if it exists.
    pub(super) async fn find_family(&self, name: &str) -> Result<Option<CfId>> {
        if let Some(family) = builtin_family(name) {
            return Ok(Some(family));
        }
        let named = self.get(key_of(name)?).await?.map(|row| id_in(&row.value)).transpose()?;
        Ok(named.or_else(|| numbered_family(name)))
    }

    /// Returns the named families in the snapshot at `at`.
    ///
    /// # Errors
    /// As [`Cluster::scan`].
    #[doc(hidden)]
    pub async fn family_names(&self, at: u64) -> Result<BTreeMap<CfId, String>> {
        let mut names = BTreeMap::new();
        let mut rest = Some(FAMILY_NAMES.span(b"", b"", None));
        while let Some(span) = rest {
            let page = self.scan_stored(at, &span, 0).await?;
            for pair in page.pairs {
                let name = String::from_utf8_lossy(&pair.key[1..]).into_owned();
                names.insert(id_in(&pair.value.unwrap_or_default().value)?, name);
            }
            rest = page.rest;
        }
        Ok(names)
    }

    /// Gives `name` to an unused family, in one transaction.
    async fn name_family(&self, name: &str) -> Result<CfId> {
        let mut txn = self.begin().await?;
        txn.check_range(FAMILY_NAMES.span(b"", b"", None));
        let names = self.family_names(txn.start()).await?;
        if let Some((family, _)) = names.iter().find(|(_, known)| *known == name) {
            return Ok(*family);
        }

        let candidates = (FIRST_NAMED..FAMILIES).chain((CfId::WRITE.0 + 1..FIRST_NAMED).rev()).map(CfId);
        for family in candidates.filter(|family| !names.contains_key(family)) {
            if !self.has_keys(txn.start(), family).await? {
                txn.put(key_of(name)?, vec![family.0 as u8].into());
                return txn.commit().await.map(|_| family);
            }
        }
        Err(ClusterError::Invalid(format!("all {FAMILIES} column families of the cluster are in use")))
    }

    async fn has_keys(&self, at: u64, family: CfId) -> Result<bool> {
        let mut rest = Some(Span { keys_only: true, ..family_span(family, b"", b"", None)? });
        while let Some(span) = rest {
            let page = self.scan_stored(at, &span, 1).await?;
            if !page.pairs.is_empty() {
                return Ok(true);
            }
            rest = page.rest;
        }
        Ok(false)
    }
}
