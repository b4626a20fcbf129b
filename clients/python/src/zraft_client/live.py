"""Live queries for the synchronous client."""

import threading
from abc import abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing, suppress
from queue import SimpleQueue
from typing import Any, Generic, TypeVar

import httpx

from zraft_client import _http
from zraft_client._core.following import Following
from zraft_client._core.mailbox import Inbox, Update
from zraft_client._core.owner import Owner
from zraft_client._core.steps import Answer, Steps

T = TypeVar("T")


class LiveQuery(Iterator[T], Generic[T]):
    """An iterator that yields the current result of a query, and then each new result.

    If results change faster than you read them, intermediate ones are skipped, but the latest is always delivered. An
    error is raised in place of a result, and you can keep iterating afterwards. Close the query when done, or use it in
    a `with` block.
    """

    @abstractmethod
    def close(self) -> None:
        """Ends the query."""

    def __enter__(self) -> "LiveQuery[T]":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class HttpLiveQuery(LiveQuery[T]):
    """A live query over HTTP, which fails over to another node. It also feeds an `EventStream`."""

    def __init__(
        self, following: Following[Future[Any]], open_stream: Callable[[Steps[Answer]], httpx.Response]
    ) -> None:
        self._following = following
        self._open_stream = open_stream
        self._reader: Reader | None = None
        self._is_closed = False

    def __next__(self) -> T:
        while not self._is_closed:
            if self._reader is None:
                self._following.owner = Owner()
                self._reader = Reader(self._following, self._open_stream(self._following.open()))
            self._following.check_owner()
            if (update := take(self._following.inbox)) is None:
                self._reader = None
            else:
                answer: T = update.unwrap()
                return answer
        # Another thread might have closed the query while a stream was being opened.
        self.close()
        raise StopIteration

    def close(self) -> None:
        self._is_closed = True
        # In a forked process, this would also shut down the parent's connection.
        if (reader := self._reader) is not None and self._following.owner.absence() is None:
            reader.stop()

    def __del__(self) -> None:
        self.close()


class Reader:
    """Reads a stream in a separate thread, so that a slow consumer still gets the latest result."""

    def __init__(self, following: Following[Future[Any]], stream: httpx.Response) -> None:
        self._following = following
        self._stream = stream
        self._is_stopped = False
        # Its `put` is reentrant, so the garbage collector can call `stop` at any time.
        self._wakeups: SimpleQueue[object] = SimpleQueue()
        threading.Thread(target=self._read, name="zraft live query", daemon=True).start()

    def stop(self) -> None:
        """Interrupts the thread, which then closes the stream."""
        self._is_stopped = True
        self._wakeups.put(None)
        # If the stream has ended, its connection might already be serving another request.
        if not self._stream.is_closed:
            _http.interrupt(self._stream.extensions["network_stream"].get_extra_info("socket"))

    def _read(self) -> None:
        try:
            with closing(self._stream), suppress(httpx.HTTPError):
                for part in self._stream.iter_bytes():
                    if not self._following.read(part) or not self._wait_for_room():
                        break
        finally:
            self._following.has_ended(was_closed=self._is_stopped)

    def _wait_for_room(self) -> bool:
        """Returns whether to keep reading."""
        if (room := self._following.inbox.room()) is not None:
            room.add_done_callback(self._wakeups.put)
            self._wakeups.get()
        return not self._is_stopped


def take(inbox: Inbox[Future[Any]]) -> Update | None:
    """Waits for the next update. Returns None after the end."""
    while isinstance(taken := inbox.take(), Future):
        taken.result()
    return taken
