"""Loads the rustdoc JSON of a workspace and resolves item ids across its crates."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

# Values of `format_version` that these modules have been tested with. Rust 1.95 writes 57.
FORMATS = (57,)

# Packages that contain only tests.
SKIPPED_PACKAGES = (
    "nokv-harness",
    "nokv-pages",
    "nokv-product-tests",
    "nokv-redis-tests",
    "nokv-test-features",
    "nokv-tests",
)


class UnreadableError(Exception):
    """The input is missing, or is in a format that this program does not know."""


def variant(value: Json) -> tuple[str, Json]:
    """Splits a serialized Rust enum into its tag and its content."""
    if isinstance(value, str):
        return value, None
    ((tag, content),) = value.items()
    return tag, content


@dataclass(frozen=True)
class Item:
    """An item, identified by the crate that defines it and its id in that crate."""

    crate: "Crate"
    id: int

    @property
    def json(self) -> Json:
        return self.crate.index[str(self.id)]

    @property
    def name(self) -> str:
        return str(self.json["name"])

    @property
    def kind(self) -> str:
        return variant(self.json["inner"])[0]

    @property
    def inner(self) -> Json:
        return variant(self.json["inner"])[1]

    @property
    def is_included(self) -> bool:
        return self.crate.workspace.with_hidden or {"other": "#[doc(hidden)]"} not in self.json["attrs"]

    def children(self, ids: list[int]) -> list["Item"]:
        return [item for child in ids if (item := Item(self.crate, child)).is_included]


class Crate:
    """The rustdoc JSON of one library."""

    def __init__(self, file: Path, features: list[str], workspace: "Workspace") -> None:
        try:
            data = json.loads(file.read_bytes())
        except (OSError, ValueError) as error:
            raise UnreadableError(f"cannot read {file}: {error}") from error
        if data.get("format_version") not in FORMATS:
            raise UnreadableError(
                f"{file} has rustdoc format {data.get('format_version')}, but only {FORMATS} can be read. "
                "Run with RUSTUP_TOOLCHAIN=1.95.0, or add the format to FORMATS in tests/api/crates.py "
                "and make the unit tests pass."
            )
        self.name = file.stem
        self.features = features
        self.workspace = workspace
        self.index: dict[str, Json] = data["index"]
        self.paths: dict[str, Json] = data["paths"]
        self.root = Item(self, data["root"])
        self.by_definition = {
            (entry["kind"], *entry["path"]): Item(self, int(key))
            for key, entry in self.paths.items()
            if entry["crate_id"] == 0 and key in self.index
        }

    def find(self, item_id: int) -> Item | None:
        """Returns the item that an id of this crate refers to, or None if it is outside the workspace."""
        local = self.index.get(str(item_id))
        if local and local["crate_id"] == 0:
            return Item(self, item_id)
        entry = self.paths.get(str(item_id))
        owner = entry and self.workspace.crates.get(entry["path"][0])
        return owner.by_definition.get((entry["kind"], *entry["path"])) if entry and owner else None

    def impls(self) -> Iterator[Item]:
        """Yields this crate's impl blocks, without the copies of blanket impls that rustdoc adds to each type."""
        for item in self.index.values():
            impl = item["inner"].get("impl") if isinstance(item["inner"], dict) else None
            if impl and item["crate_id"] == 0 and not impl["blanket_impl"]:
                yield from self.root.children([item["id"]])


class Workspace:
    """All libraries in a directory that holds `metadata.json` (from `cargo metadata`) and rustdoc's output."""

    def __init__(self, directory: Path, with_hidden: bool = True) -> None:
        self.with_hidden = with_hidden
        self.crates: dict[str, Crate] = {}
        for package in json.loads((directory / "metadata.json").read_bytes())["packages"]:
            for target in package["targets"]:
                if "lib" in target["kind"] and package["name"] not in SKIPPED_PACKAGES:
                    name = target["name"].replace("-", "_")
                    self.crates[name] = Crate(directory / f"{name}.json", list(package["features"]), self)
