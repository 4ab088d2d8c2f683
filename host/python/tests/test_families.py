"""Column families, range deletes, and handles that belong to something else."""

import pickle
import random
import shelve

import nokv
import pytest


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

    for _ in range(200):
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


def test_a_family_is_a_mapping_that_survives_a_reopen(path):
    with nokv.Db(path) as db:
        users = db.family("users")
        users.set(b"a", b"1", ttl=100)
        assert users.setdefault(b"b", b"2") == b"2"
        assert (len(users), len(db), users.ttl(b"b"), 0 < users.ttl(b"a") <= 100) == (2, 0, None, True)
        assert users.popitem() == (b"a", b"1")
        with pytest.raises(KeyError):
            del users[b"a"]
    with nokv.Db(path, read_only=True) as db:
        assert "users" in db.families()
        assert dict(pickle.loads(pickle.dumps(db.family("users")))) == {b"b": b"2"}
        with pytest.raises(nokv.NotFoundError):
            db.family("missing")


def test_a_dropped_or_foreign_family_is_refused(db, tmp_path):
    users = db.family("users")
    with nokv.Db(tmp_path / "other") as other:
        for handle in [other.snapshot(), other.batch(), other.transaction()]:
            with pytest.raises(nokv.InvalidArgumentError):
                handle.family(users)
            with pytest.raises(TypeError):
                handle.family("users")
    db.drop_family("users")
    db.family("users")
    with pytest.raises(nokv.NotFoundError):
        users.get(b"a")


def test_a_folder_of_other_files_is_refused_and_left_alone(path):
    path.mkdir()
    (path / "settings.json").touch()
    with pytest.raises(nokv.InvalidArgumentError, match="other files"):
        nokv.Db(path)
    assert [file.name for file in path.iterdir()] == ["settings.json"]


def test_a_read_only_shelf_closes(path):
    with shelve.Shelf(nokv.Db(path)) as shelf:
        shelf["sizes"] = [1, 2]
    db = nokv.Db(path, read_only=True)
    with shelve.Shelf(db) as shelf:
        assert shelf["sizes"] == [1, 2]
    assert db.closed
