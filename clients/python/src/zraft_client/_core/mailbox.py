"""Holds what a node has sent until it is read: the latest result of a live query, or the messages of a stream."""

import json
from abc import ABC, abstractmethod
from collections import deque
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
    """A result of a live query, a message of a stream, or an error."""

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


class Inbox(ABC, Generic[F]):
    """Keeps updates until they are read. One thread may write while another reads."""

    def __init__(self, new_future: Callable[[], F]) -> None:
        self._new_future = new_future
        self._lock = Lock()
        self._has_ended = False
        self._error: ZraftError | None = None
        self._filled: F | None = None

    def put(self, update: Update) -> None:
        """Stores an update."""
        with self._lock:
            self._store(update)
            wake(self._filled)

    def room(self) -> F | None:
        """Returns a future that the writer must wait for before it reads more from the node, if there is one."""
        return None

    def end(self, error: ZraftError | None = None) -> None:
        """Marks the end of the updates. `error` is delivered after the last one."""
        with self._lock:
            self._has_ended, self._error = True, error
            wake(self._filled)

    def reopen(self) -> None:
        """Undoes `end`, for a new stream."""
        with self._lock:
            self._has_ended = False

    def take(self) -> Update | F | None:
        """Returns the next update, a future to wait for, or None after the end."""
        with self._lock:
            if (update := self._pop()) is not None:
                return update
            if self._error is not None:
                update, self._error = Update(error=self._error), None
                return update
            if self._has_ended:
                return None
            self._filled = self._new_future()
            return self._filled

    @abstractmethod
    def _store(self, update: Update) -> None:
        """Adds an update. The caller holds the lock."""

    @abstractmethod
    def _pop(self) -> Update | None:
        """Removes the next update, if there is one. The caller holds the lock."""


class Mailbox(Inbox[F]):
    """Keeps only the latest update, and delivers it only if it differs from the last one."""

    def __init__(self, new_future: Callable[[], F]) -> None:
        super().__init__(new_future)
        self._unread: Update | None = None
        self._last_read: str | None = None

    def _store(self, update: Update) -> None:
        self._unread = update

    def _pop(self) -> Update | None:
        update, self._unread = self._unread, None
        if update is not None and (content := update.content()) != self._last_read:
            self._last_read = content
            return update
        if self._error is not None:
            # The error is delivered next, and any result differs from it.
            self._last_read = None
        return None


class Backlog(Inbox[F]):
    """Keeps all updates in order.

    The writer waits until it is empty, so it holds only what one chunk has completed. `MAX_ANSWER_BYTES` bounds the
    message that began before that chunk.
    """

    def __init__(self, new_future: Callable[[], F]) -> None:
        super().__init__(new_future)
        self._unread: deque[Update] = deque()
        self._emptied: F | None = None

    def room(self) -> F | None:
        with self._lock:
            self._emptied = self._new_future() if self._unread else None
            return self._emptied

    def _store(self, update: Update) -> None:
        self._unread.append(update)

    def _pop(self) -> Update | None:
        update = self._unread.popleft() if self._unread else None
        if not self._unread:
            wake(self._emptied)
        return update


def wake(waiting: Future | None) -> None:
    """Resolves a future, unless it is already resolved or cancelled."""
    if waiting is not None and not waiting.done():
        waiting.set_result(None)
