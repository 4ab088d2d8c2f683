//! Tells key counts and change feeds which replicas have changed since they last asked. It reads only memory,
//! sends nothing to other stores, and wakes no region. Decision 47 has the safety argument.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Poll, Polled, ReplicaMark, Request};

use crate::fence;
use crate::group::{Now, control};
use crate::refusal::refused;
use crate::store::Store;

/// The state of the replicas at the last poll of any client.
#[derive(Default)]
pub(in crate::store) struct Marks {
    /// The replicas' marks in the order of the region ids, each with the serial of its last change.
    replicas: Vec<(ReplicaMark, u64)>,
    serial: u64,
    /// The serial of the last removal. A client that has not seen it gets the whole list.
    removed: u64,
}

impl Marks {
    fn update(&mut self, current: impl Iterator<Item = ReplicaMark>) {
        let next = self.serial + 1;
        let count = self.replicas.len();
        let mut old = std::mem::replace(&mut self.replicas, Vec::with_capacity(count)).into_iter().peekable();
        let mut kept = 0;
        for mark in current {
            while old.next_if(|(old, _)| old.region < mark.region).is_some() {}
            let before = old.next_if(|(old, _)| old.region == mark.region);
            kept += usize::from(before.is_some());
            let serial = before.filter(|(old, _)| *old == mark).map_or(next, |(_, serial)| serial);
            self.serial = self.serial.max(serial);
            self.replicas.push((mark, serial));
        }
        if kept < count {
            self.serial = next;
            self.removed = next;
        }
    }

    fn since(&self, poll: &Poll, life: u64) -> Polled {
        let is_whole = poll.life != life || !(self.removed..=self.serial).contains(&poll.serial);
        let changed = self.replicas.iter().filter(|(_, serial)| is_whole || *serial > poll.serial);
        Polled { life, serial: self.serial, is_whole, replicas: changed.map(|(mark, _)| *mark).collect() }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(in crate::store) fn poll(&mut self, poll: &Poll, request: &Request, now: Now) -> Answer {
        if self.is_silenced() {
            return refused(Why::retry_after_ms(0));
        }

        let ctx = context!(self, now);
        let clock = self.clock.reading(now.mono_ms);
        if poll.at > ctx.time_limit {
            return refused(Why::TimeAhead(ctx.time_limit));
        }

        // A region that the loader has not reached yet is unchanged, but its feed is not whole.
        let is_fenced = !fence::is_unfenced(request) && fence::refuses_read(ctx.fence, poll.at).is_some();
        if is_fenced || fence::is_behind(ctx.fence, request) {
            return refused(Why::retry_after_ms(0));
        }

        let data = self.groups.iter_mut().filter(|(region, _)| **region != control::REGION);
        self.marks.update(data.map(|(&region, group)| {
            let index = group.quiet_index();
            let range = group.region();
            // The poll counts as a read of each quiet region in its range, so that later writes commit above
            // its timestamp.
            if index.is_some()
                && (poll.end.is_empty() || range.start < poll.end)
                && (range.end.is_empty() || poll.start < range.end)
            {
                if let Some(estimate) = clock {
                    group.set_time_ms(estimate.time_ms);
                }
                group.on_poll(poll.at, request, &ctx);
            }
            ReplicaMark { region, peer: group.peer(), term: group.raft().term(), index: index.unwrap_or(0) }
        }));

        Answer::Polled(self.marks.since(poll, self.log.sync_counters.own().life))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_lists_only_changes_unless_a_replica_was_removed_or_the_store_restarted() {
        let mut marks = Marks::default();
        let mut poll = Poll::default();
        let mut listed = |life, replicas: &[(u64, u64)]| {
            marks.update(replicas.iter().map(|&(region, index)| ReplicaMark {
                region,
                peer: 1,
                term: 1,
                index,
            }));
            let polled = marks.since(&poll, life);
            poll.life = polled.life;
            poll.serial = polled.serial;
            (polled.is_whole, Vec::from_iter(polled.replicas.iter().map(|mark| mark.region)))
        };
        assert_eq!(listed(7, &[(2, 5), (4, 5)]), (true, vec![2, 4]));
        assert_eq!(listed(7, &[(2, 5), (4, 5)]), (false, vec![]));
        assert_eq!(listed(7, &[(2, 5), (3, 5), (4, 6)]), (false, vec![3, 4]));
        assert_eq!(listed(7, &[(2, 5), (4, 6), (5, 5)]), (true, vec![2, 4, 5]));
        assert_eq!(listed(7, &[(2, 5)]), (true, vec![2]));
        assert_eq!(listed(8, &[(2, 5)]), (true, vec![2]));
    }
}
