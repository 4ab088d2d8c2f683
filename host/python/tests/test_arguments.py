"""Each argument takes effect, or is refused by its name."""

import enum
import pickle

import nokv
import pytest
import redis


class Dataset(nokv.Db):
    def __init__(self, root, name):
        super().__init__(root / name, read_only=True)
        self.name = name


def test_a_subclass_chooses_the_arguments_and_is_pickled_with_its_attributes(db, path):
    db[b"key"] = b"v"
    copy = pickle.loads(pickle.dumps(Dataset(path.parent, "db")))
    assert (type(copy), copy.name, dict(copy)) == (Dataset, "db", {b"key": b"v"})
    with pytest.raises(nokv.ReadOnlyError):
        copy.clear()


def test_a_subclass_may_override_new_or_skip_init(path):
    class ByNew(nokv.Db):
        def __new__(cls, path):
            return super().__new__(cls, path / "below")

    class WithoutInit(nokv.Db):
        def __init__(self, path):
            self[b"key"] = b"v"

    assert WithoutInit(path / "below") == {b"key": b"v"}
    assert ByNew(path) == {b"key": b"v"}


def test_errors_name_the_argument(db, path):
    for name, call in [
        ("key", lambda: db.get("text")),
        ("value", lambda: db.set(b"key", None)),
        ("default", lambda: db.setdefault(b"key", None)),
        ("ttl", lambda: db.set(b"key", b"", ttl=True)),
        ("ttl", lambda: db.set(b"key", b"", ttl="1")),
        ("start", lambda: db.scan("text")),
        ("stop", lambda: db.delete_range(b"", None)),
        ("prefix", lambda: db.scan(prefix="text")),
        ("reverse", lambda: db.scan(reverse=None)),
        ("sync", lambda: db.batch(sync="no")),
        ("path", lambda: db.checkpoint(None)),
        ("path", lambda: nokv.Db(b"db")),
        ("path", lambda: nokv.serve(None)),
        ("read_only", lambda: db.__init__(path, read_only=True)),
        ("block_cache_bytes", lambda: nokv.Db(path, block_cache_bytes=1 << 70)),
        ("timeout", lambda: nokv.serve(path, timeout=None)),
        ("timeout", lambda: nokv.serve(path, timeout=float("nan"))),
        ("requirepass", lambda: nokv.serve(path, requirepass=None)),
        ("requirepass", lambda: nokv.serve(path, requirepass=False)),
        ("requirepass", lambda: nokv.serve(path, requirepass=b"word")),
    ]:
        with pytest.raises((TypeError, nokv.InvalidArgumentError)) as failure:
            call()
        assert name in str(failure.value)
    with pytest.raises(nokv.ServerError, match="maxmemory_policy"):
        nokv.serve(path, maxmemory_policy="wrong")


def test_settings_take_the_values_of_enums(path):
    text, number = enum.Enum("Text", {"A": "word"}, type=str), enum.Enum("Number", {"A": 77}, type=int)
    with nokv.serve(path, requirepass=text.A, maxclients=number.A, timeout=float("inf")) as server:
        assert redis.Redis.from_url(server.url, password="word").config_get("maxclients") == {"maxclients": "77"}
