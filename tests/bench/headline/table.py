"""Formats the ratios of all runs as a Markdown table."""

import statistics
from decimal import Decimal

from rows import Row

# One ratio for each run that succeeded.
Ratios = dict[Row, list[float]]


def two_digits(value: float) -> str:
    return format(Decimal(f"{value:.1e}"), "f")


def cells(ratios: list[float], runs: int) -> str:
    if not ratios:
        return "NOT MEASURED | -"
    spread = f"{two_digits(min(ratios))} to {two_digits(max(ratios))}"
    if len(ratios) < runs:
        spread += f" (ONLY {len(ratios)} of {runs} runs)"
    return f"{two_digits(statistics.median(ratios))} | {spread}"


def markdown(ratios: Ratios, runs: int, is_smoke: bool) -> str:
    lines = ["SMOKE TEST: these figures mean nothing.", ""] if is_smoke else []
    lines.append(f"| Workload | Compared with | Ratio, median of {runs} (above 1, NoKV is better) | Range |")
    lines.append("|---|---|---:|---:|")
    for row, values in ratios.items():
        lines.append(f"| {row.title} | {row.measurement.peer.title} | {cells(values, runs)} |")
    return "\n".join(lines) + "\n"
