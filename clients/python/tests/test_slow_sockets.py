"""Tests sessions behind a proxy that pauses until the client finds its node quiet.

The client notices that once for each silence, so a transfer ends only if each of its steps counts as progress.
"""

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from clients import core_of, opened
from mock_node import sockets, url_of

from zraft_client import Session
from zraft_client._core.link import QUIET_TICKS, Link

STEP_BYTES = 256 << 10


@contextmanager
def throttled(url: str, steps: threading.Semaphore) -> Iterator[str]:
    """Forwards one connection. It takes a permit after each `STEP_BYTES` in either direction."""

    def forward(source: socket.socket, target: socket.socket) -> None:
        left = STEP_BYTES
        with suppress(OSError):
            while part := source.recv(left):
                target.sendall(part)
                left -= len(part)
                if left == 0 and steps.acquire(timeout=20):
                    left = STEP_BYTES
            target.shutdown(socket.SHUT_WR)

    def serve() -> None:
        with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", int(url.split(":")[2]))) as node:
            threading.Thread(target=forward, args=[client, node], daemon=True).start()
            forward(node, client)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, STEP_BYTES)
        threading.Thread(target=serve, daemon=True).start()
        yield url_of(listener.getsockname()[1], None)


@pytest.fixture
def session(kind: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Session]:
    steps, keep_alive = threading.Semaphore(0), Link.keep_alive

    def spy(link: Link, *args: Any) -> None:
        if link.quiet_ticks == QUIET_TICKS:
            steps.release()
        keep_alive(link, *args)

    monkeypatch.setattr(Link, "keep_alive", spy)
    with sockets() as node, throttled(node, steps) as url, opened(kind, url, timeout=20) as client:
        limits = core_of(client).limits
        limits.tick_s, limits.silence_s, limits.connect_s = 0.002, 20, 20
        with client.session("seats") as session:
            yield session


def test_an_answer_that_is_arriving_is_progress(session: Session) -> None:
    assert len(session.query("text", [2_000_000])) == 2_000_000


def test_a_request_that_is_leaving_is_progress(session: Session) -> None:
    # Together they exceed the buffers of a socket, so the writer has to wait.
    with ThreadPoolExecutor(6) as threads:
        assert list(threads.map(lambda _: session.query("free", ["x" * 1_000_000]), range(6))) == [1] * 6
