"""Decides which stored facts no longer hold."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from crates import Workspace
from facts import facts_of
from listing import Fact
from names import Names

PATH = re.compile(r"\w+(?:::\w+)+")

# The subject of these facts is a path that must stay importable. Other subjects are types, under any name.
PATH_KINDS = ("mod", "use", "fn", "const", "static", "type", "trait", "constructor", "feature")

# These facts list all members, so an added member is a break.
CLOSED_KINDS = {"all-fields": "new-field", "all-variants": "new-variant", "all-required": "new-required"}


class Break(NamedTuple):
    """An incompatible change. `title` uses the stored names, and is what accepted.txt matches."""

    title: str
    explanation: str = ""


class Api:
    """The present API of a workspace."""

    def __init__(self, workspace: Workspace) -> None:
        names = Names(workspace)
        self.facts = facts_of(workspace, names)
        self.renamed = {path: names.of(item) for path, item in names.types.items()}
        self.details: dict[tuple[str, str], set[str]] = defaultdict(set)
        for fact in self.facts:
            self.details[fact.kind, fact.subject].add(fact.detail)

    def translate(self, text: str) -> str:
        """Replaces each stored path with today's canonical path of the type that it leads to."""
        return PATH.sub(lambda path: self.renamed.get(path[0], path[0]), text)

    def key(self, fact: Fact) -> tuple[str, str]:
        """Returns the kind and the subject that a fact of another API has in this one."""
        return fact.kind, fact.subject if fact.kind in PATH_KINDS else self.translate(fact.subject)

    def restricted_to(self, other: "Api") -> set[Fact]:
        """Returns this API's facts about the items that `other` has."""
        return {fact._replace(detail=detail) for fact in other.facts for detail in self.details.get(self.key(fact), ())}

    def breaks(self, stored: Iterable[Fact]) -> set[Break]:
        return {found for fact in stored for found in self.breaks_of(fact)}

    def breaks_of(self, old: Fact) -> Iterator[Break]:
        details = self.details.get(self.key(old))
        if not details:
            yield Break(f"gone {old.kind} {old.subject}", f"was: {old.detail}" if old.detail else "")
        elif old.kind in CLOSED_KINDS:
            added = {name for detail in details for name in detail.split(", ")} - {"", *old.detail.split(", ")}
            yield from (Break(f"{CLOSED_KINDS[old.kind]} {old.subject}.{name}") for name in added)
        elif not details & {self.translate(old.detail), f"const {self.translate(old.detail)}"}:
            yield Break(f"changed {old.kind} {old.subject}", f"was: {old.detail}\nnow: {' | '.join(sorted(details))}")
