"""The mapping, scans, TTLs, batches and snapshots."""

import copy
import errno
import itertools
import pickle
import random
from collections.abc import MutableMapping
from datetime import timedelta

import nokv
import pytest

KEYS = [bytes(key) for length in range(4) for key in itertools.product([0, 97, 255], repeat=length)]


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


def test_a_database_and_its_transactions_and_snapshots_behave_as_a_sorted_dict(path):
    rng, model = random.Random(1), {}
    for round in range(6):
        with nokv.Db(path) as db:
            assert isinstance(db, MutableMapping)
            snapshot, old = db.snapshot(), dict(model)
            with db.transaction() as tx:
                mapping = tx if round % 2 else db
                if round in (3, 4):
                    mapping.clear()
                    model.clear()
                for _ in range(150):
                    operation = random_operation(rng)
                    assert outcome(operation, mapping) == outcome(operation, model)
                check_scans(mapping, model, rng)
            db.compact()
            check_scans(db, model, rng)
            check_scans(snapshot, old, rng)
            assert [snapshot.get(key) for key in KEYS] == [old.get(key) for key in KEYS]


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
    assert db.ttl(b"far") > 1e15


def test_len_follows_writes_expiry_and_dropped_families(db):
    family = db.family("other")
    db.update({b"a": b"1", b"b": b"2"})
    assert [len(db), len(db), len(family)] == [2, 2, 0]
    family[b"a"] = b"1"
    del db[b"a"]
    assert [len(db), len(family)] == [1, 1]

    db.set(b"short", b"v", ttl=0.05)
    while b"short" in db:
        len(db)
    assert len(db) == 1

    assert len(family) == 1
    db.drop_family("other")
    with pytest.raises(nokv.NotFoundError):
        len(family)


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


def test_a_checkpoint_and_a_read_only_handle_see_a_fixed_state(db, path, tmp_path):
    db[b"key"] = b"old"
    db.sync()
    db.checkpoint(tmp_path / "copy")
    with nokv.Db(path, read_only=True) as reader, nokv.Db(tmp_path / "copy") as checkpoint:
        db[b"key"] = b"new"
        assert reader[b"key"] == checkpoint[b"key"] == b"old"
        with pytest.raises(nokv.ReadOnlyError):
            reader[b"key"] = b"other"


def test_a_relative_path_survives_a_change_of_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with nokv.Db("db") as db:
        monkeypatch.chdir(tmp_path / "db")
        db[b"key"] = b"v"
    assert db.path == tmp_path / "db" and nokv.Db(db.path) == {b"key": b"v"}


def test_options_are_checked(path):
    for options, message in [
        ({"sync_write": True}, "^sync_write is not an option; did you mean sync_writes"),
        ({"mem_table_bytes": 'a"\nlot'}, "^mem_table_bytes"),
        ({"work_dir": "other"}, "first argument"),
    ]:
        with pytest.raises(nokv.InvalidArgumentError, match=message):
            nokv.Db(path, **options)
    with pytest.raises(TypeError, match="read_only"):
        nokv.Db(path, read_only=None)
    with pytest.raises(nokv.NotFoundError):
        nokv.Db(path, create_if_missing=False)
    assert not path.exists()


def test_failures_have_their_own_exceptions(path, tmp_path):
    with nokv.Db(path, max_batch_bytes="1KiB") as db:
        with pytest.raises(nokv.LockedError):
            nokv.Db(path)
        with pytest.raises(nokv.TooLargeError):
            db[b"k" * 65536] = b""
        with pytest.raises(nokv.TooLargeError):
            db[b"key"] = bytes(2000)
    with pytest.raises(nokv.StorageError) as failure:
        nokv.Db(path / "LOCK" / "db")
    assert isinstance(failure.value, OSError)
    assert pickle.loads(pickle.dumps(failure.value)).errno == errno.ENOTDIR


def test_a_scan_returns_the_rows_before_damage_and_then_raises(path):
    rng = random.Random(2)
    pairs = [(b"%04d" % n, rng.randbytes(100)) for n in range(2000)]
    with nokv.Db(path) as db:
        db.update(pairs)
    (table,) = (path / "tables").iterdir()
    content = bytearray(table.read_bytes())
    content[content.index(pairs[1000][1])] ^= 1
    table.write_bytes(content)
    rows = []
    with nokv.Db(path) as db:
        with pytest.raises(nokv.CorruptError):
            rows.extend(db.scan())
        with pytest.raises(nokv.CorruptError):
            db[b"1000"]
    assert len(rows) > 900 and rows == pairs[: len(rows)]
