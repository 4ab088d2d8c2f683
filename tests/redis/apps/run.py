#!/usr/bin/env python3
"""Runs unmodified applications of Redis on a server that is killed (`kill -9`) in the middle of their work.

    run.py PROGRAM [NAME...]      PROGRAM: nokv, or redis-server as the reference; NAME: one of the programs below

Each program does real work: jobs of a queue, a cache, locks, sessions, monitoring. A queue has 60 jobs; one of them
lasts until the server was killed and started again on its data. At the end every job has to be done. A program whose
packages this machine lacks is skipped with a note; REQUIRE_APPS=1 makes that an error.
"""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "support/python"))

import redis
from resp import Failure
from servers import RedisServer, free_port, wait_for

HERE = pathlib.Path(__file__).resolve().parent
JOBS = 60
# Job number LONG begins, the server is killed, and only then the job goes on.
LONG = 20
PATIENCE = 60


class Server(RedisServer):
    """The server under test, on a free port that it keeps over restarts."""

    def __init__(self, stack, program, folder):
        data = folder / "data"
        data.mkdir()
        if "redis-server" in os.path.basename(program):
            command = [program, "--dir", data, "--appendonly", "yes", "--save", ""]
        else:
            command = [program, "redis", "--workdir", data]
        super().__init__(stack, command, folder / "server.log")

    def client(self):
        return redis.Redis(port=self.port, decode_responses=True)

    def kill_and_restart(self):
        self.kill()
        self.start()
        self.wait_ready()


class Skipped(Exception):
    """This machine lacks what the program needs."""


def queue(server, folder, producer, worker, env=None):
    """Puts jobs into a queue, works on them, kills the server while one runs; all must be done in the end.

    A job writes a file of its number into `folder/done`; job LONG waits for `folder/go` first.
    """
    done = folder / "done"
    done.mkdir()
    env = {
        **os.environ,
        "PORT": str(server.port),
        "JOBS": str(JOBS),
        "LONG": str(LONG),
        "FOLDER": str(folder),
        **(env or {}),
    }
    made = subprocess.run(producer, cwd=HERE, env=env, capture_output=True, text=True, timeout=PATIENCE)
    assert made.returncode == 0, f"no jobs were enqueued: {made.stderr[-2000:]}"
    log = open(folder / "worker.log", "wb")
    processes = [subprocess.Popen(worker, cwd=HERE, env=env, stdout=log, stderr=log)]

    def has_begun():
        if processes[-1].poll() is not None:
            raise AssertionError("the worker ended before the server did")
        return (folder / "begun").exists()

    def all_done():
        # Some workers end when their server does; their supervisor starts them again.
        if processes[-1].poll() is not None:
            time.sleep(0.5)
            processes.append(subprocess.Popen(worker, cwd=HERE, env=env, stdout=log, stderr=log))
        return len(list(done.iterdir())) == JOBS

    try:
        wait_for(has_begun, f"job {LONG} to begin")
        server.kill_and_restart()
        (folder / "go").touch()
        wait_for(all_done, f"all {JOBS} jobs")
    except (Failure, AssertionError):
        print("not done:", sorted(set(range(JOBS)) - {int(f.name) for f in done.iterdir()}), file=sys.stderr)
        print((folder / "worker.log").read_text(errors="replace")[-3000:], file=sys.stderr)
        raise
    finally:
        processes[-1].terminate()
        try:
            processes[-1].wait(10)
        except subprocess.TimeoutExpired:
            processes[-1].kill()
            processes[-1].wait()
    return f"{JOBS} jobs, the server killed during one of them"


def python_package(name):
    try:
        __import__(name)
    except ImportError:
        raise Skipped(f"no Python package {name}") from None


def celery(server, folder):
    python_package("celery")
    worker = [sys.executable, "-m", "celery", "-A", "celery_jobs", "worker", "--pool", "solo", "--loglevel", "warning"]
    said = queue(server, folder, [sys.executable, "celery_jobs.py"], worker)
    results = server.client().keys("celery-task-meta-*")
    assert len(results) == JOBS, f"{len(results)} results"
    return said


def rq(server, folder):
    python_package("rq")
    return queue(server, folder, [sys.executable, "rq_jobs.py"], [sys.executable, "rq_jobs.py", "work"])


def bullmq(server, folder):
    modules = os.environ.get("NODE_PATH", "")
    if not shutil.which("node") or not any((pathlib.Path(p) / "bullmq").exists() for p in modules.split(":") if p):
        raise Skipped("no Node.js with the package bullmq in NODE_PATH")
    return queue(server, folder, ["node", "bullmq_jobs.js"], ["node", "bullmq_jobs.js", "work"])


def sidekiq(server, folder):
    if not shutil.which("sidekiq"):
        raise Skipped("no sidekiq (package ruby-sidekiq)")
    worker = ["sidekiq", "-c", "1", "-r", "./sidekiq_jobs.rb"]
    env = {"REDIS_URL": f"redis://127.0.0.1:{server.port}/0"}
    return queue(server, folder, ["ruby", "sidekiq_jobs.rb"], worker, env)


