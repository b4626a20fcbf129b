"""Tests both clients against real nodes, including failover. `ZRAFT` is the path of the binary."""

import asyncio
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from clients import core_of, opened
from real_cluster import Cluster, running, until

from zraft_client import AsyncClient, Client, FunctionError, KvEntry, SessionEndedError, ZraftError

pytestmark = pytest.mark.skipif("ZRAFT" not in os.environ, reason="ZRAFT is not set")

SEATS = 1_000_000
SOLD_BY_EACH = 40


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory: Path = tmp_path_factory.mktemp("cluster")
    with running(directory) as cluster:
        yield cluster


def test_functions_return_values_and_errors(cluster: Cluster, kind: str) -> None:
    event = f"values-{kind}"
    with opened(kind, cluster.urls, token=cluster.token) as client:
        ticket, index = client.call_with_index("seats", "hold", [event, 2])
        assert client.call_with_index("seats", "confirm", {"id": ticket["id"]})[1] > index > 0
        assert client.query("seats", "sold", [event]) == 2
        with pytest.raises(FunctionError) as returned:
            client.call("seats", "hold", [event, 1_000])
        assert isinstance(returned.value.error, str)
        assert client.call("seats", "hold", [event, 1], request_id=f"mine-{kind}") == client.call(
            "seats", "hold", [event, 1], request_id=f"mine-{kind}"
        )
        with client.live("seats", "free", [event]) as live:
            assert next(live) == 97
            client.call("seats", "set-capacity", [event, 10])
            assert next(live) == 7


def test_ephemeral_data_ends_with_its_session(cluster: Cluster, kind: str) -> None:
    event = f"session-{kind}"
    with opened(kind, cluster.urls, token=cluster.token) as client:
        with client.session("seats") as session:
            session.call("here", [event])
            assert session.query("present", [event]) == 1
            with session.live("free", [event]) as live:
                assert next(live) == 100
                session.call("hold", [event, 3])
                assert next(live) == 97
        until(lambda: client.query("seats", "present", [event]) == 0)


def test_kv_stores_follows_and_removes_entries(cluster: Cluster, kind: str) -> None:
    prefix = f"{kind}/"
    with opened(kind, cluster.urls, token=cluster.token) as client:
        kv = client.kv("kv")
        with kv.session() as session, session.live_prefix(prefix) as pages:
            assert next(pages).entries == []
            index = session.put_ephemeral(prefix + "ann", b"x" * 300)
            entry = KvEntry(f"{prefix}ann".encode(), b"x" * 300, index, session.id)
            assert next(pages).entries == [entry] == kv.list(prefix)
            conflict = kv.compare_and_set(entry.key, index - 1, None)
            assert (bool(conflict), conflict.current) == (False, entry)
        until(lambda: kv.get(entry.key) is None)
        with pytest.raises(FunctionError, match="a key has"):
            kv.put("", "v")
        with pytest.raises(ZraftError, match="runs a service"), client.kv("seats").session() as session:
            session.put("k", "v")
        with pytest.raises(ZraftError, match="backend"), client.session("kv") as other:
            other.call("hold")


def test_a_cancelled_waiter_leaves_the_queue_and_the_next_gets_the_lock(cluster: Cluster) -> None:
    async def contend(client: AsyncClient) -> None:
        async def until_waiting(count: int) -> None:
            async with client.json_backend("lock").session() as session, session.live({"holder": "door"}) as answers:
                while (await anext(answers))["held_by"]["waiting"] != count:
                    pass

        async with client, client.locks("lock") as holder, client.locks("lock") as waiter:
            async with await holder.acquire("door") as first:
                assert await waiter.try_acquire("door") is None
                waiting = asyncio.create_task(waiter.acquire("door"))
                await until_waiting(1)
                waiting.cancel()
                await until_waiting(0)
                waiting = asyncio.create_task(waiter.acquire("door"))
                await until_waiting(1)
            assert (await waiting).token > first.token

    asyncio.run(asyncio.wait_for(contend(AsyncClient(cluster.urls, token=cluster.token)), 60))


