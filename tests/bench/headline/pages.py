"""Writes measured tables into the performance page, and renews the rows that the README repeats."""

import re
import tomllib

from prepare import ROOT
from resp import Failure
from rows import TABLES
from table import Samples, line, markdown

PAGE = ROOT / "docs/reference/performance.md"
README = ROOT / "README.md"
# The page says that each figure is a median of so many runs.
RUNS = 3


def write(samples: Samples) -> list[str]:
    """Replaces each table whose rows all have their runs, and returns the names of those tables."""
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    page = PAGE.read_text(encoding="utf-8")
    readme = README.read_text(encoding="utf-8")
    complete = [name for name, rows in TABLES.items() if all(len(samples.get(row, ())) == RUNS for row in rows)]

    for name in complete:
        old = re.search(rf"<!-- table {name}, of version \S+ -->\n(\|.*\n)*", page)
        if old is None:
            raise Failure(f"{PAGE} has no place for the table {name}")
        table = markdown({row: samples[row] for row in TABLES[name]}, RUNS)
        page = page.replace(old[0], f"<!-- table {name}, of version {version} -->\n{table}")

        for row in TABLES[name]:
            if repeated := re.search(rf"^\| {re.escape(row.title)} \|.*", readme, re.MULTILINE):
                readme = readme.replace(repeated[0], line(row, samples[row], RUNS))

    PAGE.write_text(page, encoding="utf-8")
    README.write_text(readme, encoding="utf-8")
    return complete
