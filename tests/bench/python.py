#!/usr/bin/env python3
"""Compares the CPU time of `nokv.Db` with that of rocksdict, lmdb and diskcache. README.md has the method."""

import argparse
import os
import random
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import contextmanager
from importlib import metadata
from itertools import islice

import diskcache
import lmdb
import nokv
import rocksdict

CACHE_BYTES = 256 << 20
SHORT_SCAN_ROWS = 50


class Mapping:
    """The operations that nokv, rocksdict and diskcache spell alike. Reads return the bytes of the values."""

    def set(self, pairs):
        db = self.db
        for key, value in pairs:
            db[key] = value

    def get(self, keys):
        db, total = self.db, 0
        for key in keys:
            total += len(db[key])
        return total

    def close(self):
        self.db.close()


def drain(rows):
    total = 0
    for _, value in rows:
        total += len(value)
    return total


class Nokv(Mapping):
    def __init__(self, path):
        self.db = nokv.Db(path, block_cache_bytes=CACHE_BYTES)

    def scan(self):
        return drain(self.db.items())

    def short_scan(self, start):
        return drain(islice(self.db.scan(start), SHORT_SCAN_ROWS))


class Rocksdict(Mapping):
    def __init__(self, path):
        table = rocksdict.BlockBasedOptions()
        table.set_block_cache(rocksdict.Cache(CACHE_BYTES))
        table.set_bloom_filter(10, False)
        options = rocksdict.Options(raw_mode=True)
        options.set_block_based_table_factory(table)
        options.set_compression_type(rocksdict.DBCompressionType.lz4())
        self.db = rocksdict.Rdict(path, options)

    def scan(self):
        return drain(self.db.items())

    def short_scan(self, start):
        return drain(islice(self.db.items(from_key=start), SHORT_SCAN_ROWS))


class Diskcache(Mapping):
    # It cannot start a scan at a key.
    short_scan = None

    def __init__(self, path):
        self.db = diskcache.Cache(path, eviction_policy="none", cull_limit=0, sqlite_synchronous=0)

    def scan(self):
        return self.get(self.db.iterkeys())


class Lmdb(Mapping):
    def __init__(self, path):
        self.db = lmdb.open(path, map_size=1 << 36, sync=False)

    def set(self, pairs):
        begin = self.db.begin
        for key, value in pairs:
            with begin(write=True) as transaction:
                transaction.put(key, value)

    def get(self, keys):
        begin, total = self.db.begin, 0
        for key in keys:
            with begin() as transaction:
                total += len(transaction.get(key))
        return total

    def scan(self):
        with self.db.begin() as transaction:
            return drain(transaction.cursor())

    def short_scan(self, start):
        with self.db.begin() as transaction:
            cursor = transaction.cursor()
            cursor.set_range(start)
            return drain(islice(cursor, SHORT_SCAN_ROWS))


ENGINES = {"nokv": Nokv, "rocksdict": Rocksdict, "lmdb": Lmdb, "diskcache": Diskcache}


def measure(engine, path, pairs, keys):
    """Returns the CPU microseconds per operation of each phase."""
    micros = defaultdict(float)
    value_bytes = len(pairs[0][1])
    starts = random.Random(2).choices(sorted(keys)[:-SHORT_SCAN_ROWS], k=len(keys) // 20)

    @contextmanager
    def phase(name, operations):
        started = time.process_time()
        yield
        micros[name] += (time.process_time() - started) * 1e6 / operations

    def reads(db, when):
        with phase(f"get, {when}", len(keys)):
            assert db.get(keys) == len(keys) * value_bytes
        with phase(f"full scan, per row, {when}", len(keys)):
            assert db.scan() == len(keys) * value_bytes
        if db.short_scan:
            with phase(f"scan of {SHORT_SCAN_ROWS} rows, {when}", len(starts)):
                assert sum(map(db.short_scan, starts)) == len(starts) * SHORT_SCAN_ROWS * value_bytes

    db = engine(path)
    with phase("set", len(pairs)):
        db.set(pairs)
    reads(db, "after the sets")
    # Closing flushes the memtables, which is work that the sets caused.
    with phase("set", len(pairs)):
        db.close()
    db = engine(path)
    reads(db, "after reopening")
    db.close()
    return micros


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of a value")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each engine")
    parser.add_argument("--rivals", default="rocksdict,lmdb,diskcache", help="the engines beside nokv")
    arguments = parser.parse_args()
    names = ["nokv", *arguments.rivals.split(",")]
    rng = random.Random(1)
    keys = [b"key:%012d" % number for number in rng.sample(range(10**12), arguments.keys)]
    half = arguments.value_bytes // 2
    pairs = [(key, rng.randbytes(half).ljust(arguments.value_bytes, b"\0")) for key in keys]
    rng.shuffle(keys)

    results = defaultdict(lambda: defaultdict(list))
    for _ in range(arguments.rounds):
        for name in names:
            with tempfile.TemporaryDirectory() as directory:
                for phase, micros in measure(ENGINES[name], os.path.join(directory, "db"), pairs, keys).items():
                    results[phase][name].append(micros)

    print("CPU time of an operation, and its ratio to nokv's. Medians of the rounds.\n")
    print("| |", " | ".join(f"{name} {metadata.version(name)}" for name in names), "|")
    print("|---" * (len(names) + 1) + "|")
    for phase, rounds in results.items():
        own = statistics.median(rounds["nokv"])
        ratios = [f"{statistics.median(rounds[name]) / own:.2f}×" if rounds[name] else "" for name in names[1:]]
        print(f"| {phase} | {own:.2f} µs |", " | ".join(ratios), "|")


if __name__ == "__main__":
    main()
