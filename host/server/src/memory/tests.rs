use nokv_node::NodeOptions;
use nokv_raftstore::internal::memory::{CONNECTION_BYTES, RaftMemory};

use super::*;

const GIB: u64 = 1 << 30;

struct Sized {
    node: NodeOptions,
    raft: RaftMemory,
    redis: nokv_redis::Config,
}

impl Sized {
    /// A node with a gateway.
    fn new(budget: Budget, mut node: NodeOptions, explicit: &[&str]) -> Result<Self> {
        let mut redis = redis_defaults();
        let explicit = explicit.iter().map(|name| (*name).to_owned()).collect();
        let shares = Parts::default().node(&node, explicit).redis(&redis).divide(budget)?;
        shares.size_redis(&mut redis);
        Ok(Self { raft: shares.size_node(&mut node), node, redis })
    }

    fn total(&self) -> u64 {
        let clients = 2 * self.node.client_bytes.unwrap() + CONNECTION_BYTES * self.node.max_clients.unwrap();
        engine_bytes(&self.node.database)
            + (clients + self.raft.total() + self.redis.clients_bytes_max) as u64
    }
}

fn engine_bytes(options: &Options) -> u64 {
    let memtables = options.mem_table_bytes * (options.sealed_mem_tables_max + 1);
    BASE_BYTES + (memtables + options.block_cache_bytes + options.bloom_cache_bytes) as u64
}

fn node() -> NodeOptions {
    NodeOptions::new(1, "n")
}

#[test]
fn the_parts_use_most_of_any_budget_and_never_more() {
    for budget in (528..9000).step_by(7).map(|mib| mib * MIB + mib).chain([1 << 40]) {
        let sized = Sized::new(Budget::Given(budget), node(), &[]).unwrap();
        assert!((budget / 8 * 7..=budget).contains(&sized.total()), "{budget}: {}", sized.total());
        sized.node.database.validate().unwrap();
    }
    for budget in (64..4000).step_by(3).map(|mib| mib * MIB) {
        let (mut options, mut redis) = (Options::default(), redis_defaults());
        let parts = Parts::default().database(&options, BTreeSet::new()).redis(&redis);
        let shares = parts.divide(Budget::Given(budget)).unwrap();
        shares.size_engine(&mut options);
        shares.size_redis(&mut redis);
        let total = engine_bytes(&options) + redis.clients_bytes_max as u64;
        assert!((budget / 8 * 7..=budget).contains(&total), "{budget}: {total}");
        options.validate().unwrap();
    }
}

#[test]
fn a_small_budget_shrinks_wal_segments_unless_their_size_is_explicit() {
    let segment_bytes = |budget: u64, explicit: Option<&str>| {
        let mut options = Options::default();
        let parts = Parts::default().database(&options, explicit.into_iter().map(str::to_owned).collect());
        parts.divide(Budget::Given(budget)).unwrap().size_engine(&mut options);
        options.wal_segment_bytes
    };
    assert_eq!(segment_bytes(64 * MIB, None), 16 * MIB);
    assert_eq!(segment_bytes(64 * MIB, Some("wal_segment_bytes")), 64 * MIB);
    assert_eq!(segment_bytes(4 * GIB, None), 64 * MIB);
}

#[test]
fn a_large_machine_keeps_the_defaults() {
    let Sized { node, raft, redis } = Sized::new(Budget::Machine(48 * GIB), node(), &[]).unwrap();
    assert_eq!(node.database.to_toml(), Options::new("n").to_toml());
    assert_eq!((node.client_bytes, node.max_clients), (Some(1 << 30), Some(4096)));
    assert_eq!((raft, node.raft.unwrap().log_bytes_kept), (RaftMemory::MAX, 32 << 20));
    assert_eq!(redis.clients_bytes_max, 2 << 30);
    assert_eq!(Budget::Machine(48 * GIB).among(3).unwrap().node, None);
}

#[test]
fn explicit_sizes_are_kept_and_the_other_parts_shrink() {
    let mut given = NodeOptions { client_bytes: Some(300 << 20), max_clients: Some(20), ..node() };
    (given.database.block_cache_bytes, given.database.mem_table_bytes) = (700 << 20, 100 << 20);
    let explicit = ["block_cache_bytes", "mem_table_bytes"];
    for budget in [600 * MIB, 2 * GIB, 64 * GIB] {
        let sized = Sized::new(Budget::Given(budget), given.clone(), &explicit).unwrap();
        let NodeOptions { database, client_bytes, max_clients, .. } = &sized.node;
        assert_eq!((database.block_cache_bytes, database.mem_table_bytes), (700 << 20, 100 << 20));
        assert_eq!((*client_bytes, *max_clients), (Some(300 << 20), Some(20)));
        assert_eq!(sized.total() <= budget, budget > GIB);
    }
    for (line, limit) in [("maxmemory-clients 2gb", 2 << 30), ("maxmemory-clients 0", 0)] {
        let mut redis = redis_defaults();
        nokv_redis::conf_file::read(line, &mut redis).unwrap();
        Parts::default().redis(&redis).divide(Budget::Given(64 * MIB)).unwrap().size_redis(&mut redis);
        assert_eq!(redis.clients_limit(), limit);
    }
}

#[test]
fn the_surplus_goes_to_the_cache_that_the_user_has_not_sized() {
    for explicit in ["block_cache_bytes", "bloom_cache_bytes"] {
        assert_eq!(Sized::new(Budget::Given(64 * GIB), node(), &[explicit]).unwrap().total() / MIB, 64 << 10);
    }
}

