"""Describes the current call. The values are the same on every replica."""

from . import _host
from ._host import CallerKind, LogLevel

__all__ = [
    "CallerKind", "LogLevel", "caller", "claim", "config", "index", "log", "next_id", "now_ms", "session", "user",
]  # fmt: skip


def next_id() -> int:
    """Returns a new ID, which is greater than all earlier ones and below 2**53. A query cannot take one."""
    return _host.current.next_id()


def index() -> int:
    """Returns the log index of the command, or in a query that of the last applied command.

    Do not use it as an ID: timers that are due together share an index, and imported rows can have any. Use `next_id`.
    """
    return _host.current.index()


def now_ms() -> int:
    """Returns the time in milliseconds since the Unix epoch. It never goes backwards."""
    return _host.current.now_ms()


def caller() -> CallerKind:
    """Returns the kind of caller. It is `"host"` in timers, events and migrations."""
    return _host.current.caller()


def user() -> str | None:
    """Returns the name in the client's certificate or token, or None if the caller is not a user."""
    return _host.current.user()


def claim(name: str) -> list[str]:
    """Returns the values of a claim in the user's token. A rule or `Service(claims=...)` must name the claim."""
    return _host.current.claim(name)


def session() -> int | None:
    """Returns the ID of the caller's session, if it has one."""
    return _host.current.session()


def config() -> bytes:
    """Returns the bytes that were passed to `zraft create --config`."""
    return _host.current.config()


def log(level: LogLevel, message: str) -> None:
    """Writes to the log of each node that runs the call. This costs far less fuel than the module `logging`."""
    # A lone surrogate cannot be passed to the node.
    _host.current.log(level, message.encode(errors="backslashreplace").decode())
