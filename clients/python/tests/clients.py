"""A blocking interface to both clients. The async client runs on an event loop in a separate thread."""

import asyncio
import threading
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar, cast

from zraft_client import AsyncClient, AsyncLiveQuery, AsyncSession, Client, LiveQuery
from zraft_client._core.requests import Core

T = TypeVar("T")


class Loop:
    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, work: Awaitable[T]) -> T:
        async def wait() -> T:
            return await work

        return asyncio.run_coroutine_threadsafe(wait(), self._loop).result()

    def close(self) -> None:
        self.run(self._loop.shutdown_asyncgens())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class WaitingLive(LiveQuery[Any]):
    def __init__(self, loop: Loop, live: AsyncLiveQuery[Any]) -> None:
        self.loop, self.live = loop, live

    def __next__(self) -> Any:
        try:
            return self.loop.run(self.live.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        self.loop.run(self.live.close())


class WaitingSession:
    def __init__(self, loop: Loop, session: AsyncSession) -> None:
        self.loop, self.session = loop, session

    @property
    def is_suspended(self) -> bool:
        return self.session.is_suspended

    def call(self, *args: Any, **options: Any) -> Any:
        return self.loop.run(self.session.call(*args, **options))

    def query(self, *args: Any, **options: Any) -> Any:
        return self.loop.run(self.session.query(*args, **options))

    def live(self, *args: Any, **options: Any) -> LiveQuery[Any]:
        return WaitingLive(self.loop, self.session.live(*args, **options))

    def close(self) -> None:
        self.loop.run(self.session.close())


class WaitingClient:
    def __init__(self, loop: Loop, client: AsyncClient) -> None:
        self.loop, self.client = loop, client

    def call(self, *args: Any, **options: Any) -> Any:
        return self.loop.run(self.client.call(*args, **options))

    def call_with_index(self, *args: Any, **options: Any) -> tuple[Any, int]:
        return self.loop.run(self.client.call_with_index(*args, **options))

    def query(self, *args: Any, **options: Any) -> Any:
        return self.loop.run(self.client.query(*args, **options))

    def live(self, *args: Any, **options: Any) -> LiveQuery[Any]:
        return WaitingLive(self.loop, self.client.live(*args, **options))

    @contextmanager
    def session(self, *args: Any, **options: Any) -> Iterator[WaitingSession]:
        session = self.client.session(*args, **options)
        opened = self.loop.run(session.__aenter__())
        try:
            yield WaitingSession(self.loop, opened)
        finally:
            self.loop.run(session.__aexit__(None, None, None))


def core_of(client: Client | AsyncClient | WaitingClient) -> Core:
    """Returns the client's core, which holds its nodes and timeouts."""
    return (client.client if isinstance(client, WaitingClient) else client)._core


@contextmanager
def opened(kind: str, nodes: Any, **options: Any) -> Iterator[Client]:
    """Opens a `sync` or an `async` client."""
    if kind == "sync":
        with Client(nodes, **options) as client:
            yield client
        return
    loop = Loop()
    asynchronous = AsyncClient(nodes, **options)
    try:
        # `WaitingClient` has the same methods as `Client`.
        yield cast(Client, WaitingClient(loop, asynchronous))
    finally:
        loop.run(asynchronous.close())
        loop.close()
