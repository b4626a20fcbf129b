"""Converts arguments and results between the author's classes and those that componentize-py generates.

Its runtime panics at a value of the wrong type, without saying where it is. So results are checked here.
"""

from array import array
from collections.abc import Callable, Iterable
from functools import partial, reduce
from operator import or_
from types import ModuleType
from typing import Any, TypeAlias, get_args

from .._codecs import check
from .._codecs.check import Mismatch
from .._codecs.keys import sorter
from .._types import model
from .._types.model import Type
from .._types.names import pascal_case
from .._wit import Named, Wit

Convert: TypeAlias = Callable[[Any], Any]


def unchanged(value: object) -> object:
    """The conversion of values that have the same form on both sides."""
    return value


class Wire:
    """`bindings` is the generated module with the types of the interface."""

    def __init__(self, wit: Wit, bindings: ModuleType) -> None:
        self._wit = wit
        self._bindings = bindings

    def lifter(self, ty: Type) -> Convert:
        """Returns the conversion of an argument, which raises `Mismatch`."""
        match ty:
            case model.Option():
                return _optional(self.lifter(ty.inner))
            case model.List() if code := _byte_code(ty):
                return lambda data: ty.container(array(code, data))
            case model.List():
                lift_item = self.lifter(ty.item)
                return lambda items: ty.container(items if lift_item is unchanged else map(lift_item, items))
            case model.Tuple():
                lifts = [self.lifter(item) for item in ty.items]
                return lambda items: tuple([lift(item) for lift, item in zip(lifts, items, strict=True)])
            case model.Map():
                lift_key, lift_value = self.lifter(ty.key), self.lifter(ty.value)
                return lambda pairs: {lift_key(key): lift_value(value) for key, value in pairs}
            case model.Record():
                generated = self._class(ty).__match_args__
                fields = [
                    (it.attribute, self.lifter(it.type), name) for it, name in zip(ty.fields, generated, strict=True)
                ]
                return partial(_lift_record, ty.cls, fields)
            case model.Enumeration():
                return lambda member: ty.members[member.value].value
            case model.Flags():
                bits = [(1 << position, member.value) for position, member in enumerate(ty.members)]
                return lambda flags: reduce(or_, [flag for bit, flag in bits if flags.value & bit], ty.cls(0))
            case model.Variant():
                cases = dict(zip(get_args(self._class(ty)), map(self._case_lifter, ty.cases), strict=True))
                return lambda value: cases[type(value)](value)
            case model.Converted():
                return check.converting((ty.for_clients or ty).decode)
        return unchanged

    def lowerer(self, ty: Type) -> Convert:
        """Returns the conversion of a result, which raises `Mismatch`."""
        match ty:
            case model.Scalar() | model.Integer():
                return check.checker(ty)
            case model.Option():
                return _optional(self.lowerer(ty.inner))
            case model.List():
                return self._list_lowerer(ty)
            case model.Tuple():
                lowers = [self.lowerer(item) for item in ty.items]
                positions = range(len(lowers))
                return lambda items: tuple(
                    _each(zip(positions, lowers, check.check_tuple(items, len(lowers)), strict=True))
                )
            case model.Map():
                lower_pair = self.lowerer(model.Tuple((ty.key, ty.value)))
                return lambda entries: _each((str(it[0]), lower_pair, it) for it in check.check_map(entries).items())
            case model.Record():
                return self._record_lowerer(ty)
            case model.Enumeration():
                return check.member_finder(ty, self._class(ty))
            case model.Flags():
                generated = self._class(ty)
                return lambda flags: generated(sum(1 << position for position in check.check_flags(ty, flags)))
            case model.Variant():
                find = check.case_finder(ty, map(self._case_lowerer, ty.cases, get_args(self._class(ty))))
                return lambda value: find(value)(value)
            case model.Converted():
                return check.converting((ty.for_clients or ty).encode)
        raise AssertionError(f"{ty} is not in the WIT")

    def _class(self, ty: Named) -> Any:
        return getattr(self._bindings, pascal_case(self._wit.name_of(ty)))

    def _case_lifter(self, case: model.Case) -> Convert:
        if case.payload is None:
            return lambda _: case.cls()
        lift = self.lifter(case.payload)
        return lambda generated: case.instance_with(lift(generated.value))

    def _case_lowerer(self, case: model.Case, generated: type) -> Convert:
        if case.payload is None:
            return lambda _: generated()
        lower = self.lowerer(case.payload)
        return lambda value: generated(*_each([(case.cls.__name__, lower, case.payload_of(value))]))

    def _list_lowerer(self, ty: model.List) -> Convert:
        lower_item, code = self.lowerer(ty.item), _byte_code(ty)
        # The order of a set would differ from build to build.
        order = sorter(ty.item) if ty.container in (set, frozenset) else iter

        def lower(value: object) -> object:
            items = _each((at, lower_item, item) for at, item in enumerate(order(check.check_items(ty, value))))
            return array(code, items).tobytes() if code else items

        return lower

    def _record_lowerer(self, ty: model.Record) -> Convert:
        generated, fields = self._class(ty), [(field.attribute, self.lowerer(field.type)) for field in ty.fields]

        def lower(value: object) -> object:
            if not isinstance(value, ty.cls):
                raise Mismatch.expected(ty.cls.__name__, value)
            return generated(*_each([(name, lower_field, getattr(value, name)) for name, lower_field in fields]))

        return lower


def _lift_record(cls: type, fields: list[tuple[str, Convert, str]], record: object) -> object:
    values = {}
    for attribute, lift, generated in fields:
        try:
            values[attribute] = lift(getattr(record, generated))
        except Mismatch as mismatch:
            mismatch.inside(attribute)
            raise
    return cls(**values)


def _byte_code(ty: model.List) -> str | None:
    """The bindings pass a list of 8-bit integers as bytes. Returns its code for `array`."""
    if isinstance(ty.item, model.Integer) and ty.item.bits == 8:
        return "b" if ty.item.is_signed else "B"
    return None


def _optional(convert: Convert) -> Convert:
    return unchanged if convert is unchanged else lambda value: None if value is None else convert(value)


def _each(parts: Iterable[tuple[str | int, Convert, object]]) -> list[Any]:
    converted = []
    for place, convert, value in parts:
        try:
            converted.append(convert(value))
        except Mismatch as mismatch:
            mismatch.inside(place)
            raise
    return converted
