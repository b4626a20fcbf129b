"""Tests how a held lock is confirmed, with a clock that the test sets."""

import base64
import json
import sys
import time
from concurrent.futures import Future
from typing import Any

import pytest

from zraft_client._core.link import Link
from zraft_client._core.requests import Core
from zraft_client.backends._locks import Locker

GRANTED = {"granted": {"token": 9}}


class Bench:
    """A session with a timeout of 10 s, which has asked for a lock at time 0."""

    def __init__(self, core: Core | None = None) -> None:
        self.now = 0.0
        self.sent: list[Any] = []
        core = core or Core("http://127.0.0.1:1", None, 30, now=lambda: self.now)
        self.locker: Locker[Future[Any]] = Locker(core, "lock", 60, None, Future)
        self._link = Link("zraft.2", None, self.sent.append)
        self.locker.conversation.attach(self._link)
        self.acquiring = self.locker.acquire("door", None)
        next(self.acquiring)
        self._receive({"session": "opened", "ticket": "7.a", "session_id": 7, "timeout_ms": 10_000})

    def answer(self, reply: Any, at: float) -> None:
        self.now = at
        result = base64.b64encode(json.dumps(reply).encode()).decode()
        self._receive({"id": json.loads(self.sent.pop())["id"], "result": result})

    def acquired(self) -> Any:
        with pytest.raises(StopIteration) as end:
            next(self.acquiring)
        return end.value.value

    def _receive(self, message: Any) -> None:
        self.locker.conversation.receive(self._link, json.dumps(message))


@pytest.mark.parametrize(("reply", "now", "is_lost"), [(GRANTED, 6.9, False), (GRANTED, 7, True), ("none", 4, True)])
def test_a_confirmation_counts_from_when_it_was_sent(reply: Any, now: float, is_lost: bool) -> None:
    bench = Bench()
    bench.answer(GRANTED, at=0)
    holding = bench.acquired()
    bench.now = 2
    bench.locker.tick()
    bench.answer(reply, at=4)
    bench.locker.tick()
    bench.now = now
    assert bench.locker.is_lost(holding) == is_lost


def test_an_old_grant_is_confirmed_before_it_is_handed_out() -> None:
    bench = Bench()
    bench.answer(GRANTED, at=20)
    next(bench.acquiring)
    bench.answer(GRANTED, at=21)
    assert not bench.locker.is_lost(bench.acquired())


@pytest.mark.skipif(sys.platform != "linux", reason="it fakes the clocks of Linux")
def test_a_lease_expires_while_the_machine_sleeps(monkeypatch: pytest.MonkeyPatch) -> None:
    slept_s = 0
    monkeypatch.setattr(time, "clock_gettime", lambda clock: slept_s if clock == time.CLOCK_BOOTTIME else 0)
    bench = Bench(Core("http://127.0.0.1:1", None, 30))
    bench.answer(GRANTED, at=0)
    holding = bench.acquired()
    assert not bench.locker.is_lost(holding)
    slept_s = 60
    assert bench.locker.is_lost(holding)
