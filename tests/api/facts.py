"""Turns a workspace into the set of facts that make up its public API."""

from collections.abc import Iterator
from dataclasses import replace

from crates import Item, Json, UnreadableError, Workspace, variant
from listing import Fact
from names import Foreign, Names, unalias
from render import Scope, angled

# rustdoc lists these traits, but stable Rust cannot name them.
UNSTABLE_TRAITS = ("Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone")


def facts_of(workspace: Workspace, names: Names) -> set[Fact]:
    facts: set[Fact] = set()
    for path, item in names.paths:
        facts.update(of_path(names, path, item))
    for item in names.canonical:
        if item.kind != "type_alias":
            facts.update(of_members(names, item))
    for crate in workspace.crates.values():
        facts.update(Fact("feature", f"{crate.name}/{feature}") for feature in crate.features)
        for item in crate.impls():
            facts.update(of_impl(names, item))
    return facts


def scope_of(names: Names, item: Item) -> Scope:
    return Scope(names, item.crate).bind(item.inner["generics"]["params"])


def of_path(names: Names, path: str, item: Item | Foreign) -> Iterator[Fact]:
    """Says what an importable path refers to."""
    if isinstance(item, Foreign):
        yield Fact("use", path, item.path)
        return
    scope = Scope(names, item.crate)
    match item.kind:
        case "module":
            yield Fact("mod", path)
        case "macro" | "variant":
            yield Fact("use", path, item.kind)
        case "function":
            yield Fact("fn", path, signature(scope, item.inner))
        case "constant":
            yield Fact("const", path, scope.type(item.inner["type"]))
        case "static":
            yield Fact("static", path, scope.type(item.inner["type"]))
        case "struct" | "enum" | "union" | "trait" | "type_alias":
            yield Fact("trait" if item.kind == "trait" else "type", path, definition(names, item))
            # A type alias does not provide the constructor of a tuple or unit struct.
            if item.kind == "struct" and shape(item) in ("()", "") and is_exhaustive(item):
                yield Fact("constructor", path)
        case other:
            raise UnreadableError(f"unknown kind of item in rustdoc's output: {other} ({path})")


def definition(names: Names, item: Item) -> str:
    """Returns a type's generic parameters and what its name stands for. A renaming alias reads like its target."""
    target = unalias(item)
    params = scope_of(names, item).params(item.inner["generics"])
    scope = scope_of(names, target)
    if target.kind == "type_alias":
        return f"{params} {scope.type(target.inner['type'])}".strip()
    return f"{params} {names.of(target)}{scope.where(target.inner['generics'])}".strip()


def signature(outer: Scope, function: Json, *impl_generics: Json) -> str:
    generics = function["generics"]
    scope = outer.bind(generics["params"])
    text = scope.function(function["header"], scope.params(generics), function["sig"])
    return text + scope.where(*impl_generics, generics)


def fields(item: Item) -> tuple[list[Item], bool]:
    """Returns the public fields of a struct, union or variant, and whether it also has private ones."""
    tag, of = ("plain", item.inner) if item.kind == "union" else variant(item.inner["kind"])
    if of is None:
        return [], False
    if tag == "tuple":
        return item.children([field for field in of if field is not None]), None in of
    return item.children(of["fields"]), of["has_stripped_fields"]


def shape(item: Item) -> str:
    tag, of = variant(item.inner["kind"])
    return "" if of is None else "()" if tag == "tuple" else "{}"


def is_exhaustive(item: Item) -> bool:
    """Can another crate build or match this type without a wildcard?"""
    return "non_exhaustive" not in item.json["attrs"] and (item.kind == "enum" or not fields(item)[1])


def of_fields(scope: Scope, owner: str, item: Item) -> Iterator[Fact]:
    public = fields(item)[0]
    for field in public:
        yield Fact("field", f"{owner}.{field.name}", scope.type(field.inner))
    if is_exhaustive(item) and (public or item.kind != "variant" or shape(item)):
        yield Fact("all-fields", owner, ", ".join(field.name for field in public))


def of_members(names: Names, item: Item) -> Iterator[Fact]:
    """Lists the fields, variants or trait items of a definition."""
    owner, scope = names.of(item), scope_of(names, item)
    if item.kind == "trait":
        yield from of_trait(scope, owner, item)
        return
    own_params = angled([scope.name(param["name"]) for param in item.inner["generics"]["params"]])
    scope = replace(scope, bound=scope.bound | {"Self": owner + own_params})
    if item.kind != "enum":
        yield from of_fields(scope, owner, item)
        return
    variants = item.children(item.inner["variants"])
    for member in variants:
        yield Fact("variant", f"{owner}.{member.name}", shape(member))
        yield from of_fields(scope, f"{owner}.{member.name}", member)
    if is_exhaustive(item):
        yield Fact("all-variants", owner, ", ".join(member.name for member in variants))


def of_trait(scope: Scope, owner: str, item: Item) -> Iterator[Fact]:
    required = []
    for member in item.children(item.inner["items"]):
        yield of_associated(scope, owner, member)
        default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]
        if not member.inner[default]:
            required.append(member.name)
    yield Fact("all-required", owner, ", ".join(required))
    yield Fact("supertraits", owner, ("unsafe " * item.inner["is_unsafe"] + scope.bounds(item.inner["bounds"])).strip())
    if item.inner["is_dyn_compatible"]:
        yield Fact("dyn", owner)


def of_associated(scope: Scope, owner: str, member: Item, *impl_generics: Json) -> Fact:
    subject = f"{owner}.{member.name}"
    if member.kind == "function":
        return Fact("method", subject, signature(scope, member.inner, *impl_generics))
    if member.kind == "assoc_const":
        return Fact("assoc-const", subject, scope.type(member.inner["type"]))
    generics = member.inner["generics"]
    scope = scope.bind(generics["params"])
    text = f"{scope.params(generics)} {scope.bounds(member.inner['bounds'])}{scope.where(generics)}"
    return Fact("assoc-type", subject, text.strip())


def of_impl(names: Names, item: Item) -> Iterator[Fact]:
    impl, scope = item.inner, scope_of(names, item)
    scope = replace(scope, bound=scope.bound | {"Self": scope.type(impl["for"])})
    # The subject omits lifetimes, so that `impl<'a> Key<'a>` and `impl Key<'_>` are the same.
    elided = replace(scope, bound=scope.bound | {name: "'_" for name in scope.bound if name.startswith("'")})
    owner = elided.type(impl["for"])
    members = item.children(impl["items"])
    if impl["trait"] is None:
        for member in members:
            if member.json["visibility"] == "public":
                yield of_associated(scope, owner, member, impl["generics"])
        return
    trait = elided.path(impl["trait"])
    if impl["is_negative"] or trait.split("::")[-1] in UNSTABLE_TRAITS:
        return
    types = sorted(
        f"{member.name} = {scope.bind(member.inner['generics']['params']).type(member.inner['type'])}"
        for member in members
        if member.kind == "assoc_type"
    )
    yield Fact("impl", f"{trait} for {owner}", (", ".join(types) + scope.where(impl["generics"])).strip())
