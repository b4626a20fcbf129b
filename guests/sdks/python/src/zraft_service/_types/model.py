"""The types that the SDK can store or pass, each with the Python classes that represent its values.

Composite types compare by identity, which makes them cheap keys of a cache. Compare their descriptions instead.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias


class Scalar(enum.Enum):
    """The types without parts, other than integers. The values are their names in a description."""

    UNIT = "unit"
    BOOL = "bool"
    F32 = "f32"
    F64 = "f64"
    CHAR = "char"
    STRING = "string"
    BYTES = "bytes"


@dataclass(frozen=True)
class Integer:
    bits: int
    is_signed: bool

    @property
    def name(self) -> str:
        return f"{'s' if self.is_signed else 'u'}{self.bits}"

    @property
    def lowest(self) -> int:
        return -(1 << self.bits - 1) if self.is_signed else 0

    @property
    def highest(self) -> int:
        return self.lowest + (1 << self.bits) - 1


UINT8 = Integer(8, is_signed=False)
UINT64 = Integer(64, is_signed=False)


@dataclass(frozen=True, eq=False)
class Option:
    inner: Type


@dataclass(frozen=True, eq=False)
class List:
    item: Type
    container: type
    """The class that is read: `list`, `tuple`, `set` or `frozenset`."""


@dataclass(frozen=True, eq=False)
class Tuple:
    items: tuple[Type, ...]


@dataclass(frozen=True, eq=False)
class Map:
    key: Type
    value: Type


@dataclass(frozen=True, eq=False)
class Field:
    attribute: str
    stored_name: str
    type: Type
    default: Callable[[], object] | None
    """Returns the value for a stored row that lacks the field."""


@dataclass(frozen=True, eq=False)
class Record:
    cls: type
    fields: tuple[Field, ...]

    def restorer(self) -> Callable[..., object]:
        """Returns the constructor of stored values. `__post_init__` has run when they were new, and may change them."""
        if not hasattr(self.cls, "__post_init__"):
            return self.cls

        def restore(**values: object) -> object:
            restored: object = object.__new__(self.cls)
            for attribute, value in values.items():
                object.__setattr__(restored, attribute, value)
            return restored

        return restore


@dataclass(frozen=True, eq=False)
class Member:
    name: str
    stored_name: str
    value: Any
    """The member of the `Enum`, or the string of the `Literal`."""


@dataclass(frozen=True, eq=False)
class Enumeration:
    source: Hashable
    """The `Enum`, or the set of the `Literal`'s strings."""
    members: tuple[Member, ...]


@dataclass(frozen=True, eq=False)
class Flags:
    cls: type[enum.Flag]
    members: tuple[Member, ...]


@dataclass(frozen=True, eq=False)
class Case:
    cls: type
    stored_name: str
    payload: Type | None
    is_wrapper: bool
    """Whether the payload is the only field of the class, `value`. Otherwise it is the instance, as a record."""

    def payload_of(self, instance: Any) -> object:
        return instance.value if self.is_wrapper else instance

    def instance_with(self, payload: object) -> object:
        return self.cls(value=payload) if self.is_wrapper else payload


@dataclass(frozen=True, eq=False)
class Variant:
    source: Hashable
    """The set of the union's classes."""
    cases: tuple[Case, ...]


@dataclass(eq=False)
class Recursion:
    """A record or a variant within itself."""

    name: str
    target: Type = Scalar.UNIT
    """That type, once it is complete."""


@dataclass(frozen=True, eq=False)
class Converted:
    """A class such as `datetime`, whose values are represented by those of another type."""

    base: Type
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]
    keeps_order: bool = True
    """Whether the representations sort and compare as the values do."""
    for_clients: Converted | None = None
    """The representation in arguments and results, if that differs."""


Type: TypeAlias = (
    Scalar | Integer | Option | List | Tuple | Map | Record | Enumeration | Flags | Variant | Recursion | Converted
)


@dataclass(frozen=True)
class StoredNames:
    """What `stored_as` says about a class."""

    case: str | None
    members: Mapping[str, str]

    _ATTRIBUTE = "__zraft_stored_names__"

    def attach_to(self, cls: type) -> None:
        setattr(cls, self._ATTRIBUTE, self)

    @classmethod
    def of(cls, owner: type) -> StoredNames:
        """A class inherits the names of fields, but not that of a case."""
        inherited = [vars(base).get(cls._ATTRIBUTE, cls(None, {})) for base in reversed(owner.__mro__)]
        return cls(inherited[-1].case, {name: stored for names in inherited for name, stored in names.members.items()})
