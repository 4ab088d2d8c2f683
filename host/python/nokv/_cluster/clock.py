"""The clock for deadlines."""

import time


def now() -> float:
    """Unlike `time.monotonic`, it counts a suspend. A commit that was repeated long after one could apply twice."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
