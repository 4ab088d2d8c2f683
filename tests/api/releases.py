"""The API lists of the releases, in stored/.

A file is a whole list in the format of listing.py, or the difference from an earlier list:

    since NAME     the earlier list
    sha256 DIGEST  of this release's whole list, as `check.py show` prints it
    - LINE         facts that only the earlier list has; they stay binding through that list
    + LINE         facts that only this list has
"""

import hashlib
from pathlib import Path

import listing
from crates import UnreadableError
from listing import Fact


def digest(facts: set[Fact]) -> str:
    return hashlib.sha256(listing.dump(facts).encode()).hexdigest()


def difference(since: str, old: set[Fact], new: set[Fact]) -> str:
    """Returns the file that turns `old`, the list named `since`, into `new`."""
    lines = ["# Written by `.ci/api store`. Do not edit; releases.py describes the format."]
    lines += [f"since {since}", f"sha256 {digest(new)}"]
    for sign, facts in (("-", old - new), ("+", new - old)):
        lines += [f"{sign} {line}" for line in listing.dump(facts).splitlines()]
    return "\n".join(lines) + "\n"


def load(directory: Path) -> dict[str, set[Fact]]:
    """Returns the whole list of each release by name. The newest is last."""
    lists: dict[str, set[Fact]] = {}
    pending: dict[str, list[str]] = {}
    for file in sorted(directory.glob("*.txt")):
        lines = listing.lines_of(file)
        if not lines:
            raise UnreadableError(f"{file} is empty")
        if lines[0].startswith("since "):
            pending[file.stem] = lines
        else:
            lists[file.stem] = set(listing.parse(lines))
    while pending:
        ready = [name for name, lines in pending.items() if lines[0].removeprefix("since ") in lists]
        if len(ready) != 1:
            raise UnreadableError(f"these lists do not form one chain from a whole list: {', '.join(pending)}")
        since, *lines = pending.pop(ready[0])
        removed, added = (set(listing.parse(line[2:] for line in lines if line[0] == sign)) for sign in "-+")
        facts = (lists[since.removeprefix("since ")] - removed) | added
        if lines[:1] != [f"sha256 {digest(facts)}"]:
            raise UnreadableError(f"the list {ready[0]} does not match its checksum: it or an earlier one was edited")
        lists[ready[0]] = facts
    if not lists:
        raise UnreadableError(f"no API lists in {directory}")
    return lists
