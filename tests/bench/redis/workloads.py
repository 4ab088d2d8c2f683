"""The workloads. Each prepares its data on a target and returns one sample for each of its rows."""

import functools
import os
import random
import subprocess
import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from measure import Sample, Target, Work, measure
from resp import Failure, TextClient
from servers import dependencies

# Placeholders of valkey-benchmark: a random number of 12 digits, the same number throughout a sequence, and a value.
RANDOM, SAME, VALUE = "__rand_int__", "__rand_1st__", "__data__"
RATE_LIMITER = (
    "local now=tonumber(ARGV[1]) redis.call('zremrangebyscore',KEYS[1],0,now-1000) "
    "if redis.call('zcard',KEYS[1])>=50 then return 0 end "
    "redis.call('zadd',KEYS[1],now,ARGV[1]) redis.call('pexpire',KEYS[1],60000) return 1"
)
COMMANDS = {
    "get": f"get k:{RANDOM}".split(),
    "mget": ["mget"] + [f"k:{RANDOM}"] * 10,
    "set": f"set k:{RANDOM} {VALUE}".split(),
    "setex": f"set e:{RANDOM} {VALUE} ex 600".split(),
    "incr": f"incr n:{RANDOM}".split(),
    "mset": ["mset"] + [f"k:{RANDOM}", VALUE] * 4,
    "hset": f"hset h:{RANDOM} name ann mail ann@example.org seen {RANDOM} cart {VALUE}".split(),
    "hgetall": f"hgetall h:{RANDOM}".split(),
    "queue": f"lpush q {VALUE} ; rpop q".split(),
    "zincrby": f"zincrby board 1 m:{RANDOM}".split(),
    "xadd": f"xadd log maxlen ~ 1000 * v {VALUE}".split(),
    "multi": f"multi ; incr c:{SAME} ; expire c:{SAME} 60 ; exec".split(),
    "script": ["eval", RATE_LIMITER, "1", f"l:{RANDOM}", RANDOM],
}
PLAYERS = 20_000
QUEUE_BACKLOG = 10_000
TIMEOUT_SECONDS = 300


@dataclass
class Load:
    """The load generator and its settings."""

    benchmark: str
    clients: int
    pipeline: int
    keys: int
    members: int
    seconds: float


def output_of(command: Sequence[object], env: Mapping[str, str] | None = None) -> str:
    words = [str(word) for word in command]
    result = subprocess.run(words, capture_output=True, text=True, env=env, timeout=TIMEOUT_SECONDS)
    if result.returncode:
        raise Failure(f"{' '.join(words)}: {(result.stderr or result.stdout)[-500:]}")
    return result.stdout


def benchmark(target: Target, load: Load, words: Sequence[str], count: int, pipeline: int, keys: int) -> Work:
    options = f"-h 127.0.0.1 -p {target.port} -c {load.clients} -P {pipeline} -r {keys} -d 100 -n {count} --csv"
    start = time.monotonic()
    output = output_of([load.benchmark, *options.split(), *words])
    # The last two columns are the p99 and the maximum latency.
    return Work(count, time.monotonic() - start, float(output.strip().rsplit(",", 2)[1].strip('"')))


def fill(target: Target, load: Load) -> None:
    benchmark(target, load, ["--sequential", *COMMANDS["set"]], load.keys, 32, load.keys)
    # Without a backlog, a push and a pop cancel out and nothing is stored.
    benchmark(target, load, ["lpush", "q", VALUE], QUEUE_BACKLOG, 32, load.keys)


def repeat(target: Target, load: Load, words: Sequence[str], keys: int) -> Sample:
    """Raises the number of commands until a run lasts long enough. The shorter runs are the warm-up."""
    count = 2 * load.clients * load.pipeline * (words.count(";") + 1)
    bystander_ms = 0.0
    while True:
        sample = measure(target, functools.partial(benchmark, target, load, words, count, load.pipeline, keys))
        sample.bystander_ms = bystander_ms = max(bystander_ms, sample.bystander_ms)
        seconds = count / sample.per_second
        if seconds > 0.7 * load.seconds:
            return sample
        count = int(count * min(20, 1.1 * load.seconds / seconds))


def leaderboard(target: Target, load: Load) -> dict[str, Sample]:
    """Raises a player's score, reads a player's score or rank, and reads the top ten."""
    key, scores = f"leaderboard:{uuid.uuid4()}", random.Random(1)
    with TextClient(target.port) as client:
        for first in range(0, PLAYERS, 1000):
            pairs = [(scores.randrange(100_000), f"{player:012}") for player in range(first, first + 1000)]
            client.call("ZADD", key, *(word for pair in pairs for word in pair))
    samples = {}
    for read in "zscore", "zrevrank":
        words = f"zincrby {key} 5 {RANDOM} ; {read} {key} {RANDOM} ; zrevrange {key} 0 9".split()
        samples[f"leaderboard {read}"] = repeat(target, load, words, PLAYERS)
    return samples


def bullmq(target: Target, load: Load) -> dict[str, Sample]:
    """Adds jobs one by one, adds them in bulk, and processes them. An operation is a job."""
    env = {**os.environ, "NODE_PATH": str(dependencies() / "node_modules")}
    script, queue = Path(__file__).with_name("bullmq.js"), uuid.uuid4().hex[:8]

    def phase(name: str) -> Work:
        # Twice as long as other workloads, because Node.js compiles the library during the run.
        command = ["node", script, name, target.port, queue, load.clients, 2 * load.seconds]
        jobs, seconds = output_of(command, env).split()
        return Work(int(jobs), float(seconds))

    return {f"bullmq {name}": measure(target, functools.partial(phase, name)) for name in ("add", "addBulk", "done")}


def sunionstore(target: Target, load: Load) -> dict[str, Sample]:
    """One SUNIONSTORE of two disjoint sets. An operation is a member of the result."""
    prefix = f"union:{uuid.uuid4()}:"
    with TextClient(target.port, TIMEOUT_SECONDS) as client:
        for batch, first in enumerate(range(0, load.members, 1000)):
            members = range(first, min(first + 1000, load.members))
            client.call("SADD", prefix + "ab"[batch % 2], *(f"member:{member}" for member in members))

        def union() -> Work:
            start = time.monotonic()
            stored = client.call("SUNIONSTORE", prefix + "all", prefix + "a", prefix + "b")
            if stored != load.members:
                raise Failure(f"SUNIONSTORE stored {stored} of {load.members} members")
            return Work(load.members, time.monotonic() - start)

        return {"sunionstore": measure(target, union)}


SCENARIOS = {"leaderboard": leaderboard, "bullmq": bullmq, "sunionstore": sunionstore}


def run(name: str, target: Target, load: Load) -> dict[str, Sample]:
    if name in SCENARIOS:
        return SCENARIOS[name](target, load)
    return {name: repeat(target, load, COMMANDS[name], load.keys)}
