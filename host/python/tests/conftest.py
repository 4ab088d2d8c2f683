"""Fixtures. The tests run against the installed wheel: see `.ci/python`."""

import re
import subprocess
import sys
import textwrap
import time
from pathlib import Path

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


class Nodes:
    """A cluster of real processes."""

    def __init__(self, directory, count, *flags, client_flags=()):
        self.directory, self.flags = directory, flags
        self.addresses, self.processes = ["127.0.0.1:0"] * count, [None] * count
        for node in range(count):
            self.start(node)
        self.run("cluster", "init", "--cluster", ",".join(self.addresses), *client_flags)

    @staticmethod
    def run(*arguments):
        return subprocess.run(
            [Path(sys.executable).with_name("nokv"), *arguments], check=True, capture_output=True
        ).stdout

    def start(self, node):
        files = ["--workdir", self.directory / f"{node}", "--log-file", self.directory / f"{node}.log"]
        flags = ["--store-id", f"{node + 1}", "--addr", self.addresses[node], "--end-with-stdin", *files, *self.flags]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = subprocess.Popen([Path(sys.executable).with_name("nokv"), "serve", *flags], text=True, **pipes)
        self.processes[node] = process
        self.addresses[node] = re.search(r"listens at ([\d.:]+)", process.stdout.readline())[1]

    def kill(self, node):
        with self.processes[node] as process:
            process.kill()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in range(len(self.processes)):
            self.kill(node)


@pytest.fixture(scope="session")
def new_nodes():
    return Nodes


@pytest.fixture(scope="session")
def three_nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes"), 3) as nodes:
        # So that transactions and scans span regions.
        nodes.run("cluster", "split", "b", "--cluster", nodes.addresses[0])
        yield nodes


@pytest.fixture
def cluster(three_nodes):
    """A connection to the shared nodes. The families `default`, `a` and `b` are empty."""
    with nokv.connect(three_nodes.addresses) as cluster:
        for name in ["default", "a", "b"]:
            cluster.family(name).clear()
        yield cluster


@pytest.fixture
def calls(monkeypatch):
    """The method and the size of the response of each call to a cluster."""
    from nokv._cluster.nodes import Nodes

    calls, send = [], Nodes.call

    def counted(self, method, *arguments, **options):
        response = send(self, method, *arguments, **options)
        calls.append((method, len(response)))
        return response

    monkeypatch.setattr(Nodes, "call", counted)
    return calls


@pytest.fixture
def bytes_read(calls):
    """Returns how many bytes a function reads from files and from a cluster."""

    def total():
        from_files = re.search(r"rchar: (\d+)", Path("/proc/thread-self/io").read_text())[1]
        return int(from_files) + sum(size for _, size in calls)

    def bytes_read(function):
        before = total()
        function()
        return total() - before

    return bytes_read
