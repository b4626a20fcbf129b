"""Secondary indexes. The host maintains those on fields, and a table maintains its computed ones."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, AnyStr, Generic, TypeVar, overload

from . import _host
from ._codecs import KeyCodec
from ._fields import select_fields
from ._iteration import Layout
from ._schema import ComputedIndexSchema, FieldIndexSchema, check_version
from ._source import Source, prefix_of
from ._types.generic import Reified
from ._types.resolve import declaring, resolve
from .errors import DeclarationError
from .rows import IndexRows
from .table import Table

X = TypeVar("X")
K = TypeVar("K")
V = TypeVar("V")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Rest = TypeVarTuple("Rest")


class _Lookups(Reified, ABC, Generic[X, K, V]):
    """What both kinds of index offer. `X` is the type of the index's keys, and `K` and `V` are those of its table."""

    def __init__(self, table: Table[K, V], name: str, *, is_of_host: bool) -> None:
        key, _, _ = self._type_arguments("IndexKey", "Key", "Row")
        service = table._service._schema
        service.reserve("index", name)
        with declaring(f"the index '{name}'"):
            if table._schema not in service.tables:
                raise DeclarationError("its table is a former one, whose indexes an upgrade deletes: remove it")
            self._keys = KeyCodec(resolve(key), f"a key of the index '{name}'", prefix_of(name))
        self._table = table._schema
        self._source = Source.of_prefix(self._keys.prefix, name if is_of_host else None)
        self._layout: Layout | None = None

    def find(self, key: X) -> tuple[K, V] | None:
        """Returns the row that has this key in the index, with its own key. Of several, it returns the first."""
        return self.matching(key).first()

    def matching(self, key: X) -> IndexRows[X, K, V]:
        """Returns the rows that have this key in the index, in the order of their own keys."""
        return self._rows(Source.of_prefix(self._keys.encode(key), self._source.host_index))

    def items(self) -> IndexRows[X, K, V]:
        """Returns all rows, in the order of the index."""
        return self._rows(self._source)

    def range(
        self, start: X | None = None, end: X | None = None, *, include_start: bool = True, include_end: bool = False
    ) -> IndexRows[X, K, V]:
        """Returns the rows whose keys in the index lie between two bounds. None is no bound."""
        return self._rows(self._source.between(self._keys, start, end, include_start, include_end))

    @overload
    def prefix(self: _Lookups[AnyStr, K, V], start: AnyStr, /) -> IndexRows[X, K, V]: ...
    @overload
    def prefix(self: _Lookups[tuple[A, Unpack[Rest]], K, V], a: A, /) -> IndexRows[X, K, V]: ...
    @overload
    def prefix(self: _Lookups[tuple[A, B, Unpack[Rest]], K, V], a: A, b: B, /) -> IndexRows[X, K, V]: ...
    @overload
    def prefix(self: _Lookups[tuple[A, B, C, Unpack[Rest]], K, V], a: A, b: B, c: C, /) -> IndexRows[X, K, V]: ...
    def prefix(self, *parts: object) -> IndexRows[X, K, V]:
        """Returns the rows whose keys in the index begin with these parts of a tuple, or with this string."""
        return self._rows(self._source.starting_with(self._keys, parts))

    def _rows(self, source: Source) -> IndexRows[X, K, V]:
        return IndexRows(source, self._row, self._split, self._layout)

    def _split(self, entry: bytes) -> tuple[X, K]:
        index_key, end = self._keys.read(entry, len(self._keys.prefix))
        return index_key, self._table.keys.decode(entry, end)

    @abstractmethod
    def _row(self, entry: bytes, value: bytes, /) -> tuple[tuple[K, V], int] | None:
        """Returns the row of an entry and its stored size, or None if the entry is out of date."""


class Index(_Lookups[X, K, V]):
    """An index on fields: `Index[str, U64, Order](ORDERS, "orders.customer", on="customer")`.

    A field is `customer` or `address.city` in the row, `$row` or `$key` as a whole, or `$key.0` or `$key.tenant`. With
    a list of fields, the key in the index is a tuple. The cluster aborts a call that gives two rows the same key in a
    `unique` index, unless one of the fields is None.
    """

    def __init__(self, table: Table[K, V], name: str, *, on: str | list[str], unique: bool = False) -> None:
        super().__init__(table, name, is_of_host=True)
        with declaring(f"the index '{name}'"):
            paths, selectors = select_fields(self._table, [on] if isinstance(on, str) else on, self._keys.type)
        self._schema = FieldIndexSchema(name, self._keys, paths, selectors, unique)
        self._table.field_indexes.append(self._schema)

        prefix, start, end_of = self._table.keys.prefix, len(self._keys.prefix), self._keys.end_of
        self._layout = Layout(prefix, lambda entry: prefix + entry[end_of(entry, start) :], self._entry_of)

    def find(self, key: X) -> tuple[K, V] | None:
        """Returns the row that has this key in the index, with its own key. Of several, it returns the first.

        In a unique index, a field that is None identifies no row, so it finds none. `matching` lists such rows.
        """
        rows = self.matching(key)
        return None if self._schema.is_unique and not self._schema.is_exclusive(key) else rows.first()

    def _row(self, entry: bytes, value: bytes) -> tuple[tuple[K, V], int]:
        key = self._table.keys.decode(entry, self._keys.end_of(entry, len(self._keys.prefix)))
        return (key, self._table.decode(value)), len(value)

    def _entry_of(self, store_key: bytes, value: bytes) -> bytes:
        index_key = self._schema.key_of(self._table.key_at(store_key), self._table.decode(value))
        return self._keys.encode(index_key) + store_key.removeprefix(self._table.keys.prefix)


class ComputedIndex(_Lookups[X, K, V]):
    """An index in which a function gives each row any number of keys.

    Raise `version` whenever the function changes, so that the upgrade rebuilds the index.
    """

    def __init__(
        self, table: Table[K, V], name: str, keys: Callable[[K, V], list[X] | set[X]], *, version: int = 1
    ) -> None:
        super().__init__(table, name, is_of_host=False)
        with declaring(f"the index '{name}'"):
            check_version(version)
        self._schema = ComputedIndexSchema(name, self._keys, keys, version)
        self._table.computed_indexes.append(self._schema)

    def _row(self, entry: bytes, _value: bytes) -> tuple[tuple[K, V], int] | None:
        end = self._keys.end_of(entry, len(self._keys.prefix))
        if (value := _host.current.get(self._table.keys.prefix + entry[end:])) is None:
            return None
        key, row = self._table.keys.decode(entry, end), self._table.decode(value)
        # An earlier build can have left entries that the function no longer yields.
        return ((key, row), len(value)) if entry[:end] in self._schema.keys_of(key, row) else None
