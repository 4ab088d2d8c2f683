"""Unrounded figures for other programs. Each line has a system, the name of a figure and its value, between tabs."""

from pathlib import Path

# By system, then by name.
Figures = dict[str, dict[str, float]]


def save(path: Path, figures: Figures) -> None:
    with path.open("w", encoding="utf-8") as file:
        for system, values in figures.items():
            for name, value in values.items():
                print(system, name, value, sep="\t", file=file)


def load(path: Path) -> Figures:
    figures: Figures = {}
    for line in path.read_text(encoding="utf-8").splitlines():
        system, name, value = line.split("\t")
        figures.setdefault(system, {})[name] = float(value)
    return figures
