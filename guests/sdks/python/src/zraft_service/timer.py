"""Timers with typed data."""

from typing import Generic, TypeVar
from uuid import UUID

from . import store
from ._schema import TimerSchema
from .errors import InvalidValue

T = TypeVar("T")


class Timer(Generic[T]):
    """A kind of timer, which `Service.timer` declares. Each timer has an ID, a time, and data of type `T`.

    If the handler fails, its writes are rolled back. The cluster retries it after 1 s, 2 s, 4 s and so on, with at most
    5 minutes between attempts, and immediately after an upgrade. Setting or cancelling the timer ends the retries.
    """

    def __init__(self, schema: TimerSchema) -> None:
        self._schema = schema

    def set(self, id: str | int | UUID, at_ms: int, data: T) -> None:
        """Schedules a timer for a time in milliseconds since the Unix epoch. Replaces any timer with this ID."""
        store.set_timer(self._name(id), at_ms, self._schema.data.encode(data))

    def cancel(self, id: str | int | UUID) -> None:
        """Removes a timer, if it exists."""
        store.cancel_timer(self._name(id))

    def _name(self, id: object) -> str:
        if id is None:
            raise InvalidValue(f"the ID of the timer '{self._schema.name}': expected a str, an int or a UUID, got None")
        return f"{self._schema.name}/{id}"
