"""Holds the latest result of a live query."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from typing import Any, Generic, Protocol, TypeVar

from zraft_client.errors import ZraftError


class Future(Protocol):
    """A future from `concurrent.futures` or `asyncio`."""

    def done(self) -> bool:
        """Returns whether the future is resolved or cancelled."""

    def set_result(self, result: Any, /) -> None:
        """Wakes the waiting reader."""

    def set_exception(self, exception: BaseException, /) -> None:
        """Wakes the waiting reader with an error."""


F = TypeVar("F", bound=Future)


@dataclass(frozen=True)
class Update:
    """A result of a live query, or an error."""

    result: Any = None
    error: ZraftError | None = None

    def unwrap(self) -> Any:
        """Returns the result, or raises the error."""
        if self.error is not None:
            raise self.error
        return self.result

    def content(self) -> str:
        """Returns a key for comparing updates. It is JSON because Python considers 1, 1.0 and True equal."""
        error = self.error and (self.error.status, self.error.detail, self.error.error)
        return json.dumps([self.result, error], sort_keys=True)


class Mailbox(Generic[F]):
    """Keeps the latest result until it is read. One thread may write while another reads."""

    def __init__(self, new_future: Callable[[], F]) -> None:
        self._new_future = new_future
        self._lock = Lock()
        self._unread: Update | None = None
        self._last_read: str | None = None
        self._has_ended = False
        self._error: ZraftError | None = None
        self._filled: F | None = None

    def put(self, update: Update) -> None:
        """Stores an update, replacing any unread one."""
        with self._lock:
            self._unread = update
            self._wake()

    def end(self, error: ZraftError | None = None) -> None:
        """Marks the end of the updates. `error` is delivered after the last one."""
        with self._lock:
            self._has_ended, self._error = True, error
            self._wake()

    def reopen(self) -> None:
        """Undoes `end`, for a new stream."""
        with self._lock:
            self._has_ended = False

    def take(self) -> Update | F | None:
        """Returns an update that differs from the last one, a future to wait for, or None after the end."""
        with self._lock:
            update, self._unread = self._unread, None
            if update is not None and (content := update.content()) != self._last_read:
                self._last_read = content
                return update
            if self._error is not None:
                update, self._error, self._last_read = Update(error=self._error), None, None
                return update
            if self._has_ended:
                return None
            self._filled = self._new_future()
            return self._filled

    def _wake(self) -> None:
        if self._filled is not None and not self._filled.done():
            self._filled.set_result(None)
