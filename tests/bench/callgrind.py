"""Counts the instructions and allocations of all threads of a process between two moments, with Callgrind."""

from pathlib import Path

from resp import Failure
from workloads import output_of

ALLOCATORS = {"malloc", "calloc", "realloc", "posix_memalign", "aligned_alloc", "memalign"}


class Callgrind:
    """One profile, with its files in `folder`. Put `command` before the program's command line."""

    def __init__(self, folder: Path) -> None:
        self.pipes = f"--vgdb-prefix={folder}/vgdb"
        # The cost of a mapped WAL depends on the file system and on the clock.
        self.command = ["env", "NOKV_MMAP=0"]
        self.command += ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"]
        self.command += [self.pipes, f"--callgrind-out-file={folder}/profile"]
        self.profile = folder / "profile.1"

    def start(self, pid: int) -> None:
        output_of(["vgdb", self.pipes, f"--pid={pid}", "instrumentation", "on"])

    def dump(self, pid: int) -> None:
        output_of(["vgdb", self.pipes, f"--pid={pid}", "dump"])

    def totals(self) -> dict[str, int]:
        instructions = allocations = 0
        functions = {"fn": "", "cfn": ""}
        for line in self.profile.read_text(errors="replace").splitlines():
            field, _, value = line.partition("=")
            if field in functions:
                # Drops the recursion depth and the symbol version.
                functions[field] = value.partition("'")[0].partition("@")[0]
            elif field == "calls" and functions["cfn"] in ALLOCATORS and functions["fn"] not in ALLOCATORS:
                allocations += int(value.split()[0])
            elif line.startswith("totals:"):
                instructions = int(line.split()[1])
        if not instructions:
            raise Failure("Callgrind counted no instructions")
        return {"instructions": instructions, "allocations": allocations}
