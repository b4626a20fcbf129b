"""Streams of events for the synchronous client."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import httpx

from zraft_client._core.steps import Answer, Steps
from zraft_client._core.streams import Message, StreamEntry, StreamFollowing
from zraft_client.live import HttpLiveQuery


class EventStream(Iterator[StreamEntry]):
    """An iterator that yields each entry of a stream once and in order, and resumes at another node by itself.

    If you read slowly, the node waits. After an error you can keep iterating, which tries again at the same cursor.
    Close the stream when done, or use it in a `with` block.
    """

    def __init__(
        self, following: StreamFollowing[Future[Any]], open_stream: Callable[[Steps[Answer]], httpx.Response]
    ) -> None:
        self._following = following
        self._messages: HttpLiveQuery[Message] = HttpLiveQuery(following, open_stream)

    @property
    def cursor(self) -> str:
        """The position after the entries that were yielded. It also moves with progress marks while you wait."""
        return self._following.cursor

    def __next__(self) -> StreamEntry:
        while True:
            if (entry := self._following.advance(next(self._messages))) is not None:
                return entry

    def close(self) -> None:
        """Stops following the stream. Another thread may call this to end the iteration."""
        self._messages.close()

    def __enter__(self) -> "EventStream":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin(self) -> "EventStream":
        """Waits until a node has fixed the position."""
        try:
            self._following.begin(next(self._messages))
        except BaseException:
            self.close()
            raise
        return self
