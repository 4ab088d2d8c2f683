"""The text format of the stored API lists, and of the list of accepted breaks.

A line is `KIND SUBJECT` or `KIND SUBJECT :: DETAIL`. Members are written `Type.member`. Unconditional impls of
plain traits share one line for each type: `impls Type :: Clone, Send`. Lines that start with `#` are comments.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple


class Fact(NamedTuple):
    """One thing that a dependent program can rely on."""

    kind: str
    subject: str
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.subject}" + (f" :: {self.detail}" if self.detail else "")


def dump(facts: Iterable[Fact]) -> str:
    lines = []
    traits = defaultdict(list)
    for fact in facts:
        plain = fact.kind == "impl" and not fact.detail and re.fullmatch(r"([\w:]+) for (.*)", fact.subject)
        if plain:
            traits[plain[2]].append(plain[1])
        else:
            lines.append(fact)
    lines += [Fact("impls", owner, ", ".join(sorted(names))) for owner, names in traits.items()]
    lines.sort(key=lambda fact: (fact.subject.split(" for ")[-1], fact))
    return "".join(f"{fact}\n" for fact in lines)


def lines_of(file: Path) -> list[str]:
    return [line for line in file.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]


def load(file: Path) -> Iterator[Fact]:
    return parse(lines_of(file))


def parse(lines: Iterable[str]) -> Iterator[Fact]:
    for line in lines:
        head, _, detail = line.partition(" :: ")
        kind, _, subject = head.partition(" ")
        if kind == "impls":
            yield from (Fact("impl", f"{trait} for {subject}") for trait in detail.split(", "))
        else:
            yield Fact(kind, subject, detail)
