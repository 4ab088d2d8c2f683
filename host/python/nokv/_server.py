"""`serve`: one Redis server for each directory, shared by the processes that hold a handle to it.

`_served.py` describes the shared state.
"""

from __future__ import annotations

import contextlib
import fcntl
import numbers
import os
import posix
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

from . import _settings
from ._errors import ClosedError, InvalidArgumentError, ServerError
from ._served import POLL_SECONDS, STOP_SECONDS_MAX, Served, is_locked, opened, try_lock

if TYPE_CHECKING:
    from typing_extensions import Self  # noqa: UP035

    _Setting = bool | float | str | os.PathLike[str]

# A healthy server gets this long to stop, however short the timeout is.
_STOP_SECONDS_MIN = 2
# A longer timeout would overflow in system calls.
_TIMEOUT_SECONDS_MAX = 1_000_000


class _Deadline:
    def __init__(self, seconds: float, message: str) -> None:
        self._end = time.monotonic() + seconds
        self._message = message

    def left(self) -> float:
        """Return the remaining seconds, or raise ServerError."""
        left = self._end - time.monotonic()
        if left <= 0:
            raise ServerError(self._message)
        return left

    def pause(self) -> None:
        time.sleep(min(POLL_SECONDS, self.left()))

    def lock(self, descriptor: int) -> None:
        while not try_lock(descriptor, fcntl.LOCK_EX):
            self.pause()


def serve(path: str | os.PathLike[str], *, timeout: float = 60, **settings: _Setting) -> Server:
    """Start a Redis server for the directory `path`, or join the one that runs there.

    The server runs until every handle, in every process, is closed or its process has ended. It listens on a Unix
    socket that only the current user can reach. After a crash, it restarts with the same settings.

    Keyword arguments are `redis.conf` settings, with `_` for `-`. A caller that joins must pass the settings of the
    running server, or none. Raises ServerError if the server fails to start, or does not answer in `timeout` seconds.

    Values are `bool`, numbers, `str` or paths. `port=7000` adds a TCP port, which other local users can reach, and
    `config=` reads a file. The last `close` kills a server that hangs for `timeout` seconds (at least 2, at most 60). A
    directory cannot be served while a `Db` has it open for writing.

    Changes by `CONFIG SET` survive a restart while any handle is open; those by `ACL SETUSER` do not. After eight
    failed starts in a row, after `SHUTDOWN`, or if the watchdog was killed too, the next `serve` starts the server.

    The socket and the log are in `path/.serve`. If that path is too long for a socket, the address leads through
    `/proc` and is valid only while its handle is open. After renaming the directory, read `url` again. If its files are
    deleted, the server refuses writes and may return deleted data, until the next `serve` restarts it empty.
    """
    return Server(path, timeout=timeout, **settings)


