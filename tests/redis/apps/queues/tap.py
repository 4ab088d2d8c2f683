"""A TCP relay between a worker and its gateway that records the outcome of each BRPOP. It changes no byte."""

import contextlib
import re
import select
import socket
import socketserver
import threading
import time

from history import History

POP = re.compile(rb"\$5\r\nbrpop\r\n", re.IGNORECASE)
NIL = (b"*-1\r\n", b"_\r\n")
# Celery's MULTI, ZADD, HSET unacked, EXEC, and the end of its reply.
STORE = re.compile(rb"\$4\r\nHSET\r\n\$7\r\nunacked\r\n")
STORED = re.compile(rb"\*2\r\n:\d+\r\n:\d+\r\n$")


class Exchange:
    """A request or pipeline and its replies. Both libraries read all replies before they send again."""

    def __init__(self, history: History, popped_job: bytes) -> None:
        self.history, self.popped_job = history, popped_job
        self.start, self.request, self.reply, self.recorded = time.monotonic(), b"", b"", False

    def receive(self, data: bytes) -> None:
        self.reply += data
        if self.recorded:
            return
        if POP.search(self.request):
            if job := re.search(self.popped_job, self.reply):
                self.history.delivered[int(job[1])] = time.monotonic()
            self.recorded = job is not None or self.reply in NIL
            if self.reply.startswith(b"-"):
                self.finish()
        elif STORE.search(self.request) and STORED.search(self.reply):
            for number in re.findall(self.popped_job, self.request):
                self.history.stored_again[int(number)] = time.monotonic()
            self.recorded = True

    def finish(self) -> None:
        if not self.recorded and POP.search(self.request):
            self.history.unanswered.append((self.start, time.monotonic()))
        self.recorded = True


def relay(worker: socket.socket, port: int, history: History, popped_job: bytes) -> None:
    exchange = Exchange(history, popped_job)
    # A failure on either side closes both, which is how the other side learns of it.
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)) as gateway:
        for side in worker, gateway:
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := (side := select.select([gateway, worker], [], [])[0][0]).recv(1 << 16):
            if side is gateway:
                exchange.receive(data)
                worker.sendall(data)
                continue
            if exchange.reply:
                exchange.finish()
                exchange = Exchange(history, popped_job)
            if not exchange.request:
                exchange.start = time.monotonic()
            exchange.request += data
            gateway.sendall(data)
    exchange.finish()


def start(stack: contextlib.ExitStack, port: int, history: History, popped_job: bytes) -> int:
    """Relays to the gateway at `port` until `stack` unwinds, and returns the relay's port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            relay(self.request, port, history, popped_job)

    server = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler))
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_address[1]
