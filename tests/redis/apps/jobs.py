"""What a job does, whatever queue it came through."""

import os
import pathlib
import time


def work(number):
    folder = pathlib.Path(os.environ["FOLDER"])
    if number == int(os.environ["LONG"]):
        (folder / "begun").touch()
        while not (folder / "go").exists():
            time.sleep(0.02)
    (folder / "done" / str(number)).touch()
    return number
