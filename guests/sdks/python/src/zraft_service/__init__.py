"""Write a zraft service in Python: typed functions over replicated tables.

    from zraft_service import ANYBODY, USERS, Service, Table

    service = Service()
    SUMS = Table[str, int](service, "sums")

    @service.command(USERS)
    def add(name: str, number: int) -> None:
        SUMS.put(name, SUMS.get(name, 0) + number)

    @service.query(ANYBODY)
    def total(name: str) -> int:
        return SUMS.get(name, 0)

`zraft component build` turns this into a component, and `zraft_service.testing` runs it without a cluster.
"""

import sys

from . import context, store
from ._types.standard import Places
from .annotations import F32, S8, S16, S32, S64, S128, U8, U16, U32, U64, U128, Char, stored_as
from .callers import ADMINS, ANYBODY, HOST, USERS, Callers, claim
from .errors import DeclarationError, Error, Failure, InvalidCursor, InvalidValue, KeyExists
from .index import ComputedIndex, Index
from .lifetime import Lifetime, Session, Until
from .rows import IndexRows, Page, Rows, Scan
from .service import Service
from .table import Duplicate, OldRow, Table
from .timer import Timer

__all__ = [
    "ADMINS", "ANYBODY", "F32", "HOST", "S8", "S16", "S32", "S64", "S128", "U8", "U16", "U32", "U64", "U128", "USERS",
    "Callers", "Char", "ComputedIndex", "DeclarationError", "Duplicate", "Error", "Failure", "Index", "IndexRows",
    "InvalidCursor", "InvalidValue", "KeyExists", "Lifetime", "OldRow", "Page", "Places", "Rows", "Scan", "Service",
    "Session", "Table", "Timer", "Until", "claim", "context", "store", "stored_as",
]  # fmt: skip

if sys.platform != "wasi":
    import zoneinfo

    # Like a component, tests take time zones from the package `tzdata`, also at the top level of a service.
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
