"""Reads types from annotations."""

import collections.abc
import dataclasses
import enum
import types
import typing
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from decimal import Decimal
from typing import Annotated, Any, Literal, get_args, get_origin

from ..errors import DeclarationError
from . import model, standard
from .model import Scalar, StoredNames, Type
from .names import check_distinct, check_name, pascal_case

_PLAIN: dict[type, Type] = {
    type(None): Scalar.UNIT,
    bool: Scalar.BOOL,
    int: model.Integer(64, is_signed=True),
    float: Scalar.F64,
    str: Scalar.STRING,
    bytes: Scalar.BYTES,
    **standard.CLASSES,
}
_CONTAINERS: dict[object, type] = {list: list, collections.abc.Sequence: list, set: set, frozenset: frozenset}
_EMPTY_FACTORIES = (list, dict, set, frozenset, tuple, str, bytes)
_MAPS = (dict, collections.abc.Mapping)
UNIONS = (typing.Union, types.UnionType)

_SUPPORTED = (
    "bool, int, float, str, bytes, datetime, date, Decimal, UUID, list[T], set[T], tuple[A, B], dict[K, V], T | None, "
    "a dataclass, an Enum, a Literal of strings, or a union of dataclasses"
)


def resolve(annotation: object) -> Type:
    """Returns the type that an annotation stands for."""
    return _Resolver().resolve(annotation)


def hints_of(owner: Any) -> dict[str, Any]:
    """Returns the evaluated annotations of a class or a function."""
    try:
        return typing.get_type_hints(owner, include_extras=True)
    except NameError as error:
        raise DeclarationError(f"{error}: define each type at the top level, above its first use") from None


@contextmanager
def declaring(what: str) -> Iterator[None]:
    """Adds the place of a mistake to its message."""
    try:
        yield
    except DeclarationError as error:
        raise DeclarationError(f"{what}: {error}") from None


def unalias(annotation: Any) -> Any:
    """Sees through `NewType` and the statement `type`."""
    if isinstance(annotation, typing.NewType):
        return unalias(annotation.__supertype__)
    return unalias(annotation.__value__) if type(annotation).__name__ == "TypeAliasType" else annotation


