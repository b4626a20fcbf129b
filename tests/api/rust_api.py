"""Lists the API of a Rust crate from rustdoc's JSON: what is or was documented, and the hidden aliases next to it."""

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path

from rules import Fact
from rust_syntax import Json, Printer

FORMAT_VERSIONS = {61}
# Stable Rust cannot name these traits, and they come and go with the compiler.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def list_api(file: Path, released: set[Fact]) -> set[Fact]:
    """Lists a crate. An item with several paths is listed under the one that `released` uses."""
    document = json.loads(file.read_text())
    if document["format_version"] not in FORMAT_VERSIONS:
        raise SystemExit(
            f"rustdoc wrote JSON in the unknown format {document['format_version']}. Use Rust 1.100, or add the format "
            "to FORMAT_VERSIONS in tests/api/rust_api.py, and adapt the code until the unchanged listings pass."
        )
    return set(_Crate(document, released).facts())


def list_exposed_dependencies(facts: set[Fact], requirements: dict[str, str]) -> set[Fact]:
    """Lists the versions of the crates whose types are part of an API. An incompatible one has other types."""
    mentioned = {name for fact in facts for name in re.findall(r"(\w+)::", fact.text)}
    versions = {name: re.findall(r"(?:0\.)*\d+", requirement)[0] for name, requirement in requirements.items()}
    exposed = (name for name in requirements if name.replace("-", "_") in mentioned)
    return {Fact(f"dependency {name}", f"version {versions[name]}") for name in exposed}


def _is_hidden(item: Json) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def _is_private(item: Json) -> bool:
    return item["visibility"] not in ("public", "default")


