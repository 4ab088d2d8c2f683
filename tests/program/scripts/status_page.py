"""Looks at the page of `nokv redis` as a browser shows it, and at that of `nokv cluster` where the program has one.

Arguments: the program, a Chromium, a directory for data, and maybe one for pictures.
"""

import contextlib
import http.server
import json
import os
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from playwright.sync_api import expect, sync_playwright
from resp import Client
from servers import Process

NOKV, CHROMIUM, DATA = sys.argv[1], sys.argv[2], Path(sys.argv[3]).absolute()
SHOTS = Path(sys.argv[4]) if len(sys.argv) > 4 else None
MARKUP = '<img src=x onerror="document.title=1">&amp;'
HIDDEN = "not-for-the-page"
PHONE = {"width": 360, "height": 740}
DESKTOP = {"width": 1280, "height": 900}
# A slow machine takes a while for the next answer.
expect.set_options(timeout=15_000)


@contextlib.contextmanager
def running(name, *args):
    """Runs the program until the `with` block ends."""
    with contextlib.ExitStack() as stack:
        process = Process(stack, [NOKV, *args], DATA / f"{name}.log")
        stack.callback(process.stop)
        yield process


class Load:
    """Clients' commands, until the `with` block ends."""

    def __init__(self, at):
        self.client = Client(int(at.rsplit(":", 1)[1]))
        self.go = True
        self.thread = threading.Thread(target=self.run)

    def run(self):
        self.client.must("CONFIG", "SET", "slowlog-log-slower-than", "0")
        while self.go:
            self.client.must("SET", MARKUP, HIDDEN)
            self.client.must("GET", MARKUP)
            time.sleep(0.002)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.go = False
        self.thread.join()
        self.client.close()


def number(page, name):
    """The number of a curve, by its name in the legend; None while it is not known."""
    text = page.locator("#load li", has_text=name).locator("b").inner_text()
    return None if text == "–" else float(text.replace(",", ""))


def wait_for_rate(page, name):
    end = time.monotonic() + 20
    while not number(page, name):
        assert time.monotonic() < end, f"{name} does not move"
        page.wait_for_timeout(100)


def open_page(browser, url, complaints, **how):
    page = browser.new_context(**how).new_page()

    def asked(request):
        if not request.url.startswith(url + "/"):
            complaints.append(f"asked {request.url}")

    page.on("request", asked)
    page.on("console", lambda message: complaints.append(f"console: {message.text}"))
    page.on("pageerror", lambda error: complaints.append(f"error: {error}"))
    page.goto(url + "/")
    return page


def assert_fits(page):
    """Nothing is wider than the screen, nor cut by the card that it is in."""
    wide = page.evaluate(
        """() => [document.documentElement, ...document.querySelectorAll("header, .health, .card, .card *:not(svg *)")]
            .filter((element) => element.scrollWidth > element.clientWidth + 1
                && getComputedStyle(element).display !== "inline")
            .map((element) => `${element.localName}#${element.id} ${element.textContent.slice(0, 40)}`)"""
    )
    assert not wide, f"too wide: {wide}"


def picture(page, name):
    if SHOTS:
        SHOTS.mkdir(parents=True, exist_ok=True)
        page.screenshot(path=SHOTS / f"{name}.png", full_page=True)


def hot_key_flags():
    config = DATA / "hot.toml"
    config.write_text("hot_ring_enabled = true\n")
    return ["--config", str(config)]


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
            expect(page.locator("#copies")).to_contain_text("No continuous backup runs")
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
            page.get_by_role("button", name="Pause").click()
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
        target.unlink()
        expect(page.locator("#copies dd")).to_contain_text(["working", "s ago"], timeout=60_000)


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


def wait_for_written_key(page):
    """Only the key's leader counts it, so this looks at each node in turn."""
    key = page.locator("#hot table", has_text="Most written").get_by_text(MARKUP)
    for attempt in range(60):
        page.get_by_role("button", name=f"Node {attempt % 3 + 1}").click()
        page.wait_for_timeout(250)
        if key.count():
            return
    raise AssertionError("no node shows the written key")


def look_at_cluster(browser):
    complaints = []
    directory = DATA / "cluster"
    flags = ["--redis-addr", "127.0.0.1:0", "--metrics-addr", "0", *hot_key_flags()]
    with running("cluster", "cluster", "--workdir", str(directory), *flags) as cluster:
        url = cluster.find(r"(http://127\.0\.0\.1:\d+)")
        told = json.loads((directory / "cluster.json").read_text())
        with Load(told["redis"]):
            page = open_page(browser, url, complaints, viewport=DESKTOP)
            phone = open_page(browser, url, complaints, viewport=PHONE)
            expect(page.locator("#health")).to_have_text("Healthy: all 3 nodes answer")
            wait_for_rate(page, "Redis commands")
            expect(page.locator("#regions tbody tr")).to_have_count(2)
            page.get_by_role("button", name="Node 2").click()
            expect(page.locator("#space-title")).to_have_text("Space on disk of node 2")
            wait_for_written_key(page)
            assert_fits(phone)
            assert_fits(page)
            picture(page, "cluster")
            picture(phone, "cluster-phone")
            # A node that hangs is shown as down, and comes back.
            node = told["nodes"][2]["pid"]
            os.kill(node, 19)
            expect(page.locator("#health")).to_contain_text("node 3 is down")
            expect(page.locator("#health p", has_text="does not answer")).to_contain_text("start the nodes")
            expect(page.get_by_role("button", name="Node 3")).to_contain_text("down")
            with urllib.request.urlopen(url + "/health") as answer:
                assert json.load(answer)["writable"], "two of three nodes are enough"
            picture(page, "cluster-down")
            os.kill(node, 18)
            expect(page.locator("#health")).to_have_text("Healthy: all 3 nodes answer")
            follow = ["cluster", "backup", "--follow", str(DATA / "cluster-backup"), "--workdir", str(directory)]
            with running("follower", *follow):
                expect(page.locator("#copies dd")).to_contain_text(["working", "s ago"], timeout=60_000)
        assert complaints == [], complaints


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
        look_at_backup(browser)
        look_at_troubled_replica(browser)
        if has_s3():
            look_at_s3_backup(browser)
        print("page of nokv redis: all checks")
        if has_cluster:
            look_at_cluster(browser)
            print("page of nokv cluster: all checks")
        browser.close()


main()
