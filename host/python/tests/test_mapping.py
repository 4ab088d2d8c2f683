"""What only a directory has: its options, its files and its remembered length. See also `test_contract.py`."""

import errno
import pickle
import random

import nokv
import pytest
import redis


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
        # A loop that skips the error must not find an end.
        for scan in [db.scan(b"1000"), db.transaction().scan(b"1000")] * 2:
            with pytest.raises(nokv.CorruptError):
                next(scan)
    assert len(rows) > 900 and rows == pairs[: len(rows)]


def test_a_reopen_and_a_compaction_keep_the_mapping(path):
    rng, model = random.Random(1), {}
    for _ in range(4):
        with nokv.Db(path) as db:
            assert db == model
            for _ in range(100):
                key = rng.randbytes(1)
                db[key] = model[key] = rng.randbytes(rng.choice([0, 20, 5000, 70_000]))
            db.compact()
            assert db == model


def test_a_scan_goes_on_behind_a_redis_collection_as_gets_would(path):
    with nokv.serve(path) as server, redis.Redis.from_url(server.url) as client:
        client.mset({"a": 1, "e": 1})
        for name in "bcd":
            client.hset(name, "field", 1)

    def outcomes(scan):
        while True:
            try:
                yield next(scan)[0]
            except nokv.InvalidArgumentError:
                yield None
            except StopIteration:
                return

    with nokv.Db(path) as db, db.transaction() as tx:
        for mapping in [db, db.snapshot(), tx]:
            assert list(outcomes(mapping.scan())) == [b"a", None, None, None, b"e"]
            assert b"b" in mapping
        tx[b"b"] = b"own"
        del tx[b"c"]
        assert list(outcomes(tx.scan(reverse=True))) == [b"e", None, b"b", b"a"]
        tx.delete_range(b"d", b"e")
        assert list(outcomes(tx.scan())) == [b"a", b"b", b"e"]


def test_a_large_value_is_read_once_and_is_cached_from_its_second_read(path, bytes_read):
    with nokv.Db(path) as db:
        db[b"key"] = random.Random(1).randbytes(100_000)
    with nokv.Db(path) as db:
        assert b"key" in db
        assert [round(bytes_read(lambda: db[b"key"]), -4) for _ in range(3)] == [100_000, 100_000, 0]
