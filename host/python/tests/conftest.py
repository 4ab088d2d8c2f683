"""Fixtures. The tests run against the installed wheel: see `.ci/python`."""

import subprocess
import sys
import textwrap
import time

import nokv
import pytest


@pytest.fixture
def path(tmp_path):
    return tmp_path / "db"


@pytest.fixture
def db(path):
    with nokv.Db(path) as db:
        yield db


@pytest.fixture
def python(path):
    """Starts a Python program that has `nokv`, `os`, `sys` and `path`, with pipes for its three streams."""
    started = []

    def start(program):
        source = f"import nokv, os, sys\npath = {str(path)!r}\n{textwrap.dedent(program)}"
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        # Python 3.12 warns about every fork beside threads.
        command = [sys.executable, "-u", "-W", "ignore::DeprecationWarning", "-c", source]
        started.append(subprocess.Popen(command, text=True, cwd=path.parent, **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


@pytest.fixture
def run(python):
    """Runs a program to its end, which must be clean, and returns its output."""

    def run(program):
        process = python(program)
        output, errors = process.communicate(timeout=120)
        assert (process.returncode, errors) == (0, "")
        return output

    return run


@pytest.fixture
def eventually():
    def eventually(condition):
        deadline = time.monotonic() + 120
        while not condition():
            assert time.monotonic() < deadline, "the condition never held"
            time.sleep(0.01)

    return eventually
