"""Lazy sequences of rows or index entries, and their pages."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

from ._cursor import cursor_at, resume
from ._iteration import Iteration, Layout, ReadItem
from ._source import FIRST_FETCH, Source

T = TypeVar("T")
U = TypeVar("U")
K = TypeVar("K")
V = TypeVar("V")
X = TypeVar("X")

MAX_PAGE_ITEMS = 1000

_FULL_PAGE_BYTES = 1 << 20
"""A page ends once its rows take this much as stored, so that it fits into the result of a call."""


@dataclass(frozen=True)
class Page(Generic[T]):
    """A part of a scan."""

    items: list[T]
    next: str | None
    """The cursor for the next page, or None if this page is the last."""


class Scan(Generic[T]):
    """Items in the order of their keys. Iterate over it, also with `reversed`, to fetch them as they are needed.

    A loop may write. It gets the rows that the scan had when the loop began, each as it is when its turn comes. It
    skips those that the call has since removed, or moved to another key of the scanned index.
    """

    def __init__(self, source: Source, read: ReadItem[T], layout: Layout | None = None) -> None:
        self._source = source
        self._layout = layout
        self._read = read

    def __iter__(self) -> Iterator[T]:
        return Iteration(self._source, self._layout, reverse=False).items(self._read)

    def __reversed__(self) -> Iterator[T]:
        return Iteration(self._source, self._layout, reverse=True).items(self._read)

    def __bool__(self) -> bool:
        """Returns whether there is an item."""
        return any(True for _ in self._items(reverse=False, fetch=1))

    def first(self) -> T | None:
        """Returns the first item, if there is one."""
        return next(self._items(reverse=False, fetch=1), None)

    def last(self) -> T | None:
        """Returns the last item, if there is one."""
        return next(self._items(reverse=True, fetch=1), None)

    def count(self) -> int:
        """Reads all items, and returns their number."""
        return sum(1 for _ in self._items(reverse=False))

    def page(self, cursor: str | None, limit: int, *, reverse: bool = False) -> Page[T]:
        """Returns the page after a cursor, or the first page.

        The limit is brought into the range from 1 to 1,000. A page ends earlier once its rows take 1 MiB. Raises
        `InvalidCursor` unless the cursor is from an earlier page of these items in this order.
        """
        limit = max(1, min(limit, MAX_PAGE_ITEMS))
        source = self._source if cursor is None else resume(cursor, self._source, reverse)
        items: list[T] = []
        size_bytes, last_key = 0, b""
        # One more entry shows whether this is the last page.
        for key, value in source.entries(reverse=reverse, fetch=limit + 1):
            if len(items) == limit or size_bytes >= _FULL_PAGE_BYTES:
                return Page(items, cursor_at(last_key, source, reverse))
            if found := self._read(key, value):
                items.append(found[0])
                size_bytes += found[1]
            last_key = key
        return Page(items, None)

    def _items(self, *, reverse: bool, fetch: int = FIRST_FETCH) -> Iterator[T]:
        """Serves the methods during which nothing can write."""
        for key, value in self._source.entries(reverse=reverse, fetch=fetch):
            if found := self._read(key, value):
                yield found[0]

    def _map(self, convert: Callable[[T], U]) -> "Scan[U]":
        def read(key: bytes, value: bytes) -> tuple[U, int] | None:
            found = self._read(key, value)
            return found and (convert(found[0]), found[1])

        return Scan(self._source, read, self._layout)


class Rows(Scan[tuple[K, V]]):
    """Pairs of key and row."""

    # With a method `keys`, `dict(rows)` would take this for a mapping.
    def only_keys(self) -> Scan[K]:
        """Returns the keys alone."""
        return self._map(lambda pair: pair[0])

    def only_values(self) -> Scan[V]:
        """Returns the rows alone."""
        return self._map(lambda pair: pair[1])


class IndexRows(Rows[K, V], Generic[X, K, V]):
    """Pairs of key and row, in the order of an index whose keys have the type `X`."""

    def __init__(
        self,
        source: Source,
        read: ReadItem[tuple[K, V]],
        split_entry: Callable[[bytes], tuple[X, K]],
        layout: Layout | None = None,
    ) -> None:
        super().__init__(source, read, layout)
        self._split_entry = split_entry

    def entries(self) -> Scan[tuple[X, K]]:
        """Returns pairs of the key in the index and the key of the row, without decoding the rows."""
        return Scan(self._source, lambda entry, _: (self._split_entry(entry), len(entry)), self._layout)
