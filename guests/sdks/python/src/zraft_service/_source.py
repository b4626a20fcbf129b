"""Reads a range of the store or of an index on fields, page by page."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from . import _host
from ._codecs import KeyCodec
from ._codecs.check import Mismatch
from ._codecs.keys import encode_prefix
from ._host import Entry, Range
from ._limits import MAX_KEY_BYTES

FIRST_FETCH = 16
"""The number of keys that are fetched first. Most loops end early, and a live query watches all that it reads."""

_LARGEST_FETCH = 1024


@dataclass(frozen=True)
class Source:
    """The keys from `start` (inclusive) to `end` (exclusive), which all begin with `prefix`.

    The keys of an index on fields begin with its name and a zero, like those in the store, although the host omits
    that. So both kinds of index have the same ranges and cursors.
    """

    prefix: bytes
    start: bytes
    end: bytes | None
    host_index: str | None = None

    @classmethod
    def of_prefix(cls, prefix: bytes, host_index: str | None = None) -> "Source":
        return cls(prefix, prefix, prefix_end(prefix), host_index)

    def starting_with(self, keys: KeyCodec, parts: Sequence[object]) -> "Source":
        try:
            return self.of_prefix(keys.prefix + encode_prefix(keys.type, parts), self.host_index)
        except Mismatch as mismatch:
            raise mismatch.of(f"the prefix of {keys.what}") from None

    def between(self, keys: KeyCodec, start: object, end: object, include_start: bool, include_end: bool) -> "Source":
        """A bound of None is no bound."""
        source = self
        if start is not None:
            source = replace(source, start=keys.encode(start)) if include_start else source.after(keys.encode(start))
        if end is not None:
            source = replace(source, end=prefix_end(keys.encode(end)) if include_end else keys.encode(end))
        return source

    def after(self, key: bytes) -> "Source":
        """Drops the keys up to this one. The range never grows."""
        # In a table or an index, no key begins with another. Raw keys can.
        successor = prefix_end(key) if self.prefix else key + b"\0"
        return replace(self, start=max(self.start, successor or key))

    def before(self, key: bytes) -> "Source":
        """Drops the keys from this one on. The range never grows."""
        return replace(self, end=key if self.end is None else min(self.end, key))

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    @property
    def max_key_bytes(self) -> int:
        return MAX_KEY_BYTES + len(self._omitted_prefix)

    @property
    def _omitted_prefix(self) -> bytes:
        return b"" if self.host_index is None else prefix_of(self.host_index)

    def entries(self, *, reverse: bool = False, fetch: int = FIRST_FETCH) -> Iterator[Entry]:
        """Yields the keys and values. `fetch` is the number that the caller expects to need."""
        return chain.from_iterable(self._pages(reverse, fetch))

    def _pages(self, reverse: bool, fetch: int) -> Iterator[list[Entry]]:
        omitted = self._omitted_prefix
        rest = self._host_range(omitted)
        while rest is not None:
            entries, rest = _host.current.scan(self.host_index, rest, reverse, fetch)
            yield [(omitted + key, value) for key, value in entries] if omitted else entries
            fetch = min(fetch * 4, _LARGEST_FETCH)

    def _host_range(self, omitted: bytes) -> Range | None:
        # A bound without the prefix lies after the last entry.
        if not self.start.startswith(omitted):
            return None
        # The host refuses longer bounds, and no key sorts between one and its start.
        bare = slice(len(omitted), len(omitted) + MAX_KEY_BYTES + 1)
        start = self.start[bare]
        end = self.end[bare] if self.end is not None and self.end.startswith(omitted) else None
        return (start, end) if end is None or start < end else None


def prefix_of(name: str) -> bytes:
    """Returns the start of all keys of a table or an index."""
    return name.encode() + b"\0"


def prefix_end(prefix: bytes) -> bytes | None:
    """Returns the smallest key that is greater than all keys with this prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
