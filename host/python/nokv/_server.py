"""`serve`: one Redis server for each directory, shared by the processes that hold a handle to it.

The only state is three `flock` locks, which the system releases when their holders die:

    lock on            held by                                      means
    DIR                each handle, shared                          the server is in use
                       whoever stops the server, exclusively        no handle can appear meanwhile
    DIR/.serve         `serve` and `close`, exclusively             one of them at a time
    DIR/.serve/alive   the server, exclusively                      its process exists

`serve` takes the first before the second. `close` holds the second while it waits for the first, but only for the
watchdog (`_watchdog.py`), which never takes the second. The engine ignores names that start with a dot.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

from ._errors import ClosedError, ServerError
from ._watchdog import STOP_SECONDS_MAX, socket_path

if TYPE_CHECKING:
    from typing import Self

_POLL_SECONDS = 0.005
_FIXED_SETTINGS = {"daemonize", "dir", "unixsocket", "unixsocketperm", "workdir"}


def serve(path: str | os.PathLike[str], *, timeout: float = 60, **settings: bool | int | str) -> Server:
    """Start a Redis server for the directory `path`, or join the one that runs there.

    The server runs until every handle, in every process, is closed or its process has ended. It listens on a Unix
    socket that only the current user can reach.

    Keyword arguments are `redis.conf` settings, with `_` for `-`. A caller that joins must pass the settings of the
    running server, or none. Raises ServerError if the server fails to start, or does not answer in `timeout` seconds.
    """
    return Server(path, timeout=timeout, **settings)


class Server:
    """A handle to a running server, returned by `serve`. Garbage collection does not close it."""

    path: Path
    """The absolute path of the database's directory."""
    pid: int
    """The server's process id when this handle was created."""

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = 60, **settings: bool | int | str) -> None:
        flags = _flags(settings)
        self.path = Path(path).resolve()
        self._state = self.path / ".serve"
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._state.mkdir(mode=0o700, exist_ok=True)
        status = self._state.lstat()
        if status.st_uid != os.geteuid() or status.st_mode & 0o077:
            raise ServerError(f"{self._state} must be a directory that only the current user can access")
        self._directory: int | None = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.flock(self._directory, fcntl.LOCK_SH)
            with _locked(self._state):
                self.pid = self._start_or_join(flags, time.monotonic() + timeout)
        except BaseException:
            # The watchdog stops the server if nobody else uses it.
            os.close(self._directory)
            raise

    @property
    def socket(self) -> str:
        """The path of the server's Unix socket. It is valid while this handle is open."""
        if self._directory is None:
            raise ClosedError("the server handle is closed")
        return socket_path(str(self.path), self._directory)

    @property
    def url(self) -> str:
        """The socket as a `unix://` URL, for `redis.Redis.from_url`."""
        return f"unix://{quote(os.fsencode(self.socket))}"

    def close(self) -> None:
        """Release the handle. If it was the last one, stop the server and wait until it has exited."""
        if self._directory is None:
            return
        with contextlib.ExitStack() as stack:
            try:
                stack.enter_context(_locked(self._state))
                # A new descriptor: a forked process may share the old one, and with it the shared lock.
                directory = stack.enter_context(_opened(self.path))
            except FileNotFoundError:
                # The directory was deleted. The watchdog still stops the server.
                return
            finally:
                self._release()
            if _try_lock(directory, fcntl.LOCK_EX):
                self._stop(socket_path(str(self.path), directory))
            else:
                # Returns at once if other handles exist, and otherwise when the watchdog has stopped the server.
                fcntl.flock(directory, fcntl.LOCK_SH)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> str:
        raise TypeError("a server handle cannot be pickled or copied: pass its path or url")

    def __repr__(self) -> str:
        return f"<nokv.Server {str(self.path)!r}{' (closed)' if self._directory is None else ''}>"

    def _release(self) -> None:
        directory, self._directory = self._directory, None
        if directory is not None:
            os.close(directory)

    def _is_alive(self) -> bool:
        try:
            with _opened(self._state / "alive") as alive:
                return not _try_lock(alive, fcntl.LOCK_SH)
        except FileNotFoundError:
            return False

    def _start_or_join(self, flags: list[str], deadline: float) -> int:
        record = self._state / "settings"
        pid = self._wait_until_ready(deadline)
        if pid is not None:
            if flags and record.read_bytes() != os.fsencode("\n".join(flags)):
                raise ServerError(f"the server of {self.path} is already running with other settings")
            return pid
        record.write_bytes(os.fsencode("\n".join(flags)))
        log = self._state / "log"
        with log.open("wb") as output:
            # Returns once `alive` is locked. In its own session, the server does not get the terminal's Ctrl-C.
            subprocess.run(
                [sys.executable, "-I", "-S", Path(__file__).with_name("_watchdog.py"), _program(), self.path, *flags],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={name: value for name, value in os.environ.items() if not _is_for_other_servers(name)},
                start_new_session=True,
                check=False,
            )
        pid = self._wait_until_ready(deadline)
        if pid is None:
            raise ServerError(f"the server of {self.path} did not start:\n{log.read_text(errors='replace').strip()}")
        return pid

    def _wait_until_ready(self, deadline: float) -> int | None:
        """Return the server's process id once it answers, or None once no server process exists."""
        while self._is_alive():
            left = deadline - time.monotonic()
            if left <= 0:
                raise ServerError(f"the server of {self.path} does not answer: see {self._state / 'log'}")
            # It may not listen yet, or be exiting.
            with contextlib.suppress(OSError), _connect(self.socket, left) as connection:
                connection.sendall(b"PING\r\n")
                # An error, such as NOAUTH, is an answer too.
                if connection.recv(1):
                    return _peer(connection)
            time.sleep(_POLL_SECONDS)
        return None

    def _stop(self, address: str) -> None:
        """Stop the server without relying on the watchdog, which may have been killed."""
        deadline = time.monotonic() + STOP_SECONDS_MAX
        pid = None
        while self._is_alive():
            # It may be exiting already. A peer in another PID namespace has the id 0, and is left to its watchdog.
            with contextlib.suppress(OSError):
                if pid is None:
                    with _connect(address, 1) as connection:
                        pid = _peer(connection)
                    if pid == 0:
                        return
                    os.kill(pid, signal.SIGTERM)
                elif time.monotonic() > deadline:
                    os.kill(pid, signal.SIGKILL)
            if pid is None and time.monotonic() > deadline:
                raise ServerError(f"the server of {self.path} does not stop: see {self._state / 'log'}")
            time.sleep(_POLL_SECONDS)


