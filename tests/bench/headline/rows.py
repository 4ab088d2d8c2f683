"""The rows of the README's table, and the measurements that they come from."""

from dataclasses import dataclass, replace

from tsv import Figures


@dataclass(frozen=True)
class Peer:
    title: str
    # Of conda-forge. Cargo.lock pins a peer that has none.
    packages: tuple[str, ...] = ()


VALKEY = Peer("Valkey 9.1", ("valkey-server=9.1.0",))
SYNCING_VALKEY = replace(VALKEY, title="one Valkey, syncing every write")
# valkey-benchmark sends the reads.
KVROCKS = Peer("Kvrocks 2.14", ("kvrocks=2.14.0", *VALKEY.packages))
ETCD = Peer("etcd 3.4", ("etcd=3.4.16",))
# The version must be that of librocksdb-sys in Cargo.lock, which generates its bindings with libclang.
ROCKSDB = Peer("RocksDB 11.8", ("rocksdb=11.8.1=*_default", "libclang=18.1.8"))
LMDB = Peer("LMDB")


@dataclass(frozen=True)
class Measurement:
    """One run of a program, in which NoKV and the peer take turns."""

    name: str
    # A script, or an example of this package, with its arguments. NOKV stands for the path of nokv.
    command: str
    sizes: str
    smoke_sizes: str
    peer: Peer
    # The names of the two systems in the program's output.
    ours: str
    theirs: str
    # The cargo features of an example.
    features: tuple[str, ...] = ()
    output_format: str = "tsv"
    needs_cgroup: bool = False
    keeps_awake: bool = False

    @property
    def program(self) -> str:
        return self.command.split()[0]

    @property
    def is_example(self) -> bool:
        return not self.program.endswith(".py")


YCSB = Measurement(
    name="ycsb",
    command="nokv-bench run --engines nokv-art,rocksdb --workloads A --repeats 1",
    sizes="--records 1000000 --ops 1000000",
    smoke_sizes="--records 5000 --ops 5000",
    peer=ROCKSDB,
    ours="nokv-art",
    theirs="rocksdb",
    features=("rocksdb", "jemalloc"),
    output_format="csv",
)
READS = Measurement(
    name="reads",
    command="reads",
    sizes="--rows 1000000",
    smoke_sizes="--rows 5000",
    peer=LMDB,
    ours="nokv-art-owned:1024",
    theirs="lmdb",
    features=("lmdb",),
)
REDIS = Measurement(
    name="redis",
    command="redis/run.py NOKV embedded:get,mget,set,script",
    sizes="--seconds 2",
    smoke_sizes="--seconds 0.05 --keys 2000",
    peer=VALKEY,
    ours="nokv",
    theirs="valkey",
)
COLD = Measurement(
    name="cold",
    command="redis/beyond_memory.py NOKV embedded --random-order",
    # 512 MiB. The measured overwrites are the whole second turnover of the data.
    sizes="--cap 128 --keys 660000 --overwrites 660000",
    smoke_sizes="--keys 5000 --overwrites 10000 --reads 5000",
    peer=KVROCKS,
    ours="NoKV",
    theirs="Kvrocks",
    needs_cgroup=True,
)
JSON = replace(COLD, name="json", command=f"{COLD.command} --json")
LATENCY = Measurement(
    name="latency",
    command="redis/fixed_rate.py NOKV --servers embedded,kvrocks",
    sizes="--seconds 45",
    smoke_sizes="--seconds 1 --keys 2000",
    peer=KVROCKS,
    ours="embedded 1",
    theirs="kvrocks 2",
    needs_cgroup=True,
)
CLUSTER = Measurement(
    name="cluster",
    command="cluster NOKV --rounds 1 --clients 64 --only reads,sustained",
    sizes="--seconds 3 --sustained-seconds 30",
    smoke_sizes="--seconds 1 --sustained-seconds 1 --keys 2000",
    peer=ETCD,
    ours="nokv",
    theirs="etcd",
    features=("cluster",),
    keeps_awake=True,
)
GATEWAY = replace(REDIS, name="gateway", command="redis/run.py NOKV cluster:set", peer=SYNCING_VALKEY, keeps_awake=True)
REGIONS = replace(GATEWAY, name="regions", command="redis/run.py NOKV cluster:mset --regions 16")


@dataclass(frozen=True)
class Row:
    measurement: Measurement
    suffix: str
    title: str
    figure: str
    # The figure is a CPU time or a latency, so less is better.
    is_cost: bool = False
    # Overrides the measurement's.
    ours: str | None = None

    @property
    def name(self) -> str:
        return f"{self.measurement.name}-{self.suffix}"

    def ratio(self, figures: Figures) -> float:
        """Above 1, NoKV is better."""
        ours = figures[self.ours or self.measurement.ours][self.figure]
        theirs = figures[self.measurement.theirs][self.figure]
        return theirs / ours if self.is_cost else ours / theirs


GETS = "Library, gets per CPU second"
SCANS = "Library, cached scans of 10 rows per CPU second"
COLD_GETS = "Data four times memory, cold `GET`s per CPU second"
OVERWRITES = "Data four times memory, overwrites per CPU second with GC"
FIXED_RATE = "Data three times memory, 6,000 requests a second"
GET_CPU = "cold `GET`: CPU time, µs"
OVERWRITE_CPU = "overwrite of a cold key: CPU time, µs"

ROWS = [
    Row(YCSB, "a", "Library, YCSB A, unsynced", "A"),
    Row(READS, "get", f"{GETS}, within the cache", "get while written", is_cost=True),
    Row(READS, "miss", f"{GETS}, ten times the cache", "get while written", is_cost=True, ours="nokv-art-owned:32"),
    Row(READS, "scan", f"{SCANS}, while the tree is written", "10 rows while written", is_cost=True),
    Row(READS, "rescan", f"{SCANS}, after a pause in the writes", "10 rows after a pause", is_cost=True),
    Row(REDIS, "get", "Redis server, `GET`", "embedded/1/1 get"),
    Row(REDIS, "set", "Redis server, `SET`", "embedded/1/1 set"),
    Row(REDIS, "script", "Redis server, rate-limiter script", "embedded/1/1 script"),
    Row(REDIS, "mget", "Redis server, `MGET` of 10 keys", "embedded/1/1 mget"),
    Row(COLD, "get", f"{COLD_GETS}, random bytes", GET_CPU, is_cost=True),
    Row(JSON, "get", f"{COLD_GETS}, JSON", GET_CPU, is_cost=True),
    Row(COLD, "overwrite", f"{OVERWRITES}, random bytes", OVERWRITE_CPU, is_cost=True),
    Row(JSON, "overwrite", f"{OVERWRITES}, JSON", OVERWRITE_CPU, is_cost=True),
    Row(LATENCY, "get", f"{FIXED_RATE}, p99 latency of `GET`", "any `GET`: p99, ms", is_cost=True),
    Row(LATENCY, "set", f"{FIXED_RATE}, p99 latency of `SET`", "`SET`: p99, ms", is_cost=True),
    Row(CLUSTER, "writes", "Three nodes, synced writes", "sustained writes a second"),
    Row(CLUSTER, "reads", "Three nodes, linearizable reads", "linearizable reads a second, 64 clients"),
    Row(GATEWAY, "set", "Redis on a cluster, `SET`", "cluster/1/1 set"),
    Row(REGIONS, "mset", "Redis on a cluster, `MSET` of 4 keys in 16 regions", "cluster/16/1 mset"),
]
