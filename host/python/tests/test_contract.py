"""The contract of the mapping: every kind of handle gives the same answers, on a directory and on three nodes."""

import contextlib
import copy
import itertools
import pickle
import random
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import nokv
import pytest

KEYS = [bytes(key) for length in range(4) for key in itertools.product([0, 97, 255], repeat=length)]
WRITERS = ["db", "family", "transaction", "transaction's family"]
READERS = [*WRITERS, "snapshot", "snapshot's family"]


@pytest.fixture(params=["directory", "cluster"])
def db(request, path):
    with nokv.Db(path) if request.param == "directory" else request.getfixturevalue("cluster") as db:
        yield db


def stored(db, kind):
    """The mapping that holds the keys which a handle of this kind sees."""
    return db.family("a") if "family" in kind else db


def handle(db, kind):
    """Return the mapping of this kind, and the function that makes its writes take effect."""
    if kind in ("db", "family"):
        return stored(db, kind), lambda: None
    opened = db.snapshot() if "snapshot" in kind else db.transaction()
    return opened.family(db.family("a")) if "family" in kind else opened, getattr(opened, "commit", None)


def outcome(operation, mapping):
    try:
        return operation(mapping)
    except KeyError as error:
        return KeyError, error.args


def random_operation(rng):
    key, value = rng.choice(KEYS), rng.randbytes(rng.choice([0, 1, 20, 5000, 70_000]))
    return rng.choice(
        [
            lambda m: m.__setitem__(key, value),
            lambda m: m.update({key: value}),
            lambda m: m.setdefault(key, value),
            lambda m: m.__delitem__(key),
            lambda m: m.pop(key),
            lambda m: m.pop(key, 7),
            lambda m: m[key],
            lambda m: (m.get(key), m.get(key, 7), key in m, b"" in m.values(), (key, b"") in m.items()),
            lambda m: (len(m), bool(m)),
        ]
    )


def check_scans(mapping, model, rng):
    pairs = sorted(model.items())
    assert list(mapping.items()) == pairs
    assert list(mapping.values()) == [value for _, value in pairs]
    assert list(reversed(mapping)) == sorted(model, reverse=True)
    assert mapping == model
    for _ in range(20):
        start, stop, prefix = (rng.choice([None, rng.choice(KEYS)]) for _ in range(3))
        reverse = rng.random() < 0.5
        expected = [
            (key, value)
            for key, value in pairs[:: -1 if reverse else 1]
            if key >= (start or b"") and (stop is None or key < stop) and key.startswith(prefix or b"")
        ]
        assert list(mapping.scan(start, stop, prefix=prefix, reverse=reverse)) == expected
        assert list(mapping.scan_keys(start, stop, prefix=prefix, reverse=reverse)) == [key for key, _ in expected]


@pytest.mark.parametrize("kind", WRITERS)
def test_random_calls_match_a_sorted_dict(db, kind):
    rng, model = random.Random(kind), {}
    for round in range(4):
        before, _ = handle(db, "snapshot's family" if "family" in kind else "snapshot")
        old = dict(model)
        mapping, commit = handle(db, kind)
        assert isinstance(mapping, MutableMapping) and not isinstance(before, MutableMapping)
        if round == 2:
            mapping.clear()
            model.clear()

        # Scans that began at earlier steps, and the pairs that each has yet to return.
        scans = []
        for step in range(120):
            operation = random_operation(rng)
            assert outcome(operation, mapping) == outcome(operation, model)
            if step % 10 == 0:
                reverse = rng.random() < 0.5
                scans.append((mapping.scan(reverse=reverse), iter(sorted(model.items(), reverse=reverse))))
            if step % 15 == 0:
                start, stop = rng.choice(KEYS), rng.choice(KEYS)
                mapping.delete_range(start, stop)
                model = {key: value for key, value in model.items() if not start <= key < stop}
            if step % 20 == 0 and model:
                assert mapping.popitem() == (min(model), model.pop(min(model)))
            scan, expected = rng.choice(scans)
            assert next(scan, None) == next(expected, None)
        assert all(list(scan) == list(expected) for scan, expected in scans)
        check_scans(mapping, model, rng)

        commit()
        check_scans(stored(db, kind), model, rng)
        check_scans(before, old, rng)
        assert [(before.get(key), key in before) for key in KEYS] == [(old.get(key), key in old) for key in KEYS]


