"""Runs the server of `serve`, restarts it after a crash, and stops it when unused: `_watchdog.py PROGRAM DIR`.

It runs as a script in a process of its own, so it also notices handles whose processes were killed. `_served.py`
describes the locks.
"""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parent.parent))

from nokv import _settings
from nokv._served import POLL_SECONDS, STOP_SECONDS_MAX, Served

_BACKOFF_FIRST_SECONDS = 0.05
_BACKOFF_SECONDS_MAX = 3
# A server that ran this long resets the backoff.
_STABLE_SECONDS = 10
_FAILED_STARTS_MAX = 8
# The server records each `CONFIG SET` in this file.
_CHANGES = "launch-changes.conf"


class _Watchdog:
    def __init__(self, program: str, served: Served) -> None:
        self._program, self._served = program, served
        self._unused = threading.Event()
        # Held to start a server and to set `_unused`, so that none starts afterwards.
        self._starting = threading.Lock()
        self._server: subprocess.Popen[bytes] | None = None

    def supervise(self) -> None:
        backoff, failed_starts, is_restart = _BACKOFF_FIRST_SECONDS, 0, False
        while server := self._start():
            start = time.monotonic()
            failed_starts = 0 if self._becomes_ready(server) else failed_starts + 1
            status = server.wait()
            # SHUTDOWN is no crash, and `serve` reports a server that refuses to start.
            if status == 0 or (status > 0 and failed_starts and not is_restart):
                return
            print(f"the server ended with status {status}", file=sys.stderr)
            if time.monotonic() - start > _STABLE_SECONDS:
                backoff = _BACKOFF_FIRST_SECONDS
            if failed_starts == _FAILED_STARTS_MAX or self._unused.wait(backoff):
                return
            backoff, is_restart = min(2 * backoff, _BACKOFF_SECONDS_MAX), True

    def stop_when_unused(self) -> None:
        # Held until this process exits.
        fcntl.flock(os.open(self._served.root, os.O_RDONLY), fcntl.LOCK_EX)
        with self._starting:
            try:
                self._served.remove_launch()
            except OSError as error:
                print(f"cannot remove the saved settings: {error}", file=sys.stderr)
            self._unused.set()
        if self._server is not None:
            self._server.terminate()
            time.sleep(STOP_SECONDS_MAX)
            self._server.kill()

    def _becomes_ready(self, server: subprocess.Popen[bytes]) -> bool:
        while server.poll() is None:
            if self._served.server_pid(1, ping=True) is not None:
                return True
            time.sleep(POLL_SECONDS)
        return False

    def _start(self) -> subprocess.Popen[bytes] | None:
        with self._starting:
            launch = self._served.load_launch()
            # The settings are also gone if the directory was deleted.
            if launch is None or self._unused.is_set():
                return None
            cwd = launch["cwd"] if os.access(launch["cwd"], os.X_OK) else None
            # The server gets its own descriptor of `.serve`, because it may outlive this process.
            state = self._served.state
            env = {**os.environ, "NOKV_CONFIG_CHANGES_FILE": str(state / _CHANGES)}
            with self._served.alive.open() as alive:
                fcntl.flock(alive, fcntl.LOCK_EX)
                command, descriptors = self._command(launch["settings"]), [alive.fileno(), int(state.name)]
                self._server = subprocess.Popen(command, pass_fds=descriptors, cwd=cwd, env=env)
            return self._server

    def _command(self, settings: dict[str, str]) -> list[str]:
        served = self._served
        # The server must remain this process's child, whatever a configuration file says.
        command = [self._program, "redis", "--workdir", served.path(), "--daemonize", "no", "--port", "0"]
        # The server unlinks this path when it exits. By then, the usual one may be the socket of another server.
        command += ["--unixsocket", served.shared_path("redis.sock"), "--unixsocketperm", "600"]
        secrets = b""
        for name, text in settings.items():
            if _settings.is_secret(name):
                secrets += _settings.line(name, text)
            else:
                command += [f"--{name}", self._file_or_copy(name, text) if name in ("config", "include") else text]
        if secrets:
            served.write("launch-secrets.conf", secrets)
            command += ["--include", served.shared_path("launch-secrets.conf")]
        if (served.state / _CHANGES).exists():
            command += ["--include", served.shared_path(_CHANGES)]
        return command

    def _file_or_copy(self, name: str, path: str) -> str:
        """Return `path`, or its copy from an earlier start if it was a temporary file."""
        copy = f"launch-{name}{Path(path).suffix}"
        if os.path.isfile(path) and os.access(path, os.R_OK):
            self._served.write(copy, Path(path).read_bytes())
        elif (self._served.state / copy).exists():
            return self._served.shared_path(copy)
        return path


def main(program: str, path: str) -> None:
    # Both are inherited from the caller. If SIGCHLD is ignored, every exit status reads as 0.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    served = Served(Path(path))
    fcntl.flock(os.open(served.watchdog, os.O_RDONLY), fcntl.LOCK_EX)
    # The caller waits for the parent, so it is left with no child process to reap.
    if os.fork():
        os._exit(0)
    watchdog = _Watchdog(program, served)
    threading.Thread(target=watchdog.stop_when_unused, daemon=True).start()
    watchdog.supervise()


if __name__ == "__main__":
    main(*sys.argv[1:])
