"""Prints types and signatures in a normal form.

Type aliases and `Self` are expanded, types have their canonical paths, parameter names are dropped, generic
parameters are named by position, and all bounds are in one sorted `where` clause.
"""

from dataclasses import dataclass, field, replace

from crates import Crate, Json, UnreadableError, variant
from names import Names, foreign_path


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def is_lifetime(param: Json) -> bool:
    return "lifetime" in param["kind"]


def is_impl_trait(param: Json) -> bool:
    """rustdoc lists each `impl Trait` argument as a generic parameter."""
    return bool(param["kind"].get("type", {}).get("is_synthetic"))


@dataclass(frozen=True)
class Scope:
    """Prints the types of one crate. `bound` maps each generic parameter in scope to its text."""

    names: Names
    crate: Crate
    bound: dict[str, str] = field(default_factory=dict)

    def bind(self, params: list[Json]) -> "Scope":
        """Adds generic parameters, as 'a, 'b, ... and A, B, ..."""
        bound = dict(self.bound)
        for param in params:
            if not is_impl_trait(param):
                lifetimes = sum(name.startswith("'") for name in bound)
                others = len(bound) - lifetimes - ("Self" in bound)
                bound[param["name"]] = f"'{chr(97 + lifetimes)}" if is_lifetime(param) else chr(65 + others)
        return replace(self, bound=bound)

    def name(self, name: str) -> str:
        return self.bound.get(name, name)

    def type(self, value: Json) -> str:
        tag, of = variant(value)
        match tag:
            case "resolved_path":
                return self.path(of)
            case "generic":
                return self.name(of)
            case "primitive":
                return "!" if of == "never" else str(of)
            case "tuple":
                return f"({', '.join(map(self.type, of))}{',' if len(of) == 1 else ''})"
            case "slice":
                return f"[{self.type(of)}]"
            case "array":
                return f"[{self.type(of['type'])}; {self.name(of['len'])}]"
            case "borrowed_ref":
                name = self.name(of["lifetime"] or "'_")
                lifetime = "" if name == "'_" else f"{name} "
                return f"&{lifetime}{'mut ' if of['is_mutable'] else ''}{self.type(of['type'])}"
            case "raw_pointer":
                return f"*{'mut' if of['is_mutable'] else 'const'} {self.type(of['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(of)}"
            case "dyn_trait":
                traits = [self.bind(part["generic_params"]).path(part["trait"]) for part in of["traits"]]
                return "dyn " + " + ".join(traits + ([self.name(of["lifetime"])] if of["lifetime"] else []))
            case "function_pointer":
                return self.bind(of["generic_params"]).function(of["header"], "", of["sig"])
            case "qualified_path":
                trait = f" as {self.path(of['trait'])}" if of["trait"] else ""
                return f"<{self.type(of['self_type'])}{trait}>::{of['name']}{self.arguments(of['args'])}"
        raise UnreadableError(f"unknown kind of type in rustdoc's output: {tag}")

    def path(self, path: Json) -> str:
        item = self.crate.find(path["id"])
        if item is None:
            return foreign_path(self.crate, path["id"]) + self.arguments(path["args"])
        if item.kind != "type_alias":
            return self.names.of(item) + self.arguments(path["args"])
        given = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        lifetimes = [self.argument(argument) for argument in given if "lifetime" in argument]
        others = [self.argument(argument) for argument in given if "lifetime" not in argument]
        alias = Scope(self.names, item.crate)
        for param in item.inner["generics"]["params"]:
            if is_lifetime(param):
                alias.bound[param["name"]] = lifetimes.pop(0) if lifetimes else "'_"
            else:
                alias.bound[param["name"]] = others.pop(0) if others else alias.default(param)
        return alias.type(item.inner["type"])

    def default(self, param: Json) -> str:
        """Returns the default value of a generic parameter, or an empty string."""
        kind, of = variant(param["kind"])
        default = of.get("default")
        return "" if default is None else self.type(default) if kind == "type" else str(default)

    def argument(self, argument: Json) -> str:
        kind, of = variant(argument)
        if kind == "type":
            return self.type(of)
        return "_" if kind == "infer" else self.name(of if kind == "lifetime" else of["expr"])

    def arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        style, of = variant(arguments)
        if style == "parenthesized":
            return f"({', '.join(map(self.type, of['inputs']))}){self.output(of['output'])}"
        parts = [text for text in map(self.argument, of["args"]) if text != "'_"]
        for constraint in of["constraints"]:
            kind, value = variant(constraint["binding"])
            text = f" = {self.argument(value)}" if kind == "equality" else f": {self.bounds(value)}"
            parts.append(constraint["name"] + text)
        return angled(parts)

    def bound_text(self, bound: Json) -> str:
        kind, of = variant(bound)
        if kind == "trait_bound":
            return ("?" if of["modifier"] == "maybe" else "") + self.bind(of["generic_params"]).path(of["trait"])
        if kind == "use":
            return f"use<{', '.join(self.name(variant(captured)[1]) for captured in of)}>"
        return self.name(of)

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self.bound_text, bounds))

    def params(self, generics: Json) -> str:
        parts = []
        for param in generics["params"]:
            if not is_impl_trait(param):
                const = param["kind"].get("const")
                text = self.name(param["name"]) + (f": {self.type(const['type'])}" if const else "")
                parts.append(f"{text} = {self.default(param)}" if self.default(param) else text)
        return angled(parts)

    def where(self, *all_generics: Json) -> str:
        found: set[tuple[str, str]] = set()
        for generics in all_generics:
            for param in generics["params"]:
                of = variant(param["kind"])[1]
                if not is_impl_trait(param):
                    bounds = [*map(self.bound_text, of.get("bounds", [])), *map(self.name, of.get("outlives", []))]
                    found |= {(self.name(param["name"]), bound) for bound in bounds}
            for kind, of in map(variant, generics["where_predicates"]):
                if kind == "bound_predicate":
                    inner = self.bind(of["generic_params"])
                    found |= {(inner.type(of["type"]), inner.bound_text(bound)) for bound in of["bounds"]}
                elif kind == "lifetime_predicate":
                    found |= {(self.name(of["lifetime"]), self.name(other)) for other in of["outlives"]}
                else:
                    found.add((self.type(of["lhs"]), f"= {self.argument(of['rhs'])}"))
        return " where " + ", ".join(f"{left}: {right}" for left, right in sorted(found)) if found else ""

    def output(self, output: Json) -> str:
        text = "()" if output is None else self.type(output)
        return "" if text == "()" else f" -> {text}"

    def function(self, header: Json, params: str, signature: Json) -> str:
        words = "".join(f"{word} " for word in ("const", "async", "unsafe") if header[f"is_{word}"])
        abi = variant(header["abi"])[0]
        inputs = [self.input(name, value) for name, value in signature["inputs"]]
        start = words + ("" if abi == "Rust" else f'extern "{abi}" ')
        return f"{start}fn{params}({', '.join(inputs)}){self.output(signature['output'])}"

    def input(self, name: str, value: Json) -> str:
        if name != "self":
            return self.type(value)
        text = replace(self, bound=self.bound | {"Self": "self"}).type(value)
        return text if text.endswith("self") else f"self: {self.type(value)}"