class Server:
    """A handle to a running server, returned by `serve`. Garbage collection does not close it."""

    path: Path
    """The absolute path of the database's directory when this handle was created."""
    pid: int
    """The server's process id when this handle was created."""

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = 60, **settings: _Setting) -> None:
        parsed = _settings.parse(settings)
        self._timeout = _seconds(timeout)
        if not isinstance(os.fspath(path) if isinstance(path, os.PathLike) else path, str):
            raise TypeError(f"path must be str or os.PathLike[str], not {type(path).__name__}")
        if not os.fspath(path):
            raise InvalidArgumentError("path must not be empty")
        # `Path` would take the name of an enum's member.
        self.path = Path(str.__str__(os.fspath(path))).resolve()
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.path / ".serve").mkdir(mode=0o700, exist_ok=True)
        deadline = self._deadline(self._timeout, f"answer within timeout={self._timeout:g}")
        self._served = Served(self.path)
        # After a failure, the watchdog stops the server if nobody else uses it.
        with contextlib.ExitStack() as undo:
            undo.callback(self._served.close)
            directory = os.open(self._served.root, os.O_RDONLY)
            undo.callback(posix.close, directory)
            undo.callback(fcntl.flock, directory, fcntl.LOCK_UN)
            with opened(self._served.state) as turn:
                deadline.lock(turn)
                while not self._try_attach(directory):
                    deadline.pause()
                self.pid = self._start_or_join(parsed, settings, deadline)
            self._directory: int | None = directory
            undo.pop_all()

    @property
    def socket(self) -> str:
        """The path of the server's Unix socket. It is valid while this handle is open."""
        if self._directory is None:
            raise ClosedError("the server handle is closed")
        return self._served.address()

    @property
    def url(self) -> str:
        """The socket as a `unix://` URL, for `redis.Redis.from_url`."""
        return f"unix://{quote(os.fsencode(self.socket))}"

    def close(self) -> None:
        """Release the handle. If it was the last one, stop the server and wait until it has exited."""
        directory, self._directory = self._directory, None
        if directory is not None:
            with contextlib.closing(self._served):
                # Without an unlock: a forked process may share the descriptor, and with it the lock.
                posix.close(directory)
                self._stop_if_unused()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> str:
        raise TypeError("a server handle cannot be pickled or copied: pass its path or url")

    def __repr__(self) -> str:
        return f"<nokv.Server {str(self.path)!r}{' (closed)' if self._directory is None else ''}>"

    def _deadline(self, seconds: float, action: str) -> _Deadline:
        return _Deadline(seconds, f"the server of {self.path} does not {action}: see {self.path / '.serve/log'}")

    def _try_attach(self, directory: int) -> bool:
        """Take the shared lock of a handle, unless the server of earlier handles is about to stop."""
        if try_lock(directory, fcntl.LOCK_EX):
            if is_locked(self._served.watchdog):
                fcntl.flock(directory, fcntl.LOCK_UN)
                return False
            if not self._served.is_running():
                self._served.remove_launch()
        return try_lock(directory, fcntl.LOCK_SH)

    def _start_or_join(self, settings: dict[str, str], arguments: Iterable[str], deadline: _Deadline) -> int:
        served = self._served
        launch = served.load_launch()
        current = launch["settings"] if launch else {}
        if settings and settings != current and (launch or served.is_running()):
            names = ", ".join(sorted({name.replace("-", "_") for name, _ in settings.items() ^ current.items()}))
            raise ServerError(f"the server of {self.path} is already running with other settings: {names}")
        if (pid := self._wait_until_ready(deadline)) is not None:
            return pid
        if launch is None:
            served.save_launch({"settings": settings, "cwd": os.readlink("/proc/self/cwd")})
        self._start_watchdog(deadline)
        if (pid := self._wait_until_ready(deadline)) is not None:
            return pid
        if launch is None:
            served.remove_launch()
        log = (served.state / "log").read_text(errors="replace").strip()
        flags = re.findall(r"--([\w-]+)", log)
        hint = "".join(f" (check {name})" for name in arguments if name.replace("_", "-") in flags)
        raise ServerError(f"the server of {self.path} did not start{hint}:\n{log}")

    def _start_watchdog(self, deadline: _Deadline) -> None:
        """Return once the watchdog holds its lock, or has failed."""
        script = Path(__file__).with_name("_watchdog.py")
        with (self._served.state / "log").open("wb") as log:
            # In its own session, the server does not get the terminal's Ctrl-C.
            launcher = subprocess.Popen(
                [sys.executable, "-I", "-S", script, _program(), self._served.path()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not _is_for_other_servers(name)},
                start_new_session=True,
            )
        with launcher:
            try:
                while launcher.poll() is None:
                    deadline.pause()
            finally:
                launcher.kill()

    def _wait_until_ready(self, deadline: _Deadline) -> int | None:
        """Return the server's process id once it answers, or None once there is no server to wait for."""
        killed = None
        while self._served.is_running():
            pid = self._served.server_pid(deadline.left(), ping=True)
            if pid is not None and pid != killed:
                if not self._served.has_lost_database(pid):
                    return pid
                # It serves deleted data and refuses writes. The watchdog restarts it as after a crash.
                killed = pid
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            deadline.pause()
        return None

    def _stop_if_unused(self) -> None:
        served, sent = self._served, None
        kill_at = time.monotonic() + min(max(self._timeout, _STOP_SECONDS_MIN), STOP_SECONDS_MAX)
        deadline = self._deadline(STOP_SECONDS_MAX + _STOP_SECONDS_MIN, "stop")
        with opened(served.root) as directory:
            while True:
                with opened(served.closing) as turn:
                    deadline.lock(turn)
                    is_exclusive = try_lock(directory, fcntl.LOCK_EX)
                    if not is_exclusive and not is_locked(served.root):
                        # Another handle is open, or the watchdog has just exited.
                        return
                if not served.is_running():
                    if is_exclusive:
                        served.remove_launch()
                    return
                wanted = None
                if is_locked(served.watchdog):
                    # The watchdog stops the server when it gets this lock.
                    fcntl.flock(directory, fcntl.LOCK_UN)
                elif is_exclusive:
                    wanted = signal.SIGTERM
                if time.monotonic() > kill_at:
                    wanted = signal.SIGKILL
                if wanted and wanted != sent and (pid := served.server_pid(1, ping=False)):
                    sent = wanted
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, wanted)
                deadline.pause()


def _seconds(timeout: object) -> float:
    if isinstance(timeout, bool) or not isinstance(timeout, numbers.Real):
        raise TypeError(f"timeout must be a number of seconds, not {type(timeout).__name__}")
    if not float(timeout) >= 0:
        raise InvalidArgumentError(f"timeout must be at least 0, not {timeout}")
    return min(float(timeout), _TIMEOUT_SECONDS_MAX)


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
