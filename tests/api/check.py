"""Compares the public Rust API with the lists in tests/api/stored. `.ci/api` runs this program.

DOCS is a directory with rustdoc's JSON files and `metadata.json`, as `.ci/api` writes it.

    check.py check DOCS              fail if a stored fact no longer holds, unless accepted.txt lists the break
    check.py list DOCS               print the API without hidden items, to store it for a new release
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
from compare import Api, Break
from crates import UnreadableError, Workspace

HERE = Path(__file__).parent


def read_api(directory: Path, with_hidden: bool = True) -> Api:
    try:
        return Api(Workspace(directory, with_hidden))
    except (KeyError, TypeError, ValueError, OSError) as error:
        raise UnreadableError(f"cannot read rustdoc's output in {directory}: {error!r}") from error


def unaccepted(breaks: set[Break], accepted: list[str]) -> tuple[list[Break], list[str]]:
    """Returns the breaks that are not accepted, and the patterns that match no break. `*` matches any text."""
    patterns = {line: re.compile(re.escape(line).replace(r"\*", ".*")) for line in accepted}
    left = [found for found in breaks if not any(p.fullmatch(found.title) for p in patterns.values())]
    unused = [line for line, p in patterns.items() if not any(p.fullmatch(found.title) for found in breaks)]
    return sorted(left), unused


def missing_from(newer: Api, facts: set[listing.Fact]) -> set[listing.Fact]:
    """Returns the facts that do not hold in `newer`, whose own lists of fields and variants supersede older ones."""
    return {fact for fact in facts if fact.kind not in ("all-fields", "all-variants") and newer.breaks([fact])}


def check(api: Api) -> bool:
    stored = [fact for file in sorted((HERE / "stored").glob("*.txt")) for fact in listing.load(file)]
    if not stored:
        raise UnreadableError(f"no API lists in {HERE / 'stored'}")
    breaks = api.breaks(stored)
    left, unused = unaccepted(breaks, listing.lines_of(HERE / "accepted.txt"))
    for found in left:
        print(f"{found.title}\n{textwrap.indent(found.explanation, '    ')}".rstrip())
    for line in unused:
        print(f"tests/api/accepted.txt: this line matches no break; remove it: {line}")
    print(f"public API: {len(stored)} facts checked, {len(left)} breaks, {len(breaks) - len(left)} accepted")
    if left:
        print("Restore each item or add a deprecated alias. tests/api/accepted.txt explains the exceptions.")
    return not left and not unused


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("command", choices=["check", "list"])
    parser.add_argument("docs", type=Path, metavar="DOCS")
    parser.add_argument("--not-in", type=Path, metavar="NEW")
    args = parser.parse_args()
    gc.disable()  # Collections would take most of the time that is spent on parsing the JSON.
    try:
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
