"""The cursors between pages, which are the same in every SDK.

A cursor is a letter for the direction, followed in hexadecimal by the last key of a page and a checksum. The key lacks
the prefix that the whole range shares. The checksum covers that prefix too, so a cursor for another table, index or
prefix is an error. It is no signature: a forged cursor only moves the start within the range.
"""

import re

from ._source import Source
from .errors import InvalidCursor

_CHECKSUM_BYTES = 4
_FORM = re.compile(r"[np]((?:[0-9a-f]{2})*)[0-9a-f]{8}")


def cursor_at(key: bytes, source: Source, reverse: bool) -> str:
    """Returns the cursor of a page that ends with this key."""
    return f"{'p' if reverse else 'n'}{key[len(source.prefix) :].hex()}{_checksum(key).hex()}"


def resume(cursor: str, source: Source, reverse: bool) -> Source:
    """Returns what is left of a range after a cursor."""
    max_length = 1 + 2 * (source.max_key_bytes - len(source.prefix) + _CHECKSUM_BYTES)
    if len(cursor) <= max_length and (form := _FORM.fullmatch(cursor)):
        key = source.prefix + bytes.fromhex(form[1])
        if cursor == cursor_at(key, source, reverse):
            return source.before(key) if reverse else source.after(key)
    raise InvalidCursor("the cursor is not from this list: pass the one that came with the previous page, or none")


def _checksum(key: bytes) -> bytes:
    """FNV-1a with 32 bits."""
    checksum = 0x811C9DC5
    for byte in key:
        checksum = (checksum ^ byte) * 0x01000193 & 0xFFFFFFFF
    return checksum.to_bytes(_CHECKSUM_BYTES, "big")
