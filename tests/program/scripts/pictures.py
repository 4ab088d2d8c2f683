"""Takes the manual's pictures of the status page. `.ci/page --pictures` runs it.

Arguments: the program, with the feature `cluster`, a Chromium, and a directory for data.
"""

import contextlib
import os
import random
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from playwright.sync_api import expect, sync_playwright
from resp import Client
from servers import Process, RedisServer, admin

NOKV, CHROMIUM, DATA = sys.argv[1], sys.argv[2], Path(sys.argv[3]).absolute()
DOCS = Path(__file__).resolve().parents[3] / "docs"
LOAD_SECONDS = 40
URL = r"(http://127\.0\.0\.1:\d+)"
expect.set_options(timeout=30_000)


def save(page, name, last):
    """Saves the top of the page, down to the element `last`."""
    box = page.locator(last).bounding_box()
    clip = {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": box["y"] + box["height"] + 8}
    page.screenshot(path=DOCS / name, clip=clip, full_page=True)


def standalone_server(browser, stack):
    command = [NOKV, "redis", "--workdir", "db", "--metrics-addr", "0"]
    server = RedisServer(stack, command, DATA / "server.log")
    page = browser.new_page(viewport={"width": 1200, "height": 900})
    page.goto(server.find(URL))

    # The curves need some history.
    end = time.monotonic() + LOAD_SECONDS
    with Client(server.port) as client:
        while time.monotonic() < end:
            keys = [f"user:{random.randrange(100_000)}" for _ in range(16)]
            client.pipeline([("SET", key, random.randbytes(200)) for key in keys[:4]] + [("GET", key) for key in keys])
    save(page, "page.png", "section:has(#load-title)")


def cluster_without_a_node(browser, stack):
    """The state in the tutorial, at its addresses."""
    addresses = [f"127.0.0.1:{20160 + number}" for number in (1, 2, 3)]
    nodes = []
    for number, address in enumerate(addresses, 1):
        flags = ["--store-id", number, "--addr", address, "--join", ",".join(addresses), "--metrics-addr", "0"]
        command = [NOKV, "serve", "--workdir", f"n{number}", *flags]
        nodes.append(Process(stack, command, DATA / f"n{number}.log"))
    admin(NOKV, ",".join(addresses), "init")
    admin(NOKV, ",".join(addresses), "status", "--wait")

    nodes[0].kill()
    page = browser.new_page(viewport={"width": 900, "height": 900})
    page.goto(nodes[2].find(URL))
    expect(page.get_by_text("down", exact=True)).to_be_visible()
    # Until the regions have new leaders.
    page.wait_for_timeout(4_000)
    save(page, "cluster-page.png", "#cluster")


with sync_playwright() as playwright:
    # Chromium's own sandbox does not work for root.
    chromium = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"] if os.geteuid() == 0 else [])
    for take in standalone_server, cluster_without_a_node:
        with contextlib.ExitStack() as processes:
            take(chromium, processes)
    chromium.close()
