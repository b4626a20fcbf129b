"""Tests HTTP requests whose transfer takes long, on a clock that the test sets."""

import asyncio
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import httpx
import pytest
from clients import opened
from mock_node import Received, Reply, serving

from zraft_client import _http
from zraft_client._core.requests import Core
from zraft_client._core.steps import Request

Advance = Callable[[float], None]


@pytest.fixture
def advance(monkeypatch: pytest.MonkeyPatch) -> Advance:
    """Returns a function that advances the clock of transfers."""
    steps: list[float] = []
    monkeypatch.setattr(_http, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + sum(steps)))
    return steps.append


def large_call() -> Request:
    request = next(Core(["http://a", "http://b"], None, 100).call("seats", "hold", ["x" * 900_000], None, None))
    assert isinstance(request, Request)
    return request


def test_a_transfer_outlasts_the_timeout_for_silence(kind: str, advance: Advance) -> None:
    def answering(_: Received) -> Reply:
        if len(node.received) == 1:
            advance(30)
        return Reply(body=7)

    with serving(answering) as node, opened(kind, node.url) as client:
        assert client.call("seats", "hold", ["x" * 900_000], timeout=100) == 7
        assert len(node.received) == 1


def test_the_deadline_ends_a_download(advance: Advance) -> None:
    body = _http.Body(large_call())
    advance(101)
    with pytest.raises(httpx.ReadTimeout):
        body.add(b"7")


def test_each_part_of_an_upload_has_its_own_timeout_until_the_deadline(kind: str, advance: Advance) -> None:
    built = _http.build(httpx.Client(verify=False), large_call())
    assert built.headers["content-length"] == "900004"
    assert isinstance(built.stream, httpx.SyncByteStream)
    assert isinstance(built.stream, httpx.AsyncByteStream)
    parts: Iterator[bytes] = iter(built.stream)
    async_parts = aiter(built.stream)

    async def main() -> None:
        async def take() -> bytes:
            return next(parts) if kind == "sync" else await anext(async_parts)

        assert len(await take()) <= 16 << 10
        advance(101)
        with pytest.raises(httpx.WriteTimeout):
            await take()

    asyncio.run(main())