@pytest.mark.parametrize("kind", READERS)
def test_only_a_get_reads_the_value(db, kind, bytes_read):
    value = random.Random(1).randbytes(3 << 20)
    stored(db, kind).set(b"large", value, ttl=1000)
    mapping, _ = handle(db, kind)

    def ask():
        assert b"large" in mapping and b"absent" not in mapping and 900 < mapping.ttl(b"large") <= 1000
        assert list(mapping) == [b"large"] and len(mapping) == 1 and mapping

    assert bytes_read(ask) < 100_000
    assert len(value) < bytes_read(lambda: mapping[b"large"]) < len(value) + 100_000
    if kind in WRITERS:
        assert bytes_read(lambda: mapping.__delitem__(b"large")) < 100_000


@pytest.mark.parametrize("kind", READERS)
def test_wrong_arguments_get_the_same_errors(db, kind):
    mapping, _ = handle(db, kind)
    for operation in [mapping.get, mapping.ttl, mapping.__contains__, mapping.__getitem__, mapping.scan]:
        with pytest.raises(TypeError, match="must be bytes, not str"):
            operation("text")
    too_long = b"k" * 70_000
    assert too_long not in mapping and mapping.get(too_long) is None and list(mapping.scan(too_long)) == []
    with pytest.raises(KeyError):
        mapping.ttl(b"absent")
    if kind in WRITERS:
        with pytest.raises(nokv.TooLargeError):
            mapping[too_long] = b""
        with pytest.raises(TypeError, match="stop"):
            mapping.delete_range(b"", None)

    db.close()
    with pytest.raises(nokv.ClosedError):
        mapping.get(b"key")


def test_a_transaction_sees_its_own_ttls_and_conflicts_when_a_key_expires(db, eventually):
    db.set(b"lease", b"mine", ttl=1.5)
    tx = db.transaction()
    tx.set(b"own", b"", ttl=100)
    tx[b"plain"] = b""
    assert 50 < tx.ttl(b"own") <= 100.01 and tx.ttl(b"plain") is None
    was_held = b"lease" in tx
    eventually(lambda: b"lease" not in db)
    # On a slow machine, the lease may have ended before the transaction began.
    with pytest.raises(nokv.ConflictError) if was_held else contextlib.nullcontext():
        tx.commit()


def test_a_transaction_reads_the_state_of_its_start(db):
    db[b"key"] = b"old"
    with db.transaction() as tx:
        db[b"key"] = b"new"
        assert tx[b"key"] == b"old"


def test_a_loop_that_empties_a_range_reads_each_row_once(db, bytes_read):
    def drain(count, remove):
        with db.batch() as batch:
            for n in range(count):
                batch[b"%04d" % n] = b"v"
        with db.transaction() as tx:
            cost = bytes_read(lambda: [remove(tx, b"%04d" % n) for n in range(count)])
        assert not db
        return cost

    def trim(tx, key):
        tx[key] = b"again"
        tx.delete_range(b"", key + b"0")

    def take_first(tx, key):
        assert tx.popitem()[0] == key

    # A scan of a cluster fetches up to 128 rows.
    assert drain(300, trim) < 300 * 100 and drain(600, take_first) < 600 * 128 * 25


def test_a_scan_spans_many_chunks_and_ignores_later_writes(db):
    pairs = [(b"%05d" % n, b"v" * (n % 300)) for n in range(10_000)]
    with db.batch() as batch:
        for key, value in pairs:
            batch[key] = value
    forward, backward, abandoned = db.scan(), db.scan(reverse=True), db.scan()
    assert len(db) == len(pairs)
    db.clear()
    assert not db
    assert list(forward) == pairs and list(backward) == pairs[::-1]
    with abandoned:
        assert next(abandoned) == pairs[0]
    assert list(forward) == list(abandoned) == []


def test_popitem_and_delete_range_remove_their_keys(db):
    db.update({bytes([key]): b"v" for key in b"abcd"})
    db.delete_range(b"b", b"d")
    db.delete(b"absent")
    assert [db.popitem(), db.popitem()] == [(b"a", b"v"), (b"d", b"v")]
    with pytest.raises(KeyError):
        db.popitem()


