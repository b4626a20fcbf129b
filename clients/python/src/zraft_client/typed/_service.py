"""Runs the methods of generated clients, on a cluster or in a session."""

from collections.abc import Sequence
from typing import Any, TypeVar

from zraft_client.async_client import AsyncCluster
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.async_session import AsyncSession
from zraft_client.client import Cluster
from zraft_client.live import LiveQuery
from zraft_client.session import Session
from zraft_client.typed._signature import Signature

T = TypeVar("T")


class Service:
    """Runs the methods of a synchronous client."""

    def __init__(self, target: Cluster | Session) -> None:
        self._target = target

    def call(self, function: Signature[T], args: Sequence[Any], **options: Any) -> T:
        with function.typed_errors():
            return function.decode(self._target.call(function.name, function.encode(args), **given(options)), "maybe")

    def query(self, function: Signature[T], args: Sequence[Any], **options: Any) -> T:
        with function.typed_errors():
            return function.decode(self._target.query(function.name, function.encode(args), **given(options)))

    def live(self, function: Signature[T], args: Sequence[Any], **options: Any) -> LiveQuery[T]:
        return TypedLiveQuery(function, self._target.live(function.name, function.encode(args), **given(options)))


class AsyncService:
    """Runs the methods of an `asyncio` client."""

    def __init__(self, target: AsyncCluster | AsyncSession) -> None:
        self._target = target

    async def call(self, function: Signature[T], args: Sequence[Any], **options: Any) -> T:
        with function.typed_errors():
            json = await self._target.call(function.name, function.encode(args), **given(options))
            return function.decode(json, "maybe")

    async def query(self, function: Signature[T], args: Sequence[Any], **options: Any) -> T:
        with function.typed_errors():
            return function.decode(await self._target.query(function.name, function.encode(args), **given(options)))

    def live(self, function: Signature[T], args: Sequence[Any], **options: Any) -> AsyncLiveQuery[T]:
        return AsyncTypedLiveQuery(function, self._target.live(function.name, function.encode(args), **given(options)))


class TypedLiveQuery(LiveQuery[T]):
    def __init__(self, function: Signature[T], query: LiveQuery[Any]) -> None:
        self._function = function
        self._query = query

    def __next__(self) -> T:
        with self._function.typed_errors():
            return self._function.decode(next(self._query))

    def close(self) -> None:
        self._query.close()


class AsyncTypedLiveQuery(AsyncLiveQuery[T]):
    def __init__(self, function: Signature[T], query: AsyncLiveQuery[Any]) -> None:
        self._function = function
        self._query = query

    async def __anext__(self) -> T:
        with self._function.typed_errors():
            return self._function.decode(await anext(self._query))

    async def close(self) -> None:
        await self._query.close()


def given(options: dict[str, Any]) -> dict[str, Any]:
    """Drops the options that have their default. The target raises `TypeError` for any that it does not support."""
    return {name: value for name, value in options.items() if value is not None and value is not False}
