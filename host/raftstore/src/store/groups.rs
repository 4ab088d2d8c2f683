//! The replicas of a store, by region id. Each is boxed, so that it moves cheaply to a worker and back.

use std::collections::BTreeMap;

use crate::group::Group;

#[derive(Default)]
pub(super) struct Groups(BTreeMap<u64, Box<Group>>);

impl Groups {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn contains_key(&self, region: &u64) -> bool {
        self.0.contains_key(region)
    }

    pub fn get(&self, region: &u64) -> Option<&Group> {
        self.0.get(region).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, region: &u64) -> Option<&mut Group> {
        self.0.get_mut(region).map(Box::as_mut)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&u64, &Group)> {
        self.0.iter().map(|(region, group)| (region, &**group))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&u64, &mut Group)> {
        self.0.iter_mut().map(|(region, group)| (region, &mut **group))
    }

    pub fn values(&self) -> impl Iterator<Item = &Group> {
        self.0.values().map(Box::as_ref)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.0.values_mut().map(Box::as_mut)
    }

    pub fn insert(&mut self, region: u64, group: Box<Group>) {
        self.0.insert(region, group);
    }

    pub fn remove(&mut self, region: &u64) -> Option<Box<Group>> {
        self.0.remove(region)
    }
}
