"""Starts a cluster of one node and its gateways, for sentinel.py and cluster_cache.py."""

import contextlib
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "support/python"))

import redis
from servers import Process, wait_for

TIMEOUT = 60
checks = 0


def same(found, wanted):
    global checks
    checks += 1
    if found != wanted:
        raise AssertionError(f"found {found!r}, wanted {wanted!r}")


def until(what, look):
    return wait_for(look, what, TIMEOUT)


class Server(Process):
    """A process that prints its address."""

    def __init__(self, stack, command, log, pattern):
        super().__init__(stack, command, log)
        self.port = int(self.find(pattern))
        self.address = ("127.0.0.1", self.port)

    def client(self, **options):
        return redis.Redis(*self.address, decode_responses=True, socket_timeout=TIMEOUT, **options)


class Link:
    """A proxy to the node that can be cut."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.whole = threading.Event()
        self.whole.set()

    def serve(self, target):
        while True:
            near, _ = self.listener.accept()
            with contextlib.suppress(OSError):
                far = socket.create_connection(target)
                for ends in (near, far), (far, near):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                self.whole.wait()
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class World(contextlib.ExitStack):
    """Gateways reach the node through `link`."""

    def __init__(self, program):
        super().__init__()
        self.program, self.count = program, 0
        self.root = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))

    def run(self, pattern, *args):
        self.count += 1
        return Server(self, [self.program, *args], self.root / f"{self.count}.log", pattern)

    def start_cluster(self):
        self.link = Link()
        self.cluster = f"127.0.0.1:{self.link.port}"
        args = ["--workdir", str(self.root / "node"), "--store-id", "1", "--advertise", self.cluster]
        node = self.run(r"listens at 127\.0\.0\.1:(\d+)", "serve", "--addr", "127.0.0.1:0", *args)
        threading.Thread(target=self.link.serve, args=(node.address,), daemon=True).start()
        self.command("cluster", "init")

    def command(self, *args):
        subprocess.run([self.program, *args, "--cluster", self.cluster], check=True, stdout=subprocess.DEVNULL)

    def redis(self, *args):
        return self.run(r" at 127\.0\.0\.1:(\d+): redis-cli", "redis", "--addr", "127.0.0.1:0", *args)

    def gateway(self, *args):
        return self.redis("--cluster", self.cluster, "--insecure", *args)
