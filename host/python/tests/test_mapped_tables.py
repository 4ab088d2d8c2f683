"""The option `mapped_tables`."""

import pickle
import sys
from pathlib import Path

import nokv
import pytest

ROWS = {b"%05d" % n: b"%08d" % n * 20 for n in range(2000)}


def has_mapped_table(path):
    lines = Path("/proc/self/maps").read_text().splitlines()
    return any(str(path.resolve()) in line and ".sst" in line for line in lines)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux maps tables")
@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize("mapped", [False, True])
def test_tables_are_mapped_only_on_request_and_until_the_close(path, mapped, read_only):
    with nokv.Db(path) as db:
        db.update(ROWS)
    with nokv.Db(path, mapped_tables=mapped, read_only=read_only, block_cache_bytes=0) as db:
        assert all(db[key] == value for key, value in ROWS.items())
        assert dict(db.scan()) == ROWS
        assert has_mapped_table(path) == mapped
    assert not has_mapped_table(path)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux maps tables")
def test_an_unpickled_database_maps_its_tables_too(path):
    with nokv.Db(path) as db:
        db.update(ROWS)
    with nokv.Db(path, mapped_tables=True, read_only=True) as db:
        pickled = pickle.dumps(db)
    with pickle.loads(pickled) as db:
        assert db[b"00007"] == ROWS[b"00007"]
        assert has_mapped_table(path)


def test_a_value_that_is_no_bool_is_refused(path):
    with pytest.raises(TypeError, match="mapped_tables"):
        nokv.Db(path, mapped_tables="yes")
