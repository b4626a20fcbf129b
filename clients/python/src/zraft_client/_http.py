"""httpx helpers shared by the sync and async clients."""

import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from typing import Any, Generic, TypedDict, TypeVar

import httpx

from zraft_client._core.owner import Owner
from zraft_client._core.requests import MAX_ANSWER_BYTES
from zraft_client._core.steps import Answer, Lost, Outcome, Request

CONNECT_TIMEOUT_S = 3.0
"""How long a node may take to accept a connection."""

NODE_GRACE_S = 0.5
"""Extra time for the node's own timeout error to arrive, which is more informative than the client's."""

PART_BYTES = 16 << 10
"""A larger request body is written in parts, since the timeout for silence applies to each write."""

LIMITS = httpx.Limits(max_connections=1_000, max_keepalive_connections=50)
"""Each live query and each stream of events uses a separate connection."""

C = TypeVar("C", httpx.Client, httpx.AsyncClient)


class Pool(Generic[C]):
    """Holds an httpx client, and replaces it for a new owner.

    The connections of an event loop do not work on another, and processes that share one read each other's responses.
    """

    def __init__(self, new: Callable[[ssl.SSLContext], C], tls: ssl.SSLContext) -> None:
        self._new: Callable[[], C] = lambda: new(tls)
        self._current: tuple[Owner, C] = Owner(), self._new()

    def get(self, owner: Owner) -> C:
        """Returns the client for an owner. Once closed, it stays closed for all."""
        previous, client = self._current
        if owner != previous and not client.is_closed:
            client = self._new()
            self._current = owner, client
        return client


class Options(TypedDict):
    """The options of both clients' transports."""

    verify: ssl.SSLContext
    limits: httpx.Limits
    socket_options: list[tuple[int, int, int]]


def options(tls: ssl.SSLContext) -> Options:
    """Limits the unsent bytes of a socket, so that the wait for the response begins only when the request has left."""
    try:
        unsent = socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, PART_BYTES
        with socket.socket() as probe:
            probe.setsockopt(*unsent)
    except (AttributeError, OSError):
        # The platform lacks this option.
        return {"verify": tls, "limits": LIMITS, "socket_options": []}
    return {"verify": tls, "limits": LIMITS, "socket_options": [unsent]}


def new_client(tls: ssl.SSLContext) -> httpx.Client:
    """Ignores the environment, because proxies would buffer events and a `.netrc` would replace the token."""
    return httpx.Client(transport=httpx.HTTPTransport(**options(tls)), trust_env=False)


def new_async_client(tls: ssl.SSLContext) -> httpx.AsyncClient:
    """Like `new_client`, for `asyncio`."""
    return httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(**options(tls)), trust_env=False)


def build(http: httpx.Client | httpx.AsyncClient, request: Request) -> httpx.Request:
    """Converts a request for httpx."""
    timeout = httpx.Timeout(request.timeout_s + NODE_GRACE_S, connect=min(request.timeout_s, CONNECT_TIMEOUT_S))
    built = http.build_request(
        request.method, request.url, headers=dict(request.headers), content=request.body, timeout=timeout
    )
    if request.body is not None and len(request.body) > PART_BYTES:
        built.stream = Upload(request.body, request.left_s, built.extensions["timeout"])
    return built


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


class Upload(httpx.SyncByteStream, httpx.AsyncByteStream):
    """Yields a request body in parts, enforcing a deadline."""

    def __init__(self, body: bytes, left_s: float, timeouts: dict[str, float]) -> None:
        self._body = body
        self._deadline = time.monotonic() + left_s + NODE_GRACE_S
        self._timeouts = timeouts

    def __iter__(self) -> Iterator[bytes]:
        for at in range(0, len(self._body), PART_BYTES):
            if (left_s := self._deadline - time.monotonic()) <= 0:
                raise httpx.WriteTimeout("the request could not be sent in time")
            # The wait for the response must also end by the deadline.
            self._timeouts["read"] = min(self._timeouts["read"], left_s)
            yield self._body[at : at + PART_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for part in self:
            yield part


class Body:
    """Collects a response body, enforcing a size limit and a deadline."""

    def __init__(self, request: Request) -> None:
        self._deadline = time.monotonic() + request.left_s + NODE_GRACE_S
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
