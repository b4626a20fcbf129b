"""The changes of a table, as `Client.changes` lists them."""

from dataclasses import dataclass
from typing import Generic, TypeVar

from ..lifetime import Lifetime

K = TypeVar("K")
V = TypeVar("V")


@dataclass(frozen=True)
class Written(Generic[K, V]):
    """A call has written this row, or has changed its lifetime."""

    key: K
    row: V
    lifetime: Lifetime | None = None


@dataclass(frozen=True)
class Deleted(Generic[K]):
    """A call has deleted the row with this key, or its lifetime has ended."""

    key: K
