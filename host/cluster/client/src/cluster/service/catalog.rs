//! What the service caches about column families: their names, and whether `SWAPDB` has replaced `default`.
//!
//! Both change only with the shared-state version, which comes with every timestamp. So a call takes the cached
//! catalog, and [confirms](Call::confirm) it once it has its timestamp, before it writes or responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv_formats::CfId;
use nokv_proto::tonic::Status;
use parking_lot::Mutex;

use super::{Access, Call, Failure, Result, invalid};
use crate::cluster::swapped::{Numbering, SWAPPED};
use crate::net::Net;
use crate::space::{Space, builtin_family};

/// The most families that one commit creates. More are probably keys in the wrong field.
const NEW_FAMILIES_MAX: usize = 16;

/// The catalog for one shared-state version.
#[derive(Default)]
pub(super) struct Catalog {
    numbering: Numbering,
    /// The names that calls have used.
    families: Mutex<BTreeMap<String, CfId>>,
}

/// The newest catalog.
#[derive(Default)]
pub(super) struct Catalogs(Mutex<Arc<Catalog>>);

impl<N: Net> Call<N> {
    /// Returns the catalog for the highest shared-state version that the client has seen.
    pub(super) async fn catalog(&self) -> Result<Arc<Catalog>> {
        let numbering = self.cluster.numbering().await?;
        let mut cached = self.catalogs.0.lock();
        if cached.numbering.version < numbering.version {
            *cached = Arc::new(Catalog { numbering, families: Mutex::default() });
        }
        Ok(cached.clone())
    }

    /// Fails if a timestamp has brought a newer version than that of `catalog`.
    pub(super) fn confirm(&self, catalog: &Catalog) -> Result<()> {
        if catalog.numbering.version < self.cluster.shared_version() {
            Err(Failure::OldCatalog)
        } else {
            Ok(())
        }
    }

    /// Returns the space of the family `name`, if that exists.
    pub(super) async fn find_space(&self, catalog: &Catalog, name: &str) -> Result<Option<Space>> {
        let known = builtin_family(name).or_else(|| catalog.families.lock().get(name).copied());
        let family = match known {
            Some(family) => family,
            None => {
                let Some(family) = self.cluster.find_family(name).await? else { return Ok(None) };
                catalog.families.lock().insert(name.to_owned(), family);
                family
            }
        };

        if catalog.numbering.hides(family) {
            // The databases may have been swapped back, and a refusal takes no timestamp otherwise.
            self.cluster.timestamps(1).await?;
            self.confirm(catalog)?;
            return Err(Status::failed_precondition(SWAPPED).into());
        }
        Ok(Some(Space::of_family(family)?))
    }

    /// Fails if one of `names` is invalid, or too many are new. It creates none.
    pub(super) async fn check_new_families(&self, catalog: &Catalog, names: BTreeSet<&str>) -> Result<()> {
        let mut new = 0;
        for name in names {
            new += usize::from(self.find_space(catalog, name).await?.is_none());
            if new > NEW_FAMILIES_MAX {
                return Err(invalid(format!("one commit can create at most {NEW_FAMILIES_MAX} families")));
            }
        }
        Ok(())
    }

    /// Returns the space of the family `name`, which is created if it does not exist.
    pub(super) async fn space(&self, catalog: &Catalog, name: &str) -> Result<Space> {
        if let Some(space) = self.find_space(catalog, name).await? {
            return Ok(space);
        }
        self.require_all(Access::Write, name)?;
        Ok(Space::of_family(self.cluster.family(name).await?)?)
    }

    /// Checks the right to a family that does not exist. No token names it, so only one for all keys has it.
    pub(super) fn require_all(&self, access: Access, name: &str) -> Result<()> {
        let denied =
            |lack| Status::permission_denied(format!("family {name} does not exist, and {lack}")).into();
        self.caller.require_range(access, &[], &[]).map_err(denied)
    }
}
