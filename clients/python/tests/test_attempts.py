"""Tests node selection and backoff, without a network and in simulated time."""

from collections.abc import Callable
from concurrent.futures import Future
from random import Random
from typing import Any

import pytest

from zraft_client import InvalidRequestError, UnavailableError
from zraft_client._core.following import QueryFollowing
from zraft_client._core.requests import Core
from zraft_client._core.steps import Answer, Lost, Outcome, Request, Steps, Wait

NODES = ["http://a", "http://b", "http://c"]
DONE = Answer(200, {}, b"null")


class World:
    """Scripted nodes and a simulated clock."""

    def __init__(self, answering: Callable[[Request], tuple[float, Outcome]], nodes: list[str] = NODES) -> None:
        """`answering` returns the latency and the outcome of a request."""
        self.now = 100.0
        self.answering = answering
        self.requests: list[Request] = []
        self.times: list[float] = []
        self.core = Core(nodes, "token", 30, random=Random(7), now=lambda: self.now)

    def run(self, steps: Steps[Answer]) -> Answer:
        outcome: Outcome | None = None
        while True:
            try:
                step = steps.send(outcome)
            except StopIteration as end:
                answer: Answer = end.value
                return answer
            if isinstance(step, Wait):
                self.now += step.seconds
                outcome = None
                continue
            self.requests.append(step)
            self.times.append(self.now)
            took_s, outcome = self.answering(step)
            self.now += min(took_s, step.timeout_s)

    def call(self, **options: Any) -> Answer:
        return self.run(self.core.call("seats", "hold", [], **{"request_id": None, "timeout_s": None} | options))

    def asked(self) -> list[str]:
        return [request.url[:8] for request in self.requests]


def refusal(status: int, applied: str = "no", **headers: str) -> Answer:
    body = f'{{"status": {status}, "detail": "no", "applied": "{applied}"}}'
    return Answer(status, {"content-type": "application/problem+json", **headers}, body.encode())


def test_a_node_that_is_down_is_asked_by_the_first_request_only() -> None:
    world = World(lambda request: (0, Lost("refused", was_sent=False) if "//b" in request.url else DONE))
    for _ in range(5):
        world.call()
    assert world.asked().count("http://b") <= 1


def test_retry_after_is_respected() -> None:
    def answering(_: Request) -> tuple[float, Outcome]:
        return 0, DONE if world.now >= 105 else refusal(429, **{"retry-after": "5"})

    world = World(answering)
    world.call()
    assert len(world.requests) == 4
    assert world.times[3] >= world.times[0] + 5
    world = World(lambda _: (0, refusal(429, **{"retry-after": "60"})))
    with pytest.raises(UnavailableError, match="no node") as caught:
        world.call()
    assert (caught.value.status, caught.value.applied, len(world.requests)) == (429, "no", 3)


def test_the_backoff_grows_and_the_deadline_is_met() -> None:
    world = World(lambda _: (0, Lost("refused", was_sent=False)))
    with pytest.raises(UnavailableError, match="http://a: refused") as caught:
        world.call(timeout_s=20)
    assert (caught.value.applied, caught.value.status) == ("no", None)
    assert world.now <= 120
    assert 15 < len(world.requests) < 60


def test_a_node_that_hangs_leaves_time_for_another() -> None:
    world = World(lambda _: (99, Lost("silence", was_sent=True)) if len(world.requests) == 1 else (0, DONE))
    world.call(timeout_s=4)
    assert len(world.requests) == 2
    assert world.now <= 103
    assert int(world.requests[0].headers["zraft-timeout-ms"]) == 2000


def test_refusals_inside_of_streams_count_towards_the_timeout() -> None:
    world = World(lambda _: (0.1, DONE))
    following: QueryFollowing[Future[Any]] = QueryFollowing(world.core, "seats", "free", {}, 10, Future)

    def follow() -> None:
        for _ in range(100):
            world.run(following.open())
            assert not following.read(b'event: problem\ndata: {"status": 503, "detail": "no leader"}\n\n')
            following.has_ended(was_closed=False)

    with pytest.raises(UnavailableError, match="no leader") as caught:
        follow()
    assert caught.value.status == 503
    assert 108 <= world.now <= 111
    assert world.requests[0].headers["accept-encoding"] == "identity"


def test_a_token_with_a_trailing_newline_is_refused_immediately() -> None:
    with pytest.raises(InvalidRequestError, match="newline") as caught:
        next(Core(NODES, "secret\n", 30).call("seats", "hold", [], None, None))
    assert "secret" not in str(caught.value)


def test_an_async_token_function_is_refused_by_name() -> None:
    async def token() -> str:
        return "secret"

    with pytest.raises(InvalidRequestError, match="async"):
        next(Core(NODES, token, 30).call("seats", "hold", [], None, None))  # type: ignore[arg-type]


def test_invalid_settings_are_refused_immediately() -> None:
    for nodes in [[], "10.0.0.1:7480", ["http://a", "ftp://b"]]:
        with pytest.raises(ValueError, match="http://"):
            Core(nodes, None, 30)
    world = World(lambda _: (0, DONE))
    for timeout_s in [0, -1, 301, float("nan")]:
        with pytest.raises(ValueError, match="timeout"):
            world.call(timeout_s=timeout_s)
