//! What a storm consists of. Each seed switches on other parts: a fault that is always there hides those that need calm.

use crate::rng::Rng;

macro_rules! parts {
    ($($list:ident { $($(#[$doc:meta])* $name:ident,)* })*) => {
        /// Something that a storm has or lacks.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Part {
            $($($(#[$doc])* $name,)*)*
        }

        $(pub(super) const $list: &[Part] = &[$(Part::$name,)*];)*
        const ALL: &[&[Part]] = &[$($list,)*];
    };
}

parts! {
    OPERATIONS {
        /// Reads, writes and deletes of single keys.
        Keys,
        /// Transfers between accounts, and reads of all accounts.
        Transfers,
        /// Transactions that read lists and append to them.
        Lists,
        /// Appends that run at the leader, as Redis commands do.
        Programs,
        /// Requests for timestamps.
        Timestamps,
        /// Locks with a time to live.
        Leases,
    }
    ADMIN_OPERATIONS {
        /// An operator cuts regions,
        Splits,
        /// merges them,
        Merges,
        /// moves their leaders,
        LeaderMoves,
        /// moves their replicas,
        ReplicaMoves,
        /// drains stores and takes them back.
        Drains,
    }
    FAULTS {
        /// A process is killed.
        Kill,
        /// A store loses its power between two steps,
        PowerCut,
        /// at any call to its disk,
        PowerCutInWrite,
        /// and again while it recovers.
        PowerCutInRecovery,
        /// All lose their power at once.
        Blackout,
        /// A process stands still.
        Pause,
        /// Nothing gets from one store to another.
        OneWayCut,
        /// The stores fall into two sides.
        Partition,
        /// Two sides, and one store that reaches both.
        Bridge,
        /// A wall clock jumps by seconds, or by a year.
        ClockJump,
        /// Every sync of a store is slow.
        SlowDisk,
        /// Each takes seconds, and the store does nothing else meanwhile.
        HungDisk,
        /// Its flushes and compactions hang.
        StalledDisk,
        /// It starts on a copy of its disk from before the storm. Older builds cannot notice that, so it excludes them.
        OlderDisk,
        /// Its disk is full, or nearly.
        FullDisk,
        /// All wall clocks are set forward or back, by seconds or by an hour, and stay so.
        ClockStep,
        /// All lose their power, and come back in any order, with any hints, some at new addresses.
        ColdStart,
    }
    CONDITIONS {
        /// Messages between stores are lost.
        Loss,
        /// Messages and requests arrive twice,
        Doubling,
        /// or late and out of order.
        Delay,
        /// Requests and answers are lost.
        LostCalls,
        /// Single syncs take long.
        SlowSyncs,
        /// Troubles hit a store just when it splits, merges, changes members, gets a snapshot or reaches a level.
        Aim,
        /// Some stores run an older build until their next start.
        OldBuilds,
        /// Clients die in the middle of a commit.
        DyingClients,
        /// Clients read at followers.
        FollowerReads,
        /// Some values are large: memtables are flushed, and the log is cut.
        LargeValues,
        /// All clients rest at times, so that groups go idle.
        Lulls,
        /// Old versions go after seconds.
        ShortHistory,
        /// Regions split by their size and their load.
        SmallRegions,
        /// Stores stand in up to three zones.
        Zones,
        /// A client follows the change feed.
        Feed,
        /// A client reads a snapshot slowly, as a backup does.
        Backups,
    }
}

/// A storm follows from this alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Decides the shape of the cluster, and all chances.
    pub seed: u64,
    /// Troubles go on until so many operations are answered.
    pub operations: u64,
    /// What is switched on. Without any kind of operation, that is [`Part::Keys`].
    pub parts: Vec<Part>,
}

impl Plan {
    /// The parts that `seed` draws.
    pub fn from_seed(seed: u64, operations: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let mut parts = Vec::new();
        for list in ALL {
            let thousandths = 300 + rng.below(500);
            parts.extend(list.iter().filter(|_| rng.chance(thousandths)));
        }
        Self { seed, operations, parts }
    }

    pub(super) fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }

    /// Any part of `list` that is switched on.
    pub(super) fn pick(&self, list: &[Part], rng: &mut Rng) -> Option<Part> {
        let on = || list.iter().copied().filter(|part| self.has(*part));
        on().nth(rng.below(on().count() as u64) as usize)
    }
}
