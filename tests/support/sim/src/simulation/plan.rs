//! The configuration of a simulation run. Each seed enables a different subset of workloads and faults (swarm
//! testing), because a fault that is always on hides bugs that occur only without it.

use crate::Rng;

macro_rules! parts {
    ($($list:ident { $($(#[$doc:meta])* $name:ident,)* })*) => {
        /// A workload, fault or condition that a simulation run can enable.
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
        /// List appends that run as coprocessor requests at the leader, as Redis commands do.
        Programs,
        /// Requests for timestamps.
        Timestamps,
        /// Leases: locks with a TTL.
        Leases,
    }
    ADMIN_OPERATIONS {
        /// An administrator splits regions.
        Splits,
        /// An administrator merges regions.
        Merges,
        /// An administrator transfers region leaders.
        LeaderMoves,
        /// An administrator moves replicas between stores.
        ReplicaMoves,
        /// An administrator drains stores and returns them to service.
        Drains,
    }
    FAULTS {
        /// A store process is killed.
        Kill,
        /// A store loses power between two steps of its event loop.
        PowerCut,
        /// A store loses power at a random disk operation.
        PowerCutInWrite,
        /// A store loses power, and loses it again during recovery.
        PowerCutInRecovery,
        /// All stores lose power at once.
        Blackout,
        /// A store process is suspended.
        Pause,
        /// All messages from one store to another are dropped, in one direction only.
        OneWayCut,
        /// A network partition splits the stores into two groups.
        Partition,
        /// A network partition in which one store can still reach both groups.
        Bridge,
        /// One store's wall clock jumps by seconds or by a year.
        ClockJump,
        /// Every sync of a store is slow.
        SlowDisk,
        /// Every sync of a store takes seconds and blocks its event loop.
        HungDisk,
        /// A store's flushes and compactions hang.
        StalledDisk,
        /// A store restarts on a disk copy taken before fault injection.
        OlderDisk,
        /// A store's disk is full or nearly full.
        FullDisk,
        /// All wall clocks are permanently set forward or back, by seconds or by an hour.
        ClockStep,
        /// All stores lose power and restart in random order with random seed addresses, some at a new
        /// address.
        ColdStart,
    }
    CONDITIONS {
        /// Messages between stores are lost.
        Loss,
        /// Messages and client requests are duplicated.
        Doubling,
        /// Messages and client requests are delayed and reordered.
        Delay,
        /// Client requests and responses are lost.
        LostCalls,
        /// Occasional disk syncs are slow.
        SlowSyncs,
        /// Faults target a store just as it splits, merges, changes membership or installs a snapshot.
        Aim,
        /// Some stores find an old cluster version on their disk at each start.
        OldVersions,
        /// Clients die in the middle of a commit.
        DyingClients,
        /// Clients read at followers.
        FollowerReads,
        /// Some values are large, which triggers memtable flushes and log truncation.
        LargeValues,
        /// All clients pause periodically, so that Raft groups go idle.
        Lulls,
        /// The GC lifetime is only a few seconds.
        ShortHistory,
        /// Size and load thresholds are low, so that regions split automatically.
        SmallRegions,
        /// Stores are spread over up to three zones.
        Zones,
        /// A client follows the change feed.
        Feed,
        /// A client reads a snapshot slowly, as a backup does.
        Backups,
        /// Half of the stores that [`Part::Kill`] ends shut down gracefully.
        Shutdowns,
    }
}

/// The complete input of a simulation run. Equal plans produce equal runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Determines the cluster topology and all random choices. See also [`Plan::TINY_LOG_CACHE_SEEDS`].
    pub seed: u64,
    /// Fault injection continues until this many client operations have succeeded.
    pub operations: u64,
    /// The enabled workloads, faults and conditions. If no workload is listed, [`Part::Keys`] is used.
    pub parts: Vec<Part>,
}

impl Plan {
    /// From this seed on, replicas cache almost no applied entries, and followers catch up from the log on
    /// disk instead of by snapshots. It is not a [`Part`], because that enum is released and exhaustive.
    pub const TINY_LOG_CACHE_SEEDS: u64 = 1_000_000;

    /// Creates a plan whose workloads, faults and conditions are chosen at random from `seed`.
    pub fn from_seed(seed: u64, operations: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let mut parts = Vec::new();
        for list in ALL {
            let thousandths = 300 + rng.below(500);
            for &part in *list {
                if rng.chance(thousandths) {
                    parts.push(part);
                }
            }
        }
        Self { seed, operations, parts }
    }

    pub(super) fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }

    /// Picks at random one of the workloads or faults in `list` that this plan enables.
    pub(super) fn pick(&self, list: &[Part], rng: &mut Rng) -> Option<Part> {
        let on = || list.iter().copied().filter(|part| self.has(*part));
        on().nth(rng.below(on().count() as u64) as usize)
    }
}
