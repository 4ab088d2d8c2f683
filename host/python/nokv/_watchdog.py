"""Runs the server of `serve`, and stops it when no handle is left: `_watchdog.py PROGRAM DIR [FLAG...]`.

It runs as a script in a process of its own, so it also notices handles whose processes were killed. `_server.py`
describes the locks.
"""

import fcntl
import os
import subprocess
import sys
import threading

# After this time the server is killed, which loses no acknowledged write.
STOP_SECONDS_MAX = 60
# The size of `sun_path`, without its terminator.
_SOCKET_PATH_BYTES_MAX = 107


def socket_path(path: str, directory: int) -> str:
    """Return the address of the server of `path`, which this process has open as `directory`."""
    address = f"{path}/.serve/redis.sock"
    if len(os.fsencode(address)) <= _SOCKET_PATH_BYTES_MAX:
        return address
    # A shorter name for the same file. Not /proc/self, because other processes use it too.
    return f"/proc/{os.readlink('/proc/self')}/fd/{directory}/.serve/redis.sock"


def main(program: str, path: str, *flags: str) -> None:
    directory = os.open(path, os.O_RDONLY)
    alive = os.open(f"{path}/.serve/alive", os.O_RDONLY | os.O_CREAT, 0o600)
    try:
        fcntl.flock(alive, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        # A caller was killed just after it had started another watchdog.
        return
    # The caller waits for the parent, so it is left with no child process to reap.
    if os.fork():
        os._exit(0)
    listen = ["--port", "0", "--unixsocket", socket_path(path, directory), "--unixsocketperm", "600"]
    # The server must remain this process's child, whatever a configuration file says.
    command = [program, "redis", "--workdir", path, "--daemonize", "no", *listen, *flags]
    server = subprocess.Popen(command, pass_fds=[alive])
    os.close(alive)

    def stop_when_unused() -> None:
        fcntl.flock(directory, fcntl.LOCK_EX)
        server.terminate()
        try:
            server.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            server.kill()

    threading.Thread(target=stop_when_unused, daemon=True).start()
    server.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
