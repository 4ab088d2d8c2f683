//! Checks the rows of a stream: its entries, and the counts of its groups and consumers.

use nokv_core::formats::redis::stream::{Consumer, Fields, Group, Id, Part, Pending, State};

use super::Rows;
use super::buckets::Balance;
use super::rows::{Verdict, require, require_count};

/// The first byte of the rows of idempotent producers. They follow all others, and the head does not count
/// them.
const PRODUCERS: u8 = 3;

pub(super) fn check(rows: Rows<'_>, count: u64, state: &State, has_stale_rows: bool) -> Verdict {
    let mut entries = 0;
    let mut stale = 0;
    let mut groups = 0;
    let mut first = Id::MIN;
    // Each stored count is added to a balance, and each row that it counts is removed, so all must end at
    // zero.
    let [mut consumers, mut pending, mut owners, mut owned] = [(); 4].map(|()| Balance::default());

    for row in rows {
        let row = row?;
        if row.key.first() == Some(&PRODUCERS) {
            break;
        }
        match Part::decode(&row.key)? {
            Part::Entry(id) if id < state.first => stale += 1,
            Part::Entry(id) => {
                require(id <= state.last, "has an entry after its last id")?;
                Fields::of(&row.value).try_for_each(|field| field.map(drop))?;
                first = if entries == 0 { id } else { first };
                entries += 1;
            }
            Part::Group(_) => {
                let group = Group::decode(&row.value)?;
                require(group.number < state.next_group, "has a group whose number will be used again")?;
                consumers.add(group.number, group.consumers);
                pending.add(group.number, group.pending);
                groups += 1;
            }
            Part::Consumer(group, _) => {
                let consumer = Consumer::decode(&row.value)?;
                consumers.remove(group);
                owners.add((group, consumer.number), consumer.pending);
            }
            Part::Pending(group, id) => {
                Pending::decode(&row.value)?;
                pending.remove(group);
                owned.add((group, id), 1);
            }
            Part::Owned(group, consumer, id) => {
                owners.remove((group, consumer));
                owned.remove((group, id));
            }
        }
    }

    require_count("entries", entries, count)?;
    require(
        first == state.first && (has_stale_rows || stale == 0),
        "starts at another entry than its head says",
    )?;
    require_count("groups", groups, state.groups)?;
    require(consumers.is_even(), "has other consumers than its groups count")?;
    require(
        pending.is_even() && owners.is_even() && owned.is_even(),
        "has other pending entries than its groups and consumers count",
    )
}
