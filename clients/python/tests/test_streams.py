"""Tests streams of events against mock nodes, where the conformance suite cannot look."""

import asyncio
import gc
import json
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any

import pytest
from clients import opened
from mock_node import Received, Reply, serving

from zraft_client import (
    AsyncClient,
    CursorExpiredError,
    NoSuchStreamError,
    StreamEntry,
    StreamForbiddenError,
    ZraftError,
)

PROGRESS = b'event: progress\ndata: {"cursor": "a-0"}\n\n'

ERRORS = [
    (403, "stream-forbidden", StreamForbiddenError),
    (404, "no-such-stream", NoSuchStreamError),
    (410, "cursor-expired", CursorExpiredError),
]


def entry(index: int, *events: Any) -> bytes:
    return f"data: {json.dumps({'cursor': f'a-{index}', 'index': index, 'time_ms': 5, 'events': events})}\n\n".encode()


@pytest.mark.parametrize(("status", "name", "error"), ERRORS)
def test_problems_have_their_own_exceptions(kind: str, status: int, name: str, error: type[ZraftError]) -> None:
    problem = {"status": status, "type": f"urn:zraft:problem:{name}", "detail": "refused"}

    def answering(received: Received) -> Reply:
        if received.path.endswith("after=now"):
            return Reply(parts=[PROGRESS, f"event: problem\ndata: {json.dumps(problem)}\n\n".encode()])
        return Reply(status, problem)

    with serving(answering) as node, opened(kind, node.url) as client:
        with pytest.raises(error):
            client.events("courier", "notes", after="b-7")
        with client.events("courier", "notes") as stream:
            # The second read asks again, at the same cursor.
            for _ in range(2):
                with pytest.raises(error):
                    next(stream)
        assert node.received[-1].path == "/v1/courier/streams/notes?after=a-0"


def test_an_entry_can_have_32_mib(kind: str) -> None:
    events = ["x" * (1 << 20)] * 32
    with (
        serving(lambda _: Reply(parts=[PROGRESS, entry(1, *events)], stays_open=True)) as node,
        opened(kind, node.url) as client,
        client.events("courier", "notes") as stream,
    ):
        assert next(stream) == StreamEntry("a-1", 1, 5, events)


def test_a_node_waits_for_a_slow_reader_who_misses_nothing(kind: str) -> None:
    # The lead is far more than the buffers of a socket hold.
    count, max_lead, text = 96, 64, "x" * (1 << 20)
    has_run_ahead = threading.Event()

    def parts() -> Iterator[bytes]:
        yield PROGRESS
        for index in range(1, count + 1):
            yield entry(index, text)
            if index == max_lead:
                has_run_ahead.set()

    with (
        serving(lambda _: Reply(parts=parts(), stays_open=True)) as node,
        opened(kind, node.url) as client,
        client.events("courier", "notes") as stream,
    ):
        # A slow machine can only hide a failure.
        assert not has_run_ahead.wait(2)
        assert stream.cursor == "a-0"
        assert [next(stream).index for _ in range(count)] == list(range(1, count + 1))
        assert len(node.received) == 1


@pytest.mark.parametrize("is_collected", [False, True])
def test_a_stream_with_unread_entries_releases_its_connection(kind: str, is_collected: bool) -> None:
    reply = Reply(parts=[PROGRESS + entry(1) + entry(2)], stays_open=True)
    with serving(lambda _: reply) as node, opened(kind, node.url) as client:
        others = set(threading.enumerate())
        stream = client.events("courier", "notes")
        assert next(stream).index == 1
        started = set(threading.enumerate()) - others
        if is_collected:
            del stream
            gc.collect()
        else:
            stream.close()
            assert list(stream) == []
        assert node.stream_closed.wait(60)
        for thread in started:
            thread.join(60)
            assert not thread.is_alive()


def test_no_entry_is_lost_when_asyncio_stops_waiting() -> None:
    proceed: Future[None] = Future()

    def parts() -> Iterator[bytes]:
        yield PROGRESS + entry(1)[:20]
        proceed.result(60)
        yield entry(1)[20:]

    async def main(url: str) -> None:
        async with AsyncClient(url) as client, await client.events("courier", "notes") as stream:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(stream), 0.1)
            proceed.set_result(None)
            assert (await anext(stream)).index == 1

    with serving(lambda _: Reply(parts=parts())) as node:
        asyncio.run(main(node.url))
        assert len(node.received) == 1
