"""websockets helpers shared by sync and async sessions. Only sessions need that package."""

import asyncio
import ssl
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from zraft_client._core.link import PROTOCOLS, Link, Loss
from zraft_client._core.requests import MAX_ANSWER_BYTES
from zraft_client._core.steps import Answer, Lost, Outcome, Request

if TYPE_CHECKING:
    from websockets.exceptions import ConnectionClosed
    from websockets.protocol import Protocol

CLOSE_TIMEOUT_S = 3.0

FRAGMENT_CHARS = 16 << 10
"""A longer message is sent in fragments, with pings between them. The pongs show that the node is receiving it."""

NODE_PING = b"\x89\x00"
"""A node sends this frame even if it does not read, so it is no sign of progress."""

FINAL = {1002: "the node counts the calls differently", 1009: "a message was too large for the node"}
"""The close codes with which a node also ends the session."""


def check_installed() -> None:
    """Raises `ImportError` with installation instructions if websockets is missing."""
    try:
        import websockets  # noqa: F401
    except ImportError:
        raise ImportError("sessions need websockets: pip install 'zraft-client[session]'") from None


def address(request: Request) -> str:
    """Returns the request's URL with the scheme `ws` or `wss`."""
    return "ws" + request.url.removeprefix("http")


def options(request: Request, tls: ssl.SSLContext) -> dict[str, Any]:
    """Returns the options for `connect`."""
    return {
        "ssl": tls if request.url.startswith("https:") else None,
        "additional_headers": dict(request.headers),
        "subprotocols": PROTOCOLS,
        "open_timeout": request.timeout_s,
        "close_timeout": CLOSE_TIMEOUT_S,
        # The session sends its own pings, because their timeout depends on the requests in flight.
        "ping_interval": None,
        "max_size": MAX_ANSWER_BYTES,
        "compression": None,
        "proxy": None,
    }


def watch(protocol: "Protocol", link: Link) -> None:
    """Reports arriving bytes to the link. websockets itself shows only whole messages."""
    receive_data = protocol.receive_data

    def receive(data: bytes | bytearray) -> None:
        if data != NODE_PING:
            link.heard = True
        receive_data(data)

    protocol.receive_data = receive  # type: ignore[method-assign]


def fragments(text: str) -> Iterator[str]:
    """Splits a message."""
    return (text[at : at + FRAGMENT_CHARS] for at in range(0, len(text), FRAGMENT_CHARS))


def failures() -> tuple[type[Exception], ...]:
    """Returns the exceptions that opening a connection can raise."""
    from websockets.exceptions import WebSocketException

    return (OSError, asyncio.TimeoutError, EOFError, WebSocketException)


def outcome(error: Exception) -> Outcome:
    """Converts a failure to connect for the core."""
    from websockets.exceptions import InvalidStatus

    if isinstance(error, InvalidStatus) and error.response.status_code >= 300:
        response = error.response
        headers = {name.lower(): value for name, value in response.headers.raw_items()}
        return Answer(response.status_code, headers, bytes(response.body or b""))
    return Lost(str(error) or type(error).__name__, was_sent=False)


def loss(closed: "ConnectionClosed") -> Loss:
    """Converts the closing of a connection for the core."""
    if closed.rcvd is None:
        return Loss("broken", "the connection has broken")
    if closed.rcvd.code in FINAL:
        return Loss("final", FINAL[closed.rcvd.code])
    return Loss("refused", closed.rcvd.reason or "the node has closed the connection")
