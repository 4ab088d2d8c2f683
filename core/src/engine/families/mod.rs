//! Column families. Ids are never reused. A drop is one manifest edit; background work then frees the space.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};

use nokv_formats::key::is_family_name;
use nokv_formats::manifest::Edit;
use nokv_formats::{CfId, Seq, TableProps};

use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::manifest::ManifestState;
use crate::vfs::Vfs;

pub(super) mod options;

/// Live and dropped column families.
#[derive(Debug, Clone, Default)]
pub struct Families {
    by_name: BTreeMap<String, CfId>,
    live: BTreeSet<CfId>,
    dropped: BTreeMap<CfId, Seq>,
    /// The next unused column family id.
    next: CfId,
}

impl Families {
    pub(crate) fn of(state: &ManifestState) -> Self {
        let mut families = Self { next: state.next_family(), ..Self::default() };
        for (id, family) in &state.families {
            match family.dropped_at {
                Some(seq) => {
                    families.dropped.insert(*id, seq);
                }
                None => {
                    families.by_name.insert(family.name.clone(), *id);
                    families.live.insert(*id);
                }
            }
        }
        families
    }

    /// The family of this name.
    pub fn get(&self, name: &str) -> Option<CfId> {
        self.by_name.get(name).copied()
    }

    /// Does this family exist?
    #[inline]
    pub fn is_live(&self, cf: CfId) -> bool {
        self.live.contains(&cf)
    }

    /// Whether all families up to `last` are live.
    #[doc(hidden)]
    #[inline]
    pub fn are_live_through(&self, last: CfId) -> bool {
        self.was_made(last) && self.live.len() == self.next.0 as usize
    }

    /// Whether this family was ever created. WAL recovery rejects any other id.
    #[inline]
    pub fn was_made(&self, cf: CfId) -> bool {
        cf < self.next
    }

    /// Names and ids, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, CfId)> {
        self.by_name.iter().map(|(name, id)| (name.as_str(), *id))
    }

    pub(crate) const fn dropped(&self) -> &BTreeMap<CfId, Seq> {
        &self.dropped
    }

    /// The dropped families in a table's key range.
    pub(crate) fn dropped_within(&self, props: &TableProps) -> impl Iterator<Item = CfId> {
        self.dropped.range(props.smallest.cf..=props.largest.cf).map(|(cf, _)| *cf)
    }
}

fn check_name(name: &str) -> Result<()> {
    if is_family_name(name.as_bytes()) {
        return Ok(());
    }
    Err(Error::InvalidArgument(alloc::format!(
        "invalid column family name {name:?}: use 1 to 128 letters, digits, '_', '-' or '.', and do not start with '.'"
    )))
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Creates a column family durably.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for a bad name or one that is taken.
    pub fn create_family(&self, name: &str) -> Result<CfId> {
        self.health.check_writable()?;
        check_name(name)?;
        let mut install = self.install.lock();
        if install.manifest.state().family(name).is_some() {
            return Err(Error::InvalidArgument(alloc::format!("column family {name} already exists")));
        }
        let id = install.manifest.state().next_family();
        if id.0 == u32::MAX {
            return Err(Error::InvalidArgument("column family ids are exhausted".to_string()));
        }
        self.record(&mut install, &[Edit::CreateFamily { id, name: name.to_string() }], true)?;
        self.catalog.refresh_families(install.manifest.state());
        Ok(id)
    }

    /// Drops a family with all that is in it; durable when it returns.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`]; [`Error::InvalidArgument`] for `default`, `lock` and `write`.
    pub fn drop_family(&self, name: &str) -> Result<()> {
        self.health.check_writable()?;
        let mut install = self.install.lock();
        let id =
            install.manifest.state().family(name).ok_or_else(|| Error::UnknownFamily(name.to_string()))?;
        if id <= CfId::WRITE {
            return Err(Error::InvalidArgument(alloc::format!("column family {name} cannot be dropped")));
        }
        let at_seq = self.published();
        self.record(&mut install, &[Edit::DropFamily { id, at_seq }], true)?;
        self.catalog.refresh_families(install.manifest.state());
        drop(install);
        self.signals.work_ready();
        Ok(())
    }
}
