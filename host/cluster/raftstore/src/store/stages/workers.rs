//! Spreads one stage of the store's loop over workers.
//!
//! The store lends each [`StageShare`] a share of the groups that have work, waits for all jobs, and merges their
//! output in a fixed order. A job changes only its own groups and their rows in the engine. Whatever involves
//! several groups (splits, merges, snapshots, heartbeats) is left to the store, as the coordinator, which
//! runs while no job does.

use nokv_db::Result;

use crate::group::Group;
use crate::store::replicas::groups::Groups;

/// One worker's share of a stage.
#[doc(hidden)]
pub trait StageShare: Send {
    /// Does the next piece of the work. Returns false if nothing is left.
    fn step(&mut self) -> bool;
}

/// The threads that a driver offers to a store.
#[doc(hidden)]
pub trait Workers {
    /// Returns how many jobs are worth making of `load` units of work. A unit is one group or one of its
    /// inputs.
    fn jobs_for(&mut self, load: usize) -> usize;

    /// Runs all jobs to their ends, on any threads and with their steps in any order.
    fn run(&mut self, jobs: &mut [&mut dyn StageShare]);
}

/// The calling thread as the only worker.
pub(crate) struct Inline;

impl Workers for Inline {
    fn jobs_for(&mut self, _: usize) -> usize {
        1
    }

    fn run(&mut self, jobs: &mut [&mut dyn StageShare]) {
        for job in jobs {
            while job.step() {}
        }
    }
}

/// What the workers do with their groups.
pub(in crate::store) trait Stage: Sync {
    /// What one job hands back to the coordinator.
    type Output: Default + Send;

    /// Handles one or more groups from the start of `groups`, and returns their number.
    fn step(&self, groups: &mut [Box<Group>], output: &mut Self::Output) -> Result<usize>;
}

struct Share<'a, S: Stage> {
    stage: &'a S,
    #[allow(clippy::vec_box, reason = "the groups are lent in their boxes")]
    groups: Vec<Box<Group>>,
    load: usize,
    /// The number of groups that are finished.
    done: Result<usize>,
    output: S::Output,
}

impl<S: Stage> StageShare for Share<'_, S> {
    fn step(&mut self) -> bool {
        match self.done {
            Ok(done) if done < self.groups.len() => {
                let count = self.stage.step(&mut self.groups[done..], &mut self.output);
                self.done = count.map(|count| done + count);
                true
            }
            _ => false,
        }
    }
}

/// The output of a single job, which needs no allocation, or those of several.
type Outputs<T> = std::iter::Chain<std::option::IntoIter<T>, std::vec::IntoIter<T>>;

/// Runs `stage` for those of `regions` that have a replica. Returns the output of each job.
pub(in crate::store) fn run_stage<S: Stage>(
    stage: &S,
    groups: &mut Groups,
    regions: impl Iterator<Item = u64>,
    workers: &mut dyn Workers,
) -> Result<Outputs<S::Output>> {
    let mut lent = std::mem::take(&mut groups.spare);
    lent.extend(regions.filter_map(|region| groups.remove(&region)));
    if lent.is_empty() {
        groups.spare = lent;
        return Ok(None.into_iter().chain(Vec::new()));
    }

    let load = |group: &Group| 1 + group.queued();
    let count = workers.jobs_for(lent.iter().map(|group| load(group)).sum()).clamp(1, lent.len());
    let share = |groups| Share { stage, groups, load: 0, done: Ok(0), output: S::Output::default() };

    if count == 1 {
        let mut only = share(lent);
        while only.step() {}
        for group in only.groups.drain(..) {
            groups.insert(group.region().id, group);
        }
        groups.spare = only.groups;
        only.done?;
        return Ok(Some(only.output).into_iter().chain(Vec::new()));
    }

    let mut shares: Vec<_> = (0..count).map(|_| share(Vec::new())).collect();
    for group in lent.drain(..) {
        let lightest = shares.iter_mut().min_by_key(|share| share.load).expect("there are several");
        lightest.load += load(&group);
        lightest.groups.push(group);
    }
    groups.spare = lent;

    workers.run(&mut shares.iter_mut().map(|share| share as &mut dyn StageShare).collect::<Vec<_>>());

    // Return the groups to the store before a job's error is reported.
    for group in shares.iter_mut().flat_map(|share| share.groups.drain(..)) {
        groups.insert(group.region().id, group);
    }
    let outputs = shares.into_iter().map(|share| share.done.map(|_| share.output));
    Ok(None.into_iter().chain(outputs.collect::<Result<Vec<_>>>()?))
}
