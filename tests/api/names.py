"""Finds every importable path of a workspace, and picks one canonical path for each type and trait."""

from collections.abc import Iterator
from dataclasses import dataclass

from crates import Crate, Item, Workspace, variant

TYPE_KINDS = ("struct", "enum", "union", "trait", "type_alias")

# Third-party crates keep only `crate::Name`, and the standard library `std::module::Name`, so that a type
# can move between their private modules.
STD_CRATES = ("std", "core", "alloc")
PRELUDE = frozenset(
    "std::" + path
    for path in """
    boxed::Box clone::Clone cmp::Eq cmp::Ord cmp::PartialEq cmp::PartialOrd convert::AsRef convert::From
    convert::Into convert::TryFrom default::Default fmt::Debug fmt::Display future::Future hash::Hash
    iter::IntoIterator iter::Iterator marker::Copy marker::Send marker::Sized marker::Sync marker::Unpin
    ops::Drop ops::Fn ops::FnMut ops::FnOnce option::Option panic::RefUnwindSafe panic::UnwindSafe
    result::Result string::String sync::Arc time::Duration vec::Vec
    """.split()
)


@dataclass(frozen=True)
class Foreign:
    """An item of a crate outside the workspace."""

    path: str


def foreign_path(crate: Crate, item_id: int) -> str:
    """Returns the name of an item that is not in the workspace's documentation."""
    first, *rest = crate.paths[str(item_id)]["path"]
    if first in STD_CRATES:
        path = "::".join(["std", *rest[:-1][:1], *rest[-1:]])
        return rest[-1] if path in PRELUDE else path
    return "::".join([first, *rest[-1:]])


def namespace(item: Item | Foreign) -> str:
    """Returns the Rust namespace that the item's name is in."""
    if isinstance(item, Foreign):
        return "type"
    return {"function": "value", "constant": "value", "static": "value", "macro": "macro"}.get(item.kind, "type")


def exports(module: Item, globbing: tuple[Item, ...] = ()) -> dict[tuple[str, str], Item | Foreign]:
    """Maps (name, namespace) to each item that can be imported from a module, or by a glob from an enum."""
    if module.kind == "enum":
        return {(child.name, "type"): child for child in module.children(module.inner["variants"])}
    named: dict[tuple[str, str], Item | Foreign] = {}
    globbed: dict[tuple[str, str], Item | Foreign] = {}
    for child in module.children(module.inner["items"]):
        if child.json["visibility"] != "public" or child.kind in ("impl", "extern_crate"):
            continue
        if child.kind != "use":
            named[child.name, namespace(child)] = child
            continue
        use = child.inner
        found = None if use["id"] is None else module.crate.find(use["id"])
        if found is None:
            known = str(use["id"]) in module.crate.paths
            path = foreign_path(module.crate, use["id"]) if known else use["source"]
            named["*" if use["is_glob"] else use["name"], "type"] = Foreign(path)
        elif not found.is_included:
            continue
        elif not use["is_glob"]:
            named[use["name"], namespace(found)] = found
        elif found not in globbing:
            globbed |= exports(found, (*globbing, module))
    return globbed | named


def walk(path: str, module: Item, parents: tuple[Item, ...] = ()) -> Iterator[tuple[str, Item | Foreign]]:
    """Yields every importable path below a module. A module that re-exports its ancestor is not followed."""
    yield path, module
    if module in parents:
        return
    for (name, _), item in exports(module).items():
        if isinstance(item, Item) and item.kind == "module":
            yield from walk(f"{path}::{name}", item, (*parents, module))
        else:
            yield f"{path}::{name}", item


def unalias(item: Item) -> Item:
    """Follows aliases that only rename a type, such as `type Old<T> = New<T>`."""
    if item.kind != "type_alias":
        return item
    tag, path = variant(item.inner["type"])
    target = item.crate.find(path["id"]) if tag == "resolved_path" else None
    if target is None:
        return item
    passed = []
    for argument in path["args"]["angle_bracketed"]["args"] if path["args"] else []:
        kind, content = variant(argument)
        passed.append(content if kind == "lifetime" else content.get("generic") or content.get("expr"))
    own = [param["name"] for param in item.inner["generics"]["params"]]
    is_rename = passed == own and len(own) == len(target.inner["generics"]["params"])
    return unalias(target) if is_rename else item


class Names:
    """The importable paths of a workspace."""

    def __init__(self, workspace: Workspace) -> None:
        self.paths = [found for name, crate in workspace.crates.items() for found in walk(name, crate.root)]
        self.types = {
            path: unalias(item) for path, item in self.paths if isinstance(item, Item) and item.kind in TYPE_KINDS
        }
        self.canonical: dict[Item, str] = {}
        for path in sorted(self.types, key=self._preference):
            self.canonical.setdefault(self.types[path], path)

    def _preference(self, path: str) -> tuple[bool, bool, int, str]:
        item = self.types[path]
        parts = path.split("::")
        return parts[-1] != item.name, parts[0] != item.crate.name, len(parts), path

    def of(self, item: Item) -> str:
        """Returns the canonical path. A public type that cannot be imported is written `_`."""
        return self.canonical.get(item, "_")
