"""Converts between the types of generated clients and the JSON form of values."""

import base64
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

T_co = TypeVar("T_co", covariant=True)


@dataclass(frozen=True)
class Ok(Generic[T_co]):
    """The value of a `result` within another type."""

    value: T_co


@dataclass(frozen=True)
class Err(Generic[T_co]):
    """The error of a `result` within another type."""

    value: T_co


class Codec(Protocol):
    """Converts the values of one type. Both methods raise `TypeError` or `ValueError` for a value of another type."""

    def encode(self, value: Any) -> Any: ...

    def decode(self, json: Any) -> Any: ...


@dataclass(frozen=True)
class Scalar:
    """A value that the client sends as it is."""

    native_types: tuple[type, ...]
    json_types: tuple[type, ...]
    parse: Callable[[Any], Any]

    def encode(self, value: Any) -> Any:
        return checked(value, *self.native_types)

    def decode(self, json: Any) -> Any:
        return self.parse(checked(json, *self.json_types))


BOOL = Scalar((bool,), (bool,), bool)
INT = Scalar((int,), (int, str), int)
FLOAT = Scalar((float, int), (float, int, str), float)
STR = Scalar((str,), (str,), str)
BYTES = Scalar((bytes, bytearray, memoryview), (str,), lambda text: base64.b64decode(text, validate=True))
NOTHING = Scalar((type(None),), (object,), lambda _: None)


@dataclass(frozen=True)
class Option:
    inner: Codec

    def encode(self, value: Any) -> Any:
        return None if value is None else self.inner.encode(value)

    def decode(self, json: Any) -> Any:
        return None if json is None else self.inner.decode(json)


@dataclass(frozen=True)
class List:
    item: Codec

    def encode(self, value: Any) -> Any:
        # Type checkers take a string for a sequence of strings.
        if isinstance(value, str):
            raise TypeError("expected a list, found str")
        return [self.item.encode(item) for item in checked(value, Sequence)]

    def decode(self, json: Any) -> Any:
        return [self.item.decode(item) for item in checked(json, list)]


@dataclass(frozen=True)
class Tuple:
    items: Sequence[Codec]

    def encode(self, value: Any) -> Any:
        return [codec.encode(item) for codec, item in zip(self.items, checked(value, tuple, list), strict=True)]

    def decode(self, json: Any) -> Any:
        return tuple(codec.decode(item) for codec, item in zip(self.items, checked(json, list), strict=True))


@dataclass(frozen=True)
class Record:
    """Unknown fields are ignored, so an upgrade can add some to a result."""

    kind: type
    fields: Sequence[tuple[str, str, Codec]]
    """Each has its name in WIT, and that of its attribute."""

    def encode(self, value: Any) -> Any:
        checked(value, self.kind)
        return {name: named(field, codec.encode, getattr(value, field)) for name, field, codec in self.fields}

    def decode(self, json: Any) -> Any:
        checked(json, dict)
        return self.kind(**{field: named(field, codec.decode, json.get(name)) for name, field, codec in self.fields})


@dataclass(frozen=True)
class Variant:
    cases: Sequence[tuple[str, type, Codec | None]]
    """Each has its name in WIT, its class, and a codec if it has a value."""

    def encode(self, value: Any) -> Any:
        checked(value, *(kind for _, kind, _ in self.cases))
        name, _, codec = next(case for case in self.cases if isinstance(value, case[1]))
        return name if codec is None else {name: codec.encode(value.value)}

    def decode(self, json: Any) -> Any:
        [(found, value)] = [(json, None)] if isinstance(json, str) else checked(json, dict).items()
        for name, kind, codec in self.cases:
            if name == found:
                return kind() if codec is None else kind(codec.decode(value))
        raise ValueError(f"there is no case {found!r}")


def result(ok: Codec, err: Codec) -> Variant:
    """Returns the codec of a `result`."""
    return Variant([("ok", Ok, ok), ("err", Err, err)])


def named(name: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """Adds the name of a field or a parameter to the errors of its conversion."""
    try:
        return convert(value)
    except (TypeError, ValueError) as error:
        raise TypeError(f"{name}: {error}") from None


def checked(value: Any, *kinds: type) -> Any:
    if not isinstance(value, kinds):
        raise TypeError(f"expected {' or '.join(kind.__name__ for kind in kinds)}, found {type(value).__name__}")
    return value
