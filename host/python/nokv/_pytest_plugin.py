"""The fixture `nokv_server`. pytest finds it through the wheel's `pytest11` entry point."""

import tempfile
from collections.abc import Iterator

import pytest

from ._server import Server, serve


@pytest.fixture
def nokv_server() -> Iterator[Server]:
    """A Redis server with an empty database, for one test. Connect to its `url` or `socket`."""
    with tempfile.TemporaryDirectory(prefix="nokv-") as path, serve(path) as server:
        yield server
