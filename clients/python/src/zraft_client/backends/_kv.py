"""The messages of the bundled backend `kv`: the types of zraft's `src/client/kv_api.rs`, encoded by bincode 2.

An integer below 251 is one byte. A larger one is a marker, and then 2, 4 or 8 bytes in little-endian order. Lengths,
booleans and the numbers of variants are integers too.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypeAlias

from zraft_client.backends._messages import Written, decoding, invalid
from zraft_client.errors import Applied

PUT, DELETE, COMPARE_AND_SET = range(3)
ABSENT, VALUE, INDEX = range(3)
GET, RANGE = range(2)
WRITTEN, DELETED, CONFLICT, ENTRY, ENTRIES = range(5)
NONE, SOME = range(2)

FIRST_MARKER = 251
WIDTHS = {251: 2, 252: 4, 253: 8}
"""The number of bytes after each marker."""

MAX_PAGE_ENTRIES = 1_000
"""Maximum number of entries in the answer to one query."""

Bytes: TypeAlias = bytes | str
"""A key or a value. A string stands for its UTF-8."""


@dataclass(frozen=True)
class KvEntry:
    """A stored entry."""

    key: bytes
    value: bytes
    index: int
    """The log index of its last change."""
    session: int | None
    """The session that it belongs to, if it is ephemeral."""


@dataclass(frozen=True)
class KvPage:
    """The first entries with a prefix, ordered by key: up to 1,000 entries or about 1 MiB."""

    entries: list[KvEntry]
    more: bool
    """Whether more entries follow."""


@dataclass(frozen=True)
class CompareAndSet:
    """The outcome of a compare-and-set. It is true if the entry was changed."""

    index: int | None
    """The log index of the change, or None if the entry was not as expected."""
    current: KvEntry | None = None
    """The entry that was not as expected, if there is one."""

    def __bool__(self) -> bool:
        return self.index is not None


def put(key: Bytes, value: Bytes) -> bytes:
    return pack(PUT, bytes_of(key), bytes_of(value))


def delete(key: Bytes) -> bytes:
    return pack(DELETE, bytes_of(key))


def compare_and_set(key: Bytes, expected: Bytes | int | None, value: Bytes | None) -> bytes:
    if expected is None:
        condition = pack(ABSENT)
    else:
        condition = pack(INDEX, expected) if type(expected) is int else pack(VALUE, bytes_of(expected))
    change = pack(NONE) if value is None else pack(SOME, bytes_of(value))
    return pack(COMPARE_AND_SET, bytes_of(key)) + condition + change


def get(key: Bytes) -> bytes:
    return pack(GET, bytes_of(key))


def page(prefix: Bytes, earlier: list[KvEntry], limit: int | None) -> bytes:
    """Returns the query for the entries with a prefix that follow `earlier`. `limit` includes those."""
    prefix = bytes_of(prefix)
    start = earlier[-1].key + b"\0" if earlier else prefix
    # The range ends at the smallest key that is greater than every key with the prefix, if there is one.
    stem = prefix.rstrip(b"\xff")
    end = pack(SOME, stem[:-1] + bytes([stem[-1] + 1])) if stem else pack(NONE)
    count = MAX_PAGE_ENTRIES if limit is None else min(limit - len(earlier), MAX_PAGE_ENTRIES)
    return pack(RANGE, start) + end + pack(count)


def is_last(page: KvPage, entries: list[KvEntry], limit: int | None) -> bool:
    """Returns whether a listing ends with a page. `entries` includes those of the page."""
    return not page.more or len(entries) == limit


def refuse_in_session(request_id: str | None) -> None:
    if request_id is not None:
        raise invalid("a request ID is only for commands outside a session")


def read_index(written: Written[bytes]) -> int:
    with reading(written.reply, "maybe") as reader:
        reader.variant(WRITTEN)
        return reader.integer()


def read_existed(written: Written[bytes]) -> bool:
    with reading(written.reply, "maybe") as reader:
        reader.variant(DELETED)
        return reader.flag()


def read_outcome(written: Written[bytes]) -> CompareAndSet:
    with reading(written.reply, "maybe") as reader:
        if reader.variant(WRITTEN, DELETED, CONFLICT) == CONFLICT:
            return CompareAndSet(None, reader.entry() if reader.flag() else None)
        # Skip the index, or whether the entry existed.
        reader.integer()
        return CompareAndSet(written.index)


def read_entry(reply: bytes) -> KvEntry | None:
    with reading(reply, "no") as reader:
        reader.variant(ENTRY)
        return reader.entry() if reader.flag() else None


def read_page(reply: bytes) -> KvPage:
    with reading(reply, "no") as reader:
        reader.variant(ENTRIES)
        return KvPage([reader.entry() for _ in range(reader.integer())], reader.flag())


def bytes_of(given: object) -> bytes:
    """Refuses None and other types, which must not select the empty key or all keys."""
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    if not isinstance(given, str):
        raise invalid(f"expected bytes or a string, found {type(given).__name__}")
    try:
        return given.encode()
    except UnicodeEncodeError:
        raise invalid("a string has a lone surrogate") from None


def pack(*fields: int | bytes) -> bytes:
    """Encodes integers and byte strings, one after another."""
    return b"".join(integer(len(field)) + field if isinstance(field, bytes) else integer(field) for field in fields)


def integer(value: int) -> bytes:
    if not isinstance(value, int) or not 0 <= value < 1 << 64:
        raise invalid(f"{value} is not a whole number of 0 or more")
    if value < FIRST_MARKER:
        return bytes([value])
    marker = next(marker for marker, width in WIDTHS.items() if value < 256**width)
    return bytes([marker]) + value.to_bytes(WIDTHS[marker], "little")


class Reader:
    """Decodes fields, one after another."""

    def __init__(self, data: bytes) -> None:
        self.rest = memoryview(data)

    def integer(self) -> int:
        first = self._take(1)[0]
        return first if first < FIRST_MARKER else int.from_bytes(self._take(WIDTHS[first]), "little")

    def flag(self) -> bool:
        """Reads a `bool`, or whether an `Option` has a value."""
        return self.variant(NONE, SOME) == SOME

    def variant(self, *expected: int) -> int:
        if (variant := self.integer()) not in expected:
            raise ValueError(f"the variant {variant} is unexpected")
        return variant

    def entry(self) -> KvEntry:
        key = self._take(self.integer())
        value = self._take(self.integer())
        return KvEntry(key, value, self.integer(), self.integer() if self.flag() else None)

    def _take(self, length: int) -> bytes:
        if length > len(self.rest):
            raise ValueError("it is too short")
        taken, self.rest = self.rest[:length], self.rest[length:]
        return bytes(taken)


@contextmanager
def reading(reply: bytes, applied: Applied) -> Iterator[Reader]:
    """Yields a reader, which must read the whole reply."""
    with decoding(applied):
        reader = Reader(reply)
        yield reader
        if reader.rest:
            raise ValueError("it is too long")
