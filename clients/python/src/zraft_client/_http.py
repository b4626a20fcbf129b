"""What both clients need of httpx."""

import socket
import ssl
import time
from contextlib import suppress
from typing import Any, TypedDict

import httpx

from zraft_client._core.requests import MAX_ANSWER_BYTES
from zraft_client._core.steps import Answer, Lost, Outcome, Request

CONNECT_TIMEOUT_S = 3.0
"""How long a node may take to accept a connection."""

NODE_GRACE_S = 0.5
"""A node gives up by itself, and then says more than a client could."""

LIMITS = httpx.Limits(max_connections=1_000, max_keepalive_connections=50)
"""Each live query has a connection of its own."""


class Options(TypedDict):
    """The options of both kinds of clients."""

    verify: ssl.SSLContext
    limits: httpx.Limits
    trust_env: bool


def default_tls(*, is_used: bool) -> ssl.SSLContext:
    """For requests and sockets alike. It trusts the CAs that come with httpx, the system's, and `SSL_CERT_FILE`."""
    if not is_used:
        # Loading the CAs takes longer than a call. This context trusts none.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls = httpx.create_ssl_context(trust_env=False)
    tls.load_default_certs()
    return tls


def options(tls: ssl.SSLContext) -> Options:
    """The options of a client. Proxies would hold events back, and a `.netrc` would replace the token."""
    return {"verify": tls, "limits": LIMITS, "trust_env": False}


def build(http: httpx.Client | httpx.AsyncClient, request: Request) -> httpx.Request:
    """A request for httpx."""
    timeout = httpx.Timeout(request.timeout_s + NODE_GRACE_S, connect=min(request.timeout_s, CONNECT_TIMEOUT_S))
    return http.build_request(
        request.method, request.url, headers=dict(request.headers), content=request.body, timeout=timeout
    )


def wants_stream(request: Request) -> bool:
    """Whether the answer should be a stream of events."""
    return request.headers.get("accept") == "text/event-stream"


def is_stream(response: httpx.Response) -> bool:
    """Whether events follow."""
    return response.status_code == 200 and response.headers.get("content-type", "").startswith("text/event-stream")


def begin_stream(response: httpx.Response, max_silence_s: float) -> Answer:
    """The head of an answer whose events follow. From now on, other pauses are normal."""
    timeouts: dict[str, Any] = response.request.extensions["timeout"]
    timeouts["read"] = max_silence_s
    return head(response)


def no_stream(response: httpx.Response, body: bytes) -> Outcome:
    """An answer instead of a stream."""
    if response.status_code == 200:
        return Lost("its answer is no stream of events", was_sent=True)
    return head(response, body)


def head(response: httpx.Response, body: bytes = b"") -> Answer:
    """An answer as the core knows it."""
    return Answer(response.status_code, dict(response.headers), body)


def lost(error: httpx.HTTPError) -> Lost:
    """Why there was no answer."""
    was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
    return Lost(str(error) or type(error).__name__, was_sent, is_final=isinstance(error, TooLargeError))


def interrupt(connection: socket.socket) -> None:
    """Ends a connection, and wakes the threads that are blocked on it, which closing it would not."""
    with suppress(OSError):
        # The method of an `SSLSocket` would first turn TLS off, under a thread that is sending.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


class TooLargeError(httpx.ReadError):
    """The answer has more bytes than this client takes."""


class Body:
    """Collects the body of an answer, within limits."""

    def __init__(self, request: Request) -> None:
        self._deadline = time.monotonic() + request.timeout_s + NODE_GRACE_S
        self._parts: list[bytes] = []
        self._size = 0

    def add(self, part: bytes) -> None:
        """Adds a part. Raises `TooLargeError` or `httpx.ReadTimeout`."""
        self._parts.append(part)
        self._size += len(part)
        if self._size > MAX_ANSWER_BYTES:
            raise TooLargeError(f"the answer has more than {MAX_ANSWER_BYTES} bytes")
        if time.monotonic() > self._deadline:
            raise httpx.ReadTimeout("the answer did not arrive in time")

    def all(self) -> bytes:
        """The whole body."""
        return b"".join(self._parts)
