"""Looks at the pages of `nokv cluster`, of a node and of a separate gateway. status_page.py runs these checks."""

import contextlib
import json
import os
import re
import signal
import subprocess
import urllib.request

from page_viewer import (
    DATA,
    DESKTOP,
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
from playwright.sync_api import expect
from servers import Process, free_port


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
            expect(page.locator("#name")).to_have_text("NoKV cluster")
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
            os.kill(node, signal.SIGSTOP)
            expect(page.locator("#health p")).to_have_text([re.compile("node 3 .* does not answer.* start the nodes")])
            expect(page.get_by_role("button", name="Node 3")).to_contain_text("down")
            with urllib.request.urlopen(url + "/health") as answer:
                assert json.load(answer)["writable"], "two of three nodes are enough"
            picture(page, "cluster-down")
            os.kill(node, signal.SIGCONT)
            expect(page.locator("#health")).to_have_text("Healthy: all 3 nodes answer")
            follow = ["cluster", "backup", "--follow", str(DATA / "cluster-backup"), "--workdir", str(directory)]
            with running("follower", *follow):
                expect(page.locator("#copies dd")).to_contain_text(["working", "s ago"], timeout=60_000)
                for node in told["nodes"][1:]:
                    os.kill(node["pid"], signal.SIGSTOP)
                expect(page.locator("#health p")).to_have_text([re.compile("^Unavailable: .* nodes 2, 3 are down")])
                expect(page.locator("#copies")).to_contain_text("Last known state")
                expect(page.locator("#copies dd")).to_contain_text(["working", "s ago"])
                for node in told["nodes"][1:]:
                    os.kill(node["pid"], signal.SIGCONT)
                expect(page.locator("#copies")).not_to_contain_text("Last known state")
        assert complaints == [], complaints


def look_at_nodes(browser):
    """From before `cluster init` until two of three nodes are down, each cause has one banner."""
    # The nodes get their ids in the order of their addresses.
    addresses = sorted(f"127.0.0.1:{free_port()}" for _ in range(3))
    joined = ",".join(addresses)

    def admin(*words):
        subprocess.run([NOKV, "cluster", *words, "--cluster", joined], check=True, capture_output=True)

    with contextlib.ExitStack() as stack:

        def start(name, *words):
            flags = ["--metrics-addr", "0", *hot_key_flags()]
            return Process(stack, [NOKV, *words, *flags], DATA / f"{name}.log")

        def page_of(process):
            page = open_page(browser, process.find(r"(http://127\.0\.0\.1:\d+)"), [], viewport=DESKTOP)
            stack.callback(page.close)
            return page

        nodes = [
            start(
                f"node-{n}",
                "serve",
                "--workdir",
                DATA / f"node-{n}",
                "--addr",
                address,
                "--join",
                joined,
                "--redis-addr",
                f"127.0.0.1:{free_port()}",
            )
            for n, address in enumerate(addresses)
        ]
        page = page_of(nodes[0])
        banners = page.locator("#health p")
        expect(banners).to_have_text([re.compile("no cluster yet. Next: run nokv cluster init")])
        picture(page, "node-before-init")

        admin("init")
        admin("status", "--wait")
        expect(banners).to_have_text(["Healthy: all 3 nodes answer"])
        expect(page.locator("#name")).to_have_text("NoKV node 1")
        expect(page.get_by_role("button", name="Node 1")).to_contain_text(f"{addresses[0]} (this node)")
        admin("split", "a\tb\u202e")
        expect(page.locator("#regions code")).to_have_text(["a\\x09b\\xe2\\x80\\xae"] * 2)

        gateway = page_of(start("gateway", "redis", "--cluster", joined, "--addr", f"127.0.0.1:{free_port()}"))
        expect(gateway.locator("#name")).to_have_text("NoKV gateway")
        expect(gateway.locator("#space")).to_contain_text("Each node shows these figures on its own page")
        picture(gateway, "gateway")

        # A node takes several seconds to miss heartbeats, and a gateway to call itself cut off.
        for node, banner in [
            (2, "^Degraded: node 3 .* does not answer"),
            (1, "^Unavailable: .* nodes 2, 3 are down. Next: start"),
        ]:
            nodes[node].kill()
            page.wait_for_timeout(12_000)
            for shown in (page, gateway):
                expect(shown.locator("#health p")).to_have_text([re.compile(banner)])
        expect(page.locator("#copies")).to_contain_text("not known until the cluster is available")
        picture(page, "node-without-majority")
