"""Closing, garbage collection, interpreter exit, crashes and forks."""

import itertools
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import nokv
import pytest

# Opens one object of each kind, and lists a use of each in `uses`.
HANDLES = """
db = nokv.Db(path)
db.update({b"%02d" % n: b"v" for n in range(99)})
scan, snapshot, batch, tx = db.scan(), db.snapshot(), db.batch(), db.transaction()
tx_scan = tx.scan()
batch[b"batch"] = tx[b"tx"] = b"v"
uses = '''db[b"00"]; b"00" in db; db.set(b"a", b""); db.delete(b"00"); len(db); db.sync(); db.snapshot(); db.batch()
    db.transaction(); next(scan); next(tx_scan); snapshot[b"00"]; snapshot.scan(); batch.delete(b"00"); tx[b"tx"]
    tx.delete(b"00"); tx.scan(); batch.commit(); tx.commit()'''.replace("\\n", ";").split(";")

def all_raise(expected):
    for use in uses:
        try:
            eval(use.strip())
        except expected:
            continue
        sys.exit(f"{use} did not raise")
    assert db.closed
    for end in [scan.close, snapshot.close, batch.rollback, tx.rollback, db.close]:
        end()
"""


def test_every_use_after_close_raises_and_the_directory_is_free(run):
    assert run(HANDLES + "db.close()\nprint(len(nokv.Db(path)))\nall_raise(nokv.ClosedError)") == "99\n"


def test_close_releases_files_and_threads(path, eventually):
    def resources():
        return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))

    files, threads = resources()
    with nokv.Db(path) as db:
        db[b"key"] = bytes(5000)
        assert resources()[0] > files
    eventually(lambda: resources()[0] <= files and resources()[1] <= threads)


def test_close_beside_running_threads_keeps_every_acknowledged_write(path):
    db, running, acknowledged = nokv.Db(path), threading.Barrier(5), set()

    def work(thread):
        with pytest.raises(nokv.ClosedError):
            for n in itertools.count():
                key = b"%d/%d" % (thread, n)
                db[key] = bytes(5000 * (n % 2))
                acknowledged.add(key)
                assert key in db and next(db.scan_keys(key)) == key and db.snapshot()[key] is not None
                if n == 20:
                    running.wait(120)

    with ThreadPoolExecutor(6) as pool:
        workers = [pool.submit(work, thread) for thread in range(4)]
        running.wait(120)
        for future in [pool.submit(db.close), pool.submit(db.close), *workers]:
            future.result()
    assert set(nokv.Db(path)) == acknowledged


def test_a_database_closes_when_its_last_user_is_freed(path):
    nokv.Db(path).update({b"%02d" % n: b"v" for n in range(99)})
    scan = nokv.Db(path).scan()
    with pytest.raises(nokv.LockedError):
        nokv.Db(path)
    assert len(list(scan)) == 99
    del scan
    # Here it is freed while the exception propagates.
    with pytest.raises(KeyError):
        nokv.Db(path)[b"absent"]
    assert len(nokv.Db(path)) == 99


def test_the_interpreter_exits_cleanly_with_open_objects(run, path):
    late = """
import atexit
atexit.register(db.set, b"atexit", b"v")
class Late:
    def __del__(self, db=db, error=nokv.TooLargeError):
        try:
            db[bytes(70_000)] = b""
        except error:
            db[b"finalizer"] = b"v"
late = Late()
"""
    run(HANDLES + late)
    assert list(nokv.Db(path).scan_keys(b"a")) == [b"atexit", b"finalizer"]


def test_the_interpreter_exits_cleanly_with_daemon_threads_inside_calls(run, path):
    run("""
        import threading
        db, running = nokv.Db(path), threading.Barrier(5)
        def repeat(operation):
            running.wait()
            while True:
                operation()
        for operation in [db.sync, lambda: db.set(b"a", b"v"), lambda: list(db), lambda: db.pop(b"a", None)]:
            threading.Thread(target=repeat, args=[operation], daemon=True).start()
        running.wait()
        for n in range(100):
            db[b"last"] = b"%d" % n
    """)
    assert nokv.Db(path)[b"last"] == b"99"


def test_a_killed_process_loses_nothing_and_its_forked_child_keeps_no_lock(python, path):
    process = python("""
        db = nokv.Db(path)
        db[b"key"] = b"v"
        if os.fork() == 0:
            print("forked")
        sys.stdin.read()
    """)
    assert process.stdout.readline() == "forked\n"
    with pytest.raises(nokv.LockedError):
        nokv.Db(path)
    process.kill()
    assert process.wait() == -signal.SIGKILL
    assert nokv.Db(path) == {b"key": b"v"}


def test_a_forked_child_cannot_use_or_damage_the_parents_database(run, path):
    program = """
import pathlib, zlib
def files():
    return {file: zlib.crc32(file.read_bytes()) for file in pathlib.Path(path).rglob("*") if file.is_file()}
before = files()
for use_first in [True, False]:
    if os.fork() == 0:
        if use_first:
            all_raise(nokv.ForkError)
        sys.exit()  # runs the finalizers
    assert os.wait()[1] == 0
assert files() == before
try:
    nokv.Db(path)
except nokv.LockedError:
    batch.commit()
    print(len(list(scan)))
"""
    assert run(HANDLES + program) == "99\n"
    assert len(nokv.Db(path)) == 100


def test_a_child_forked_beside_sleeping_and_busy_threads_opens_databases_of_its_own(run):
    # With parking_lot's locks, most of these children crash: see core/src/sync/fork_safe.rs.
    run("""
        import signal, threading
        def open_four(name):
            return [nokv.Db(f"{path}-{name}-{n}", wal_segment_bytes="256KiB") for n in range(4)]
        def write():
            while True:
                parents[0][b"busy"] = b""
        parents = open_four("parent")
        for _ in range(2):
            threading.Thread(target=write, daemon=True).start()
        for n in range(8):
            if os.fork() == 0:
                signal.alarm(60)
                for db in open_four(n):
                    db[b"key"] = b"child"
                    db.compact()
                    assert db == {b"key": b"child"}
                sys.exit()
            assert os.wait()[1] == 0
    """)


def test_forked_workers_read_through_their_own_handles(run):
    program = """
        import multiprocessing
        def read(key):
            with nokv.Db(path, read_only=True) as own:
                return own[key]
        with nokv.Db(path) as db:
            db.update({b"a": b"1", b"b": b"2"})
            with multiprocessing.get_context("fork").Pool(2) as pool:
                print(pool.map(read, [b"a", b"b"]))
    """
    assert run(program) == "[b'1', b'2']\n"


def test_handles_keep_a_subclass_from_its_clean_up(path):
    class Closing(nokv.Db):
        def __del__(self):
            self.close()

    Closing(path)[b"key"] = b"value"
    assert Closing(path).snapshot()[b"key"] == Closing(path, read_only=True).transaction()[b"key"] == b"value"
    assert list(Closing(path).scan_keys()) == [b"key"]
