"""The raw keys, values and timers on which tables and typed timers are built. Writing needs `Service(raw=True)`."""

from . import _host, _iteration
from ._codecs.check import checked
from ._source import Source
from ._types.model import UINT64, Scalar
from .lifetime import Lifetime
from .rows import Rows

_key = checked(Scalar.BYTES, "a key of the store")
_value = checked(Scalar.BYTES, "a value of the store")
_timer_name = checked(Scalar.STRING, "the name of a timer")
_timer_time = checked(UINT64, "the time of a timer")
_timer_data = checked(Scalar.BYTES, "the data of a timer")


def get(key: bytes) -> bytes | None:
    """Returns the value of a key."""
    return _host.current.get(_key(key))


def put(key: bytes, value: bytes) -> None:
    """Sets the value of a key. Its lifetime is as after `Table.put`."""
    _host.current.put(_written(key), _value(value))


def put_for(key: bytes, value: bytes, lifetime: Lifetime) -> bool:
    """Sets the value of a key with a lifetime. Returns False, and writes nothing, if that has ended."""
    return _host.current.put_for(_written(key), _value(value), lifetime)


def lifetime_of(key: bytes) -> Lifetime | None:
    """Returns the lifetime of a key, or None if the key is permanent or missing."""
    return _host.current.lifetime_of(_key(key))


def set_lifetime(key: bytes, lifetime: Lifetime | None) -> bool:
    """Changes the lifetime of a key; None makes it permanent. Returns False if the key or the lifetime is gone."""
    return _host.current.set_lifetime(_key(key), lifetime)


def delete(key: bytes) -> None:
    """Deletes a key, if it exists."""
    _host.current.delete(_written(key))


def scan(start: bytes = b"", end: bytes | None = None) -> Rows[bytes, bytes]:
    """Returns the keys from `start` (inclusive) to `end` (exclusive), with their values."""
    source = Source(b"", _key(start), None if end is None else _key(end))
    return Rows(source, lambda key, value: ((key, value), len(value)))


def delete_range(start: bytes, end: bytes | None) -> None:
    """Deletes the keys from `start` (inclusive) to `end` (exclusive)."""
    _iteration.delete_range((_key(start), None if end is None else _key(end)))


def set_timer(name: str, at_ms: int, data: bytes) -> None:
    """Schedules a call of the handler `Service.on_raw_timer`. Replaces any timer of this name."""
    _host.current.set_timer(_timer_name(name), _timer_time(at_ms), _timer_data(data))


def cancel_timer(name: str) -> None:
    """Removes a timer, if it exists."""
    _host.current.cancel_timer(_timer_name(name))


def _written(key: bytes) -> bytes:
    """Checks a key that is about to change."""
    key = _key(key)
    if _iteration.unfinished:
        _iteration.before_write(key)
    return key