def _flags(settings: Mapping[str, bool | int | str]) -> list[str]:
    flags = []
    for name, value in sorted(settings.items()):
        if name in _FIXED_SETTINGS:
            raise ServerError(f"serve chooses the setting {name} itself")
        text = ("yes" if value else "no") if isinstance(value, bool) else str(value)
        flags += [f"--{name.replace('_', '-')}", text]
    return flags


def _is_for_other_servers(variable: str) -> bool:
    """These would make the server a gateway of a cluster, or report to systemd in the caller's name."""
    return variable in ("NOKV_CLUSTER", "NOTIFY_SOCKET")


def _program() -> Path:
    """Return the `nokv` program that was installed with this package."""
    # Imported here because it is slow to load.
    from importlib import metadata

    site = Path(__file__).parent.parent
    records = [file for found in metadata.distributions(name="nokv", path=[str(site)]) for file in found.files or []]
    # `pip install --target` puts it in the first place, but records another.
    for program in [site / "bin" / "nokv", *(site / file for file in records if file.name == "nokv")]:
        if program.is_file():
            return program
    raise ServerError("the program nokv is missing: install the wheel again")


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        # Closing would not release a lock if another thread has forked meanwhile.
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        os.close(descriptor)


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    with _opened(path) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield


def _try_lock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextlib.contextmanager
def _connect(address: str, timeout: float) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout)
        connection.connect(address)
        yield connection


def _peer(connection: socket.socket) -> int:
    """Return the id of the process that listens. Unlike a pidfile, this cannot be stale."""
    credentials = struct.Struct("iII")
    pid: int = credentials.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))[0]
    return pid
