"""Runs one measurement, keeps its output, and reads its figures."""

import contextlib
import csv
import os
import shlex
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import tsv
from memory_cap import MemoryCap
from prepare import BENCH, environment
from resp import Failure
from rows import Measurement

RUN_SECONDS_MAX = 1800
STOP_SECONDS_MAX = 20
# Far more than a script and its capped server use.
SCRIPT_CGROUP_MIB = 8192


@dataclass
class Runner:
    # Each is None if no chosen row needs it.
    nokv: Path | None
    examples: Path | None
    logs: Path
    is_smoke: bool

    def log_of(self, measurement: Measurement, run: int) -> Path:
        return self.logs / f"{measurement.name}-{run}.log"

    def command(self, measurement: Measurement, output: Path) -> list[str]:
        words = [str(BENCH / "awake.sh")] if measurement.keeps_awake else []
        if measurement.is_example:
            assert self.examples is not None
            words.append(str(self.examples / measurement.program))
        else:
            words += [sys.executable, str(BENCH / measurement.program)]
        for word in measurement.command.split()[1:]:
            words.append(str(self.nokv) if word == "NOKV" else word)
        sizes = measurement.smoke_sizes if self.is_smoke else measurement.sizes
        return [*words, *sizes.split(), f"--{measurement.output_format}", str(output)]

    def measure(self, measurement: Measurement, run: int) -> tsv.Figures:
        log_path = self.log_of(measurement, run)
        output = log_path.with_suffix(f".{measurement.output_format}")
        command = self.command(measurement, output)
        with contextlib.ExitStack() as stack:
            log = stack.enter_context(log_path.open("w"))
            print(shlex.join(command), file=log, flush=True)
            if measurement.needs_cgroup:
                command = in_own_cgroup(stack, command)
            env = environment(measurement.peer)
            child = subprocess.Popen(
                command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
            stack.callback(stop, child)
            code = child.wait(RUN_SECONDS_MAX)
        if code != 0:
            raise Failure(f"{measurement.program} exited with {code}")
        return load_ycsb(output) if measurement.output_format == "csv" else tsv.load(output)


def in_own_cgroup(stack: contextlib.ExitStack, command: list[str]) -> list[str]:
    """With cgroup v2, a script can cap its servers only if it is alone in its cgroup."""
    cap = MemoryCap(stack, SCRIPT_CGROUP_MIB)
    # The script would go on without a cap, and its cold reads would hit the page cache.
    if cap.error:
        raise Failure(f"no memory cgroup ({cap.error}); use `systemd-run --user --scope -p Delegate=yes`")
    return [str(word) for word in cap.wrap(command)]


def stop(child: subprocess.Popen[bytes]) -> None:
    """Ends a program that still runs, with its servers."""
    if child.poll() is not None:
        return
    os.killpg(child.pid, signal.SIGTERM)
    try:
        child.wait(STOP_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def load_ycsb(path: Path) -> tsv.Figures:
    figures: tsv.Figures = {}
    with path.open(newline="") as file:
        for phase in csv.DictReader(file):
            figures.setdefault(phase["engine"], {})[phase["workload"]] = float(phase["kops"])
    return figures
