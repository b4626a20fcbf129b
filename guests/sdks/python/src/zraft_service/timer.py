"""Timers with typed data."""

from typing import Generic, TypeVar

from . import store
from ._schema import TimerSchema

T = TypeVar("T")


class Timer(Generic[T]):
    """A kind of timer, which `Service.timer` declares. Each timer has an ID, a time, and data of type `T`.

    If the handler fails, its writes are rolled back. The cluster retries it after 1 s, 2 s, 4 s and so on, with at most
    5 minutes between attempts, and immediately after an upgrade. Setting or cancelling the timer ends the retries.
    """

    def __init__(self, schema: TimerSchema) -> None:
        self._schema = schema

    def set(self, id: str | int, at_ms: int, data: T) -> None:
        """Schedules a timer for a time in milliseconds since the Unix epoch. Replaces any timer with this ID."""
        store.set_timer(f"{self._schema.name}/{id}", at_ms, self._schema.data.encode(data))

    def cancel(self, id: str | int) -> None:
        """Removes a timer, if it exists."""
        store.cancel_timer(f"{self._schema.name}/{id}")
