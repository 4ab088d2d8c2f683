//! The replicas of a store, by region id. Each is boxed, so that it moves cheaply to a worker and back.

use std::collections::BTreeMap;

use crate::group::Group;

#[derive(Default)]
pub(in crate::store) struct Groups {
    all: BTreeMap<u64, Box<Group>>,
    /// An empty buffer, in which the next stage borrows its groups.
    #[allow(clippy::vec_box, reason = "the groups are lent in their boxes")]
    pub spare: Vec<Box<Group>>,
}

impl Groups {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn contains_key(&self, region: &u64) -> bool {
        self.all.contains_key(region)
    }

    pub fn get(&self, region: &u64) -> Option<&Group> {
        self.all.get(region).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, region: &u64) -> Option<&mut Group> {
        self.all.get_mut(region).map(Box::as_mut)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&u64, &Group)> {
        self.all.iter().map(|(region, group)| (region, &**group))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&u64, &mut Group)> {
        self.all.iter_mut().map(|(region, group)| (region, &mut **group))
    }

    pub fn values(&self) -> impl Iterator<Item = &Group> {
        self.all.values().map(Box::as_ref)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.all.values_mut().map(Box::as_mut)
    }

    pub fn insert(&mut self, region: u64, group: Box<Group>) {
        self.all.insert(region, group);
    }

    pub fn remove(&mut self, region: &u64) -> Option<Box<Group>> {
        self.all.remove(region)
    }
}
