"""httpx helpers shared by the sync and async clients."""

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
"""Extra time for the node's own timeout error to arrive, which is more informative than the client's."""

LIMITS = httpx.Limits(max_connections=1_000, max_keepalive_connections=50)
"""Each live query and each stream of events uses a separate connection."""


class Options(TypedDict):
    """The httpx options of both clients."""

    verify: ssl.SSLContext
    limits: httpx.Limits
    trust_env: bool


def default_tls(*, is_used: bool) -> ssl.SSLContext:
    """Returns the TLS context for requests and sockets. It trusts httpx's CAs, the system's, and `SSL_CERT_FILE`."""
    if not is_used:
        # Loading the CAs takes longer than a call, so return a context that trusts none.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls = httpx.create_ssl_context(trust_env=False)
    tls.load_default_certs()
    return tls


def options(tls: ssl.SSLContext) -> Options:
    """Ignores the environment, because proxies would buffer events and a `.netrc` would replace the token."""
    return {"verify": tls, "limits": LIMITS, "trust_env": False}


def build(http: httpx.Client | httpx.AsyncClient, request: Request) -> httpx.Request:
    """Converts a request for httpx."""
    timeout = httpx.Timeout(request.timeout_s + NODE_GRACE_S, connect=min(request.timeout_s, CONNECT_TIMEOUT_S))
    return http.build_request(
        request.method, request.url, headers=dict(request.headers), content=request.body, timeout=timeout
    )


def wants_stream(request: Request) -> bool:
    """Returns whether the request asks for an event stream."""
    return request.headers.get("accept") == "text/event-stream"


def is_stream(response: httpx.Response) -> bool:
    """Returns whether the response is an event stream."""
    return response.status_code == 200 and response.headers.get("content-type", "").startswith("text/event-stream")


def begin_stream(response: httpx.Response, max_silence_s: float) -> Answer:
    """Returns the head of a streaming response, and switches to the longer read timeout for streams."""
    timeouts: dict[str, Any] = response.request.extensions["timeout"]
    timeouts["read"] = max_silence_s
    return head(response)


def no_stream(response: httpx.Response, body: bytes) -> Outcome:
    """Converts a plain response to a request that asked for a stream."""
    if response.status_code == 200:
        return Lost("its answer is not an event stream", was_sent=True)
    return head(response, body)


def head(response: httpx.Response, body: bytes = b"") -> Answer:
    """Converts an httpx response for the core."""
    return Answer(response.status_code, dict(response.headers), body)


def lost(error: httpx.HTTPError) -> Lost:
    """Converts a transport error for the core."""
    was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
    return Lost(str(error) or type(error).__name__, was_sent, is_final=isinstance(error, TooLargeError))


def interrupt(connection: socket.socket) -> None:
    """Shuts a connection down. Unlike closing it, this wakes the threads that are blocked on it."""
    with suppress(OSError):
        # `SSLSocket.shutdown` would first disable TLS, even while another thread is sending.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


class TooLargeError(httpx.ReadError):
    """The response exceeds this client's size limit."""


class Body:
    """Collects a response body, enforcing a size limit and a deadline."""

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
        """Returns the whole body."""
        return b"".join(self._parts)
