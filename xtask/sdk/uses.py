"""Writes Rust code that uses each item of the SDK. Each line compiles on its own."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from rustdoc import CRATES, Api, Definition, Json, Printer, UnnameableError, angled, tagged

# Stable Rust cannot name the first three. No program needs `Drop` as a bound.
SKIPPED_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "Drop"}
# A protobuf message may gain fields, and prost derives these only if all fields have them.
FIELD_TRAITS = {"Copy", "Eq", "Hash"}
NO_GENERICS: Json = {"params": [], "where_predicates": []}


def all_uses(api: Api) -> set[str]:
    """Covers the exported items, and the items of our other crates that their signatures mention."""
    lines = {f"use {path} as _;" for path, _ in api.exports}
    done: set[Definition] = set()
    while pending := api.reached - done:
        for definition in pending:
            if definition[0] in CRATES:
                lines.update(f"const _: () = {{ {code} }};" for code in item_uses(api, definition))
        done |= pending
    return lines


def item_uses(api: Api, definition: Definition) -> Iterator[str]:
    item = api.items[definition]
    kind, content = tagged(item["inner"])
    name = api.name(definition)
    printer = Printer(api, definition[0])
    generics = content.get("generics", NO_GENERICS)
    printer = replace(printer, self_type=name + angled(printer.generics(generics)[0]))
    match kind:
        case "struct":
            yield from field_uses(printer, name, item, generics)
        case "enum":
            yield from enum_uses(printer, name, item)
        case "trait":
            yield from trait_uses(printer, name, item)
        case "function":
            yield from call_uses(printer, name, content, NO_GENERICS)
        case "constant":
            yield function(printer, generics, "", printer.type(content["type"]), name)
        case "type_alias":
            # A program cannot spell out such a target either.
            with suppress(UnnameableError):
                yield function(printer, generics, f"it: {printer.self_type}", printer.type(content["type"]), "it")
        case _:
            raise ValueError(f"cannot use the {kind} {name}")
    skipped = SKIPPED_TRAITS | FIELD_TRAITS if is_message(item) else SKIPPED_TRAITS
    for key in content.get("impls", []):
        yield from impl_uses(printer, api.item(printer.crate, key)["inner"]["impl"], skipped)


def function(printer: Printer, generics: Json, parameters: str, output: str, value: str, before: str = "") -> str:
    """Returns a function that compiles only if a value has a type. The tuple prevents coercions."""
    names, where = printer.generics(generics)
    return f"fn f{angled(names)}({parameters}) -> ({output},){where} {{ {before}let r = ({value},); r }}"


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


def is_exported(name: str) -> bool:
    """Other items may grow: a program that depends only on the SDK cannot build, match or implement them."""
    return name.startswith("duramen_client::")


def is_message(item: Json) -> bool:
    """Returns whether an item is a protobuf message, or the enum of a `oneof`, whose variants are fields of a message."""
    if "/generated/" not in item["span"]["filename"]:
        return False
    is_protobuf_enum = any("repr" in attribute for attribute in item["attrs"])
    return not is_protobuf_enum


def field_uses(printer: Printer, name: str, item: Json, generics: Json) -> Iterator[str]:
    """Reads each field of a struct or a variant, and builds it with a literal if a program can."""
    owner, content = tagged(item["inner"])
    shape, layout = tagged(content["kind"])
    if layout is None:
        keys = []
    elif shape == "tuple":
        keys = layout
    else:
        keys = layout["fields"] + [None] * layout["has_stripped_fields"]
    fields = [printer.api.item(printer.crate, key) for key in keys if key is not None]
    for field in fields:
        binding = f"let {name} {{ {member_name(field)}: v, .. }} = it else {{ loop {{}} }}; "
        yield function(printer, generics, f"it: {printer.self_type}", printer.type(field["inner"]["struct_field"]), "v", binding)
    if None in keys or not is_exhaustive(item):
        yield function(printer, generics, f"it: {printer.self_type}", "bool", f"matches!(it, {name} {{ .. }})")
        return
    if layout is None:
        literal = name
    elif shape == "tuple":
        literal = f"{name}({', '.join('any()' for _ in fields)})"
    elif owner == "struct" and (is_message(item) or not is_exported(name)):
        literal = f"{name} {{ ..any() }}"
    else:
        literal = f"{name} {{ {', '.join(f'{member_name(it)}: any()' for it in fields)} }}"
    yield function(printer, generics, "", printer.self_type, literal)


def member_name(member: Json) -> str:
    return "r#type" if member["name"] == "type" else str(member["name"])


def enum_uses(printer: Printer, name: str, item: Json) -> Iterator[str]:
    content = item["inner"]["enum"]
    variants = [printer.api.item(printer.crate, key) for key in content["variants"]]
    for variant in variants:
        yield from field_uses(printer, f"{name}::{variant['name']}", variant, content["generics"])
    if all(it["inner"]["variant"]["kind"] == "plain" for it in variants):
        number = -1
        for variant in variants:
            explicit = variant["inner"]["variant"]["discriminant"]
            number = int(explicit["value"]) if explicit else number + 1
            yield f"assert!({name}::{variant['name']} as i128 == {number});"
    if is_exported(name) and is_exhaustive(item) and not is_message(item):
        arms = " ".join(f"{name}::{it['name']} {{ .. }} => ()," for it in variants)
        yield function(printer, content["generics"], f"it: {printer.self_type}", "()", f"match it {{ {arms} }}")


def impl_uses(printer: Printer, impl: Json, skipped: set[str]) -> Iterator[str]:
    if impl["blanket_impl"] or impl["is_negative"]:
        return
    printer = replace(printer, self_type=printer.type(impl["for"]))
    members = [printer.api.item(printer.crate, key) for key in impl["items"]]
    if impl["trait"] is None:
        for member in members:
            kind, content = tagged(member["inner"])
            path = f"<{printer.self_type}>::{member_name(member)}"
            if kind == "function":
                yield from call_uses(printer, path, content, impl["generics"])
            else:
                yield function(printer, impl["generics"], "", printer.type(content["type"]), path)
    elif impl["trait"]["path"] not in skipped:
        types = tuple(f"{it['name']} = {printer.type(it['inner']['assoc_type']['type'])}" for it in members if "assoc_type" in it["inner"])
        names, where = printer.generics(impl["generics"])
        yield f"fn f{angled(names)}(it: {printer.self_type}) -> impl {printer.path(impl['trait'], types)}{where} {{ it }}"


def call_uses(printer: Printer, path: str, content: Json, outer: Json) -> Iterator[str]:
    yield call(printer, path, content, outer)
    # The compiler infers whether an opaque result is `Send`, so no signature shows its loss.
    if content["header"]["is_async"] or "impl_trait" in (content["sig"]["output"] or {}):
        yield call(replace(printer, more_bounds=" + Send + Sync"), path, content, outer)


def call(printer: Printer, path: str, content: Json, outer: Json) -> str:
    """Returns a function with the released signature that passes its arguments on."""
    signature = content["sig"]
    names, where = printer.generics(outer, content["generics"])
    types = [printer.type(it) for _, it in signature["inputs"]]
    results = replace(printer, more_bounds="")
    # Without `self`, the lifetime that the result borrows needs a name.
    if types and signature["inputs"][0][0] == "self" and types[0].startswith("&") and not types[0].startswith("&'"):
        names.insert(0, "'this")
        types[0] = f"&'this {types[0][1:]}"
        results = replace(results, elided="'this")
    output = results.output(signature)
    if content["header"]["is_async"]:
        output = f"impl Future<Output = {output}>"
    if printer.more_bounds:
        output += " + Send"
    prefix = "const " if content["header"]["is_const"] else ""
    parameters = ", ".join(f"a{index}: {it}" for index, it in enumerate(types))
    arguments = ", ".join(f"a{index}" for index in range(len(types)))
    return f"{prefix}fn f{angled(names)}({parameters}) -> ({output},){where} {{ let r = ({path}({arguments}),); r }}"


def trait_uses(printer: Printer, name: str, item: Json) -> Iterator[str]:
    """Calls each method, and implements the trait: with only the required methods, and with all."""
    content = item["inner"]["trait"]
    methods = [printer.api.item(printer.crate, key) for key in content["items"]]
    # The generics `<This: Trait>`, in rustdoc's format.
    bound = {"trait_bound": {"trait": {"id": item["id"], "args": None}, "modifier": "none"}}
    implementor = {"params": [{"name": "This", "kind": {"type": {"bounds": [bound]}}}], "where_predicates": []}
    for method in methods:
        yield from call_uses(replace(printer, self_type="This"), f"This::{method['name']}", method["inner"]["function"], implementor)
    if content["bounds"]:
        yield f"fn f(it: impl {name}) -> impl {printer.bounds(content['bounds'])} {{ it }}"
    if content["is_dyn_compatible"]:
        yield f"fn f(it: &dyn {name}) {{}}"
    if is_exported(name):
        required = [it for it in methods if not it["inner"]["function"]["has_body"]]
        for chosen in required, methods:
            bodies = " ".join(method_body(replace(printer, self_type="Self"), it) for it in chosen)
            yield f"#[derive(Debug)] struct Own; impl {name} for Own {{ {bodies} }}"


def method_body(printer: Printer, method: Json) -> str:
    content = method["inner"]["function"]
    names, where = printer.generics(content["generics"])
    parameters = ", ".join(f"{'self' if name == 'self' else '_'}: {printer.type(it)}" for name, it in content["sig"]["inputs"])
    return f"fn {method['name']}{angled(names)}({parameters}) -> {printer.output(content['sig'])}{where} {{ any() }}"
