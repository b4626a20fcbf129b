"""The time for which a session is known to be alive, and the locks that depend on it."""

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

from zraft_client._core.mailbox import F

VALID_SHARE = 1 / 2
"""The part of a session's timeout for which one confirmation counts.

The rest covers the time that the node needs to notice that its keepalives do not reach the leader.
"""

CONFIRMATIONS = 5
"""The number of confirmations that are requested while one is valid."""


@dataclass(eq=False)
class Holding(Generic[F]):
    """A lock that was acquired."""

    name: str
    token: int
    lost: F
    """Resolves when the lock is lost or released."""
    is_released: bool = False


class Lease(Generic[F]):
    """An open socket does not prove that a session is alive, so one of its locks is queried regularly.

    The lease counts from when a request was sent, because the answer might have been delayed. It is thread-safe.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._mutex = threading.Lock()
        self._holdings: list[Holding[F]] = []
        self._duration_s = 0.0
        self._confirmed_at = -math.inf

    def left_s(self) -> float:
        """Returns the remaining time. If there is none, all locks are lost."""
        left_s = self._confirmed_at + self._duration_s - self._now()
        if left_s <= 0:
            self.lose()
        return left_s

    def is_fresh(self) -> bool:
        """Returns whether enough time is left to hand out a lock."""
        return self.left_s() > self._duration_s / 2

    def due(self) -> Holding[F] | None:
        """Returns the lock to confirm, if it is time for that."""
        is_due = self.left_s() < self._duration_s * (1 - 1 / CONFIRMATIONS)
        with self._mutex:
            return self._holdings[0] if is_due and self._holdings else None

    def extend(self, sent_at: float, session_timeout_s: float) -> None:
        """Records that a request sent at `sent_at` has found the session alive."""
        with self._mutex:
            self._duration_s = session_timeout_s * VALID_SHARE
            self._confirmed_at = max(self._confirmed_at, sent_at)

    def add(self, holding: Holding[F]) -> None:
        with self._mutex:
            self._holdings.append(holding)

    def lose(self, only: Holding[F] | None = None) -> None:
        """Reports the loss of one lock, or of all."""
        with self._mutex:
            for holding in [holding for holding in self._holdings if only in (None, holding)]:
                self._holdings.remove(holding)
                holding.lost.set_result(None)
