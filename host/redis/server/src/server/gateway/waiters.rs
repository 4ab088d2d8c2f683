//! The units that wait for a transaction, and the choice of those that share one. It only schedules: the
//! commit of a [group](super::group) is validated like any other.
//!
//! 1. Units with a common key share a commit, because they would wait for each other anyway.
//! 2. Unrelated units and pipelines form a *mixed* group. All its members are cheap, their keys are not
//!    contended, and their regions are not stalled.
//! 3. No unit joins a group while a unit outside the group owns one of its other keys.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use nokv_redis_data::unit::SpaceKey;
use tokio::sync::oneshot;

use super::Frontend;
use super::route::SHARED_BYTES_MAX;
use crate::commands::Flags;
use crate::server::clients::client::ClientRef;
use crate::server::dispatch::Ticket;
use crate::server::pending::Pending;
use crate::server::state::Server;

/// A group takes no further member once it has this many units, or bytes of arguments.
const UNITS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of keys of a mixed group. One outside write to any of them aborts it.
const MIXED_KEYS_MAX: usize = 256;
/// How many of the oldest waiters a leader considers.
const CANDIDATES_MAX: usize = 1024;
/// A region is stalled if a transaction began in it this long ago, and none has committed since.
pub(super) const STALL_MS: u64 = 250;
const REGIONS_MAX: usize = 4096;

/// The units of one client that take the transaction route together.
pub(super) struct Member {
    pub(super) client: ClientRef,
    /// The units to run. Empty once they have replies.
    pub(super) units: Vec<Pending>,
    pub(super) keys: Vec<SpaceKey>,
    /// The regions of the keys, if the member may join a mixed group: see [`Frontend::mixable_regions`].
    pub(super) regions: Option<BTreeSet<u64>>,
    /// The units are several single commands.
    pub(super) is_pipeline: bool,
    pub(super) deadline_ms: u64,
    pub(super) started: Instant,
}

/// A member, and the channel that hands it back to its own task.
pub(super) type Waiter = (Member, oneshot::Sender<Member>);

/// The result of [`Frontend::gather`].
pub(super) struct Gathered {
    pub(super) keys: Vec<SpaceKey>,
    pub(super) is_mixed: bool,
    pub(super) is_full: bool,
}

/// The members that wait for their turn, by order of arrival.
#[derive(Default)]
pub(super) struct Waiters {
    queue: BTreeMap<u64, (Waiter, Rc<Ticket>)>,
    arrivals: u64,
    /// By region, when the first transaction after its last commit began.
    begun_ms: BTreeMap<u64, u64>,
    /// How far conflicts have lowered [`MIXED_KEYS_MAX`]. Always below it.
    withheld_keys: usize,
}

impl Waiters {
    pub(super) fn push(&mut self, waiter: Waiter, ticket: Rc<Ticket>) -> u64 {
        self.arrivals += 1;
        self.queue.insert(self.arrivals, (waiter, ticket));
        self.arrivals
    }

    /// Removes a waiter. Returns `None` if a group has taken it.
    pub(super) fn remove(&mut self, id: u64) -> Option<Waiter> {
        self.queue.remove(&id).map(|(waiter, _)| waiter)
    }

    /// Returns whether a member may be in a mixed group now.
    pub(super) fn may_mix(&self, member: &Member, now_ms: u64) -> bool {
        let is_old = |ms: &u64| ms + STALL_MS <= now_ms;
        // A region that keeps failing leaves the region cache, so an unknown one may be any.
        let is_stalled = |region: &u64| {
            if *region == 0 {
                self.begun_ms.values().any(is_old)
            } else {
                self.begun_ms.get(region).is_some_and(is_old)
            }
        };
        member.regions.as_ref().is_some_and(|regions| !regions.iter().any(is_stalled))
    }

    pub(super) fn note_begin(&mut self, regions: Option<&BTreeSet<u64>>, now_ms: u64) {
        if self.begun_ms.len() >= REGIONS_MAX {
            self.begun_ms.clear();
        }
        for region in regions.into_iter().flatten() {
            self.begun_ms.entry(*region).or_insert(now_ms);
        }
    }

    /// Records that a member has committed. Mixed groups grow by one key.
    pub(super) fn note_commit(&mut self, regions: Option<&BTreeSet<u64>>) {
        let Some(regions) = regions else { return };
        self.withheld_keys = self.withheld_keys.saturating_sub(1);
        for region in regions {
            self.begun_ms.remove(region);
        }
    }

