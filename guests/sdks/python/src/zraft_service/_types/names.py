"""Checks names, and converts them between the conventions of Python, WIT and the store."""

import re
from collections.abc import Iterable

from .._limits import MAX_NAME_BYTES, MAX_PLAIN_NAME_BYTES
from ..errors import DeclarationError

_WORD_BOUNDARY = re.compile(r"[-_]|(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_WIT_NAME = re.compile(r"[a-z][a-z0-9]*(-[a-z0-9]+)*")
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")

HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
"""A token of HTTP."""


def wit_name(name: str) -> str:
    """Returns the kebab-case of a name. A trailing underscore, as in `from_`, is dropped."""
    converted = "-".join(_words(name)).lower()
    if not _WIT_NAME.fullmatch(converted):
        raise DeclarationError(
            f"clients cannot use the name '{name}': begin it with a letter, and use only ASCII letters and digits, "
            "with single underscores between words"
        )
    return converted


def pascal_case(name: str) -> str:
    """Returns `InProgress` for `IN_PROGRESS` or `in-progress`."""
    return "".join(word.capitalize() for word in _words(name))


def _words(name: str) -> list[str]:
    return _WORD_BOUNDARY.split(name.removesuffix("_"))


def check_name(kind: str, name: str) -> None:
    """Checks a name that appears in the description."""
    if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= MAX_NAME_BYTES):
        raise DeclarationError(f"{name!r} cannot name a {kind}: use 1 to {MAX_NAME_BYTES} bytes of printable text")


def check_plain_name(what: str, name: str) -> None:
    """Checks a name that also appears in URLs or in a node's configuration."""
    if not (isinstance(name, str) and _PLAIN_NAME.fullmatch(name) and len(name) <= MAX_PLAIN_NAME_BYTES):
        raise DeclarationError(
            f"{name!r} cannot name {what}: use 1 to {MAX_PLAIN_NAME_BYTES} ASCII letters, digits, `-`, `_` or `.`, "
            "and begin with a letter or a digit"
        )


def check_distinct(kinds: str, names: Iterable[str]) -> None:
    """Checks that no name occurs twice."""
    seen = set()
    for name in names:
        if name in seen:
            raise DeclarationError(f"two {kinds} are named '{name}': rename one")
        seen.add(name)
