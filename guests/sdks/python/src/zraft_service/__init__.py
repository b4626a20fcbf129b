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
from .message import Headers
from .request import Method, Outcome, Request, Response, Unknown
from .rows import IndexRows, Page, Rows, Scan
from .service import Service
from .stream import Stream
from .table import Duplicate, OldRow, Table
from .timer import Timer
from .webhook import Delivery, Webhook

__all__ = [
    "ADMINS", "ANYBODY", "F32", "HOST", "S8", "S16", "S32", "S64", "S128", "U8", "U16", "U32", "U64", "U128", "USERS",
    "Callers", "Char", "ComputedIndex", "DeclarationError", "Delivery", "Duplicate", "Error", "Failure", "Headers",
    "Index", "IndexRows", "InvalidCursor", "InvalidValue", "KeyExists", "Lifetime", "Method", "OldRow", "Outcome",
    "Page", "Places", "Request", "Response", "Rows", "Scan", "Service", "Session", "Stream", "Table", "Timer",
    "Unknown", "Until", "Webhook", "claim", "context", "store", "stored_as",
]  # fmt: skip

if sys.platform != "wasi":
    import zoneinfo

    # Like a component, tests take time zones from the package `tzdata`, also at the top level of a service.
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
