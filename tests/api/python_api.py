"""Lists the API of a Python package: the names in `__all__`, and their members without a leading underscore."""

from collections.abc import Iterator
from pathlib import Path

import griffe
from griffe import ParameterKind

from rules import Fact

# Users get instances of these classes from methods, so their constructors are not API.
NOT_CONSTRUCTED = {
    *(
        f"zraft_client.{kind}{name}"
        for kind in ("", "Async")
        for name in ("Cluster", "EventStream", "LiveQuery", "Session")
    ),
    *(
        f"zraft_service.{name}"
        for name in ("Callers", "IndexRows", "OldRow", "Request", "Rows", "Scan", "Timer", "Webhook", "testing.Client")
    ),
}


def list_api(package: Path) -> set[Fact]:
    """Lists the package in a directory, without importing it."""
    return set(_object(package.name, griffe.load(package.name, search_paths=[package.parent], allow_inspection=False)))


def _object(name: str, member: griffe.Object | griffe.Alias) -> Iterator[Fact]:
    match member.final_target if isinstance(member, griffe.Alias) else member:
        case griffe.Module() as module:
            for key, child in module.members.items():
                if _is_exported(module, child):
                    yield from _object(f"{name}.{key}", child)
        case griffe.Class() as cls:
            yield from _class(name, cls)
        case griffe.Function() as function:
            for number, overload in enumerate(function.overloads or [function]):
                yield from _function(f"{name}#{number}" if number else name, overload)
        case griffe.Attribute() as attribute:
            yield Fact(name, "attribute")
            if str(attribute.annotation) == "TypeAlias":
                yield from (Fact(name, f"includes {case}") for case in _union(attribute.value))
            elif attribute.annotation:
                yield Fact(name, f"type {attribute.annotation}")


def _is_exported(module: griffe.Module, child: griffe.Object | griffe.Alias) -> bool:
    if child.name.startswith("_"):
        return False
    if module.exports is None:
        return not child.is_alias
    return child.name in module.exports or (isinstance(child, griffe.Module) and child.exports is not None)


def _class(name: str, cls: griffe.Class) -> Iterator[Fact]:
    yield Fact(name, "class")
    for base in (base for ancestor in [cls, *cls.mro()] for base in ancestor.bases):
        if isinstance(base, griffe.Expr) and "._" not in base.canonical_path:
            yield Fact(name, f"extends {base}")

    for key, member in cls.all_members.items():
        is_special = key.endswith("__") and key not in ("__slots__", "__post_init__")
        if (is_special or not key.startswith("_")) and not (key == "__init__" and name in NOT_CONSTRUCTED):
            yield from _object(f"{name}.{key}", member)


def _function(name: str, function: griffe.Function) -> Iterator[Fact]:
    labels = sorted(function.labels & {"async", "classmethod", "staticmethod"})
    labels += [str(each.value) for each in function.decorators if each.callable_path.startswith("contextlib.")]
    yield Fact(name, " ".join([*labels, f"def -> {function.returns}"]))

    for position, parameter in enumerate(function.parameters):
        if parameter.name in ("self", "cls"):
            continue
        unnamed: dict[ParameterKind | None, str] = {
            ParameterKind.positional_only: f"argument {position}",
            ParameterKind.var_positional: f"*args from {position}",
            ParameterKind.var_keyword: "**kwargs",
        }
        key = unnamed.get(parameter.kind, parameter.name)
        yield from (Fact(name, f"{key} accepts {case}") for case in _union(parameter.annotation))
        if parameter.kind is ParameterKind.positional_or_keyword:
            yield Fact(name, f"{key} is argument {position}")
        if parameter.required:
            yield Fact(name, f"requires {key}")


def _union(annotation: str | griffe.Expr | None) -> list[str]:
    if isinstance(annotation, griffe.ExprBinOp):
        return _union(annotation.left) + _union(annotation.right)
    return [str(annotation)]
