//! Deletes entries with regard to the consumer groups that refer to them: `KEEPREF`, `DELREF` and `ACKED`.

use super::groups::{self, Group};
use super::{Entries, Id, Leave, Trim};
use crate::commands::args::is;
use crate::fail::Answer;
use crate::store::keyspace::{Collection, Keyspace};

/// How deletion treats an entry that a group has not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Policy {
    /// `KEEPREF`: the entry is deleted, but its id stays in the pending lists.
    #[default]
    KeepReferences,
    /// `DELREF`: the entry is deleted and removed from the pending lists.
    DeleteReferences,
    /// `ACKED`: the entry is not deleted.
    OnlyAcknowledged,
}

impl Policy {
    pub(crate) fn named(word: &[u8]) -> Option<Self> {
        let all = [
            ("keepref", Self::KeepReferences),
            ("delref", Self::DeleteReferences),
            ("acked", Self::OnlyAcknowledged),
        ];
        all.into_iter().find(|(name, _)| is(word, name)).map(|(_, policy)| policy)
    }
}

/// One command's deletions from a stream. [`Removal::save`] stores the groups; the caller saves the stream.
pub(crate) struct Removal {
    policy: Policy,
    /// Every group, with the IDs that were removed from its pending entries.
    pub(crate) groups: Vec<(Group, Vec<Id>)>,
    /// The entries that were deleted.
    pub(crate) deleted: Vec<Id>,
}

impl Removal {
    pub(crate) fn new(keys: &mut Keyspace, of: &Collection<'_>, policy: Policy) -> Answer<Self> {
        let groups = groups::all(keys, of)?.into_iter().map(|group| (group, Vec::new())).collect();
        Ok(Self { policy, groups, deleted: Vec::new() })
    }

    /// Acknowledges an entry in the group at `index`. Returns whether it was pending.
    pub(crate) fn acknowledge(
        &mut self,
        keys: &mut Keyspace,
        of: &Collection<'_>,
        index: usize,
        id: Id,
    ) -> Answer<bool> {
        let (group, acknowledged) = &mut self.groups[index];
        let Some(pending) = groups::pending(keys, of, group, id)? else { return Ok(false) };
        groups::acknowledge(keys, of, group, &pending)?;
        acknowledged.push(id);
        keys.charge_pending()?;
        Ok(true)
    }

    /// Applies the policy to the references to an entry. Returns whether the entry may be deleted.
    pub(crate) fn release(&mut self, keys: &mut Keyspace, of: &Collection<'_>, id: Id) -> Answer<bool> {
        match self.policy {
            Policy::KeepReferences => {}
            Policy::DeleteReferences => {
                for index in 0..self.groups.len() {
                    self.acknowledge(keys, of, index, id)?;
                }
            }
            Policy::OnlyAcknowledged => {
                for (group, _) in &self.groups {
                    if group.row.last < id || groups::pending(keys, of, group, id)?.is_some() {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Deletes an entry. Returns whether it existed.
    pub(crate) fn delete(&mut self, keys: &mut Keyspace, of: &mut Collection<'_>, id: Id) -> Answer<bool> {
        let existed = super::delete(keys, of, &[id])? > 0;
        if existed {
            self.deleted.push(id);
        }
        Ok(existed)
    }

    /// Deletes the oldest entries that the policy allows deleting. As in Redis, such a trim ignores node
    /// boundaries.
    pub(crate) fn trim(&mut self, keys: &mut Keyspace, of: &mut Collection<'_>, how: Trim) -> Answer<()> {
        let (excess, last) = match how.leave {
            Leave::Last(left) => (of.head.count.saturating_sub(left), Id::MAX),
            Leave::From(id) => (u64::MAX, id.previous().unwrap_or_default()),
        };
        let most = if how.limit == 0 { excess } else { excess.min(how.limit) };
        let read_by_all = self.groups.iter().map(|(group, _)| group.row.last).min().unwrap_or(Id::MAX);
        let last = if self.policy == Policy::OnlyAcknowledged { last.min(read_by_all) } else { last };
        let mut entries = Entries::of(keys, of, (Id::MIN, last), false)?;
        while (self.deleted.len() as u64) < most
            && let Some(id) = entries.next()?
        {
            if self.release(keys, of, id)? {
                keys.budget().work(size_of::<Id>())?;
                self.deleted.push(id);
            }
        }
        drop(entries);
        // A trim must not advance the highest deleted ID, which tracks only individual deletions.
        let highest_deleted = of.stream.highest_deleted;
        super::delete(keys, of, &self.deleted)?;
        of.stream.highest_deleted = highest_deleted;
        keys.charge_pending()
    }

    /// Stores the groups that changed. Returns whether any entry was deleted or acknowledged.
    pub(crate) fn save(&mut self, keys: &mut Keyspace, of: &Collection<'_>) -> Answer<bool> {
        let mut has_changed = !self.deleted.is_empty();
        for (group, _) in self.groups.iter_mut().filter(|(_, acknowledged)| !acknowledged.is_empty()) {
            groups::save(keys, of, group)?;
            has_changed = true;
        }
        Ok(has_changed)
    }
}
