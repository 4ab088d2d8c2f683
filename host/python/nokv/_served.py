"""A served directory: the state that the handles (`_server.py`) and the watchdog (`_watchdog.py`) share.

Files are reached through descriptors, so a rename does no harm and a new directory of the same name is never touched.
The engine ignores names that start with a dot. The system releases these `flock` locks when their holders die:

    lock on               held by                                  means
    DIR                   each handle, shared                      the server is in use
                          whoever stops the server, exclusively    no handle can appear meanwhile
    DIR/.serve            `serve`                                  one call at a time
    DIR/.serve/closing    `close`, while it tests the lock on DIR  it takes no other such test for a handle
    DIR/.serve/alive      the server                               its process exists
    DIR/.serve/watchdog   the watchdog                             its process exists

Handles only poll for locks: a blocking `flock` has no timeout, and stops all greenlets. They use `posix.close`,
because the `os.close` of gevent is deferred, and keeps a lock until then.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import posix
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import TypedDict

from ._errors import ServerError

POLL_SECONDS = 0.005
# After this time a server that should stop is killed, which loses no acknowledged write.
STOP_SECONDS_MAX = 60
# The size of `sun_path`, without its terminator.
_SOCKET_PATH_BYTES_MAX = 107


class Launch(TypedDict):
    """How the server is started, for as long as a handle is open."""

    settings: dict[str, str]
    cwd: str


class Served:
    """The open directory and its lock files. Each attribute is a short path that leads through a descriptor."""

    def __init__(self, path: Path) -> None:
        with contextlib.ExitStack() as stack:

            def hold(file: Path, flags: int) -> Path:
                descriptor = os.open(file, os.O_RDONLY | flags, 0o600)
                stack.callback(posix.close, descriptor)
                return Path(f"/proc/self/fd/{descriptor}")

            self.root = hold(path, os.O_DIRECTORY)
            status = (self.root / ".serve").lstat()
            if status.st_uid != os.geteuid() or status.st_mode & 0o077:
                raise ServerError(f"{path / '.serve'} must be a directory that only the current user can access")
            self.state = hold(self.root / ".serve", os.O_DIRECTORY)
            self.closing = hold(self.state / "closing", os.O_CREAT)
            self.alive = hold(self.state / "alive", os.O_CREAT)
            self.watchdog = hold(self.state / "watchdog", os.O_CREAT)
            self.close = stack.pop_all().close

    def path(self) -> str:
        """Return the directory's current path."""
        return os.readlink(self.root)

    def is_running(self) -> bool:
        """Return whether a server exists or is about to."""
        return is_locked(self.watchdog) or is_locked(self.alive)

    def shared_path(self, name: str) -> str:
        """Return a path of the file `.serve/name` that other processes can use while this object is open."""
        return f"/proc/{os.readlink('/proc/self')}/fd/{self.state.name}/{name}"

    def address(self) -> str:
        """Return the socket's path. It leads through `/proc` if the usual one is too long or was deleted."""
        address = Path(self.path(), ".serve/redis.sock")
        if len(bytes(address)) <= _SOCKET_PATH_BYTES_MAX and _is_same_file(address.parent, self.state):
            return str(address)
        return self.shared_path("redis.sock")

    def has_lost_database(self, pid: int) -> bool:
        """Return whether the engine's LOCK file was deleted, moved or replaced since the server `pid` opened it."""
        has_other_lock = False
        # The process may have exited, or be hidden from this one.
        hidden = FileNotFoundError, ProcessLookupError, PermissionError
        with contextlib.suppress(*hidden), os.scandir(f"/proc/{pid}/fd") as descriptors:
            for descriptor in descriptors:
                with contextlib.suppress(FileNotFoundError):
                    if os.readlink(descriptor).endswith(("/LOCK", "/LOCK (deleted)")):
                        if _is_same_file(Path(descriptor), self.root / "LOCK"):
                            return False
                        has_other_lock = True
        return has_other_lock

    def server_pid(self, timeout: float, *, ping: bool) -> int | None:
        """Return the id of the process that listens and, with `ping`, answers. It is 0 in another PID namespace."""
        # It may not listen yet, be overloaded or be exiting. Before Python 3.10, `socket.timeout` is no TimeoutError.
        expected = FileNotFoundError, ConnectionError, BlockingIOError, socket.timeout
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout)
            try:
                connection.connect(str(self.state / "redis.sock"))
                if ping:
                    connection.sendall(b"PING\r\n")
                    # An error, such as NOAUTH, is an answer too.
                    if not connection.recv(1):
                        return None
            except expected as error:
                # The socket's own timeout has this text. Another one comes from a signal handler.
                if error.errno is None and error.args != ("timed out",):
                    raise
                return None
            layout = struct.Struct("iII")
            pid: int = layout.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, layout.size))[0]
            return pid

    def write(self, name: str, content: bytes) -> None:
        """Atomically replace `.serve/name` with a file that only its owner can read."""
        temporary = self.state / f"{name}.tmp"
        temporary.touch(0o600)
        temporary.write_bytes(content)
        temporary.replace(self.state / name)

    def save_launch(self, launch: Launch) -> None:
        self.write("launch.json", json.dumps(launch).encode())

    def load_launch(self) -> Launch | None:
        try:
            launch: Launch = json.loads((self.state / "launch.json").read_bytes())
        except FileNotFoundError:
            return None
        return launch

    def remove_launch(self) -> None:
        """Remove the settings, and the files that the watchdog and the server derive from them."""
        for file in self.state.glob("launch*"):
            file.unlink(missing_ok=True)


def _is_same_file(first: Path, second: Path) -> bool:
    try:
        return first.samefile(second)
    except (FileNotFoundError, NotADirectoryError):
        return False


@contextlib.contextmanager
def opened(path: Path) -> Iterator[int]:
    """Open `path` to lock it."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        # Closing would not release a lock if another thread has forked meanwhile.
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        posix.close(descriptor)


def try_lock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def is_locked(path: Path) -> bool:
    """Return whether `path` is locked exclusively."""
    with opened(path) as descriptor:
        return not try_lock(descriptor, fcntl.LOCK_SH)