class _Resolver:
    def __init__(self) -> None:
        self._unfinished: dict[Hashable, model.Recursion] = {}

    def resolve(self, annotation: object) -> Type:
        annotation = type(None) if annotation is None else unalias(annotation)
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin is None and isinstance(annotation, type):
            return self._class(annotation)
        if origin is Annotated:
            return self._annotated(arguments[0], arguments[1:])
        if origin in UNIONS:
            return self._union(_alternatives(annotation))
        if origin is Literal and all(isinstance(value, str) for value in arguments):
            members = [model.Member(value, pascal_case(value), value) for value in arguments]
            return model.Enumeration(frozenset(arguments), _checked(members, "case"))
        if origin is tuple and arguments[1:] == (...,):
            return model.List(self.resolve(arguments[0]), tuple)
        if origin is tuple and arguments not in ((), ((),)):
            return model.Tuple(tuple(map(self.resolve, arguments)))
        if origin in _CONTAINERS and len(arguments) == 1:
            return model.List(self.resolve(arguments[0]), _CONTAINERS[origin])
        if origin in _MAPS and len(arguments) == 2:
            return model.Map(self.resolve(arguments[0]), self.resolve(arguments[1]))
        raise DeclarationError(f"the type {annotation!r} is not supported: use {_SUPPORTED}")

    def _annotated(self, annotation: object, marks: Sequence[object]) -> Type:
        for mark in reversed(marks):
            if isinstance(mark, Scalar | model.Integer):
                return mark
            if isinstance(mark, standard.Places):
                if unalias(annotation) is not Decimal:
                    raise DeclarationError("only a Decimal has places: write `Annotated[Decimal, Places(2)]`")
                return standard.fixed_decimal(mark.count)
        return self.resolve(annotation)

    def _class(self, cls: type) -> Type:
        if cls in _PLAIN:
            return _PLAIN[cls]
        if issubclass(cls, enum.Flag):
            return model.Flags(cls, _members(cls, [flag for flag in cls if flag.value.bit_count() == 1]))
        if issubclass(cls, enum.Enum):
            return model.Enumeration(cls, _members(cls, list(cls)))
        if dataclasses.is_dataclass(cls):
            return self._once(cls, cls.__name__, lambda: self._record(cls))
        raise DeclarationError(f"the type {cls.__name__} is not supported: use {_SUPPORTED}")

    def _union(self, alternatives: list[Any]) -> Type:
        present = [alternative for alternative in alternatives if alternative not in (None, type(None))]
        if len(present) < len(alternatives):
            return model.Option(self._union(present))
        if len(present) == 1:
            return self.resolve(present[0])
        name = " | ".join(getattr(alternative, "__name__", repr(alternative)) for alternative in present)
        if not all(isinstance(cls, type) and dataclasses.is_dataclass(cls) for cls in present):
            raise DeclarationError(f"the union {name} is not supported: make each alternative a dataclass")
        source = frozenset(present)
        return self._once(source, name, lambda: model.Variant(source, _checked(list(map(self._case, present)), "case")))

    def _once(self, source: Hashable, name: str, build: Callable[[], Type]) -> Type:
        """Builds a type, unless this is a recursion within it."""
        if source in self._unfinished:
            return self._unfinished[source]
        recursion = self._unfinished[source] = model.Recursion(name)
        recursion.target = build()
        del self._unfinished[source]
        return recursion.target

    def _case(self, cls: type) -> model.Case:
        record = self._record(cls)
        is_wrapper = [field.attribute for field in record.fields] == ["value"]
        payload = record.fields[0].type if is_wrapper else record if record.fields else None
        return model.Case(cls, StoredNames.of(cls).case or cls.__name__, payload, is_wrapper)

    def _record(self, cls: type) -> model.Record:
        with declaring(cls.__name__):
            hints, stored_names = hints_of(cls), StoredNames.of(cls).members
            fields = [self._field(field, hints[field.name], stored_names) for field in dataclasses.fields(cls)]
            return model.Record(cls, _checked(fields, "field"))

    def _field(
        self, field: "dataclasses.Field[Any]", hint: object, stored_names: collections.abc.Mapping[str, str]
    ) -> model.Field:
        with declaring(f"the field '{field.name}'"):
            if not field.init:
                raise DeclarationError("it has `init=False`, so it cannot be read back: make it a property")
            ty = self.resolve(hint)
        default = _default(field) or ((lambda: None) if isinstance(ty, model.Option) else None)
        return model.Field(field.name, stored_names.get(field.name, field.name), ty, default)


def _alternatives(annotation: object) -> list[Any]:
    annotation = unalias(annotation)
    if get_origin(annotation) not in UNIONS:
        return [annotation]
    return [alternative for argument in get_args(annotation) for alternative in _alternatives(argument)]


def _default(field: "dataclasses.Field[Any]") -> Callable[[], object] | None:
    """A factory such as `uuid4` or `context.now_ms` is for new rows. Only a constant can stand in for stored data."""
    if field.default is not dataclasses.MISSING:
        return lambda: field.default
    return field.default_factory if field.default_factory in _EMPTY_FACTORIES else None


def _members(cls: type, members: Sequence[enum.Enum]) -> tuple[model.Member, ...]:
    if not members:
        raise DeclarationError(f"{cls.__name__} has no members: give it one")
    names = StoredNames.of(cls).members
    return _checked([model.Member(it.name, names.get(it.name, pascal_case(it.name)), it) for it in members], "case")


Named = typing.TypeVar("Named", model.Field, model.Member, model.Case)


def _checked(parts: list[Named], kind: str) -> tuple[Named, ...]:
    for part in parts:
        check_name(kind, part.stored_name)
    check_distinct(f"stored {kind}s", (part.stored_name for part in parts))
    return tuple(parts)
