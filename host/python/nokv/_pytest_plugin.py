"""The fixtures `nokv_server` and `nokv_cluster`. pytest finds them through the wheel's `pytest11` entry point."""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator

import pytest

from ._connection import Cluster, _connect
from ._errors import ServerError
from ._server import Server, _program, serve


@pytest.fixture
def nokv_server() -> Iterator[Server]:
    """A Redis server with an empty database, for one test. Connect to its `url` or `socket`."""
    with tempfile.TemporaryDirectory(prefix="nokv-") as path, serve(path) as server:
        yield server


@pytest.fixture
def nokv_cluster() -> Iterator[Cluster]:
    """A connection to an empty cluster of one node, for one test. Pass its `addresses` to other clients."""
    from ._cluster.access import Access

    # The variables of a real cluster must not apply to this one.
    env = {name: value for name, value in os.environ.items() if not name.startswith(("NOKV_", "NOTIFY_SOCKET"))}
    with tempfile.TemporaryDirectory(prefix="nokv-") as path:
        # The node also ends if the test process is killed.
        flags = ["--workdir", f"{path}/node", "--log-file", f"{path}/log", "--store-id", "1", "--end-with-stdin"]
        with subprocess.Popen(
            [_program(), "serve", "--addr", "127.0.0.1:0", *flags],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=env,
            text=True,
        ) as node:
            try:
                assert node.stdout is not None
                if not (found := re.search(r"listens at (\S+)", line := node.stdout.readline())):
                    raise ServerError(f"the node did not start: {line}")
                init = [str(_program()), "cluster", "init", "--cluster", found[1]]
                if (done := subprocess.run(init, env=env, capture_output=True, text=True)).returncode:
                    raise ServerError(f"the cluster did not start: {done.stderr}")
                with _connect([found[1]], Access(), 30) as cluster:
                    yield cluster
            finally:
                node.kill()
