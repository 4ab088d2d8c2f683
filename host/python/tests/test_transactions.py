"""Transactions, and threads that share a database."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import nokv
import pytest


def test_transact_retries_a_limited_number_of_times(db):
    attempts = []

    def copy(tx, disturbed):
        attempts.append(tx.get(b"source"))
        tx[b"target"] = b""
        if len(attempts) <= disturbed:
            db[b"source"] = b"%d" % len(attempts)
        return attempts[-1]

    with pytest.raises(nokv.ConflictError):
        db.transact(lambda tx: copy(tx, 1000))
    assert len(attempts) == 100 and b"target" not in db
    assert db.transact(lambda tx: copy(tx, 102)) == b"102"


def lets_another_thread_run(operation, repeats):
    """Whether `operation` releases the GIL. With this switch interval, nothing else makes a thread give it up."""
    gate, ran = threading.Lock(), []
    gate.acquire()
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1000)
    other = threading.Thread(target=lambda: ran.append(gate.acquire()))
    try:
        other.start()
        gate.release()
        for _ in range(repeats):
            operation()
            if ran:
                return True
        return False
    finally:
        other.join()
        sys.setswitchinterval(interval)


def test_calls_that_can_wait_release_the_gil_and_reads_from_memory_keep_it(db):
    db.update({b"small": b"v", b"large": bytes(100_000)})
    snapshot, tx = db.snapshot(), db.transaction()
    assert not lets_another_thread_run(lambda: (db[b"small"], db.get(b"absent"), b"large" in db), 5000)
    for operation in [
        lambda: db[b"large"],
        lambda: snapshot[b"small"],
        lambda: tx[b"small"],
        lambda: db.set(b"key", b"v"),
        db.scan,
        db.sync,
        db.compact,
    ]:
        assert lets_another_thread_run(operation, 1_000_000)


def test_a_slow_transaction_commits_beside_a_steady_writer(db):
    done, wrote = threading.Event(), threading.Event()

    def write():
        while not done.is_set():
            db[b"row"] = b"1"
            wrote.set()

    def slow(tx):
        tx[b"copy"] = tx.get(b"row", b"1")
        for _ in range(2):
            wrote.clear()
            wrote.wait(0.01)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            db.transact(slow)
        finally:
            done.set()
        writer.result()
    assert db[b"copy"] == b"1"


def test_greenlets_wait_for_a_transaction_in_the_thread_pool(run):
    run("""
        import gevent.monkey, time
        gevent.monkey.patch_all()
        def write():
            while True:
                db[b"hot"] = b""
                time.sleep(0.002)
        def slow(tx):
            tx.get(b"hot")
            time.sleep(0.03)
            tx[b"done"] = b""
        with nokv.Db(path) as db:
            writer = gevent.spawn(write)
            gevent.get_hub().threadpool.apply(db.transact, (slow,))
            writer.kill()
            assert b"done" in db
    """)


def test_a_transaction_larger_than_the_memtable_commits_whole(path):
    rows = [(b"%05d" % n, b"%0200d" % n) for n in range(20_000)]
    with nokv.Db(path, mem_table_bytes=1 << 20) as db, db.transaction() as tx:
        for key, value in reversed(rows):
            tx[key] = value
    with nokv.Db(path) as db:
        assert list(db.items()) == rows
