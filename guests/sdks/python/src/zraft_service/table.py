"""Typed tables over the store."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, AnyStr, Generic, TypeVar, overload

from . import _host, _iteration
from ._codecs import KeyCodec, ValueCodec
from ._converter import discards_its_row
from ._limits import MAX_KEY_BYTES, MAX_VALUE_BYTES, MAX_WRITTEN_BYTES, WRITE_COST_BYTES
from ._schema import TableSchema, check_version, key_too_long
from ._source import Source, prefix_end, prefix_of
from ._types.generic import Reified
from ._types.model import Option
from ._types.names import check_name
from ._types.resolve import declaring, resolve
from .callers import Callers
from .errors import DeclarationError, InvalidValue, KeyExists
from .lifetime import Lifetime
from .rows import Rows, Scan
from .service import Service

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Rest = TypeVarTuple("Rest")

_MAX_PIECE_BYTES = MAX_WRITTEN_BYTES // 4
"""What `clear_some` deletes at most, so that one call can work on several tables."""

_READ_BYTES_PER_BYTE = 16
"""Reading this many bytes of a row counts as deleting one."""


@dataclass(frozen=True)
class Duplicate(Generic[K]):
    """Says why `Table.try_put` has written nothing."""

    index: str
    """The name of the unique index."""
    key: K
    """The key of the other row."""


class Table(Reified, Generic[K, V]):
    """Maps keys of type `K` to rows of type `V`, in the order of the keys: `Table[str, int](service, "sums")`.

    The name is part of every stored key, so it must never change. To change the type of the rows, raise `version`, and
    pass a function that converts older rows. Only migrations use a `former` table. They must leave it empty, unless a
    current table has its name: then it reads the same rows by their old type.

    With `changes`, the table has a stream of its name with every change of its rows, which these callers may read.

    A row that you read is a copy: changes to it are stored only by `put` or `update`. Methods raise `InvalidValue` for
    a key or a row that does not have its type, or is too large.
    """

    def __init__(
        self,
        service: Service,
        name: str,
        *,
        version: int = 1,
        convert: Callable[[OldRow], V] | None = None,
        former: bool = False,
        changes: Callers | None = None,
    ) -> None:
        key, row = self._type_arguments("Key", "Row")
        if former:
            check_name("table", name)
        else:
            service._schema.reserve("table", name)
        with declaring(f"the table '{name}'"):
            check_version(version)
            if (version > 1) != (convert is not None) and not former:
                raise DeclarationError("pass `convert` together with a `version` above 1")
            if former and changes is not None:
                raise DeclarationError("a former table has no stream: remove `changes`")
            keys = KeyCodec(resolve(key), f"a key of the table '{name}'", prefix_of(name))
            rows = ValueCodec(resolve(row), f"a row of the table '{name}'", bytes([version]))
            read_old = None if convert is None else _old_reader(name, rows, convert)
            self._schema = TableSchema(name, keys, rows, version, read_old, changes)
            if not former:
                service._schema.add_table(self._schema)
        self._service = service
        self._source = Source.of_prefix(keys.prefix)

    def __repr__(self) -> str:
        return f"Table({self._schema.name!r})"

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V) -> V: ...
    def get(self, key: K, default: V | None = None) -> V | None:
        """Returns the row with this key, or else the default."""
        store_key = self._schema.keys.encode(key)
        # Callers choose keys, so one that is too long just has no row.
        value = _host.current.get(store_key) if len(store_key) <= MAX_KEY_BYTES else None
        return default if value is None else self._schema.decode(value)

    def __contains__(self, key: K) -> bool:
        return self._existing(key) is not None

    def lifetime(self, key: K) -> Lifetime | None:
        """Returns the lifetime of a row, or None if the row is permanent or missing."""
        store_key = self._schema.keys.encode(key)
        return _host.current.lifetime_of(store_key) if len(store_key) <= MAX_KEY_BYTES else None

    def insert(self, key: K, row: V) -> None:
        """Writes a new row, like `put`, but raises `KeyExists` if the key exists."""
        if self._existing(key) is not None:
            advice = "use a new key, or `put` to replace it"
            raise KeyExists(f"the table '{self._schema.name}' already has a row with this key: {advice}")
        self.put(key, row)

    def put(self, key: K, row: V) -> None:
        """Inserts or replaces a row, and makes it permanent.

        There are two exceptions. In an ephemeral call, a new row belongs to the caller's session, and a row that
        already belongs to a session keeps that lifetime. In a migration, the row keeps its lifetime.
        """
        schema = self._schema
        if not schema.computed_indexes:
            # This is what `_write` does for such a table, with less fuel.
            store_key, value = schema.keys.encode(key), schema.rows.encode(row)
            if len(store_key) <= MAX_KEY_BYTES and len(value) <= MAX_VALUE_BYTES:
                if _iteration.unfinished:
                    _iteration.before_write(store_key)
                _host.current.put(store_key, value)
                return
        self._write(key, row, _host.current.put)

    def try_put(self, key: K, row: V) -> Duplicate[K] | None:
        """Writes a row like `put`, unless another row has the same key in a unique index.

        Then it writes nothing and returns that row's key, so the function can fail with an error of its own.
        """
        duplicate = None

        def put_if_unique(store_key: bytes, value: bytes) -> bool:
            nonlocal duplicate
            if (duplicate := self._duplicate(store_key, key, row)) is None:
                _host.current.put(store_key, value)
            return duplicate is None

        self._write(key, row, put_if_unique)
        return duplicate

    def put_for(self, key: K, row: V, lifetime: Lifetime) -> bool:
        """Writes a row that expires. Returns False, and writes nothing, if its lifetime has already ended."""
        return self._write(key, row, lambda store_key, value: _host.current.put_for(store_key, value, lifetime))

    def update(self, key: K, row: V) -> bool:
        """Replaces a row and keeps its lifetime. Returns False, and writes nothing, if there is no such row."""
        if (store_key := self._existing(key)) is None:
            return False
        lifetime = _host.current.lifetime_of(store_key)
        return self._write(key, row, lambda store_key, value: _put_exactly(store_key, value, lifetime))

    def remove(self, key: K) -> None:
        """Removes a row, if it exists."""
        store_key = self._schema.keys.encode(key)
        if len(store_key) <= MAX_KEY_BYTES:
            _delete([*self._stored_entries(store_key), store_key])

    def take(self, key: K) -> V | None:
        """Removes a row and returns it."""
        row = self.get(key)
        if row is not None or key in self:
            self.remove(key)
        return row

    def items(self) -> Rows[K, V]:
        """Returns all rows with their keys."""
        return self._rows(self._source)

    def keys(self) -> Scan[K]:
        """Returns all keys, without decoding the rows."""
        decode_key, start = self._schema.keys.decode, len(self._schema.keys.prefix)
        return Scan(self._source, lambda store_key, value: (decode_key(store_key, start), len(value)))

    def values(self) -> Scan[V]:
        """Returns all rows, without decoding the keys."""
        decode = self._schema.decode
        return Scan(self._source, lambda _, value: (decode(value), len(value)))

    def range(
        self, start: K | None = None, end: K | None = None, *, include_start: bool = True, include_end: bool = False
    ) -> Rows[K, V]:
        """Returns the rows whose keys lie between two bounds. None is no bound."""
        return self._rows(self._source.between(self._schema.keys, start, end, include_start, include_end))

    @overload
    def prefix(self: Table[AnyStr, V], start: AnyStr, /) -> Rows[K, V]: ...
    @overload
    def prefix(self: Table[tuple[A, Unpack[Rest]], V], a: A, /) -> Rows[K, V]: ...
    @overload
    def prefix(self: Table[tuple[A, B, Unpack[Rest]], V], a: A, b: B, /) -> Rows[K, V]: ...
    @overload
    def prefix(self: Table[tuple[A, B, C, Unpack[Rest]], V], a: A, b: B, c: C, /) -> Rows[K, V]: ...
    def prefix(self, *parts: object) -> Rows[K, V]:
        """Returns the rows whose keys are tuples that begin with these parts, or strings that begin with this one."""
        return self._rows(self._source.starting_with(self._schema.keys, parts))

    def clear(self) -> None:
        """Removes all rows. That fails beyond about 200,000 rows and index entries, unlike `clear_some`."""
        for prefix in (*(index.keys.prefix for index in self._schema.computed_indexes), self._schema.keys.prefix):
            _iteration.delete_range((prefix, prefix_end(prefix)))

    def clear_some(self, limit: int) -> bool:
        """Removes `limit` rows, fewer if they are large, but at least one. Returns True if rows remain."""
        limit = max(1, limit)
        # The host deletes an entry of each index on fields with each row.
        bytes_left = _MAX_PIECE_BYTES // (1 + len(self._schema.field_indexes))
        for count, (store_key, value) in enumerate(self._source.entries()):
            keys = [*self._stored_entries(store_key), store_key]
            bytes_left -= len(value) // _READ_BYTES_PER_BYTE + sum(WRITE_COST_BYTES + len(key) for key in keys)
            if count > 0 and (count >= limit or bytes_left < 0):
                return True
            _delete(keys)
        return False

    def key_of(self, store_key: bytes) -> K | None:
        """Decodes a key of the store, as `Service.on_session_ended` gets it. Returns None for that of another table."""
        return self._schema.key_at(store_key) if store_key.startswith(self._schema.keys.prefix) else None

    def _rows(self, source: Source) -> Rows[K, V]:
        decode_key, start, decode = self._schema.keys.decode, len(self._schema.keys.prefix), self._schema.decode
        return Rows(source, lambda key, value: ((decode_key(key, start), decode(value)), len(value)))

    def _existing(self, key: K) -> bytes | None:
        """Returns the store key of a row, if the row exists."""
        store_key = self._schema.keys.encode(key)
        return store_key if len(store_key) <= MAX_KEY_BYTES and _host.current.get(store_key) is not None else None

    def _duplicate(self, store_key: bytes, key: K, row: V) -> Duplicate[K] | None:
        schema = self._schema
        for index in schema.field_indexes:
            if not index.is_unique or not index.is_exclusive(index_key := index.key_of(key, row)):
                continue
            prefix = index.keys.encode(index_key)
            for entry, _ in Source.of_prefix(prefix, index.name).entries(fetch=2):
                if (other := schema.keys.prefix + entry.removeprefix(prefix)) != store_key:
                    return Duplicate(index.name, schema.key_at(other))
        return None

    def _write(self, key: K, row: V, put: Callable[[bytes, bytes], bool | None]) -> bool:
        """Writes a row with `put`, and unless that returns False, its entries in the computed indexes."""
        schema = self._schema
        store_key, value = schema.keys.encode(key), schema.encode(row)
        if len(store_key) > MAX_KEY_BYTES:
            raise key_too_long(schema.keys, store_key)
        if not schema.computed_indexes:
            if _iteration.unfinished:
                _iteration.before_write(store_key)
            return put(store_key, value) is not False
        # As they will be read, so that a later removal finds the same entries. Storing rounds an F32 and sorts a dict.
        key, row, entries = schema.key_at(store_key), schema.decode(value), []
        for index in schema.computed_indexes:
            for entry in _entries(schema, index.keys_of(key, row), store_key):
                if len(entry) > MAX_KEY_BYTES:
                    raise key_too_long(index.keys, entry)
                entries.append(entry)
        outdated = sorted(set(self._stored_entries(store_key)).difference(entries))
        if _iteration.unfinished:
            for written in (store_key, *outdated, *entries):
                _iteration.before_write(written)
        if put(store_key, value) is False:
            return False
        for entry in outdated:
            _host.current.delete(entry)
        lifetime = _host.current.lifetime_of(store_key)
        for entry in entries:
            _put_exactly(entry, b"", lifetime)
        return True

    def _stored_entries(self, store_key: bytes) -> list[bytes]:
        """Returns the entries that the computed indexes have for the row that is now stored under this key."""
        schema = self._schema
        if not schema.computed_indexes or (value := _host.current.get(store_key)) is None:
            return []
        key, row = schema.key_at(store_key), schema.decode(value)
        index_keys = [index_key for index in schema.computed_indexes for index_key in index.keys_of(key, row)]
        # A row that is older than an index can yield an oversized entry, and must still be removable.
        return [entry for entry in _entries(schema, index_keys, store_key) if len(entry) <= MAX_KEY_BYTES]


class OldRow:
    """A row that an earlier version of its table has written."""

    def __init__(self, table: str, value: bytes) -> None:
        self.version = value[0]
        """The version of the row. Versions start at 1."""
        self._table = table
        self._value = value

    @overload
    def read(self, annotation: type[T]) -> T: ...
    @overload
    def read(self, annotation: object) -> Any: ...
    def read(self, annotation: object) -> Any:
        """Decodes the row as the type that it had then."""
        return _old_codec(self._table, self.version, annotation).decode(self._value)


def _old_reader(table: str, rows: ValueCodec, convert: Callable[[OldRow], object]) -> Callable[[bytes], object]:
    lacks_return = isinstance(rows.type, Option) and discards_its_row(convert)

    def read_old(value: bytes) -> object:
        row = convert(OldRow(table, value))
        if row is None and lacks_return:
            advice = "return the new row, or pass `lambda _: None` to clear all rows"
            raise InvalidValue(f"the function `convert` of the table '{table}' never returns a row: {advice}")
        return row

    return read_old


@cache
def _old_codec(table: str, version: int, annotation: object) -> ValueCodec:
    return ValueCodec(resolve(annotation), f"a row of the table '{table}' in version {version}", bytes([version]))


def _entries(table: TableSchema, index_keys: list[bytes], store_key: bytes) -> list[bytes]:
    row_key = store_key[len(table.keys.prefix) :]
    return [index_key + row_key for index_key in index_keys]


def _delete(keys: list[bytes]) -> None:
    for key in keys:
        if _iteration.unfinished:
            _iteration.before_write(key)
        _host.current.delete(key)


def _put_exactly(key: bytes, value: bytes, lifetime: Lifetime | None) -> None:
    """Writes a key with the lifetime of an existing row, which therefore has not ended, in any kind of call."""
    host = _host.current
    if lifetime is not None:
        host.put_for(key, value, lifetime)
        return
    host.put(key, value)
    # In an ephemeral call or a migration, `put` may leave a lifetime.
    if host.lifetime_of(key) is not None:
        host.set_lifetime(key, None)
