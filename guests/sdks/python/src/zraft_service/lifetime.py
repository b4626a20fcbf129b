"""When the cluster deletes a row by itself."""

from dataclasses import dataclass
from typing import TypeAlias

from ._codecs.check import checked
from ._types.model import UINT64

_check_time = checked(UINT64, "the time of a lifetime")
_check_session = checked(UINT64, "the session of a lifetime")


@dataclass(frozen=True)
class Until:
    """Ends at a time, in milliseconds since the Unix epoch."""

    time_ms: int

    def __post_init__(self) -> None:
        _check_time(self.time_ms)


@dataclass(frozen=True)
class Session:
    """Ends with a session, which need not be the caller's."""

    id: int

    def __post_init__(self) -> None:
        _check_session(self.id)


Lifetime: TypeAlias = Until | Session
