"""Checks that a running layout is closed. The tests of the packages, the chart and the Compose file share it.

It stores a marked key and value with credentials. Then no port of the layout's processes may show either to a client
without credentials, and no file that others may read may have them. Needs Linux, and the layout's usual port numbers.
"""

import argparse
import contextlib
import dataclasses
import http.client
import os
import secrets
import socket
import ssl
import stat
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

REDIS_PORT, METRICS_PORT, NATIVE_PORTS = 6380, 9090, (20160, 2379)
PAGES = ("/", "/metrics", "/debug/vars", "/health")
TIMEOUT_SECONDS = 60
# Statistics name a busy key only after a node has reported it.
BUSY_SECONDS = 8

Address = tuple[str, int]


@dataclasses.dataclass
class Layout:
    nokv: str
    pids: list[int]
    # The directories and files with its data, logs and settings.
    paths: list[Path]
    password: str = ""
    user: str = "default"
    # The directory of `nokv cluster certs`. With --app app, if the Redis port has TLS.
    certs: Path | None = None
    has_redis_tls: bool = False


def listeners(pid: int) -> Iterator[Address]:
    """The TCP addresses at which a process listens. Loopback stands for all interfaces."""
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(os.readlink(descriptor))
    for table in Path(f"/proc/{pid}/net").glob("tcp*"):
        for fields in map(str.split, table.read_text().splitlines()[1:]):
            if fields[3] == "0A" and f"socket:[{fields[9]}]" in sockets:
                digits, port = fields[1].split(":")
                host = socket.inet_ntoa(bytes.fromhex(digits)[::-1]) if int(digits, 16) else "127.0.0.1"
                yield host, int(port, 16)


def ask_redis(address: Address, commands: list[str], tls: ssl.SSLContext | None) -> bytes:
    """All that the server sends before it closes the connection."""
    answer = b""
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(socket.create_connection(address, TIMEOUT_SECONDS))
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            if tls:
                client = stack.enter_context(tls.wrap_socket(client, server_hostname="localhost"))
            client.sendall("".join(f"{line}\r\n" for line in [*commands, "QUIT"]).encode())
            while part := client.recv(1 << 16):
                answer += part
    return answer


def redis_tls(layout: Layout, with_certificate: bool) -> ssl.SSLContext | None:
    if not layout.has_redis_tls:
        return None
    context = ssl.create_default_context(cafile=layout.certs / "ca.pem")
    if with_certificate:
        context.load_cert_chain(layout.certs / "app.pem", layout.certs / "app.key")
    return context


def ask_as_user(layout: Layout, address: Address, commands: list[str]) -> bytes:
    quoted = "".join(f"\\x{byte:02x}" for byte in layout.password.encode())
    login = [f'AUTH {layout.user} "{quoted}"'] if layout.password else []
    return ask_redis(address, login + commands, redis_tls(layout, True))


def ask_native(layout: Layout, address: Address, command: list[str], has_tls: bool, certificate: str = "") -> bytes:
    flags = [f"--cluster={address[0]}:{address[1]}"]
    if has_tls:
        flags.append(f"--cluster-ca={layout.certs}/ca.pem")
    if certificate:
        flags.append(f"--cluster-cert={layout.certs}/{certificate}.pem")
        flags.append(f"--cluster-key={layout.certs}/{certificate}.key")
    done = subprocess.run([layout.nokv, *command, *flags], env={}, capture_output=True, timeout=TIMEOUT_SECONDS)
    return done.stdout + done.stderr


def shown_to_strangers(layout: Layout, address: Address, key: str) -> Iterator[tuple[str, bytes]]:
    """What each client without credentials gets at this port."""
    if address[1] == REDIS_PORT:
        reads = [f"GET {key}", "KEYS *", "SLOWLOG GET"]
        yield "a plain client", ask_redis(address, reads, None)
        if layout.has_redis_tls:
            yield "a client without a certificate", ask_redis(address, reads, redis_tls(layout, False))
        if layout.has_redis_tls and layout.password:
            yield "a client without the password", ask_redis(address, reads, redis_tls(layout, True))
    elif address[1] == METRICS_PORT:
        for page in PAGES:
            with contextlib.closing(http.client.HTTPConnection(*address, TIMEOUT_SECONDS)) as client:
                client.request("GET", page)
                reply = client.getresponse()
                assert reply.status in (200, 503), f"{address}{page}: {reply.status}"
                yield f"a client of {page}", reply.read()
    else:
        assert address[1] in NATIVE_PORTS, f"the layout has opened the unknown port {address}"
        scan = ["scan", "--prefix=app:"]
        yield "a plain client", ask_native(layout, address, scan, False)
        if layout.certs:
            yield "a client without a certificate", ask_native(layout, address, scan, True)
            assert key.encode() in ask_native(layout, address, scan, True, "node"), "even a node cannot scan"
        if layout.has_redis_tls:
            yield "the application's certificate", ask_native(layout, address, scan, True, "app")


def check_files(layout: Layout, marks: list[bytes]) -> None:
    is_stored = False
    for file in (file for path in layout.paths for file in [path, *path.rglob("*")]):
        if file.is_symlink() or not file.is_file():
            continue
        # A server may delete a file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            mode, content = file.stat().st_mode, file.read_bytes()
            if any(mark in content for mark in marks):
                is_stored = True
                assert not mode & (stat.S_IRGRP | stat.S_IROTH), f"{file} has data, and the mode {mode:o}"
            # The service reads its settings through its group.
            if layout.password and layout.password.encode() in content:
                assert not mode & stat.S_IROTH, f"{file} has the password, and the mode {mode:o}"
    assert is_stored, f"the data is not in {layout.paths}"


def check(layout: Layout) -> None:
    # The key is one that the manual's user `app` may write.
    name, value = secrets.token_hex(8), secrets.token_hex(8)
    key, marks = f"app:{name}", [name.encode(), value.encode()]
    addresses = sorted({address for pid in layout.pids for address in listeners(pid)})
    gateway = next(address for address in addresses if address[1] == REDIS_PORT)
    answer = ask_as_user(layout, gateway, [f"SET {key} {value}", f"GET {key}"])
    assert value.encode() in answer, f"the credentials do not work: {answer!r}"

    has_metrics = any(port == METRICS_PORT for _, port in addresses)
    end = time.monotonic() + BUSY_SECONDS
    while has_metrics and time.monotonic() < end:
        for _ in range(20):
            ask_as_user(layout, gateway, [f"GET {key}", f"SET {key} {value}"] * 5)

    # The metrics come first, while the key is still busy.
    for address in sorted(addresses, key=lambda address: address[1] != METRICS_PORT):
        for who, shown in shown_to_strangers(layout, address, key):
            assert not any(mark in shown for mark in marks), f"{address} shows data to {who}"
    check_files(layout, marks)
    if layout.password:
        for pid in layout.pids:
            assert layout.password.encode() not in Path(f"/proc/{pid}/cmdline").read_bytes(), "ps shows the password"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, epilog="The password is in the variable PASSWORD.")
    parser.add_argument("nokv")
    parser.add_argument("pid", type=int)
    parser.add_argument("paths", type=Path, nargs="+")
    parser.add_argument("--user", default="default")
    parser.add_argument("--certs", type=Path, help="for TLS on the Redis port and the native port")
    args = parser.parse_args()
    check(Layout(args.nokv, [args.pid], args.paths, os.environ["PASSWORD"], args.user, args.certs, bool(args.certs)))
