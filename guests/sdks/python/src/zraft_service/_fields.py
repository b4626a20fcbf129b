"""Finds the fields of an index in the types of its table."""

import json
from collections.abc import Callable, Sequence
from operator import attrgetter, itemgetter
from typing import Any, TypeAlias

from ._description import describe_type
from ._schema import TableSchema
from ._types import model
from ._types.model import Type
from .errors import DeclarationError

Selector: TypeAlias = Callable[[Any, Any], object]


def select_fields(table: TableSchema, paths: Sequence[str], key: Type) -> tuple[tuple[str, ...], tuple[Selector, ...]]:
    """Returns the paths by stored names, and a function for each that picks the field from a key and a row."""
    if not paths:
        raise DeclarationError("it needs at least one field")
    parts = key.items if len(paths) > 1 and isinstance(key, model.Tuple) else (key,)
    if len(parts) != len(paths):
        raise DeclarationError(f"it has {len(paths)} fields, so its key must be a tuple of as many")
    selected = [_select(table, path, part) for path, part in zip(paths, parts, strict=True)]
    return tuple(path for path, _ in selected), tuple(selector for _, selector in selected)


def _select(table: TableSchema, path: str, part: Type) -> tuple[str, Selector]:
    names = path.split(".")
    is_in_key = names[0] == "$key"
    stored = names[:1] if names[0] in ("$key", "$row") else []
    ty = table.keys.type if is_in_key else table.rows.type
    steps: list[Callable[[Any], Any]] = []
    for name in names[len(stored) :]:
        choices = _parts(ty, is_in_key)
        if name not in choices:
            advice = f"use one of {', '.join(choices)}" if choices else "only a dataclass or a tuple in a key has any"
            raise DeclarationError(f"there is no field '{name}' in '{path}': {advice}")
        stored_name, ty, step = choices[name]
        stored.append(stored_name)
        steps.append(step)
    if any(_conversions(part) + _conversions(ty)) and _conversions(part) != _conversions(ty):
        raise DeclarationError(f"its key has another type than '{path}': use the field's type")
    if not (_describe(part) == _describe(ty) if is_in_key else _holds(part, ty)):
        raise DeclarationError(f"its key has {_describe(part)} for '{path}': use the field's type, {_describe(ty)}")

    def select(key: object, row: object) -> object:
        value = key if is_in_key else row
        for step in steps:
            value = step(value)
        return value

    return ".".join(stored), select


def _parts(ty: Type, is_in_key: bool) -> dict[str, tuple[str, Type, Callable[[Any], Any]]]:
    if isinstance(ty, model.Record):
        return {field.attribute: (field.stored_name, field.type, attrgetter(field.attribute)) for field in ty.fields}
    if isinstance(ty, model.Tuple) and is_in_key:
        return {str(position): (str(position), item, itemgetter(position)) for position, item in enumerate(ty.items)}
    return {}


def _holds(key: Type, field: Type) -> bool:
    """Returns whether a key can hold every value of a field."""
    if isinstance(key, model.Integer) and isinstance(field, model.Integer):
        return key.lowest <= field.lowest and field.highest <= key.highest
    if isinstance(key, model.Option):
        return _holds(key.inner, field.inner if isinstance(field, model.Option) else field)
    if isinstance(key, model.Tuple) and isinstance(field, model.Tuple):
        return len(key.items) == len(field.items) and all(map(_holds, key.items, field.items))
    return _describe(key) == _describe(field)


def _conversions(ty: Type) -> list[model.Converted | None]:
    """Returns the conversion of each part of a key. Descriptions do not tell a `UUID` from a `str`."""
    match ty:
        case model.Option():
            return _conversions(ty.inner)
        case model.Tuple():
            return [it for item in ty.items for it in _conversions(item)]
        case model.Record():
            return [it for field in ty.fields for it in _conversions(field.type)]
    return [ty if isinstance(ty, model.Converted) else None]


def _describe(ty: Type) -> str:
    return json.dumps(describe_type(ty, is_key=True))
