"""Caps a process with a memory cgroup below this program's own, and samples its heap. Linux only."""

import contextlib
import os
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

MIB = 1 << 20
CGROUPS = Path("/sys/fs/cgroup")


def counter(file: Path | str, name: str) -> int:
    """A number from a kernel file with lines like `name 1` or `name: 1 kB`; 0 if it has no such line."""
    for line in Path(file).read_text().splitlines():
        if line.startswith((f"{name}:", f"{name} ")):
            return int(line.split()[1])
    return 0


def heap_mib(pid: int) -> float:
    """Anonymous resident memory, which the kernel cannot reclaim without swap; 0 once the process has exited."""
    try:
        return counter(f"/proc/{pid}/status", "RssAnon") / 1024
    except (FileNotFoundError, ProcessLookupError):
        return 0


@contextlib.contextmanager
def sampling(read: Callable[[], T], seconds: float = 0.05) -> Iterator[list[T]]:
    """Yields a list, to which another thread appends `read()` at this interval."""
    samples, stop = [read()], threading.Event()

    def sample() -> None:
        while not stop.wait(seconds):
            samples.append(read())

    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(sample)
        try:
            yield samples
        finally:
            stop.set()
        sampler.result()


def child_cgroup(stack: contextlib.ExitStack, parent: Path) -> Path:
    child = Path(tempfile.mkdtemp(prefix="nokv-bench-", dir=parent))
    stack.callback(child.rmdir)
    return child


def parent_cgroup(stack: contextlib.ExitStack) -> Path:
    """This program's cgroup, prepared for children with a memory limit."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    paths = {name: path.lstrip("/") for _, names, path in rows for name in names.split(",")}
    if "memory" in paths:
        return CGROUPS / "memory" / paths["memory"]
    own, pid = CGROUPS / paths.get("", ""), str(os.getpid())
    controllers = own / "cgroup.subtree_control"
    if "memory" not in controllers.read_text().split():
        # In version 2, only a cgroup without processes can enable a controller for its children.
        (child_cgroup(stack, own) / "cgroup.procs").write_text(pid)
        stack.callback((own / "cgroup.procs").write_text, pid)
        controllers.write_text("+memory")
        stack.callback(controllers.write_text, "-memory")
    return own


class MemoryCap:
    """Gives each command its own cgroup of `mib`, page cache included. They must exit before `stack` unwinds."""

    def __init__(self, stack: contextlib.ExitStack, mib: int) -> None:
        self.stack, self.mib = stack, mib
        self.cgroups: list[Path] = []
        self.error: OSError | None = None
        try:
            self.parent = parent_cgroup(stack)
            self.is_v2 = (self.parent / "cgroup.controllers").exists()
            # Shows whether this user may set limits.
            self.new_cgroup()
        except OSError as error:
            self.error = error

    def __str__(self) -> str:
        if self.error:
            return f"NO memory cgroup ({self.error}): NoKV gets --memory, and the page cache is unlimited"
        return f"a memory cgroup of {self.mib} MiB for each server"

    def new_cgroup(self) -> Path:
        cgroup, limit = child_cgroup(self.stack, self.parent), str(self.mib * MIB)
        (cgroup / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(limit)
        swap = cgroup / ("memory.swap.max" if self.is_v2 else "memory.swappiness")
        if swap.exists():
            swap.write_text("0")
        self.cgroups.append(cgroup)
        return cgroup

    def wrap(self, command: Sequence[object]) -> list[object]:
        """The command joins its cgroup before it starts, because NoKV derives its budget from the limit."""
        if self.error:
            return list(command)
        return ["sh", "-ec", 'echo 0 >"$1"; shift; exec "$@"', "sh", self.new_cgroup() / "cgroup.procs", *command]

    def fallback_flags(self) -> list[str]:
        """Without a cgroup, sets the budget that NoKV would have derived from it."""
        return ["--memory", f"{self.mib * 3 // 4}MiB"] if self.error else []

    def explain(self, error: Exception) -> str:
        """The error's text, with the OOM kills that may have caused it."""
        events = (cgroup / ("memory.events" if self.is_v2 else "memory.oom_control") for cgroup in self.cgroups)
        return f"{error} (OOM kills: {sum(counter(file, 'oom_kill') for file in events)})"
