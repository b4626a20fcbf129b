"""A blocking interface to both clients. The async client runs on an event loop in a separate thread."""

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar, cast

from zraft_client import AsyncClient, AsyncLiveQuery, Client, LiveQuery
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


def blocking_next(loop: Loop, items: AsyncIterator[T]) -> T:
    try:
        return loop.run(items.__anext__())
    except StopAsyncIteration:
        raise StopIteration from None


class WaitingLive(LiveQuery[Any]):
    def __init__(self, loop: Loop, live: AsyncLiveQuery[Any]) -> None:
        self.loop, self.live = loop, live

    def __next__(self) -> Any:
        return blocking_next(self.loop, self.live)

    def close(self) -> None:
        self.loop.run(self.live.close())


class Waiting:
    """Wraps an object of the async client. Its methods run on the loop, and return blocking objects."""

    def __init__(self, loop: Loop, inner: Any) -> None:
        self.loop, self.inner = loop, inner

    def __getattr__(self, name: str) -> Any:
        async def read() -> Any:
            return getattr(self.inner, name)

        async def call(*args: Any, **options: Any) -> Any:
            result = member(*args, **options)
            return self._blocking(await result if inspect.iscoroutine(result) else result)

        member = self.loop.run(read())
        return (lambda *args, **options: self.loop.run(call(*args, **options))) if callable(member) else member

    def __iter__(self) -> "Waiting":
        return self

    def __next__(self) -> Any:
        return blocking_next(self.loop, self.inner)

    def __enter__(self) -> Any:
        return self._blocking(self.loop.run(self.inner.__aenter__()))

    def __exit__(self, *error: object) -> None:
        self.loop.run(self.inner.__aexit__(*error))

    def _blocking(self, result: Any) -> Any:
        if isinstance(result, AsyncLiveQuery):
            return WaitingLive(self.loop, result)
        is_async = type(result).__name__.lstrip("_").startswith("Async")
        return Waiting(self.loop, result) if is_async else result


def core_of(client: Client | AsyncClient) -> Core:
    """Returns the client's core, which holds its nodes and timeouts."""
    return client._core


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
        yield cast(Client, Waiting(loop, asynchronous))
    finally:
        loop.run(asynchronous.close())
        loop.close()
