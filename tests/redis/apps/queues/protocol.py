"""The Python side of the protocol in apps.py, shared by Celery and RQ."""

import os
import sys
from collections.abc import Callable


def job(number: int) -> int:
    with open(os.environ["DONE"], "a") as done:
        done.write(f"{number}\n")
    return number


def produce(enqueue: Callable[[int], object]) -> None:
    for line in sys.stdin:
        try:
            enqueue(int(line))
            print("ok", flush=True)
        except Exception as error:
            print(repr(error), flush=True)