    /// Records the conflict of a mixed group with this many keys. The next ones have half as many.
    pub(super) fn note_conflict(&mut self, keys: usize) {
        self.withheld_keys = MIXED_KEYS_MAX - (keys / 2).clamp(1, MIXED_KEYS_MAX / 2);
    }
}

/// Returns whether a unit may share a transaction with those of other clients.
pub(super) fn may_join(client: &ClientRef, unit: &Pending) -> bool {
    !unit.needs_server
        && !unit.keys.is_empty()
        && !unit.flags.has(Flags::SCANS_KEYS)
        && unit.bytes <= BYTES_MAX
        && !client.borrow().uses_tracking()
}

/// Returns whether a unit uses only its declared keys, and reads no range of elements.
fn is_cheap(server: &Server, unit: &Pending) -> bool {
    !unit.ends_batch()
        && unit.unit.commands().iter().all(|args| {
            args.first().and_then(|name| server.state.table.find(name)).is_some_and(|command| {
                let has = |flag| command.flags.has(flag);
                let pops_many =
                    args.len() > 2 && matches!(command.name, "lpop" | "rpop" | "zpopmin" | "zpopmax");
                has(Flags::CHEAP) && (has(Flags::WRITE) || has(Flags::FAST)) && !pops_many
            })
        })
}

impl Frontend {
    /// The regions of `keys`, with 0 for an unknown one. `None` if the units could delay or abort a mixed
    /// group.
    pub(super) fn mixable_regions(
        &self,
        server: &Server,
        units: &[Pending],
        keys: &[SpaceKey],
    ) -> Option<BTreeSet<u64>> {
        let is_mixable = keys.len() <= MIXED_KEYS_MAX
            && units.iter().map(|unit| unit.bytes).sum::<usize>() <= SHARED_BYTES_MAX
            && units.iter().all(|unit| is_cheap(server, unit))
            && !self.contention.borrow().is_contended(keys, self.router.now_ms());
        let region = |(space, key): &SpaceKey| self.router.locate(*space, key).map_or(0, |at| at.region);
        is_mixable.then(|| keys.iter().map(region).collect())
    }

    /// Moves waiters into `group`, which has at least its leader. Only if it `may_mix` does it take unrelated
    /// ones.
    pub(super) fn gather(&self, group: &mut Vec<Waiter>, mut may_mix: bool) -> Gathered {
        let waiters = &mut *self.waiters.borrow_mut();
        let now_ms = self.router.now_ms();
        let mut keys: BTreeSet<SpaceKey> = group.iter().flat_map(|(member, _)| member.keys.clone()).collect();

        let add = |size: (usize, usize), member: &Member| {
            member.units.iter().fold(size, |(units, bytes), unit| (units + 1, bytes + unit.bytes))
        };
        let mut size = group.iter().map(|(member, _)| member).fold((0, 0), add);
        let mut taken = Vec::new();
        let mut is_mixed = group[0].0.is_pipeline;
        let mut is_full = false;

        for (id, ((member, _), ticket)) in waiters.queue.iter().take(CANDIDATES_MAX) {
            if size.0 >= UNITS_MAX || size.1 >= BYTES_MAX {
                is_full = true;
                break;
            }

            let mixes = is_mixed || member.is_pipeline || !member.keys.iter().any(|key| keys.contains(key));
            let all_may_mix = may_mix && waiters.may_mix(member, now_ms);
            if member.units[0].version != group[0].0.units[0].version || (mixes && !all_may_mix) {
                continue;
            }
            if mixes && keys.len() + waiters.withheld_keys >= MIXED_KEYS_MAX {
                is_full = true;
                continue;
            }

            let added =
                member.keys.iter().filter(|key| !keys.contains(*key)).map(|(space, key)| (*space, &key[..]));
            if self.scheduler.owners.owned_by_others(added, Some(&**ticket)).is_empty() {
                keys.extend(member.keys.iter().cloned());
                size = add(size, member);
                is_mixed = mixes;
                may_mix = all_may_mix;
                taken.push(*id);
            }
        }

        group.extend(taken.into_iter().filter_map(|id| waiters.remove(id)));
        Gathered { keys: keys.into_iter().collect(), is_mixed, is_full }
    }
}
