#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""

import importlib.util
import os
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent


def load_base() -> Any:
    """The script of the same commit's other archives."""
    spec = importlib.util.spec_from_file_location("base", HERE.parent / "2c43f6e2" / "make.py")
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def write_cluster(base: Any, version: int) -> None:
    name = f"cluster-{version}"
    try:
        base.start_cluster(name, "--level", version)
        redis = base.Redis(6380)
        base.fill(redis)
        base.change(redis)
        base.record(redis, f"{name}/expected.txt")
        base.expire_while_down(redis)
    finally:
        base.kill_all()
    base.pack(name, HERE)


def main() -> None:
    base = load_base()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        for version in (1, 2):
            write_cluster(base, version)


if __name__ == "__main__":
    main()
