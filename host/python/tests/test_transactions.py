"""Transactions, and threads that share a database."""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import nokv
import pytest


def in_threads(function, count=4):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


def test_a_block_commits_unless_it_raises_or_rolls_back(db):
    with pytest.raises(KeyError), db.transaction() as tx:
        tx[b"a"] = b"1"
        del tx[b"absent"]
    with db.transaction() as tx:
        tx[b"b"] = b"2"
        tx.rollback()
    with db.transaction(sync=True) as tx:
        tx[b"c"] = b"3"
        assert tx[b"c"] == b"3" and not db
    assert db == {b"c": b"3"}
    for operation in [tx.commit, tx.scan, lambda: tx[b"c"], lambda: tx.delete(b"c")]:
        with pytest.raises(nokv.ClosedError, match="transaction"):
            operation()


@pytest.mark.parametrize(
    "read, written, conflicts",
    [
        (lambda tx: tx[b"job/1"], b"job/1", True),
        (lambda tx: tx[b"job/1"], b"job/3", False),
        (lambda tx: b"absent" in tx, b"absent", True),
        (lambda tx: list(tx.scan(prefix=b"job/")), b"job/9", True),
        (lambda tx: list(tx.scan(prefix=b"job/")), b"other", False),
        (lambda tx: next(tx.scan(prefix=b"job/")), b"job/0", True),
        (lambda tx: next(tx.scan(prefix=b"job/")), b"job/2", False),
        (len, b"other", True),
    ],
)
def test_a_write_conflicts_with_what_was_read(db, read, written, conflicts):
    db.update({b"job/1": b"", b"job/3": b""})
    tx = db.transaction()
    read(tx)
    tx[b"result"] = b""
    db[written] = b"new"
    if conflicts:
        with pytest.raises(nokv.ConflictError):
            tx.commit()
    else:
        tx.commit()
    assert (b"result" in db) != conflicts and tx.closed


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


def test_threads_number_their_rows_without_gaps_or_duplicates(db):
    def append(tx, thread):
        tx[b"%d/%03d" % (thread, len(tx))] = b"%d" % len(tx)

    in_threads(lambda thread: [db.transact(lambda tx: append(tx, thread)) for _ in range(15)])
    assert sorted(map(int, db.values())) == list(range(60))


def test_setdefault_and_pop_have_one_winner(db):
    keys = [b"%03d" % n for n in range(200)]
    chosen = in_threads(lambda thread: [db.setdefault(key, b"%d" % thread) for key in keys])
    assert all(values == list(db.values()) for values in chosen)
    popped = in_threads(lambda _: [key for key in keys if db.pop(key, None) is not None])
    assert sorted(itertools.chain(*popped)) == keys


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


@pytest.mark.filterwarnings("error")
def test_transact_refuses_code_that_would_run_after_the_commit(db):
    async def coroutine(tx):
        tx[b"a"] = b"1"

    def generator(tx):
        yield tx.set(b"a", b"1")

    async def async_generator(tx):
        yield tx.set(b"a", b"1")

    def wrapper(tx):
        tx[b"b"] = b"1"
        return coroutine(tx)

    for function in [coroutine, generator, async_generator, wrapper]:
        with pytest.raises(TypeError, match="after the commit"):
            db.transact(function)
    assert not db
    assert list(db.transact(lambda tx: (n for n in range(2)))) == [0, 1]
    default = generator(db)
    assert db.pop(b"a", default) is default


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