class _Crate:
    def __init__(self, document: Json, released: set[Fact]) -> None:
        self.items: dict[int, Json] = {item["id"]: item for item in document["index"].values() if not item["crate_id"]}
        self.definitions: Json = document["paths"]
        self.released_names = {fact.item for fact in released if not fact.text.startswith("alias of ")}
        self.released_hidden = {name for fact in released for name in re.findall(r"\b_::\w+", fact.text)}
        self.released_paths = {path for fact in released for path in accumulate(fact.item.split("::"), "{}::{}".format)}
        self.printer = Printer(self._name_of)
        self.paths: dict[int, list[str]] = defaultdict(list)
        self._find_paths(self.items[document["root"]], "")

    def facts(self) -> Iterator[Fact]:
        for target, paths in self.paths.items():
            name = self._name_of(target)
            yield from (Fact(path, f"alias of {name}") for path in paths if path != name)
            if target in self.items:
                yield from self._item(name, self.items[target], self.printer)

    def _find_paths(self, parent: Json, prefix: str) -> None:
        (contents,) = parent["inner"].values()
        for child in (self.items[child] for child in contents.get("items", contents.get("variants"))):
            if _is_private(child):
                continue
            use = child["inner"].get("use")
            target = use or child
            item = self.items.get(target["id"])
            path = f"{prefix}{target['name']}"

            if item is None:
                if not _is_hidden(child) or path in self.released_paths:
                    self.paths[target["id"]].append(path)
            elif use and use["is_glob"]:
                self._find_paths(item, prefix)
            elif "module" in item["inner"]:
                if self._is_covered(child, path):
                    self._find_paths(item, f"{path}::")
            elif self._is_covered(item, path):
                self.paths[self._resolve_alias(item)].append(path)

    def _is_covered(self, item: Json, path: str) -> bool:
        """Returns whether an item is part of the API. One that was released stays so when it is hidden."""
        if _is_private(item):
            return False
        return not _is_hidden(item) or item["deprecation"] is not None or path in self.released_paths

    def _resolve_alias(self, item: Json) -> int:
        """Treats a deprecated `type Old = New` as another path of `New`, so that a type can be renamed."""
        match item["inner"]:
            case {"type_alias": {"type": {"resolved_path": {"id": int(target), "args": None}}}} if item["deprecation"]:
                return target
        return int(item["id"])

    def _name_of(self, target: int) -> str:
        """Returns a name that does not depend on private modules. Types without a documented path are in `_`."""
        definition = self.definitions.get(str(target))
        if definition and definition["crate_id"]:
            path = definition["path"]
            return f"{path[1] if path[0] in ('core', 'alloc', 'std') else path[0]}::{path[-1]}"

        own_name = definition["path"][-1] if definition else self.items[target]["name"]
        hidden = f"_::{own_name}"
        paths = sorted(self.paths.get(target, []), key=lambda path: (path.split("::")[-1] != own_name, path))
        if known := [path for path in paths if path in self.released_names]:
            return known[0]
        return paths[0] if paths and hidden not in self.released_hidden else hidden

    def _item(self, name: str, item: Json, printer: Printer, context: str = "") -> Iterator[Fact]:
        ((kind, inner),) = item["inner"].items()
        if kind == "macro":
            patterns = re.findall(r"(.*?) => \{ \.\.\. \};", inner.split("{", 1)[1], re.DOTALL)
            yield from (Fact(f"{name}!", " ".join(pattern.split())) for pattern in patterns)
            return

        head = printer.function(inner) if kind == "function" else kind
        head += f" {printer.show(inner['type'])}" if inner.get("type") else ""
        head += f" of {printer.bounds(inner['bounds'])}" if inner.get("bounds") else ""
        yield Fact(name, ("unsafe " if inner.get("is_unsafe") else "") + head + printer.generics(inner) + context)

        if kind == "function" and inner["header"]["is_const"]:
            yield Fact(name, "const")
        elif kind == "struct":
            yield from self._fields(name, item, "exhaustive")
        elif kind == "enum":
            yield from self._variants(name, item)
        elif kind == "trait":
            yield from self._trait(name, inner)
        for impl in inner.get("impls", inner.get("implementations", [])):
            if impl in self.items:
                yield from self._impl(name, self.items[impl]["inner"]["impl"])

    def _fields(self, name: str, item: Json, label: str) -> Iterator[Fact]:
        (inner,) = item["inner"].values()
        match inner["kind"]:
            case {"tuple": ids}:
                shape = "({})"
            case {"plain": named} | {"struct": named}:
                shape = "{{ {} }}"
                ids = named["fields"] + [None] * named["has_stripped_fields"]
            case _:
                shape = "unit"
                ids = []

        # `None` stands for private fields.
        ids = [None if field is None or _is_private(self.items[field]) else field for field in ids]
        fields = [self.items[field] for field in ids if field is not None]
        for field in fields:
            yield Fact(f"{name}.{field['name']}", self.printer.show(field["inner"]["struct_field"]))
        if None not in ids and "non_exhaustive" not in item["attrs"]:
            yield Fact(name, f"{label} {shape.format(', '.join(field['name'] for field in fields))}")

    def _variants(self, name: str, item: Json) -> Iterator[Fact]:
        variants = [self.items[variant] for variant in item["inner"]["enum"]["variants"]]
        if "non_exhaustive" not in item["attrs"]:
            yield Fact(name, f"exhaustive with {len(variants)} variants")

        # The position of a variant is its tag on the wire and on disk.
        for position, variant in enumerate(variants):
            path = f"{name}::{variant['name']}"
            discriminant = variant["inner"]["variant"]["discriminant"]
            yield Fact(path, f"variant {position}" + (f" = {discriminant['value']}" if discriminant else ""))
            yield from self._fields(path, variant, "shape")

    def _trait(self, name: str, trait: Json) -> Iterator[Fact]:
        if trait["is_dyn_compatible"]:
            yield Fact(name, "dyn compatible")
        for member in (self.items[member] for member in trait["items"]):
            match member["inner"]:
                case {"function": {"has_body": False}} | {"assoc_const": {"value": None}} | {"assoc_type": _}:
                    yield Fact(name, f"requires {member['name']}")
            path = f"{name}::{member['name']}"
            if self._is_covered(member, path):
                yield from self._item(path, member, self.printer)

    def _impl(self, name: str, impl: Json) -> Iterator[Fact]:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        printer = Printer(self._name_of, self.printer.show(impl["for"]))
        subject = printer.self_type + printer.generics(impl)
        context = "" if subject == name else f" for {subject}"
        members = [self.items[member] for member in impl["items"] if member in self.items]

        if impl["trait"] is None:
            for member in members:
                path = f"{name}::{member['name']}"
                if self._is_covered(member, path):
                    yield from self._item(path, member, printer, context)
            return

        head = f"impl {printer.show(impl['trait'])}{context}"
        if impl["trait"]["path"] not in UNSTABLE_TRAITS and not re.search(r"\b_::", head):
            yield Fact(name, head)
            for member in members:
                if associated := member["inner"].get("assoc_type"):
                    yield Fact(name, f"{head} with {member['name']} = {printer.show(associated['type'])}")
