#!/usr/bin/env python3
"""Installs the peers, builds NoKV, and measures the tables of the performance page.

The data goes to TMPDIR, which must be on a disk. Exits with 1 if a measurement fails; the others still run.
"""

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path
from subprocess import SubprocessError

sys.path.append(str(Path(__file__).resolve().parents[1] / "redis"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import pages
import prepare
from resp import Failure
from rows import ROWS, Measurement, Row
from runner import Runner
from servers import unwind_on_sigterm
from table import Samples, markdown


def absolute(path: str) -> Path:
    return Path(path).absolute()


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("rows", metavar="ROW", nargs="*", help="a row such as redis-get, or a group such as redis (default: all)")
    add("--list", action="store_true", help="only list the rows")
    add("--install", action="store_true", help="only install the peers")
    add("--nokv", metavar="PATH", type=absolute, help="an optimized nokv, instead of building it")
    add("--examples", metavar="DIR", type=absolute, help="this package's built examples, instead of building them")
    add("--runs", metavar="N", type=int, default=pages.RUNS, help="runs of each measurement (%(default)s)")
    add("--write", action="store_true", help="also write each complete table into the manual and the README")
    add("--smoke", action="store_true", help="use tiny sizes, to check the setup")
    args = parser.parse_intermixed_args()
    if args.runs <= 0:
        parser.error("--runs must be positive")
    if args.write and (args.smoke or args.runs != pages.RUNS):
        parser.error(f"--write needs {pages.RUNS} runs at the full sizes")
    if args.nokv and not shutil.which(args.nokv):
        parser.error(f"program not found: {args.nokv}")
    for name in args.rows:
        if not select([name]):
            parser.error(f"unknown row {name!r}; see --list")
    return args


def select(names: list[str]) -> list[Row]:
    if not names:
        return ROWS
    return [row for row in ROWS if row.name in names or row.measurement.name in names]


def build(args: argparse.Namespace, measurements: list[Measurement]) -> Runner:
    nokv = args.nokv
    if nokv is None and any("NOKV" in measurement.command for measurement in measurements):
        nokv = prepare.build_nokv()
    examples = args.examples
    compiled = [measurement for measurement in measurements if measurement.is_example]
    if examples is None and compiled:
        examples = prepare.build_examples(compiled)
    all_logs = prepare.WORK / "logs"
    all_logs.mkdir(parents=True, exist_ok=True)
    logs = tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M%S-"), dir=all_logs)
    return Runner(nokv, examples, Path(logs), args.smoke)


def record(runner: Runner, measurement: Measurement, run: int, samples: Samples) -> None:
    """Adds one sample to each row of the measurement, or reports why it cannot."""
    label = f"run {run}, {measurement.name}"
    start = time.monotonic()
    try:
        figures = runner.measure(measurement, run)
        for row, values in samples.items():
            if row.measurement == measurement:
                values.append(row.sample(figures))
    except (Failure, OSError, SubprocessError, KeyError, ValueError, ZeroDivisionError) as error:
        print(f"{label} FAILED: {type(error).__name__}: {error}", file=sys.stderr)
        print(f"  see {runner.log_of(measurement, run)}", file=sys.stderr)
    else:
        print(f"{label}: {time.monotonic() - start:.0f} s", file=sys.stderr)


def main() -> int:
    args = arguments()
    rows = select(args.rows)
    if args.list:
        for row in rows:
            print(f"{row.name:16}{row.title}; beside {row.measurement.peer.title}")
        return 0
    unwind_on_sigterm()
    measurements = list(dict.fromkeys(row.measurement for row in rows))
    for measurement in measurements:
        prepare.install(measurement.peer)
    if args.install:
        return 0
    runner = build(args, measurements)
    print(f"logs: {runner.logs}", file=sys.stderr)
    samples: Samples = {row: [] for row in rows}
    try:
        # A row's runs are far apart, so that one noisy period does not decide its median.
        for run in range(1, args.runs + 1):
            for measurement in measurements:
                record(runner, measurement, run, samples)
                (runner.logs / "table.md").write_text(markdown(samples, args.runs))
    finally:
        if args.smoke:
            print("SMOKE TEST: these figures mean nothing.\n")
        print(markdown(samples, args.runs), end="")
        if args.write:
            print("written:", ", ".join(pages.write(samples)) or "no table", file=sys.stderr)
    return int(any(len(values) < args.runs for values in samples.values()))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, OSError, SubprocessError) as error:
        sys.exit(f"run.py: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
