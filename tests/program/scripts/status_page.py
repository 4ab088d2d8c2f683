"""Looks at the page of `nokv redis` as a browser shows it, and at that of `nokv cluster` where the program has one.

Arguments: the program, a Chromium, a directory for data, and maybe one for pictures.
"""

import contextlib
import http.server
import os
import re
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from cluster_pages import look_at_cluster, look_at_nodes
from page_viewer import (
    CHROMIUM,
    DATA,
    DESKTOP,
    HIDDEN,
    MARKUP,
    NOKV,
    PHONE,
    Load,
    assert_fits,
    hot_key_flags,
    open_page,
    picture,
    running,
    wait_for_rate,
)
from playwright.sync_api import expect, sync_playwright
from resp import Client
from servers import Process, free_port


def look_at_server(browser):
    complaints = []
    flags = ["--addr", "127.0.0.1:0", "--metrics-addr", "0", "--memory", "1GiB", *hot_key_flags()]
    with running("redis", "redis", "--workdir", str(DATA / "db"), *flags) as server:
        url = server.find(r"(http://127\.0\.0\.1:\d+)")
        with Load(server.find(r"serves .* at (127\.0\.0\.1:\d+)")):
            page = open_page(browser, url, complaints, color_scheme="light", viewport=DESKTOP)
            dark = open_page(browser, url, complaints, color_scheme="dark", viewport=DESKTOP)
            phone = open_page(browser, url, complaints, color_scheme="light", viewport=PHONE)
            expect(page.locator("#health")).to_have_text("Healthy")
            for name in ["Redis commands", "Reads", "Writes"]:
                wait_for_rate(page, name)
            expect(page.locator("#rows")).to_contain_text("counts rows, not commands")
            expect(page.locator("#work")).to_contain_text("of 1 GiB")
            expect(page.locator("#copies")).to_contain_text("and restart the server")
            # The keys are there as text, and made no element.
            for card in ["#hot", "#slow"]:
                expect(page.locator(card).get_by_text(MARKUP).first).to_be_visible()
            assert page.locator("main img").count() == 0
            assert HIDDEN not in page.content(), "the page shows a value"
            assert page.title() == "NoKV"
            background = "getComputedStyle(document.body).backgroundColor"
            assert page.evaluate(background) != dark.evaluate(background), "there is no dark mode"
            wait_for_rate(phone, "Reads")
            assert_fits(phone)
            assert_fits(page)
            assert_named(page)
            picture(page, "light")
            picture(dark, "dark")
            picture(phone, "phone")
            # Paused, nothing moves; then it goes on.
            page.get_by_role("button", name="Pause").click()
            expect(page.locator("#health")).to_contain_text("Paused. These numbers are from")
            page.wait_for_timeout(200)
            before = page.locator("#load").inner_text()
            page.wait_for_timeout(2_500)
            assert page.locator("#load").inner_text() == before, "it moves while it is paused"
            page.get_by_role("button", name="Resume").click()
        assert complaints == [], complaints
    # The server is gone: the browser itself complains now.
    expect(page.locator("#health")).to_contain_text("does not answer")
    expect(page.locator("#health")).to_have_attribute("data-state", "bad")
    picture(page, "gone")


def look_at_pair(browser):
    complaints = []
    flags = ["--addr", "127.0.0.1:0", "--metrics-addr", "0"]
    with running("master", "redis", "--workdir", str(DATA / "master"), *flags) as master:
        at = master.find(r"serves .* at (127\.0\.0\.1:\d+)")
        flags += ["--replicaof", at.replace(":", " ")]
        with running("replica", "redis", "--workdir", str(DATA / "replica"), *flags) as replica:
            of_master, of_replica = (
                open_page(browser, server.find(r"(http://127\.0\.0\.1:\d+)"), complaints, viewport=PHONE)
                for server in (master, replica)
            )
            expect(of_replica.locator("#links dd")).to_contain_text(["replica", at, "up", "ago", "B"])
            expect(of_master.locator("#links dd")).to_contain_text(["master", "1", "B"])
            expect(of_replica.locator("#space")).to_contain_text("Write-ahead log")
            expect(of_replica.locator("#space")).not_to_contain_text("live 0 B")
            assert_fits(of_replica)
            picture(of_replica, "replica-phone")
            assert complaints == [], complaints


