"""Streams of events for the `asyncio` client."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import httpx

from zraft_client._core.steps import Answer, Steps
from zraft_client._core.streams import Message, StreamEntry, StreamFollowing
from zraft_client.async_live import AsyncHttpLiveQuery


class AsyncEventStream(AsyncIterator[StreamEntry]):
    """An async iterator that yields each entry of a stream once and in order, and resumes at another node by itself.

    If you read slowly, the node waits. After an error you can keep iterating, which tries again at the same cursor. A
    timeout from `asyncio.wait_for` loses no entry. Close the stream when done, or use it in an `async with` block.
    """

    def __init__(
        self,
        following: StreamFollowing[asyncio.Future[Any]],
        open_stream: Callable[[Steps[Answer]], Awaitable[httpx.Response]],
    ) -> None:
        self._following = following
        self._messages: AsyncHttpLiveQuery[Message] = AsyncHttpLiveQuery(following, open_stream)

    @property
    def cursor(self) -> str:
        """The position after the entries that were yielded. It also moves with progress marks while you wait."""
        return self._following.cursor

    async def __anext__(self) -> StreamEntry:
        while True:
            if (entry := self._following.advance(await anext(self._messages))) is not None:
                return entry

    async def close(self) -> None:
        """Stops following the stream. Another task may call this to end the iteration."""
        await self._messages.close()

    async def __aenter__(self) -> "AsyncEventStream":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _begin(self) -> "AsyncEventStream":
        """Waits until a node has fixed the position."""
        try:
            self._following.begin(await anext(self._messages))
        except BaseException:
            await self.close()
            raise
        return self
