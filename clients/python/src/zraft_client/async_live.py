"""Live queries for the `asyncio` client."""

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Any, Generic, TypeAlias, TypeVar

import httpx

from zraft_client._core.following import Following
from zraft_client._core.mailbox import Inbox, Update
from zraft_client._core.owner import Owner
from zraft_client._core.steps import Answer, Steps

T = TypeVar("T")
OpenStream: TypeAlias = Callable[[Steps[Answer]], Awaitable[httpx.Response]]


class AsyncLiveQuery(AsyncIterator[T], Generic[T]):
    """An async iterator that yields the current result of a query, and then each new result.

    If results change faster than you read them, intermediate ones are skipped, but the latest is always delivered. An
    error is raised in place of a result, and you can keep iterating afterwards. The same holds after a timeout from
    `asyncio.wait_for`. Close the query when done, or use it in an `async with` block.
    """

    @abstractmethod
    async def close(self) -> None:
        """Ends the query."""

    async def __aenter__(self) -> "AsyncLiveQuery[T]":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncHttpLiveQuery(AsyncLiveQuery[T]):
    """A live query over HTTP, which fails over to another node. It also feeds an `AsyncEventStream`."""

    def __init__(self, following: Following[asyncio.Future[Any]], open_stream: OpenStream) -> None:
        self._following = following
        self._open_stream = open_stream
        self._reader: asyncio.Task[None] | None = None
        self._is_closed = False

    async def __anext__(self) -> T:
        inbox = self._following.inbox
        while not self._is_closed:
            if self._reader is None:
                inbox.reopen()
                self._following.owner = Owner(asyncio.get_running_loop())
                self._reader = asyncio.create_task(read(self._following, self._open_stream), name="zraft live query")
            if isinstance(taken := inbox.take(), Update):
                answer: T = taken.unwrap()
                return answer
            if taken is not None and not self._reader.done():
                self._following.check_owner()
                await asyncio.wait([taken, self._reader], return_when=asyncio.FIRST_COMPLETED)
                continue
            reader, self._reader = self._reader, None
            if not reader.cancelled():
                # This raises the error if the stream could not be opened.
                reader.result()
        raise StopAsyncIteration

    async def close(self) -> None:
        self._is_closed = True
        if self._reader is not None and self._following.owner.absence() is None and self._reader.cancel():
            await asyncio.wait([self._reader])

    def __del__(self) -> None:
        if self._reader is not None and not (loop := self._reader.get_loop()).is_closed():
            loop.call_soon_threadsafe(self._reader.cancel)


async def read(following: Following[asyncio.Future[Any]], open_stream: OpenStream) -> None:
    """Opens and reads a stream in a separate task.

    A slow consumer thus still gets the latest result, and one that stops waiting does not cancel the request.
    """
    stream = await open_stream(following.open())
    was_closed = True
    try:
        async with aclosing(stream):
            with suppress(httpx.HTTPError):
                async for part in stream.aiter_bytes():
                    if not following.read(part):
                        break
                    if (room := following.inbox.room()) is not None:
                        await room
        was_closed = False
    finally:
        following.has_ended(was_closed=was_closed)


async def take(inbox: Inbox[asyncio.Future[Any]]) -> Update | None:
    """Waits for the next update. Returns None after the end."""
    while isinstance(taken := inbox.take(), asyncio.Future):
        await taken
    return taken
