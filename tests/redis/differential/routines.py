#!/usr/bin/env python3
"""Does an operator's routines to Valkey and to NoKV, with the same steps, and compares what each one then serves.

The server runs as a service user with the umask 027. Root does the administration, and a job of another user in the
service's group copies files. It needs root. Exits with 1 after a difference, and with 3 without root.
"""

import argparse
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

SERVICE, JOB, GROUP = 54321, 54322, 54321
DEADLINE_SECONDS = 60


def wait_for(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(0.05)


class Site:
    """The directories of one service, and the program that it runs."""

    def __init__(self, top: Path, program: str, programs: dict[str, list[str]], cli: Path) -> None:
        self.top, self.program, self.programs, self.cli = top, program, programs, cli
        self.server: subprocess.Popen[bytes] | None = None
        self.port = 0
        self.shell("mkdir -m 750 data logs archive && chown 54321:54321 data logs && chown 54322 archive")

    def shell(self, line: str, user: int = 0) -> None:
        group = GROUP if user else 0
        subprocess.run(line, shell=True, check=True, cwd=self.top, user=user, group=group, extra_groups=[])

    def ask(self, *words: str) -> str:
        return subprocess.run([self.cli, "-p", str(self.port), *words], capture_output=True, text=True).stdout.strip()

    def info(self, name: str) -> str:
        return dict(line.split(":", 1) for line in self.ask("INFO").splitlines() if ":" in line)[name]

    def start(self, *settings: str, program: str = "", user: int = SERVICE, data: str = "data") -> None:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        places = ["--dir", str(self.top / data), "--logfile", str(self.top / "logs/log")]
        line = [*self.programs[program or self.program], "--bind", "127.0.0.1", "--port", str(self.port)]
        self.server = server = subprocess.Popen(
            [*line, *places, *settings],
            stdout=subprocess.DEVNULL,
            user=user,
            group=GROUP if user else 0,
            extra_groups=[],
            umask=0o027,
        )
        wait_for("the start", lambda: server.poll() is not None or self.ask("EXISTS", "k") in ("0", "1"))
        if server.poll() is not None:
            raise RuntimeError("the server does not start")

    def stop(self, how: int = signal.SIGTERM) -> None:
        if self.server:
            self.server.send_signal(how)
            self.server.wait(DEADLINE_SECONDS)
        self.server = None

    def save(self, value: str) -> None:
        self.ask("SET", "k", value)
        saves = self.info("rdb_saves")
        self.ask("BGSAVE")
        wait_for("the dump", lambda: self.info("rdb_saves") != saves and self.info("rdb_bgsave_in_progress") == "0")

    def value_in(self, dump: str) -> str:
        """Restores `dump` as root into a fresh volume, and returns what the service reads there."""
        self.stop()
        self.shell(f"mkdir -p new/lost+found && cp {dump} new/dump.rdb && chown -R 54321:54321 new")
        self.start(data="new")
        return self.ask("GET", "k")


def seed(site: Site) -> str:
    site.start(program="valkey")
    site.ask("SET", "k", "seeded")
    site.stop()
    return site.value_in("data/dump.rdb")


def save_and_copy_later(site: Site) -> str:
    site.start("--save", "1 1000")
    site.save("saved")
    site.ask("SET", "k", "later")
    time.sleep(2.5)
    site.shell("cp data/dump.rdb archive", JOB)
    return site.value_in("archive/dump.rdb")


def copy_after_a_save_point(site: Site) -> str:
    site.start("--save", "1 1")
    site.ask("SET", "k", "automatic")
    wait_for("the save point", lambda: site.info("rdb_changes_since_last_save") == "0")
    site.shell("cp data/dump.rdb archive", JOB)
    return site.value_in("archive/dump.rdb")


def copy_after_a_stop(site: Site) -> str:
    site.start("--save", "3600 1")
    site.ask("SET", "k", "last")
    site.stop()
    site.shell("cp data/dump.rdb archive", JOB)
    return site.value_in("archive/dump.rdb")


def restore_after_a_flush(site: Site) -> str:
    site.start()
    for day in ("monday", "tuesday"):
        site.save(day)
        site.shell(f"mv data/dump.rdb archive/{day}.rdb")
    site.ask("FLUSHALL")
    return site.value_in("archive/monday.rdb")


def rotate_the_log(site: Site) -> str:
    site.start()
    site.shell("mv logs/log logs/log.1")
    site.save("rotated")
    site.stop()
    site.start()
    site.shell("cat logs/log logs/log.1 > archive/logs", JOB)
    return site.ask("GET", "k")


def move_the_disk(how: str) -> Callable[[Site], str]:
    def move(site: Site) -> str:
        site.start("--save", "3600 1")
        site.ask("SET", "k", "moved")
        site.stop()
        site.shell(f"{how} && rm -rf data")
        site.start("--save", "3600 1", data="disk")
        site.save(site.ask("GET", "k"))
        return site.ask("GET", "k")

    return move


def swap_the_program_and_swap_it_back(site: Site) -> str:
    site.start(program="valkey")
    site.ask("HSETEX", "session", "EX", "3600", "FIELDS", "1", "f", "v")
    site.stop()
    for value in ("first", "tried"):
        site.start()
        site.ask("SET", "k", value)
        site.stop()
    site.start(program="valkey")
    return site.ask("GET", "k") if site.ask("HGET", "session", "f") == "v" else "no session"


def crash_beside_a_dump(site: Site) -> str:
    site.start("--save", "3600 1")
    site.save("kept")
    site.stop(signal.SIGKILL)
    site.start("--save", "3600 1")
    return site.ask("GET", "k")


def rewrite_beside_a_dump(site: Site) -> str:
    site.start()
    site.save("kept")
    site.ask("BGREWRITEAOF")
    wait_for("the rewrite", lambda: site.info("aof_rewrite_in_progress") == "0")
    return site.info("aof_last_bgrewrite_status")


def run_once_as_root(site: Site) -> str:
    site.start()
    site.stop()
    site.start(user=0)
    site.save("of root")
    site.stop()
    # Valkey's dump is root's now. NoKV does not need this step.
    if site.program == "valkey":
        site.shell("chown 54321 data/dump.rdb")
    site.start()
    return site.ask("GET", "k")


ROUTINES: list[tuple[str, Callable[[Site], str], str]] = [
    ("seed from a dump", seed, "seeded"),
    ("save, and copy later", save_and_copy_later, "saved"),
    ("copy after a save point", copy_after_a_save_point, "automatic"),
    ("copy after a stop", copy_after_a_stop, "last"),
    ("restore after FLUSHALL", restore_after_a_flush, "monday"),
    ("rotate and read the log", rotate_the_log, "rotated"),
    ("move with cp -a", move_the_disk("cp -a data disk"), "moved"),
    ("move with cp -r", move_the_disk("cp -r data disk && chown -R 54321:54321 disk"), "moved"),
    ("move with tar", move_the_disk("mkdir disk && tar -C data -c . | tar -C disk -x"), "moved"),
    ("swap the program, and swap it back", swap_the_program_and_swap_it_back, "tried"),
    ("crash beside a dump", crash_beside_a_dump, "kept"),
    ("BGREWRITEAOF beside a dump", rewrite_beside_a_dump, "ok"),
    ("run once as root", run_once_as_root, "of root"),
]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", type=Path)
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("without root, the routines were NOT run", file=sys.stderr)
        return 3

    wrong = 0
    with tempfile.TemporaryDirectory() as name:
        # The service user may not be able to enter the checkout.
        top = Path(name)
        top.chmod(0o755)
        valkey = Path(shutil.copytree(Path(os.environ["NOKV_TEST_SERVERS"]) / "valkey-9.1", top / "valkey")) / "bin"
        programs = {"valkey": [str(valkey / "valkey-server")], "nokv": [str(shutil.copy(args.nokv, top)), "redis"]}
        for number, (routine, steps, expected) in enumerate(ROUTINES):
            for program in programs:
                place = top / f"{program}-{number}"
                place.mkdir(0o755)
                site = Site(place, program, programs, valkey / "valkey-cli")
                try:
                    found = steps(site)
                except (OSError, RuntimeError, subprocess.SubprocessError) as error:
                    found = repr(error)
                finally:
                    site.stop(signal.SIGKILL)
                wrong += found != expected
                print(f"{routine}, {program}: " + ("right" if found == expected else f"WRONG: {found}"), flush=True)
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
