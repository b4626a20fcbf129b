"""The bundled locks for the `asyncio` client."""

import asyncio
import math
from contextlib import closing
from typing import TypeVar

from zraft_client.async_session import AsyncSession, Future
from zraft_client.backends._lease import Holding
from zraft_client.backends._locks import Locker, Waits

T = TypeVar("T")


class AsyncLocks:
    """A session with the bundled backend `lock`. Its locks end with it."""

    def __init__(self, locker: Locker[Future], session: AsyncSession) -> None:
        self._locker = locker
        self._session = session

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable."""
        return self._session.is_suspended

    async def acquire(self, name: str, *, timeout: float | None = None) -> "AsyncLock":
        """Waits for a lock. Sessions get it in the order in which they asked, and so do the callers of one session.

        By default, there is no timeout. After a timeout or a cancellation, the session leaves the lock's queue.
        """
        return AsyncLock(self._locker, await run(self._locker.acquire(name, timeout)))

    async def try_acquire(self, name: str, *, timeout: float | None = None) -> "AsyncLock | None":
        """Acquires a lock if it is free. Returns None if it is not."""
        holding = await run(self._locker.try_acquire(name, timeout))
        return None if holding is None else AsyncLock(self._locker, holding)

    async def close(self) -> None:
        """Ends the session, which releases its locks."""
        await self._session.close()


class AsyncLock:
    """A lock that was acquired. Always release it, even after it was lost, or use it in an `async with` block."""

    def __init__(self, locker: Locker[Future], holding: Holding[Future]) -> None:
        self._locker = locker
        self._holding = holding

    @property
    def token(self) -> int:
        """The fencing token, which is higher than that of every earlier grant of this lock."""
        return self._holding.token

    @property
    def is_lost(self) -> bool:
        """True once the lock is released or might be lost, which is before another client can get it."""
        return self._locker.is_lost(self._holding)

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until `is_lost`, or for the timeout. Returns `is_lost`."""
        return await run(self._locker.wait_lost(self._holding, timeout))

    async def release(self) -> None:
        """Passes the lock on. If the cluster cannot be told, this ends the session instead of failing."""
        await run(self._locker.release(self._holding))

    async def __aenter__(self) -> "AsyncLock":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


async def run(waits: Waits[Future, T]) -> T:
    """Performs the waits, and returns their result."""
    with closing(waits):
        while True:
            try:
                future, timeout_s = next(waits)
            except StopIteration as end:
                result: T = end.value
                return result
            await asyncio.wait([future], timeout=None if math.isinf(timeout_s) else timeout_s)
