"""Live queries for programs without `asyncio`."""

import threading
from abc import abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import Any, Generic, TypeVar

import httpx

from zraft_client import _http
from zraft_client._core.following import Following
from zraft_client._core.mailbox import Mailbox, Update
from zraft_client._core.steps import Answer, Steps

T = TypeVar("T")


class LiveQuery(Iterator[T], Generic[T]):
    """The answers to a live query: the present one, and then each other one.

    If they change faster than they are read, some are left out, but never the last one. An error comes in place of an
    answer, and the query can go on after it. Close it, or use it in `with`.
    """

    @abstractmethod
    def close(self) -> None:
        """Ends the query."""

    def __enter__(self) -> "LiveQuery[T]":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class HttpLiveQuery(LiveQuery[T]):
    """A live query that continues at another node if one fails."""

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
                self._reader = Reader(self._following, self._open_stream(self._following.open()))
            elif (update := take(self._following.mailbox)) is None:
                self._reader = None
            else:
                answer: T = update.unwrap()
                return answer
        # Another thread may have closed the query while a stream was being opened.
        self.close()
        raise StopIteration

    def close(self) -> None:
        self._is_closed = True
        if (reader := self._reader) is not None:
            reader.stop()

    def __del__(self) -> None:
        self.close()


class Reader:
    """Reads a stream in a thread of its own, so that a slow program gets the newest answer."""

    def __init__(self, following: Following[Future[Any]], stream: httpx.Response) -> None:
        self._following = following
        self._stream = stream
        self._is_stopped = False
        threading.Thread(target=self._read, name="zraft live query", daemon=True).start()

    def stop(self) -> None:
        """Has the thread close the stream."""
        self._is_stopped = True
        # The connection of a stream that has ended may carry another request by now.
        if not self._stream.is_closed:
            _http.interrupt(self._stream.extensions["network_stream"].get_extra_info("socket"))

    def _read(self) -> None:
        try:
            with closing(self._stream), suppress(httpx.HTTPError):
                for part in self._stream.iter_bytes():
                    if not self._following.read(part):
                        break
        finally:
            self._following.has_ended(was_closed=self._is_stopped)


def take(mailbox: Mailbox[Future[Any]]) -> Update | None:
    """Waits for the next update. None after the end."""
    while isinstance(taken := mailbox.take(), Future):
        taken.result()
    return taken
