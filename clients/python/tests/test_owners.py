"""Tests clients that outlive their event loop, or that a forked process has inherited."""

import asyncio
import multiprocessing
from collections.abc import Callable
from contextlib import AsyncExitStack, closing

import pytest
from mock_node import Reply, event, serving, sockets

from zraft_client import AsyncClient, Client, SessionEndedError, ZraftError

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


def in_child(work: Callable[[], None]) -> None:
    child = multiprocessing.get_context("fork").Process(target=work, daemon=True)
    child.start()
    child.join(20)
    child.kill()
    assert child.exitcode == 0


def test_a_client_works_on_one_event_loop_after_another() -> None:
    with serving(lambda _: Reply(body=7)) as node:
        client = AsyncClient(node.url)
        assert [asyncio.run(client.call("seats", "hold")) for _ in range(2)] == [7, 7]
        asyncio.run(client.close())
        assert len(node.received) == 2


def test_a_live_query_resumes_on_the_next_event_loop() -> None:
    async def read() -> object:
        return await asyncio.wait_for(anext(live), 20)

    with serving(lambda _: Reply(parts=[event(len(node.received))], stays_open=True)) as node:
        live = AsyncClient(node.url).live("seats", "free", {})
        assert [asyncio.run(read()) for _ in range(2)] == [1, 2]


def test_what_runs_on_a_stopped_event_loop_fails_with_the_cause() -> None:
    with (
        serving(lambda _: Reply(parts=[event(1)], stays_open=True)) as node,
        sockets() as url,
        closing(asyncio.new_event_loop()) as first,
    ):
        stack = AsyncExitStack()
        session = first.run_until_complete(stack.enter_async_context(AsyncClient(url).session("seats")))
        locks = first.run_until_complete(stack.enter_async_context(AsyncClient(url).locks("lock")))
        live = AsyncClient(node.url).live("seats", "free", {})
        assert first.run_until_complete(anext(live)) == 1

        async def main() -> None:
            for wait in [session.query("free"), anext(session.live("free")), locks.acquire("door"), anext(live)]:
                with pytest.raises(ZraftError, match="event loop"):
                    await wait
            await session.close()
            await live.close()

        asyncio.run(asyncio.wait_for(main(), 20))
        first.run_until_complete(live.close())
        first.run_until_complete(stack.aclose())


def test_a_forked_process_does_not_share_connections() -> None:
    with serving(lambda _: Reply(body=7)) as node, Client(node.url) as client:

        def call() -> None:
            assert client.call("seats", "hold") == 7

        call()
        in_child(call)
        call()
        before, child, after = (received.port for received in node.received)
        assert child not in (before, after)


def test_what_a_forked_process_inherits_fails_with_the_cause() -> None:
    with (
        serving(lambda _: Reply(parts=[event(1)], stays_open=True)) as node,
        sockets() as url,
        Client(node.url).live("seats", "free", {}) as live,
        Client(url).session("seats") as session,
        session.live("free") as session_live,
    ):
        assert next(live) == 1

        def use() -> None:
            with pytest.raises(SessionEndedError, match="fork"):
                session.query("free")
            for answers in [live, session_live]:
                with pytest.raises(ZraftError, match="fork"):
                    next(answers)
                answers.close()
            session.close()

        in_child(use)
        assert session.query("free") == 1
        assert not node.stream_closed.is_set()
