"""The bundled locks for the synchronous client."""

import threading
from concurrent import futures
from contextlib import closing
from typing import TypeVar

from zraft_client.backends._lease import Holding
from zraft_client.backends._locks import Locker, Waits
from zraft_client.session import Future, Session

T = TypeVar("T")


class Locks:
    """A session with the bundled backend `lock`. Its locks end with it. It is thread-safe."""

    def __init__(self, locker: Locker[Future], session: Session) -> None:
        self._locker = locker
        self._session = session

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable."""
        return self._session.is_suspended

    def acquire(self, name: str, *, timeout: float | None = None) -> "Lock":
        """Waits for a lock. Sessions get it in the order in which they asked, and so do the callers of one session.

        By default, there is no timeout. After a timeout or an interruption, the session leaves the lock's queue.
        """
        return Lock(self._locker, run(self._locker.acquire(name, timeout)))

    def try_acquire(self, name: str, *, timeout: float | None = None) -> "Lock | None":
        """Acquires a lock if it is free. Returns None if it is not."""
        holding = run(self._locker.try_acquire(name, timeout))
        return None if holding is None else Lock(self._locker, holding)

    def close(self) -> None:
        """Ends the session, which releases its locks."""
        self._session.close()


class Lock:
    """A lock that was acquired. Always release it, even after it was lost, or use it in a `with` block."""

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

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until `is_lost`, or for the timeout. Returns `is_lost`."""
        return run(self._locker.wait_lost(self._holding, timeout))

    def release(self) -> None:
        """Passes the lock on. If the cluster cannot be told, this ends the session instead of failing."""
        run(self._locker.release(self._holding))

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def run(waits: Waits[Future, T]) -> T:
    """Performs the waits, and returns their result."""
    with closing(waits):
        while True:
            try:
                future, timeout_s = next(waits)
            except StopIteration as end:
                result: T = end.value
                return result
            futures.wait([future], min(timeout_s, threading.TIMEOUT_MAX))
