"""Column families, range deletes, and handles that belong to something else."""

import pickle
import shelve
import shutil

import nokv
import pytest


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


def test_a_family_is_pickled_by_its_name(path):
    def build(*names):
        shutil.rmtree(path, ignore_errors=True)
        with nokv.Db(path) as db:
            for name in names:
                db.family(name)[b"key"] = name.encode()

    build("train", "test")
    with nokv.Db(path, read_only=True) as db:
        pickled = pickle.dumps(db.family("train"))
    build("test", "train")
    assert pickle.loads(pickled) == {b"key": b"train"}
    build("test")
    with pytest.raises(nokv.NotFoundError):
        pickle.loads(pickled)
