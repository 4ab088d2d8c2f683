"""Runs and type-checks the Python examples of the manual, and compares the stubs with the extension."""

import re
import subprocess
import sys
from pathlib import Path

import nokv
import pytest

DOCS = Path(__file__).parents[3] / "docs"
MANUAL = (DOCS / "python.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```", MANUAL + (DOCS / "programs.md").read_text(), re.M | re.S)
PORTABLE = [example for example in EXAMPLES if 'nokv.Db("data")' in example and "read_only" not in example]


def succeeds(directory, *arguments):
    done = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_package_is_the_installed_one():
    assert Path(sys.prefix) in Path(nokv.__file__).parents


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_an_example_runs(tmp_path, number, request, monkeypatch):
    if "nokv.connect(" in EXAMPLES[number]:
        monkeypatch.setenv("NOKV_CLUSTER", request.getfixturevalue("nokv_cluster").addresses[0])
    (tmp_path / "example.py").write_text(EXAMPLES[number])
    succeeds(tmp_path, *(["-m", "pytest"] if "def test_" in EXAMPLES[number] else []), "example.py")


@pytest.mark.parametrize("number", range(len(PORTABLE)))
def test_an_example_runs_on_a_cluster_with_one_line_changed(tmp_path, number, nokv_cluster):
    assert len(PORTABLE) >= 3
    succeeds(tmp_path, "-c", PORTABLE[number].replace('nokv.Db("data")', f"nokv.connect({nokv_cluster.addresses})"))


def test_the_manual_lists_every_exception():
    exceptions = {name for name in nokv.__all__ if name.endswith("Error")}
    assert set(re.findall(r"`(?:nokv\.)?(\w*Error)`", MANUAL)) >= exceptions


def test_type_stubs_accept_the_examples_and_reject_misuse(tmp_path):
    assert len(EXAMPLES) > 3
    for number, example in enumerate(EXAMPLES):
        (tmp_path / f"example_{number}.py").write_text(example)
    # In strict mode, an `ignore` is an error unless the line has that error.
    wrong = """import nokv
db = nokv.Db("db")
db["text"] = b""  # type: ignore[index]
db.snapshot()[b""] = b""  # type: ignore[index]
value: bytes = db.get(b"")  # type: ignore[assignment]
key: str = next(db.transaction().scan_keys())  # type: ignore[assignment]
nokv.Db("db", read_only=None)  # type: ignore[arg-type]
nokv.serve("db", requirepass=None)  # type: ignore[arg-type]
nokv.connect().watch(prefix="text")  # type: ignore[arg-type]
db.family("a").watch()  # type: ignore[attr-defined]
"""
    right = """import nokv, pathlib
db, array, view = nokv.Db("db"), bytearray(), memoryview(b"")
db[array] = db.batch()[view] = db.transaction()[view] = array
db.update({b"": array})
db.transaction().update([(array, view)])
db.scan(array, view, prefix=array)
values: list[bytes] = [db.snapshot().get(view, b""), db.transaction().pop(array), db.setdefault(view, array)]
nokv.serve("db", config=pathlib.Path("redis.conf"))
"""
    (tmp_path / "right.py").write_text(right)
    (tmp_path / "wrong.py").write_text(wrong)
    succeeds(tmp_path, "-m", "mypy", "--strict", ".")
    succeeds(tmp_path, "-m", "mypy.stubtest", "nokv._nokv")
