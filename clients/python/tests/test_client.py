"""Tests both clients against mock nodes on loopback."""

import asyncio
import gc
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from clients import opened
from mock_node import MockNode, Received, Reply, event, serving, sockets
from real_cluster import until

from zraft_client import AsyncClient, UnavailableError, ZraftError, _http


def test_a_call_has_an_index(kind: str) -> None:
    with (
        serving(lambda _: Reply(body=7, headers={"zraft-index": "17"})) as node,
        opened(kind, node.url + "/") as client,
    ):
        assert client.call_with_index("seats", "hold", ["rustconf", 2]) == (7, 17)
        assert node.received[0].path == "/v1/seats/call/hold"


def test_a_call_without_an_index_can_be_repeated(kind: str) -> None:
    with serving(lambda _: Reply(body=7)) as node, opened(kind, node.url) as client:
        with pytest.raises(ZraftError, match="Zraft-Index") as caught:
            client.call_with_index("seats", "hold")
        assert caught.value.applied == "maybe"
        assert caught.value.request_id is not None


def test_requests_and_sockets_trust_the_same_cas(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ca, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(tls)
    ca.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with serving(lambda _: Reply(body=7), tls) as node, opened(kind, node.url) as client:
        assert client.call("seats", "hold") == 7
    with sockets(tls) as url, opened(kind, url) as client, client.session("seats") as session:
        assert session.query("free") == 1


def test_the_file_of_cas_is_read_again_unless_it_is_broken(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def replace(pem: bytes) -> None:
        (tmp_path / "new.pem").write_bytes(pem)
        (tmp_path / "new.pem").replace(tmp_path / "ca.pem")

    ca, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(tls)
    other_ca = trustme.CA().cert_pem.bytes()
    replace(other_ca)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))

    reply = Reply(body=7, headers={"connection": "close"})
    with serving(lambda _: reply, tls) as node, opened(kind, node.url) as client:
        replace(ca.cert_pem.bytes())
        assert client.call("seats", "hold") == 7

        replace(ca.cert_pem.bytes()[:100])
        assert [client.call("seats", "hold") for _ in range(2)] == [7, 7]
        assert caplog.text.count("keeps its old CAs") == 1

        replace(other_ca)
        with pytest.raises(UnavailableError):
            client.call("seats", "hold", timeout=0.5)


def test_a_garbage_collected_live_query_closes_its_stream(kind: str) -> None:
    with serving(lambda _: Reply(parts=[event(1)], stays_open=True)) as node, opened(kind, node.url) as client:
        assert next(client.live("seats", "free", {})) == 1
        gc.collect()
        assert node.stream_closed.wait(60)


def test_a_call_of_a_session_may_have_been_applied_only_if_it_was_sent(kind: str) -> None:
    with sockets() as url, opened(kind, url) as client, client.session("seats") as session:
        with pytest.raises(UnavailableError) as sent:
            session.call("hold", timeout=0.1)
        assert session.query("free") == 1
        with pytest.raises(UnavailableError):
            session.query("stop", timeout=0.1)
        until(lambda: session.is_suspended)
        with pytest.raises(UnavailableError) as unsent:
            session.call("hold", timeout=0.1)
    assert (sent.value.applied, unsent.value.applied) == ("maybe", "no")


def test_the_size_of_an_answer_is_limited(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_http, "MAX_ANSWER_BYTES", 100_000)
    size = 90_000

    def answering(_: Received) -> Reply:
        return Reply(body="x" * size)

    with serving(answering) as node, opened(kind, node.url) as client:
        assert len(client.query("seats", "all")) == size
        size = 110_000
        with pytest.raises(ZraftError, match="more than 100000 bytes"):
            client.query("seats", "all")
        assert len(node.received) == 2


def test_arguments_of_live_queries_get_their_names(kind: str) -> None:
    parameters = [{"name": "event", "in": "query"}, {"name": "seats", "in": "query"}, {"$ref": "#/timeout"}]
    document = {"paths": {"/v1/{cluster}/query/free-now": {"get": {"parameters": parameters}}}}

    def answering(received: Received) -> Reply:
        return Reply(body=document) if received.path.endswith("/openapi.json") else Reply(parts=[event(1)])

    with serving(answering) as node, opened(kind, node.url) as client:
        assert next(client.live("seats", "free-now", ["2", 2])) == 1
        assert node.received[-1].path == "/v1/seats/query/free-now?event=%222%22&seats=2"
        for function, args in [("free-now", [1, 2, 3]), ("other", [1])]:
            with pytest.raises(ZraftError):
                next(client.live("seats", function, args))


def test_no_answer_is_lost_when_asyncio_stops_waiting() -> None:
    proceed = threading.Event()

    def parts() -> Iterator[bytes]:
        yield event(1)
        proceed.wait(60)
        yield event(2)

    async def main(url: str) -> None:
        async with AsyncClient(url) as client, client.live("seats", "free", {}) as live:
            assert await anext(live) == 1
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(live), 0.1)
            proceed.set()
            assert await anext(live) == 2

    with serving(lambda _: Reply(parts=parts())) as node:
        asyncio.run(main(node.url))


def test_a_live_query_opens_although_each_wait_is_cancelled() -> None:
    proceed = threading.Event()

    def answering(_: Received) -> Reply:
        proceed.wait(60)
        return Reply(parts=[event(1)], stays_open=True)

    async def main(node: MockNode) -> None:
        async with AsyncClient(node.url) as client, client.live("seats", "free", {}) as live:
            while not node.received:
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(live), 0.001)
            proceed.set()
            assert await anext(live) == 1

    with serving(answering) as node:
        asyncio.run(asyncio.wait_for(main(node), 20))
        assert len(node.received) == 1
