//! Gives names to the column families whose manifest edits are lost.
//!
//! A name comes from the first of these that has one: the shape of the Redis server's keys, the damaged bytes
//! of the manifest, or the family's id.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::redis::families::{NAMES, can_hold};
use nokv_formats::{CfId, KeyRef};

use crate::manifest::{Family, ManifestState};

/// The families that have entries, each with those of the Redis server's [`NAMES`] that fit all its keys.
#[derive(Default)]
pub(super) struct SeenFamilies(BTreeMap<CfId, [bool; NAMES.len()]>);

/// A column family that the repair has named.
pub(super) struct Named {
    pub id: CfId,
    pub name: String,
    /// How the name was found; `None` if it is made up.
    pub source: Option<&'static str>,
}

fn placeholder(id: CfId) -> String {
    format!("recovered-{}", id.0)
}

/// Returns whether an earlier repair may have taken the Redis server's families for unknown ones.
pub(super) fn may_hide_redis(state: &ManifestState) -> bool {
    !has_redis(state) && state.families.keys().any(|id| state.family(&placeholder(*id)) == Some(*id))
}

pub(super) fn has_redis(state: &ManifestState) -> bool {
    NAMES.iter().any(|name| state.family(name).is_some())
}

impl SeenFamilies {
    /// Records a family without learning about its keys.
    pub fn note_id(&mut self, id: CfId) {
        self.0.entry(id).or_insert([true; NAMES.len()]);
    }

    pub fn note(&mut self, key: KeyRef<'_>) {
        let fits = self.0.entry(key.cf).or_insert([true; NAMES.len()]);
        for (fits, can_hold) in fits.iter_mut().zip(can_hold(key.user_key)) {
            *fits &= can_hold;
        }
    }

    /// The ids and names of five consecutive families that can be the Redis server's. The last has only
    /// system rows.
    fn redis(&self, state: &ManifestState, salvaged: &BTreeMap<CfId, String>) -> Option<Vec<(CfId, &str)>> {
        let is_system = |fits: &[bool; NAMES.len()]| matches!(fits, [false, .., true]);
        self.0.iter().rev().filter(|(_, fits)| is_system(fits)).find_map(|(system, _)| {
            let first = system.0.checked_sub(NAMES.len() as u32 - 1)?;
            let all: Vec<_> = (first..=system.0).map(CfId).zip(NAMES).collect();
            let fit = all.iter().enumerate().all(|(at, (id, name))| {
                let is_free = |family: &Family| family.name == placeholder(*id);
                let may_be_named = match state.family(name) {
                    Some(holder) => holder == *id,
                    None => state.families.get(id).is_none_or(|it| it.dropped_at.is_none() && is_free(it)),
                };
                may_be_named
                    && self.0.get(id).is_none_or(|fits| fits.get(at) == Some(&true))
                    && salvaged.get(id).is_none_or(|other| other == name || !NAMES.contains(&other.as_str()))
            });
            fit.then_some(all)
        })
    }

    /// Adds the families that `state` lacks. `salvaged` has the names that a damaged manifest still shows.
    pub fn name(&self, state: &mut ManifestState, salvaged: &BTreeMap<CfId, String>) -> Vec<Named> {
        let mut named = Vec::new();
        let mut add = |state: &mut ManifestState, id, name: String, source| {
            state.families.insert(id, Family { name: name.clone(), dropped_at: None });
            named.push(Named { id, name, source });
        };
        for (id, name) in self.redis(state, salvaged).into_iter().flatten() {
            if state.family(name).is_none() {
                add(state, id, name.to_string(), Some("the keys are those of the Redis server"));
            }
        }
        // Of two families with one name, the older one was dropped.
        for id in self.0.keys().rev() {
            if !state.families.contains_key(id) {
                match salvaged.get(id).filter(|name| state.family(name).is_none()) {
                    Some(name) => add(state, *id, name.clone(), Some("the damaged manifest still shows it")),
                    None => add(state, *id, placeholder(*id), None),
                }
            }
        }
        named.sort_by_key(|named| named.id);
        named
    }
}