@contextlib.contextmanager
def served(browser, name, *flags):
    """A server's page, and a client of it."""
    flags = ["--workdir", str(DATA / name), "--addr", "127.0.0.1:0", "--metrics-addr", "0", *flags]
    with running(name, "redis", *flags) as server:
        port = int(server.find(r"serves .* at 127\.0\.0\.1:(\d+)"))
        page = open_page(browser, server.find(r"served: (http://127\.0\.0\.1:\d+)"), [], viewport=PHONE)
        with Client(port) as client:
            yield page, client, port
        page.close()


def look_at_keys(browser):
    """Hot keys and the slow log spell a key alike, also for a pipeline's commit."""
    spellings = {
        b"tab\there": "db 3: tab\\x09here",
        "é".encode() + b"\xff": "db 3: é\\xff",
        ("x" + "🙂" * 40).encode(): "db 3: x" + "🙂" * 18 + "…",
    }
    with served(browser, "keys", "--slowlog-log-slower-than", "1", *hot_key_flags()) as (page, client, _):
        client.must("SWAPDB", 3, 5)
        client.must("SELECT", 3)
        for key, spelled in spellings.items():
            end = time.monotonic() + 20
            while not page.locator("#hot").get_by_text(spelled, exact=True).count():
                assert time.monotonic() < end, page.locator("#hot").inner_text()
                client.pipeline([["SET", key, "v"]] * 4)
                page.wait_for_timeout(100)
            expect(page.locator("#slow code").first).to_have_text(f"SET {spelled}")

        # Each time of expiry is a row of its own in the engine.
        written = page.locator("#hot table", has_text="Most written").locator("code")
        end = time.monotonic() + 20
        while written.all_inner_texts() != ["db 3: k"]:
            assert time.monotonic() < end, written.all_inner_texts()
            client.pipeline([["SET", "k", "v", "EX", 100]] * 20)
            page.wait_for_timeout(100)


def look_at_cache(browser):
    """The hits of the block cache cover all levels."""
    keys = [f"key:{n}" for n in range(5000)]
    with served(browser, "cache") as (page, client, _):
        expect(page.locator("#work")).to_contain_text("no lookups yet")
        client.pipeline([["SET", key, "v" * 100] for key in keys])
        client.must("BGREWRITEAOF")
        expect(page.locator("#space tbody td").nth(1)).to_contain_text("B")
        for _ in range(4):
            client.pipeline([["GET", key] for key in keys])
        hits = page.locator("#work div", has_text="Block cache hits").locator("dd")
        expect(hits).to_have_text(re.compile(r"^(9[5-9](\.\d)?|100) %$"))