def script(name, package):
    """A program that works, lets its server be killed (a line on its output, an answer on its input), and goes on."""

    def run(server, folder):
        python_package(package)
        program = [sys.executable, f"{name}.py", str(server.port)]
        process = subprocess.Popen(program, cwd=HERE, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        said = process.stdout.readline().strip()
        if said == "kill":
            server.kill_and_restart()
            process.stdin.write("back\n")
            process.stdin.flush()
            said = process.stdout.read().strip()
        assert process.wait(PATIENCE) == 0, f"{name}.py failed"
        return said

    return run


def exporter(server, folder):
    program = shutil.which("prometheus-redis-exporter") or shutil.which("redis_exporter")
    if not program:
        raise Skipped("no redis_exporter (package prometheus-redis-exporter)")
    import urllib.request

    client = server.client()
    for i in range(10):
        client.set(f"key:{i}", "v", ex=1000)
    at = f"127.0.0.1:{free_port()}"
    log = open(folder / "exporter.log", "wb")
    command = [program, "-redis.addr", f"redis://127.0.0.1:{server.port}", "-web.listen-address", at]
    process = subprocess.Popen(command, stdout=log, stderr=log)

    def figures():
        try:
            with urllib.request.urlopen(f"http://{at}/metrics", timeout=5) as page:
                lines = page.read().decode().splitlines()
        except OSError:
            return {}
        return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))

    try:
        wait_for(figures, "redis_exporter's page")
        seen = figures()
        assert seen["redis_up"] == "1", seen.get("redis_up")
        assert float(seen['redis_db_keys{db="db0"}']) == 10, seen
        for name in ("redis_connected_clients", "redis_memory_used_bytes", "redis_commands_processed_total"):
            assert float(seen[name]) > 0, name
        server.kill()
        assert figures()["redis_up"] == "0"
        server.start()
        server.wait_ready()
        assert figures()["redis_up"] == "1"
    finally:
        process.terminate()
        process.wait()
    return f"{len(seen)} figures"


def redis_cli(server, folder):
    if not shutil.which("redis-cli"):
        raise Skipped("no redis-cli (package redis-tools)")

    def cli(*args, **more):
        command = ["redis-cli", "-p", str(server.port), *args]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, **more)
        assert ran.returncode == 0, f"{' '.join(args)}: {ran.stdout[-300:]} {ran.stderr[-300:]}"
        return ran.stdout

    lines = "".join(f"SET string:{i} {i}\r\nRPUSH list {i}\r\n" for i in range(1000))
    assert "errors: 0, replies: 2000" in cli("--pipe", input=lines)
    assert "Sampled 1001 keys" in cli("--bigkeys")
    assert "Sampled 1001 keys" in cli("--memkeys")
    stat = subprocess.Popen(
        ["redis-cli", "-p", str(server.port), "--stat", "-i", "0.01"], stdout=subprocess.PIPE, text=True
    )
    lines = [stat.stdout.readline() for _ in range(4)]
    stat.terminate()
    stat.wait()
    assert lines[2].split()[0] == "1001", lines
    dump = folder / "dump.rdb"
    cli("--rdb", str(dump))
    if shutil.which("redis-check-rdb"):
        checked = subprocess.run(["redis-check-rdb", str(dump)], capture_output=True, text=True, check=True).stdout
        assert "1001 keys read" in checked, checked
    server.kill_and_restart()
    assert cli("dbsize").strip() == "1001"
    return "--pipe, --bigkeys, --memkeys, --stat, --rdb"


APPS = {
    "celery": celery,
    "rq": rq,
    "bullmq": bullmq,
    "sidekiq": sidekiq,
    "django-cache": script("django_cache", "django"),
    "locks": script("locks", "redis"),
    "sessions": script("sessions", "redis"),
    "redis_exporter": exporter,
    "redis-cli": redis_cli,
}


def main():
    if len(sys.argv) < 2 or not shutil.which(sys.argv[1]):
        raise SystemExit(__doc__)
    program, names = shutil.which(sys.argv[1]), sys.argv[2:] or list(APPS)
    failed = False
    for name in names:
        folder = pathlib.Path(tempfile.mkdtemp())
        stack = contextlib.ExitStack()
        server = Server(stack, program, folder)
        started = time.monotonic()
        try:
            print(f"{name}: {APPS[name](server, folder)} ({time.monotonic() - started:.0f} s)", flush=True)
        except Skipped as why:
            print(f"{name}: NOT run, {why}", file=sys.stderr)
            failed |= os.environ.get("REQUIRE_APPS") == "1"
        except (Failure, AssertionError, KeyError, subprocess.SubprocessError, redis.RedisError) as error:
            print(f"{name}: FAILED, {type(error).__name__} {error}", file=sys.stderr)
            failed = True
        finally:
            stack.close()
            shutil.rmtree(folder, ignore_errors=True)
    raise SystemExit(failed)


if __name__ == "__main__":
    main()