def test_every_call_runs_once_and_no_change_is_missed_when_the_leader_dies(cluster: Cluster) -> None:
    """A duplicate `confirm` would return an error, and a duplicate `hold` would leave seats held."""
    event = "failover"
    options: dict[str, Any] = {"token": cluster.token, "timeout": 60}
    total = 4 * SOLD_BY_EACH
    half_sold = threading.Event()
    results: dict[str, list[int]] = {"sync": [], "async": []}
    failures: list[BaseException] = []

    def sell(client: Client) -> None:
        for _ in range(SOLD_BY_EACH):
            ticket = client.call("seats", "hold", [event, 1])
            client.call("seats", "confirm", [ticket["id"]])

    async def sell_async(client: AsyncClient) -> None:
        for _ in range(SOLD_BY_EACH):
            ticket = await client.call("seats", "hold", [event, 1])
            await client.call("seats", "confirm", [ticket["id"]])

    def follow(client: Client) -> None:
        with client.live("seats", "sold", [event]) as live:
            for sold in live:
                results["sync"].append(sold)
                if sold >= total / 2:
                    half_sold.set()
                if sold == total:
                    return

    async def follow_async(client: AsyncClient) -> None:
        async with client.live("seats", "sold", {"event": event}) as live:
            async for sold in live:
                results["async"].append(sold)
                if sold == total:
                    return

    async def work_async() -> None:
        async with AsyncClient(cluster.urls, **options) as client:
            begin_with(client, leader)
            await asyncio.gather(follow_async(client), sell_async(client), sell_async(client))

    def record_failure(work: Any, *arguments: Any) -> None:
        try:
            work(*arguments)
        except BaseException as error:
            failures.append(error)
            half_sold.set()

    with Client(cluster.urls, **options) as client:
        client.call("seats", "set-capacity", [event, SEATS])
        leader = cluster.leader()
        begin_with(client, leader)
        works: list[tuple[Any, ...]] = [(follow, client), (sell, client), (sell, client), (asyncio.run, work_async())]
        threads = [threading.Thread(target=record_failure, args=work, daemon=True) for work in works]
        for thread in threads:
            thread.start()
        assert half_sold.wait(120)
        # The leader might have changed.
        leader = cluster.leader()
        cluster.kill(leader)
        for thread in threads:
            thread.join(120)
        assert failures == []
        assert not any(thread.is_alive() for thread in threads)
        assert client.query("seats", "sold", [event]) == total
        assert client.query("seats", "free", [event]) == SEATS - total
        for answers in results.values():
            assert answers == sorted(set(answers))
            assert answers[-1] == total
    cluster.start_node(leader)


def begin_with(client: Client | AsyncClient, node: str) -> None:
    """Directs the next requests to this node, instead of a random one."""
    nodes = core_of(client).nodes
    nodes._first = nodes._addresses.index(f"http://{node}")


def test_a_session_resumes_when_its_node_dies(cluster: Cluster, kind: str) -> None:
    event = f"move-{kind}"
    with opened(kind, cluster.urls, token=cluster.token) as client:
        begin_with(client, cluster.nodes[0])
        with client.session("seats") as session:
            session.call("here", [event])
            # The client refuses the first two. The node refuses the last one, which takes a number.
            for args in [os.fsdecode(b"\xff"), 1], ["x" * (3 << 20), 1], [event, "two"]:
                with pytest.raises(ZraftError) as refused:
                    session.call("hold", args)
                assert (refused.value.status in (400, 413), refused.value.applied) == (True, "no")
            cluster.kill(cluster.nodes[0])
            session.call("hold", [event, 1])
            assert session.query("present", [event]) == 1
        until(lambda: client.query("seats", "present", [event]) == 0)
    cluster.start_node(cluster.nodes[0])


def test_a_session_ends_with_its_only_node(cluster: Cluster, kind: str) -> None:
    event = f"end-{kind}"
    node, *others = cluster.urls
    with opened(kind, node, token=cluster.token) as client, client.session("seats", resume_timeout=1) as session:
        session.call("here", [event])
        cluster.kill(cluster.nodes[0])
        with pytest.raises(SessionEndedError):
            session.call("here", [event])
    with opened(kind, others, token=cluster.token) as client:
        until(lambda: client.query("seats", "present", [event]) == 0)
    cluster.start_node(cluster.nodes[0])
