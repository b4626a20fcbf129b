"""The encodings of keys and rows, as `docs/reference/description.md` defines them.

Each module turns a type into a closure that is specialised for it. That happens while the service is imported, so a
call never inspects a type.
"""

from typing import Any, NoReturn

from .._types.model import Type
from ..errors import InvalidValue
from .check import Mismatch
from .keys import end_finder, key_reader, key_writer
from .reader import DAMAGE, reader
from .shortcuts import key_encoder, value_encoder
from .writer import writer


class ValueCodec:
    """Encodes the rows of a table or the data of a timer. `what` names such a value in errors."""

    def __init__(self, ty: Type, what: str, header: bytes = b"") -> None:
        self.type = ty
        self.what = what
        self._header = header
        self._start = len(header)
        self._write = writer(ty)
        self._read = reader(ty)
        self.encode = value_encoder(ty, header, self._encode)

    def _encode(self, value: object) -> bytes:
        out = bytearray(self._header)
        try:
            self._write(value, out, {})
        except Mismatch as mismatch:
            raise mismatch.of(self.what) from None
        return bytes(out)

    def decode(self, data: bytes) -> Any:
        """Skips the header without checking it."""
        try:
            value, end = self._read(data, self._start, [])
        except Mismatch as mismatch:
            raise mismatch.of(f"{self.what} cannot be read") from None
        except DAMAGE as error:
            raise InvalidValue(f"{self.what} cannot be read: {error}") from error
        if end != len(data):
            raise InvalidValue(f"{self.what} cannot be read: it has {len(data)} bytes, and its value takes {end}")
        return value


class KeyCodec:
    """Encodes the keys of a table or an index, behind a prefix. `what` names such a key in errors."""

    def __init__(self, ty: Type, what: str, prefix: bytes) -> None:
        self.type = ty
        self.what = what
        self.prefix = prefix
        self._write = key_writer(ty)
        self._read = key_reader(ty)
        self.end_of = end_finder(ty)
        self.encode = key_encoder(ty, prefix, self._encode)

    def _encode(self, key: object) -> bytes:
        try:
            return self.prefix + self._write(key)
        except Mismatch as mismatch:
            raise mismatch.of(self.what) from None

    def read(self, data: bytes, at: int) -> tuple[Any, int]:
        """Returns the key that begins at a position, and where it ends."""
        try:
            return self._read(data, at)
        except (Mismatch, *DAMAGE) as error:
            self._refuse(data, error)

    def decode(self, data: bytes, at: int) -> Any:
        """Returns the key that takes the rest of `data`."""
        try:
            key, end = self._read(data, at)
        except (Mismatch, *DAMAGE) as error:
            self._refuse(data, error)
        if end != len(data):
            self._refuse(data, None)
        return key

    def _refuse(self, data: bytes, cause: Exception | None) -> NoReturn:
        if isinstance(cause, Mismatch):
            raise cause.of(f"{self.what} cannot be read") from None
        raise InvalidValue(f"{self.what} cannot be read from {data!r}") from cause
