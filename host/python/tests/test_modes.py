"""The modes of the files that the package creates."""

import os
import stat

import nokv


def test_a_new_database_is_for_its_owner_alone(path):
    before = os.umask(0o022)
    try:
        with nokv.Db(path) as db:
            db[b"key"] = bytes(100_000)
            db.compact()
    finally:
        os.umask(before)
    modes = {(file.is_dir(), stat.S_IMODE(file.stat().st_mode)) for file in [path, *path.rglob("*")]}
    assert modes == {(True, 0o700), (False, 0o600)}
