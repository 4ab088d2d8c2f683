"""What the checks of the status page share: their arguments, processes and pages."""

import contextlib
import sys
import threading
import time
from pathlib import Path

from playwright.sync_api import expect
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
