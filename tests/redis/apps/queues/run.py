#!/usr/bin/env python3
"""Runs unmodified job queues through two gateways of a cluster while leaders and a gateway are killed.

Fails if the server loses an acknowledged job, or if the jobs stop making progress; history.py has the rules. Run it
with the Python of `tests/redis/apps/deps.sh`. Exits with 3 if nothing failed but an application is not installed.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "support/python"))

from apps import APPS, SPLITS
from resp import Failure, ReplyError
from servers import unwind_on_sigterm
from trial import Trial

LAYOUTS = ["natural", "cut"]


def check(trial: Trial, title: str, start: float) -> None:
    done = trial.done()
    missing = trial.history.explain(set(done))
    print(
        f"{title}: {len(trial.history.acknowledged)} acknowledged, {len(set(done))} done, "
        f"{len(missing.lost_by_server)} lost by the server, {len(done) - len(set(done))} duplicates, "
        f"{trial.errors.total()} enqueue errors, {trial.worker_restarts} worker restarts, "
        f"{time.monotonic() - start:.0f} s"
    )
    if trial.app.popped_job:
        print(
            f"  lost by the library: {len(missing.reply_lost)} in {len(trial.history.unanswered)} unanswered BRPOPs, "
            f"{len(missing.dropped_by_worker)} after delivery"
        )
        if unseen := set(done) - trial.history.delivered.keys():
            raise Failure(f"the relay missed the delivery of {len(unseen)} jobs, so its history is incomplete")
    if trial.app.recover:
        print(f"  requeued from the library's own records: {trial.recovered}")
    for error, count in trial.errors.most_common(3):
        print(f"  {count} x {error}")
    if missing.lost_by_server:
        raise Failure(f"lost jobs: {missing.lost_by_server[:50]}")


def passes(nokv: str, name: str, layout: str, jobs: int, faults: int) -> bool:
    app, title, start = APPS[name], f"{name}, {layout}", time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="nokv-queues-"))
    try:
        with contextlib.ExitStack() as stack:
            trial = Trial(stack, nokv, folder, app, [*SPLITS, *(app.cuts if layout == "cut" else [])])
            trial.run(jobs, faults)
            check(trial, title, start)
    except (Failure, ReplyError, OSError, subprocess.SubprocessError) as error:
        print(f"{title}: FAILED, {error}\n  logs and data are in {folder}", flush=True)
        return False
    sys.stdout.flush()
    shutil.rmtree(folder)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", help="a nokv with the feature cluster")
    parser.add_argument("--apps", nargs="+", choices=APPS, default=list(APPS))
    parser.add_argument("--layouts", nargs="+", choices=LAYOUTS, default=LAYOUTS, help="see apps.py")
    parser.add_argument("--jobs", type=int, default=5000, help="jobs in each run (%(default)s)")
    parser.add_argument("--faults", type=int, default=6, help="kills in each run (%(default)s)")
    args = parser.parse_args()
    nokv = shutil.which(args.nokv)
    if nokv is None:
        parser.error(f"program not found: {args.nokv}")
    if not 0 < args.faults < args.jobs:
        parser.error("--faults must be at least 1 and less than --jobs")
    unwind_on_sigterm()
    failed = skipped = False
    for name in args.apps:
        if not shutil.which(str(APPS[name].worker[0])):
            print(f"{name}: NOT run, {APPS[name].worker[0]} is not installed", flush=True)
            skipped = True
            continue
        for layout in args.layouts:
            failed |= not passes(os.path.abspath(nokv), name, layout, args.jobs, args.faults)
    return 1 if failed else 3 if skipped else 0


if __name__ == "__main__":
    sys.exit(main())
