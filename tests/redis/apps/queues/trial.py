"""One application on a new cluster: a producer and a worker at each of two gateways, and kills while they work."""

import collections
import contextlib
import os
import queue
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import tap
from apps import HERE, App
from history import History
from resp import Failure, TextClient
from servers import Cluster, Process, RedisServer

# How long a killed process stays down: longer than an election.
DOWN_SECONDS = 1.5
# A run fails if no job is acknowledged or completed for this long.
STALL_SECONDS = 90
# Workers count as idle after this long without a completed job.
IDLE_SECONDS = 4


class Trial:
    def __init__(self, stack: contextlib.ExitStack, nokv: str, folder: Path, app: App, splits: Sequence[str]) -> None:
        self.stack, self.folder, self.app = stack, folder, app
        self.history = History()
        self.errors: collections.Counter[str] = collections.Counter()
        self.worker_restarts = self.recovered = 0
        self.to_enqueue: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self.done_file = folder / "done"
        self.done_file.touch()
        self.progress, self.progress_at = (0, 0), time.monotonic()

        self.cluster = Cluster(stack, nokv, folder)
        for key in splits:
            self.cluster.admin("split", key)
        self.gateways = [self.cluster.gateway(f"gateway{number}") for number in (1, 2)]
        self.workers = [self.start_worker(gateway) for gateway in self.gateways]
        self.producers = [self.start_producer(gateway) for gateway in self.gateways]

    def env(self, port: int) -> dict[str, str]:
        return {**os.environ, "PORT": str(port), "DONE": str(self.done_file), "PYTHONPATH": str(HERE)}

    def start_worker(self, gateway: RedisServer) -> Process:
        port = gateway.port
        if self.app.popped_job:
            port = tap.start(self.stack, port, self.history, self.app.popped_job)
        return Process(self.stack, self.app.worker, self.folder / f"worker-{gateway.log.name}", self.env(port))

    def start_producer(self, gateway: RedisServer) -> subprocess.Popen[str]:
        command, pipe = [str(word) for word in self.app.producer], subprocess.PIPE
        with (self.folder / f"producer-{gateway.log.name}").open("wb") as log:
            env = self.env(gateway.port)
            producer = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, env=env, text=True, bufsize=1)
        threading.Thread(target=self.feed, args=(producer,), daemon=True).start()
        self.stack.callback(producer.wait)
        self.stack.callback(producer.kill)
        self.stack.callback(self.to_enqueue.put, None)
        return producer

    def feed(self, producer: subprocess.Popen[str]) -> None:
        """Enqueues jobs one at a time, and repeats each until it is acknowledged, as an application would."""
        assert producer.stdin and producer.stdout
        # `wait` reports a producer that exited.
        with contextlib.suppress(BrokenPipeError):
            for job in iter(self.to_enqueue.get, None):
                start = time.monotonic()
                while True:
                    producer.stdin.write(f"{job}\n")
                    answer = producer.stdout.readline().strip()
                    if answer == "ok":
                        break
                    self.errors[answer[:150]] += 1
                    time.sleep(0.1)
                self.history.acknowledged[job] = (start, time.monotonic())

    def done(self) -> list[int]:
        """The number of each completed job, once for each time that it ran."""
        return [int(line) for line in self.done_file.read_text().split("\n")[:-1]]

    def backlog(self) -> int:
        with TextClient(self.gateways[1].port) as client:
            return sum(int(str(client.call(*command.split()))) for command in self.app.backlog)

    def wait(self, condition: Callable[[], bool], what: str, pause: float = 0.005) -> None:
        """Waits while supervising the processes. Some workers exit when their connection fails, and are restarted."""
        while not condition():
            for server in *self.gateways, *self.cluster.nodes.values():
                server.check_running()
            if any(producer.poll() is not None for producer in self.producers):
                raise Failure("a producer exited")
            for worker in self.workers:
                if worker.child.poll() is not None:
                    self.worker_restarts += 1
                    worker.start()
            progress = (len(self.history.acknowledged), self.done_file.stat().st_size)
            if progress != self.progress:
                self.progress, self.progress_at = progress, time.monotonic()
            if time.monotonic() - self.progress_at > STALL_SECONDS:
                counts = f"{progress[0]} jobs acknowledged, {len(set(self.done()))} done"
                raise Failure(f"no progress for {STALL_SECONDS} s while waiting for {what}: {counts}")
            time.sleep(pause)

    def victim(self, fault: int) -> Process:
        first, second = self.app.keys
        if fault % 3 == 1:
            return self.gateways[0]
        # None is the control region, whose leader issues the timestamps.
        return self.cluster.leader({0: first, 2: None, 3: second, 5: first}[fault % 6])

    def kill_during(self, jobs: range, victim: Process) -> None:
        """Releases `jobs` to the producers, and kills the victim when half are acknowledged and workers are active."""
        size = self.done_file.stat().st_size
        for job in jobs:
            self.to_enqueue.put(job)
        half = jobs.start + len(jobs) // 2
        self.wait(lambda: len(self.history.acknowledged) >= half and self.done_file.stat().st_size > size, "jobs")
        victim.kill()
        time.sleep(DOWN_SECONDS)
        victim.start()
        if isinstance(victim, RedisServer):
            victim.wait_ready()
        self.cluster.wait_healthy()
        self.wait(lambda: len(self.history.acknowledged) == jobs.stop, "acknowledgements")

    def drained(self) -> bool:
        """Whether every job has run, or nothing is left that could run the missing ones."""
        if self.history.acknowledged.keys() <= set(self.done()):
            return True
        if time.monotonic() - self.progress_at < IDLE_SECONDS or self.backlog():
            return False
        if self.app.recover and not self.recovered:
            command = [str(word) for word in self.app.recover]
            self.recovered = int(subprocess.check_output(command, env=self.env(self.gateways[1].port), timeout=60))
            self.progress_at = time.monotonic()
            return not self.recovered
        return True

    def run(self, jobs: int, faults: int) -> None:
        # One job first, so that no kill comes before a worker has started.
        self.to_enqueue.put(0)
        self.wait(lambda: bool(self.done()), "the first job")
        bounds = [1 + (jobs - 1) * fault // faults for fault in range(faults + 1)]
        for fault in range(faults):
            self.kill_during(range(bounds[fault], bounds[fault + 1]), self.victim(fault))
        self.wait(self.drained, "the workers", pause=0.2)