def look_at_statistics(browser):
    """The page has each number of the Redis server, with the unit and help of its declaration."""
    with served(browser, "statistics") as (page, client, _):
        client.must("SET", "key", "v" * 3000)
        # An erasure flushes the key to a table.
        client.must("BGREWRITEAOF")
        expect(page.locator("#space tbody td").nth(1)).to_contain_text("B")
        page.get_by_text("All figures").click()
        row = page.locator("#statistics tr", has=page.get_by_text("counters.bytes_in", exact=True))
        expect(row).to_contain_text("Bytes received from clients.")
        expect(row.locator("td")).to_contain_text(" KiB")
        expect(page.locator("#keys").get_by_title("Reads of a missing key.")).to_contain_text("Misses")
        counters = page.request.get(page.url + "debug/vars").json()["NoKV.Redis"]["counters"]
        shown = page.locator("#statistics code").all_inner_texts()
        assert {f"counters.{name}" for name in counters} | {"engine.counters.reads"} <= set(shown), shown
        assert_fits(page)
        picture(page, "statistics-phone")
        assert not [path for path in shown if re.search("raft|^region|^transport", path)], shown

        names = page.locator("#statistics code")
        for words, found in [
            ("TOTAL_NET_INPUT", "counters.bytes_in"),
            ("connected_clients", "redis.connections_active"),
            ("nokv_redis_keyspace_hits_total", "keyspace.hits"),
            ("failed logins", "counters.auth_denied"),
        ]:
            page.get_by_role("searchbox").fill(words)
            expect(names).to_have_text([found])
        page.get_by_role("searchbox").fill("no such figure")
        expect(page.locator("#statistics")).to_contain_text("No figure matches")

        def redeclare(route):
            statistics = route.fetch().json()
            statistics["parts"]["NoKV.Redis"]["parts"]["keyspace"]["parts"]["keys"]["unit"] = "Seconds"
            route.fulfill(json=statistics)

        page.route("**/statistics.json", redeclare)
        page.reload()
        expect(page.locator("#keys dd").first).to_have_text("1 s")


def look_at_backup(browser):
    target = DATA / "backup"
    target.write_text("not a directory")
    with served(browser, "backed-up", "--nokv-backup", str(target)) as (page, client, _):
        client.must("CONFIG", "SET", "min-replicas-to-write", "1")
        for cause in ["the backup is", "too few replicas"]:
            expect(page.locator("#health p", has_text=cause)).to_contain_text("Next: ")
        expect(page.locator("#copies")).to_contain_text("failing")
        assert_fits(page)
        picture(page, "conditions-phone")

        page.get_by_role("button", name="Pause").click()
        expect(page.locator("#health p")).to_contain_text(["the backup is", "too few replicas", "Paused"])
        page.get_by_role("button", name="Resume").click()
        target.unlink()
        expect(page.locator("#copies dd")).to_contain_text(["working", "s ago"], timeout=60_000)


def look_at_full_backup_disk(browser):
    """The server has a small disk for its backup, in a mount namespace of its own."""
    disk = DATA / "small-disk"
    disk.mkdir()
    mounted = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        'mount -t tmpfs -o size=1m tmpfs "$0" && exec "$@"',
        disk,
    ]
    if subprocess.run([*mounted, "true"], capture_output=True).returncode != 0:
        print("a full backup disk was NOT looked at: this user cannot mount one")
        return

    port, metrics = free_port(), free_port()
    flags = [
        "--workdir",
        DATA / "full",
        "--addr",
        f"127.0.0.1:{port}",
        "--metrics-addr",
        metrics,
        "--nokv-backup",
        disk / "backup",
    ]
    with contextlib.ExitStack() as stack:
        server = Process(stack, [*mounted, NOKV, "redis", *flags], DATA / "full.log")
        server.find(r"(serves) .* at 127")
        page = open_page(browser, f"http://127.0.0.1:{metrics}", [], viewport=PHONE)
        with Client(port) as client:
            client.pipeline([["SET", n, os.urandom(10_000)] for n in range(300)])
        expect(page.locator("#health p")).to_have_count(1)
        expect(page.locator("#health")).to_contain_text("Next: free some space on the backup's disk", timeout=60_000)
        expect(page.locator("#health")).to_contain_text("needs a restart")
        page.close()


class ReadOnlyBucket(http.server.BaseHTTPRequestHandler):
    """An empty bucket that refuses uploads."""

    def answer(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        is_listing = "list-type=2" in self.path
        self.answer(*((200, b"<ListBucketResult/>") if is_listing else (404, b"<Error><Code>NoSuchKey</Code></Error>")))

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(403, b"<Error><Code>AccessDenied</Code></Error>")

    def log_message(self, *_):
        pass


def look_at_s3_backup(browser):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), ReadOnlyBucket) as bucket:
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        os.environ.update(
            AWS_ENDPOINT_URL=f"http://127.0.0.1:{bucket.server_port}",
            AWS_ALLOW_HTTP="true",
            AWS_ACCESS_KEY_ID="id",
            AWS_SECRET_ACCESS_KEY=HIDDEN,
        )
        with served(browser, "on-s3", "--nokv-backup", "s3://bucket/backup") as (page, _, _):
            expect(page.locator("#copies dd")).to_contain_text(["failing", "none yet"])
            expect(page.locator("#health")).to_contain_text("AccessDenied")
            assert HIDDEN not in page.content(), "the page shows a secret"
        bucket.shutdown()


