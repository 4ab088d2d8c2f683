"""Formats the samples of all runs as a Markdown table."""

import statistics
from decimal import Decimal

from rows import Row, Sample

# One sample for each run that succeeded.
Samples = dict[Row, list[Sample]]

HEADER = [
    "| Workload | Compared with | NoKV | The other | Ratio (above 1, NoKV is better) | Range |",
    "|---|---|---:|---:|---:|---:|",
]


def two_digits(value: float) -> str:
    return format(Decimal(f"{value:.1e}"), ",f")


def line(row: Row, samples: list[Sample], runs: int) -> str:
    cells = ["-", "-", "NOT MEASURED", "-"]
    if samples:
        ratios = [sample.ratio for sample in samples]
        columns = [sample.ours for sample in samples], [sample.theirs for sample in samples], ratios
        spread = f"{two_digits(min(ratios))} to {two_digits(max(ratios))}"
        if len(samples) < runs:
            spread += f" (ONLY {len(samples)} of {runs} runs)"
        cells = [*(two_digits(statistics.median(column)) for column in columns), spread]
    return "| " + " | ".join([row.title, row.measurement.peer.title, *cells]) + " |"


def markdown(samples: Samples, runs: int) -> str:
    return "\n".join([*HEADER, *(line(row, values, runs) for row, values in samples.items())]) + "\n"
