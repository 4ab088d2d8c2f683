"""HAProxy and the unmodified programs behind it, configured as docs/applications.md says."""

import csv
import http.client
import json
import random
import re
import socket
import string
from contextlib import closing
from pathlib import Path
from typing import Protocol

from resp import Failure
from servers import Process, Servers, free_port

MANUAL = Path(__file__).resolve().parents[4] / "docs/applications.md"
PASSWORD = "SECRET"


def from_manual(pattern: str) -> str:
    match = re.search(pattern, MANUAL.read_text(), re.DOTALL)
    if not match:
        raise Failure(f"{MANUAL} does not match {pattern}")
    return match[1]


def code_block(language: str) -> str:
    return from_manual(f"```{language}\n(.*?)```")


def request(port: int, method: str, path: str, body: bytes | None = None) -> bytes | None:
    """Returns the body of the response, or None if the request failed."""
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request(method, path, body, {"Accept": "application/json"})
            response = connection.getresponse()
            return response.read() if response.status in (200, 201) else None
    except (OSError, http.client.HTTPException):
        return None


def text_of(number: int) -> bytes:
    """Words that occur in the text of no other number."""
    rng = random.Random(number)
    return " ".join("".join(rng.choices(string.ascii_lowercase, k=10)) for _ in range(12)).encode()


def configure(servers: Servers, name: str, file: str, text: str) -> Path:
    """Creates a program's folder with a configuration file, and returns the path of its log."""
    folder = servers.folder / name
    folder.mkdir()
    (folder / file).write_text(text)
    return folder / "log"


class HAProxy:
    def __init__(self, servers: Servers) -> None:
        self.stats_port = free_port()
        config = f"global\n maxconn 400\n stats socket 127.0.0.1:{self.stats_port}\n{code_block('haproxy')}"
        log = configure(servers, "haproxy", "haproxy.cfg", config)
        self.process = Process(servers, ["haproxy", "-f", "haproxy.cfg"], log)

    def healthy(self) -> set[str]:
        """The names of the servers that receive connections."""
        self.process.check_running()
        with socket.create_connection(("127.0.0.1", self.stats_port), 60) as stats:
            stats.sendall(b"show stat\n")
            rows = csv.DictReader(stats.makefile())
            return {row["svname"] for row in rows if row["status"].startswith("UP")} - {"BACKEND"}


class Program(Protocol):
    name: str
    process: Process

    def write(self, number: int) -> bool:
        """Stores an item, and returns whether the program acknowledged it."""

    def missing(self, numbers: list[int]) -> list[int]:
        """The items that the program cannot read back."""


class Filer:
    """SeaweedFS. The files are so small that the filer stores their content in Redis too."""

    def __init__(self, servers: Servers, weed: str, store: str) -> None:
        self.name, self.port = f"SeaweedFS ({store})", free_port()
        setting = from_manual(rf"`\[{store}\]`: `(.*?)`")
        config = f'[{store}]\nenabled = true\n{setting}\npassword = "{PASSWORD}"\nkeyPrefix = "{store}:"\n'
        command = [weed, "server", "-ip=127.0.0.1", "-dir=.", "-master.volumeSizeLimitMB=16", "-filer"]
        command += [f"-filer.port={self.port}", "-filer.saveToFilerLimit=1024", "-filer.localSocket=filer.sock"]
        command += [f"-master.port={free_port()}", f"-volume.port={free_port()}"]
        for service in ("master", "volume", "filer"):
            port = free_port()
            command.append(f"-{service}.port.grpc={port}")
            # SeaweedFS leaves these sockets outside its directory.
            servers.callback(Path(f"/tmp/seaweedfs-{service}-grpc-{port}.sock").unlink, missing_ok=True)
        self.process = Process(servers, command, configure(servers, store, "filer.toml", config))

    def write(self, number: int) -> bool:
        return request(self.port, "PUT", f"/files/{number}", text_of(number)) is not None

    def missing(self, numbers: list[int]) -> list[int]:
        listing = json.loads(request(self.port, "GET", "/files/?limit=100000") or "{}")
        listed = {entry["FullPath"] for entry in listing.get("Entries") or []}
        return [
            number
            for number in numbers
            if f"/files/{number}" not in listed or request(self.port, "GET", f"/files/{number}") != text_of(number)
        ]


RSPAMD_CONFIG = string.Template("""
options {
    filters = ""; tempdir = "."; disable_hyperscan = true; url_tld = "suffixes";
    dns { nameserver = "127.0.0.1"; }
}
logging { type = "console"; level = "warning"; }
actions { reject = 15; }
redis { $setting password = "$password"; }
worker "controller" { bind_socket = "127.0.0.1:$port"; secure_ip = "127.0.0.1"; }
classifier "bayes" {
    backend = "redis"; new_schema = true; min_token_hits = 1;
    tokenizer { name = "osb"; }
    cache { type = "redis"; }
    statfile { symbol = "BAYES_HAM"; spam = false; }
    statfile { symbol = "BAYES_SPAM"; spam = true; }
}
""")


class Rspamd:
    """Trains the Bayes classifier. A message is classified correctly only if its own tokens are stored."""

    CLASSES = ("ham", "spam")
    PROBABILITY_PERCENT_MIN = 80

    def __init__(self, servers: Servers) -> None:
        self.name, self.port = "rspamd", free_port()
        config = RSPAMD_CONFIG.substitute(setting=from_manual("`(servers = .*?)`"), password=PASSWORD, port=self.port)
        log = configure(servers, "rspamd", "rspamd.conf", config)
        # Compiling the real list of domain suffixes would delay the start.
        log.with_name("suffixes").write_text("test\n")
        command = ["rspamd", "--no-fork", "--insecure", "--config=rspamd.conf", f"--var=DBDIR={log.parent}"]
        self.process = Process(servers, command, log)

    def post(self, path: str, number: int) -> bytes:
        return request(self.port, "POST", path, b"Content-Type: text/plain\r\n\r\n" + text_of(number)) or b"{}"

    def write(self, number: int) -> bool:
        # rspamd 3.4 reports success even if Redis refuses the write or times out. So a write counts as acknowledged
        # once rspamd has read it back, without logging an error.
        log_bytes = self.process.log.stat().st_size
        self.post(f"/learn{self.CLASSES[number % 2]}", number)
        return self.is_learned(number) and self.process.log.stat().st_size == log_bytes

    def is_learned(self, number: int) -> bool:
        symbols = json.loads(self.post("/checkv2", number)).get("symbols", {})
        symbol = symbols.get(f"BAYES_{self.CLASSES[number % 2].upper()}")
        # An unknown message can get a weak verdict from its size and structure.
        return symbol is not None and float(symbol["options"][0].rstrip("%")) >= self.PROBABILITY_PERCENT_MIN

    def missing(self, numbers: list[int]) -> list[int]:
        # On a busy machine, a read can exceed rspamd's short timeout.
        return [number for number in numbers if not any(self.is_learned(number) for _ in range(3))]
