"""The rows of the performance page, and the measurements that they come from."""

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
    command="nokv-bench run --engines nokv-art,rocksdb --workloads A,C,E --repeats 1",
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
    command="reads --engines lmdb,nokv-art-owned:1024,nokv-art-owned:32,nokv-art-mapped:32",
    sizes="--rows 1000000",
    smoke_sizes="--rows 5000",
    peer=LMDB,
    ours="nokv-art-owned:1024",
    theirs="lmdb",
    features=("lmdb", "mapped"),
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
SHAPES = replace(REDIS, name="shapes", command="redis/ranking.py NOKV", sizes="", smoke_sizes="hash")
CLUSTER_SHAPES = replace(SHAPES, name="clustershapes", command="redis/ranking.py NOKV --cluster")
JOBS = replace(SHAPES, name="jobs", command="redis/jobs.py NOKV", smoke_sizes="flush")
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
PAIR = replace(
    LATENCY,
    name="pair",
    command="redis/pair.py NOKV --attach-first --cap 171",
    sizes="--keys 250000 --seconds 10",
    smoke_sizes="--keys 2000 --seconds 1",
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
GATEWAY = replace(
    REDIS, name="gateway", command="redis/run.py NOKV cluster:get,set", peer=SYNCING_VALKEY, keeps_awake=True
)
REGIONS = replace(GATEWAY, name="regions", command="redis/run.py NOKV cluster:mset --regions 16")


@dataclass(frozen=True)
class Sample:
    """One run of one row."""

    ours: float
    theirs: float
    # Above 1, NoKV is better.
    ratio: float


@dataclass(frozen=True)
class Row:
    measurement: Measurement
    suffix: str
    # Ends with the unit.
    title: str
    figure: str
    # The figure is a time or a size, so less is better.
    is_cost: bool = False
    # Overrides the measurement's.
    ours: str | None = None

    @property
    def name(self) -> str:
        return f"{self.measurement.name}-{self.suffix}"

    def sample(self, figures: Figures) -> Sample:
        ours = figures[self.ours or self.measurement.ours][self.figure]
        theirs = figures[self.measurement.theirs][self.figure]
        return Sample(ours, theirs, theirs / ours if self.is_cost else ours / theirs)


def cost(measurement: Measurement, suffix: str, title: str, figure: str, ours: str | None = None) -> Row:
    return Row(measurement, suffix, title, figure, is_cost=True, ours=ours)


def beyond_memory(measurement: Measurement, values: str) -> list[Row]:
    rows = [
        ("get", "cold `GET`, CPU µs", "cold `GET`: CPU time, µs"),
        ("overwrite", "overwrite with GC, CPU µs", "overwrite of a cold key: CPU time, µs"),
        ("written", "overwrite with GC, KiB written", "overwrite of a cold key: KiB written"),
        ("disk", "disk use after the overwrites, MiB", "disk use after the overwrites, MiB"),
        ("heap", "peak heap, MiB", "peak heap of the whole run, MiB"),
    ]
    return [cost(measurement, suffix, f"{values}, four times memory: {text}", figure) for suffix, text, figure in rows]


SMALL_CACHE = "nokv-art-owned:32"
MAPPED = "nokv-art-mapped:32"
BEYOND_CACHE = "ten times the cache"

# By the name of their table on the page.
TABLES = {
    "library": [
        Row(YCSB, "a", "Library, YCSB A (half updates), thousands a second", "A"),
        Row(YCSB, "c", "Library, YCSB C (gets), thousands a second", "C"),
        Row(YCSB, "e", "Library, YCSB E (short scans), thousands a second", "E"),
    ],
    "reads": [
        cost(READS, "get", "Library, get, cached, CPU µs", "get while written"),
        cost(READS, "miss", f"Library, get, {BEYOND_CACHE}, CPU µs", "get while written", SMALL_CACHE),
        cost(READS, "mapped", f"Library, get, {BEYOND_CACHE}, mapped tables, CPU µs", "get while written", MAPPED),
        cost(READS, "scan", "Library, 10 rows, cached, CPU µs", "10 rows while written"),
        cost(READS, "fifty", "Library, 50 rows, cached, CPU µs", "50 rows while written"),
        cost(READS, "rescan", "Library, 10 rows, cached, after a pause, CPU µs", "10 rows after a pause"),
        cost(READS, "far", f"Library, 10 rows, {BEYOND_CACHE}, CPU µs", "10 rows while written", SMALL_CACHE),
        cost(
            READS,
            "refar",
            f"Library, 10 rows, {BEYOND_CACHE}, after a pause, CPU µs",
            "10 rows after a pause",
            SMALL_CACHE,
        ),
    ],
    "server": [
        Row(REDIS, "get", "Standalone server, `GET`s a second", "embedded/1/1 get"),
        Row(REDIS, "set", "Standalone server, `SET`s a second", "embedded/1/1 set"),
        Row(REDIS, "script", "Standalone server, rate-limiter scripts a second", "embedded/1/1 script"),
        Row(REDIS, "mget", "Standalone server, `MGET`s of 10 keys a second", "embedded/1/1 mget"),
    ],
    "shapes": [
        cost(SHAPES, "mean", "Every command, pipelined: geometric mean, CPU µs", "mean"),
        cost(SHAPES, "worst", "Every command, pipelined: the worst shape, CPU µs", "worst"),
        cost(CLUSTER_SHAPES, "mean", "Every command on three nodes: geometric mean, CPU µs", "mean"),
        cost(CLUSTER_SHAPES, "worst", "Every command on three nodes: the worst shape, CPU µs", "worst"),
        cost(JOBS, "mean", "Whole jobs: geometric mean, CPU µs a key", "mean"),
        cost(JOBS, "worst", "Whole jobs: the worst job, CPU µs a key", "worst"),
    ],
    "latency": [
        cost(LATENCY, "get", "Fixed rate: `GET`, p99, ms", "any `GET`: p99, ms"),
        cost(LATENCY, "set", "Fixed rate: `SET`, p99, ms", "`SET`: p99, ms"),
        cost(LATENCY, "tail", "Fixed rate: `SET`, p99.9, ms", "`SET`: p99.9, ms"),
        cost(LATENCY, "written", "Fixed rate: MiB written a second", "written, MiB/s"),
        cost(LATENCY, "disk", "Fixed rate: mean disk use, MiB", "disk use: mean, MiB"),
    ],
    "pair": [
        cost(PAIR, "sync", "Full sync, CPU seconds of both servers", "full sync: CPU time of both, s"),
        cost(PAIR, "master", "A write at the master, CPU µs", "master: CPU time per write, µs"),
        cost(PAIR, "replica", "A write at the replica, CPU µs", "replica: CPU time per write, µs"),
    ],
    "beyond memory": [*beyond_memory(COLD, "Random bytes"), *beyond_memory(JSON, "JSON")],
    "cluster": [
        Row(CLUSTER, "writes", "Three nodes, synced writes a second", "sustained writes a second"),
        Row(CLUSTER, "reads", "Three nodes, linearizable reads a second", "linearizable reads a second, 64 clients"),
    ],
    "gateway": [
        Row(GATEWAY, "get", "Redis on a cluster, `GET`s a second", "cluster/1/1 get"),
        Row(GATEWAY, "set", "Redis on a cluster, `SET`s a second", "cluster/1/1 set"),
        Row(REGIONS, "mset", "Redis on a cluster, `MSET`s of 4 keys in 16 regions a second", "cluster/16/1 mset"),
    ],
}
ROWS = [row for rows in TABLES.values() for row in rows]