#[test]
fn only_a_given_budget_is_refused_as_too_small() {
    let refused = Sized::new(Budget::Given(528 * MIB - 1), node(), &[]).err().unwrap();
    assert_eq!(refused.next, "use at least 528MiB");
    assert_eq!(Sized::new(Budget::Cgroup(MIB), node(), &[]).unwrap().total(), 528 * MIB);
    assert_eq!(Budget::Given(GIB).among(3).unwrap_err().next, "use at least 1574MiB");
    assert_eq!(Budget::Cgroup(GIB).among(3).unwrap().node, Some(512 * MIB));
}

#[test]
fn the_processes_of_a_local_cluster_share_the_budget() {
    for (budget, count) in [(1574 * MIB, 3), (2 * GIB, 3), (3 * GIB, 5), (100 * GIB, 9), (GIB, 1)] {
        let divided = Budget::Given(budget).among(count).unwrap();
        let (Some(node @ 0x2000_0000..), Budget::Given(gateway)) = (divided.node, divided.gateway) else {
            panic!("{divided:?}");
        };
        assert!((budget - count * MIB..=budget).contains(&(count * node + gateway)), "{divided:?}");
    }
}

/// The default budget on a machine with 16 GiB and these files.
fn detected(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Budget {
    let root = tempfile::tempdir().unwrap();
    let of_process = [
        ("proc/self/cgroup", groups),
        ("proc/self/mountinfo", mounts),
        ("proc/meminfo", "MemTotal:  16777216 kB\n"),
    ];
    for (name, text) in of_process.iter().chain(files) {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    Budget::of_system(root.path())
}

#[test]
fn the_default_follows_the_lowest_limit_of_cgroup_v2() {
    let mount = "1 0 8:1 / / rw - ext4 /dev/sda rw\n30 1 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
    let (limited, unlimited) = (Budget::Cgroup(768 * MIB), Budget::Machine(12 * GIB));
    for (groups, files, budget) in [
        ("0::/\n", &[("cg/memory.max", "1073741824\n")][..], limited),
        ("0::/a/b\n", &[("cg/a/b/memory.max", "max\n"), ("cg/a/memory.max", "1073741824\n")], limited),
        (
            "0::/a/b\n",
            &[("cg/a/b/memory.high", "1073741824\n"), ("cg/a/memory.max", "2147483648\n")],
            limited,
        ),
        ("0::/a\n", &[("cg/a/memory.max", "max\n"), ("cg/other/memory.max", "4096\n")], unlimited),
        ("0::/a\n", &[("cg/a/memory.max", "68719476736\n")], unlimited),
        ("0::/../a\n", &[("cg/memory.max", "4096\n")], unlimited),
        ("nonsense", &[("cg/memory.max", "4096\n")], unlimited),
    ] {
        assert_eq!(detected(groups, mount, files), budget, "{groups} {files:?}");
    }
}

#[test]
fn the_default_follows_the_lowest_limit_of_cgroup_v1() {
    let groups = "5:cpu:/other\n4:memory:/docker/c 1\n0::/\n";
    let mounts = |root: &str| {
        format!(
            "31 1 0:27 / /cg/cpu rw - cgroup cgroup rw,cpu\n32 1 0:28 {root} /cg/memory rw - cgroup cgroup rw,memory\n\
             33 1 0:29 / /cg/unified rw - cgroup2 cgroup2 rw\n"
        )
    };
    let (none, limited) = ("9223372036854771712\n", Budget::Cgroup(768 * MIB));
    let own = ("cg/memory/docker/c 1/memory.limit_in_bytes", none);
    for (root, files, budget) in [
        ("/", &[own][..], Budget::Machine(12 * GIB)),
        ("/", &[own, ("cg/memory/docker/memory.limit_in_bytes", "1073741824\n")], limited),
        ("/docker/c\\0401", &[("cg/memory/memory.limit_in_bytes", "1073741824\n")], limited),
        (
            "/docker/c\\0401",
            &[("cg/memory/memory.stat", "rss 1\nhierarchical_memory_limit 1073741824\n")],
            limited,
        ),
    ] {
        assert_eq!(detected(groups, &mounts(root), files), budget, "{root} {files:?}");
    }
    assert_eq!(Budget::of_system(Path::new("/nonexistent")), Budget::Machine(u64::MAX / 4 * 3));
}

#[test]
fn a_rewrite_stores_no_derived_limit_and_a_stored_one_keeps_the_budget() {
    let start = |text: &[u8], budget| {
        let mut redis = redis_defaults();
        nokv_redis::conf_file::read(text, &mut redis).unwrap();
        let request_bytes =
            Parts::default().redis(&redis).divide(Budget::Given(budget)).unwrap().size_redis(&mut redis);
        (redis, request_bytes)
    };
    let (mut redis, request_bytes) = start(b"", 128 * MIB);
    assert_eq!(nokv_redis::conf_file::rewritten(b"", &redis, &[]), b"");
    // A chosen limit is stored even if it equals the derived one, or the default.
    for limit in [redis.clients_limit(), 2 << 30] {
        let line = format!("maxmemory-clients {limit}\n");
        nokv_redis::conf_file::read(&line, &mut redis).unwrap();
        assert_eq!(nokv_redis::conf_file::rewritten(b"", &redis, &[]), line.as_bytes());
    }
    assert_eq!(
        start(format!("maxmemory-clients {}", 2 * request_bytes).as_bytes(), 128 * MIB).1,
        request_bytes
    );
}
