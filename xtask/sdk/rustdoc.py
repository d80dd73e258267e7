"""Reads rustdoc's JSON, and prints its types as Rust source."""

import json
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
Definition = tuple[str, ...]

# The format is unstable. Rust 1.100 writes this version.
FORMAT_VERSION = 61
# The SDK comes first, so that a re-exported item gets the SDK's name.
CRATES = ["duramen_client", "duramen_types", "duramen_record", "duramen_proto", "duramen_env", "duramen_net"]


class UnnameableError(Exception):
    """A signature mentions an item that has no public path."""


def tagged(value: Json) -> tuple[str, Json]:
    """Returns the name and the content of an enum's variant in JSON."""
    if isinstance(value, str):
        return value, None
    [(name, content)] = value.items()
    return name, content


def foreign_name(definition: Definition) -> str:
    """Guesses the public path of another project's item. A wrong guess does not compile."""
    if definition[0] in ("core", "alloc", "std"):
        return f"std::{definition[1]}::{definition[-1]}"
    if definition[0] == "tokio":
        return f"tokio::{definition[1]}::{definition[-1]}"
    if definition[:2] == ("prost", "encoding"):
        return "::".join(definition)
    return f"{definition[0].replace('serde_core', 'serde')}::{definition[-1]}"


class Api:
    """The public items of the SDK's crates."""

    def __init__(self, directory: Path) -> None:
        self.crates = {name: json.loads((directory / f"{name}.json").read_text()) for name in CRATES}
        self.items: dict[Definition, Json] = {}
        self.names: dict[Definition, str] = {}
        # Pairs of a public path and a definition. An item may have several paths.
        self.exports: list[tuple[str, Definition]] = []
        # Items that the SDK exports, or that a printed type has mentioned.
        self.reached: set[Definition] = set()
        for name, crate in self.crates.items():
            if crate["format_version"] != FORMAT_VERSION:
                raise ValueError(f"rustdoc wrote format {crate['format_version']}, but this program reads {FORMAT_VERSION}")
            self.read_crate(name)

    def read_crate(self, name: str) -> None:
        crate = self.crates[name]
        for key, item in crate["index"].items():
            if key in crate["paths"]:
                self.items[self.definition(name, key)] = item
        modules = deque([(name, self.item(name, crate["root"]))])
        while modules:
            prefix, module = modules.popleft()
            for key in module["inner"]["module"]["items"]:
                item = self.item(name, key)
                kind, content = tagged(item["inner"])
                if kind == "module":
                    modules.append((f"{prefix}::{item['name']}", item))
                elif kind != "use":
                    self.export(f"{prefix}::{item['name']}", self.definition(name, key))
                elif content["is_glob"]:
                    modules.append((prefix, self.item(name, content["id"])))
                else:
                    self.export(f"{prefix}::{content['name']}", self.definition(name, content["id"]))

    def export(self, path: str, definition: Definition) -> None:
        self.names.setdefault(definition, path)
        if path.startswith("duramen_client::"):
            self.exports.append((path, definition))
            self.reached.add(definition)

    def item(self, crate: str, key: int) -> Json:
        return self.crates[crate]["index"][str(key)]

    def definition(self, crate: str, key: int | str) -> Definition:
        return tuple(self.crates[crate]["paths"][str(key)]["path"])

    def name(self, definition: Definition) -> str:
        if definition[0] not in CRATES:
            return foreign_name(definition)
        if definition not in self.names:
            raise UnnameableError("::".join(definition))
        self.reached.add(definition)
        return self.names[definition]


@dataclass(frozen=True)
class Printer:
    """Prints the types in one crate's JSON."""

    api: Api
    crate: str
    self_type: str = "Self"
    # Replaces elided lifetimes.
    elided: str = "'_"
    # Appended to the bounds of type parameters and of `impl Trait`.
    more_bounds: str = ""

    def type(self, value: Json) -> str:
        kind, content = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(content)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(content, str(content))
            case "tuple":
                return "(" + "".join(f"{self.type(it)}," for it in content) + ")"
            case "slice":
                return f"[{self.type(content)}]"
            case "array":
                return f"[{self.type(content['type'])}; {content['len']}]"
            case "borrowed_ref":
                return self.reference(content)
            case "impl_trait":
                return f"impl {self.bounds(content)}{self.more_bounds}"
            case "dyn_trait":
                bounds = [self.path(it["trait"]) for it in content["traits"]]
                if content["lifetime"]:
                    bounds.append(self.lifetime(content["lifetime"]))
                return f"dyn {' + '.join(bounds)}"
            case "qualified_path":
                return f"<{self.type(content['self_type'])} as {self.path(content['trait'])}>::{content['name']}"
        raise ValueError(f"cannot print the type {value}")

    def reference(self, reference: Json) -> str:
        lifetime = self.lifetime(reference["lifetime"])
        prefix = "&" if lifetime == "'_" else f"&{lifetime} "
        if reference["is_mutable"]:
            prefix += "mut "
        target = self.type(reference["type"])
        if target.startswith(("dyn ", "impl ")):
            target = f"({target})"
        return prefix + target

    def lifetime(self, name: str | None) -> str:
        if name is None or name == "'_":
            return self.elided
        return name

    def path(self, path: Json, constraints: tuple[str, ...] = ()) -> str:
        name = self.api.name(self.api.definition(self.crate, path["id"]))
        parts: list[str] = []
        if path["args"]:
            kind, arguments = tagged(path["args"])
            if kind == "parenthesized":
                return f"{name}({', '.join(map(self.type, arguments['inputs']))}) -> {self.output(arguments)}"
            parts.extend(map(self.argument, arguments["args"]))
            parts.extend(f"{it['name']} = {self.type(it['binding']['equality']['type'])}" for it in arguments["constraints"])
        return name + angled([*parts, *constraints])

    def output(self, signature: Json) -> str:
        return self.type(signature["output"]) if signature["output"] else "()"

    def argument(self, argument: Json) -> str:
        kind, content = tagged(argument)
        return self.lifetime(content) if kind == "lifetime" else self.type(content)

    def bounds(self, bounds: Json) -> str:
        return " + ".join(map(self.bound, bounds))

    def bound(self, bound: Json) -> str:
        kind, content = tagged(bound)
        if kind == "outlives":
            return self.lifetime(content)
        if kind == "use":
            return f"use<{', '.join(self.lifetime(tagged(it)[1]) for it in content)}>"
        prefix = "?" if content["modifier"] == "maybe" else ""
        return prefix + self.path(content["trait"])

    def generics(self, *lists: Json) -> tuple[list[str], str]:
        """Returns the names of the parameters, and a `where` clause with all their bounds."""
        names = []
        clauses = []
        for generics in lists:
            for parameter in generics["params"]:
                kind, content = tagged(parameter["kind"])
                if content.get("is_synthetic"):
                    continue
                names.append(parameter["name"])
                if kind == "type":
                    clauses.append(f"{parameter['name']}: {self.bounds(content['bounds']) or 'Sized'}{self.more_bounds}")
            for predicate in generics["where_predicates"]:
                content = predicate["bound_predicate"]
                clauses.append(f"{self.type(content['type'])}: {self.bounds(content['bounds'])}")
        names.sort(key=lambda name: not name.startswith("'"))
        return names, f" where {', '.join(clauses)}" if clauses else ""


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""
