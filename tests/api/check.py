"""Compares the public Rust API with the lists in tests/api/stored. `.ci/api` runs this program.

DOCS is a directory with rustdoc's JSON files and `metadata.json`, as `.ci/api` writes it.

    check.py check DOCS              fail if a stored fact no longer holds, unless accepted.txt lists the break
    check.py store DOCS NAME         if the check passes, store the list of a new release as stored/NAME.txt
    check.py show NAME               print the whole list of a release
    check.py list DOCS               print the API without hidden items
    check.py list DOCS --not-in NEW  print only the facts that the API in the directory NEW does not imply

Not checked: behaviour, values of constants, macro rules, which feature enables an item, and the members of
public types that cannot be imported (rustdoc omits them).
"""

import argparse
import gc
import re
import sys
import textwrap
from pathlib import Path

import listing
import releases
from compare import CLOSED_KINDS, Api, Break
from crates import UnreadableError, Workspace

HERE = Path(__file__).parent

# The crate that applications depend on.
FACADE = "nokv"

# Paths that only this repository's tests use. The manual offers nokv_conformance and nokv_vfs_mem to porters.
TEST_HELPERS = re.compile(r"\b(nokv_testkit|nokv_sim|planted)\b")


def read_api(directory: Path, with_hidden: bool = True) -> Api:
    try:
        return Api(Workspace(directory, with_hidden))
    except (KeyError, TypeError, ValueError, OSError) as error:
        raise UnreadableError(f"cannot read rustdoc's output in {directory}: {error!r}") from error


def unreleased_members(api: Api, breaks: set[Break], stored: set[listing.Fact]) -> dict[Break, str]:
    """Finds the members that types of the facade gained and that no release has. Maps each to its type.

    A released member is left out: removing it again would break the programs of that release.
    """
    exported = {name for path, name in api.renamed.items() if path.startswith(f"{FACADE}::")}
    released = {
        f"{api.translate(fact.subject)}.{name}"
        for fact in stored
        if fact.kind in CLOSED_KINDS
        for name in fact.detail.split(", ")
    }
    owners = {}
    for found in breaks:
        kind, _, member = found.title.partition(" ")
        owner = member.partition(".")[0]
        if kind in CLOSED_KINDS.values() and api.translate(owner) in exported and api.translate(member) not in released:
            owners[found] = owner
    return owners


def unaccepted(breaks: set[Break], accepted: list[str], owners: dict[Break, str]) -> tuple[list[Break], list[str]]:
    """Returns the breaks that are not accepted, and the patterns that match no break.

    `*` matches any text, but a break in `owners` needs a line that spells out its type.
    """
    left, unused = set(breaks), []
    for line in accepted:
        pattern = re.compile(re.escape(line).replace(r"\*", ".*"))
        matched = [found for found in breaks if pattern.fullmatch(found.title)]
        left -= {found for found in matched if found not in owners or f" {owners[found]}." in line}
        if not matched:
            unused.append(line)
    return sorted(left), unused


def missing_from(newer: Api, facts: set[listing.Fact]) -> set[listing.Fact]:
    """Returns the facts that do not hold in `newer`, whose own lists of fields and variants supersede older ones."""
    return {fact for fact in facts if fact.kind not in ("all-fields", "all-variants") and newer.breaks([fact])}


def check(api: Api, home: Path = HERE) -> bool:
    stored = {fact for facts in releases.load(home / "stored").values() for fact in facts}
    breaks = api.breaks(stored)
    owners = unreleased_members(api, breaks, stored)
    left, unused = unaccepted(breaks, listing.lines_of(home / "accepted.txt"), owners)
    for found in left:
        print(f"{found.title}\n{textwrap.indent(found.explanation, '    ')}".rstrip())
        if found in owners:
            print(f"    `{FACADE}` exports this type, so a wildcard for its module does not cover it")
    for line in unused:
        print(f"tests/api/accepted.txt: this line matches no break; remove it: {line}")
    print(f"public API: {len(stored)} facts checked, {len(left)} breaks, {len(breaks) - len(left)} accepted")
    if left:
        print("Restore each item or add a deprecated alias. tests/api/accepted.txt explains the exceptions.")
    return not left and not unused


def store(docs: Path, name: str, home: Path = HERE) -> bool:
    """Stores the list of a new release, unless the check fails: a stored member counts as released."""
    lists = releases.load(home / "stored")
    if name in lists:
        print(f"the list {name} exists already", file=sys.stderr)
        return False
    api = read_api(docs)
    if not check(api, home):
        return False
    since, old = lists.popitem()
    new = api.restricted_to(read_api(docs, with_hidden=False))
    new = {fact for fact in new if fact in old or not TEST_HELPERS.search(fact.subject)}
    (home / "stored" / f"{name}.txt").write_text(releases.difference(since, old, new), encoding="utf-8")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    subparsers = parser.add_subparsers(dest="command", required=True)
    commands = {name: subparsers.add_parser(name) for name in ("check", "store", "show", "list")}
    for name in ("check", "store", "list"):
        commands[name].add_argument("docs", type=Path, metavar="DOCS")
    commands["store"].add_argument("name", metavar="NAME")
    commands["show"].add_argument("name", choices=sorted(file.stem for file in HERE.glob("stored/*.txt")))
    commands["list"].add_argument("--not-in", type=Path, metavar="NEW")
    args = parser.parse_args()
    gc.disable()  # Collections would take most of the time that is spent on parsing the JSON.
    try:
        if args.command == "show":
            print(listing.dump(releases.load(HERE / "stored")[args.name]), end="")
            return 0
        if args.command == "store":
            return 0 if store(args.docs, args.name) else 1
        api = read_api(args.docs)
        if args.command == "check":
            return 0 if check(api) else 1
        facts = api.restricted_to(read_api(args.docs, with_hidden=False))
        if args.not_in:
            facts = missing_from(read_api(args.not_in), facts)
        print(listing.dump(facts), end="")
    except UnreadableError as error:
        print(f"API check: {error}", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