def test_buffers_are_accepted_and_other_types_are_not(db):
    db[bytearray(b"key")] = memoryview(b"v-a-l")[::2]
    assert db[memoryview(b"key")] == b"val"
    for wrong in ["text", 3, None, [1]]:
        with pytest.raises(TypeError, match="must be bytes"):
            db[wrong] = b""
        with pytest.raises(TypeError, match="must be bytes"):
            db[b"key"] = wrong
    assert dict(db) == {b"key": b"val"}


def test_handles_cannot_be_copied(db):
    for handle in [db, db.snapshot(), db.batch(), db.transaction(), db.scan()]:
        for duplicate in [pickle.dumps, copy.copy]:
            with pytest.raises(TypeError):
                duplicate(handle)


def test_keys_expire(db, eventually):
    with db.batch() as batch, db.transaction() as tx:
        for name, writer in {b"db": db, b"batch": batch, b"tx": tx}.items():
            writer.set(b"long/" + name, b"v", ttl=timedelta(days=1))
            writer.set(b"short/" + name, b"v", ttl=1e-9)
    db[b"plain"] = b"v"
    eventually(lambda: len(db) == 4)
    for name in [b"db", b"batch", b"tx"]:
        assert 80_000 < db.ttl(b"long/" + name) <= 86_400 and db[b"long/" + name] == b"v"
        assert b"short/" + name not in db and db.get(b"short/" + name) is None
        for operation in [db.ttl, db.__delitem__, db.pop]:
            with pytest.raises(KeyError):
                operation(b"short/" + name)
    db[b"long/db"] = b"again"
    assert db.ttl(b"plain") is db.ttl(b"long/db") is None
    db.set(b"far", b"v", ttl=1e300)
    assert db.ttl(b"far") > 1e12


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), float("inf"), timedelta(seconds=-1)])
def test_a_ttl_must_be_positive(db, ttl):
    with pytest.raises(nokv.InvalidArgumentError, match="ttl"):
        db.set(b"key", b"v", ttl=ttl)
    assert not db


def test_a_batch_is_written_whole_or_not_at_all(db):
    db.update({b"a": b"1", b"b": b"2", b"c": b"3"})
    with pytest.raises(ZeroDivisionError), db.batch() as batch:
        del batch[b"a"]
        batch[b"d"] = bytes(1 // 0)
    with db.batch(sync=True) as batch:
        batch.delete_range(b"b", b"z")
        batch[b"c"] = b"4"
        assert db[b"c"] == b"3"
    assert db == {b"a": b"1", b"c": b"4"}
    for operation in [batch.commit, lambda: batch.delete(b"a")]:
        with pytest.raises(nokv.ClosedError, match="batch"):
            operation()


def test_an_iterator_outlives_its_snapshot(db):
    db.update({b"%02d" % n: b"old" for n in range(99)})
    with db.snapshot() as snapshot:
        db.clear()
        values = iter(snapshot.values())
        with pytest.raises(TypeError):
            snapshot[b"a"] = b"new"
    assert list(values) == [b"old"] * 99
    with pytest.raises(nokv.ClosedError, match="snapshot"):
        snapshot[b"00"]


def test_families_in_random_calls_match_dicts(db):
    rng = random.Random(1)
    families = [db.family(name) for name in ["default", "a", "b"]]
    models = [{} for _ in families]

    def key():
        return bytes(rng.choices(b"\0ab\xff", k=rng.randrange(3)))

    def write(target, model):
        start, stop = key(), rng.choice([None, key()])
        if rng.randrange(8) == 0:
            target.delete_range(*([start] if stop is None else [start, stop]))
            for old in [old for old in model if start <= old and (stop is None or old < stop)]:
                del model[old]
        elif rng.randrange(4) == 0:
            target.delete(start)
            model.pop(start, None)
        else:
            new = key()
            target[new] = model[new] = rng.randbytes(2)

    for _ in range(200 if isinstance(db, nokv.Db) else 40):
        with db.snapshot() as before:
            old = [dict(model) for model in models]
            write(families[1], models[1])
            with rng.choice([db.batch, db.transaction])() as writes:
                for at in rng.choices(range(3), k=6):
                    write(writes.family(families[at]), models[at])
                    if isinstance(writes, nokv.Transaction):
                        assert list(writes.family(families[at]).items()) == sorted(models[at].items())
            assert [dict(before.family(family)) for family in families] == old
        assert [list(family.scan()) for family in families] == [sorted(model.items()) for model in models]
        assert dict(db) == models[0]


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
