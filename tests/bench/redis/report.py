"""Prints the samples of one group of workloads as a table, with ratios of the first server to the others."""

import statistics
from collections.abc import Sequence

from measure import Sample

FIGURES = {
    "per_second": ("per second", 0),
    "cpu_us": ("CPU us each", 1),
    "p99_ms": ("p99 ms", 1),
    "bystander_ms": ("bystander max ms", 1),
}
NAME_WIDTH, WIDTH = 21, 9


class Table:
    def __init__(self, title: str, servers: Sequence[str]) -> None:
        self.servers = servers
        self.rows: dict[str, Sequence[Sample]] = {}
        headings = [("ratio to", servers[1:]), *((heading, servers) for heading, _ in FIGURES.values())]
        print(f"\n{title}")
        print(" " * NAME_WIDTH + "".join(f"{heading:>{WIDTH * len(names)}}" for heading, names in headings))
        print(" " * NAME_WIDTH + "".join(f"{name:>{WIDTH}}" for _, names in headings for name in names), flush=True)

    def add(self, name: str, samples: Sequence[Sample]) -> None:
        self.rows[name] = samples
        cells = [f"{self.ratio(name, other):.3f}" for other in range(1, len(samples))]
        for field, (_, digits) in FIGURES.items():
            cells += [f"{getattr(sample, field):.{digits}f}".replace("nan", "-") for sample in samples]
        print(f"{name:{NAME_WIDTH}}" + "".join(f"{cell:>{WIDTH}}" for cell in cells), flush=True)

    def ratio(self, name: str, other: int) -> float:
        return self.rows[name][0].per_second / self.rows[name][other].per_second

    def finish(self) -> None:
        for other in range(1, len(self.servers)):
            ratios = {name: self.ratio(name, other) for name in self.rows}
            lowest, name = min((ratio, name) for name, ratio in ratios.items())
            mean = statistics.geometric_mean(ratios.values())
            print(f"to {self.servers[other]}: geometric mean {mean:.3f}, lowest {lowest:.3f} ({name})")
        if "leaderboard zrevrank" in self.rows:
            pairs = zip(self.servers, self.rows["leaderboard zrevrank"], self.rows["leaderboard zscore"], strict=True)
            cells = [f"{server} {rank.per_second / score.per_second:.2f}" for server, rank, score in pairs]
            print("leaderboard with ZREVRANK, to the same with ZSCORE:", ", ".join(cells))
        longest, name = max((samples[0].bystander_ms, name) for name, samples in self.rows.items())
        print(f"longest GET of the bystander: {longest:.1f} ms ({name})", flush=True)