def slow_link(port):
    """Returns a port that forwards one connection to `port`, and its replies at 20 KB a second."""
    listener = socket.create_server(("127.0.0.1", 0))

    def copy(source, sink, pause):
        with contextlib.suppress(OSError):
            while data := source.recv(1009):
                sink.sendall(data)
                time.sleep(pause)

    def forward():
        with listener, listener.accept()[0] as near, socket.create_connection(("127.0.0.1", port)) as far:
            threading.Thread(target=copy, args=(near, far, 0), daemon=True).start()
            copy(far, near, 0.05)

    threading.Thread(target=forward, daemon=True).start()
    return listener.getsockname()[1]


def look_at_troubled_replica(browser):
    with served(browser, "guarded") as (_, master, port), served(browser, "troubled") as (page, replica, _):
        master.must("CONFIG", "SET", "requirepass", HIDDEN)
        replica.must("CONFIG", "SET", "masterauth", "wrong")
        replica.must("REPLICAOF", "127.0.0.1", port)
        expect(page.locator("#health")).to_contain_text("refuses its password. Next: correct masterauth")

        replica.must("REPLICAOF", "NO", "ONE")
        replica.must("CONFIG", "SET", "masterauth", HIDDEN)
        replica.must("REPLICAOF", "127.0.0.1", slow_link(port))
        expect(page.locator("#links dd")).to_contain_text(["replica", "up"])
        master.pipeline([["SET", f"key:{n}", "v" * 200] for n in range(3000)])
        expect(page.locator("#health")).to_contain_text("this replica is behind its master")


def assert_named(page):
    """What a screen reader needs: each section, picture and button has a name."""
    for role, least in [("region", 6), ("img", 2), ("button", 1)]:
        found = page.get_by_role(role).all()
        assert len(found) >= least, f"{len(found)} of {role}"
        for element in found:
            name = element.evaluate(
                """(e) => e.getAttribute("aria-label")
                    ?? document.getElementById(e.getAttribute("aria-labelledby"))?.textContent
                    ?? e.textContent"""
            )
            assert name.strip(), f"a {role} has no name"


def has_s3():
    # No build gets as far as the network without the name of a bucket.
    restore = [NOKV, "restore", "s3://", "--workdir", str(DATA / "none")]
    return "--features s3" not in subprocess.run(restore, capture_output=True, text=True).stderr


def main():
    # An even number of nodes is refused by every build that has a cluster.
    two = [NOKV, "cluster", "--nodes", "2", "--redis-addr", "127.0.0.1:0", "--workdir", str(DATA / "two")]
    has_cluster = "does not support clusters" not in subprocess.run(two, capture_output=True, text=True).stderr
    with sync_playwright() as playwright:
        # Chromium's own sandbox does not work for root.
        flags = ["--no-sandbox"] if os.geteuid() == 0 else []
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=flags)
        look_at_server(browser)
        look_at_pair(browser)
        look_at_keys(browser)
        look_at_statistics(browser)
        look_at_cache(browser)
        look_at_backup(browser)
        look_at_full_backup_disk(browser)
        look_at_troubled_replica(browser)
        if has_s3():
            look_at_s3_backup(browser)
        print("page of nokv redis: all checks")
        if has_cluster:
            look_at_cluster(browser)
            look_at_nodes(browser)
            print("page of nokv cluster: all checks")
        browser.close()


main()
