"""A mock node on loopback, whose responses each test chooses."""

import json
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from websockets.exceptions import ConnectionClosed
from websockets.sync.server import ServerConnection, serve


@dataclass
class Received:
    """A request."""

    path: str
    port: int
    """The client's port, which identifies the connection."""


@dataclass
class Reply:
    """A response. If it is a stream, its parts are sent one by one, and then the connection is closed."""

    status: int = 200
    body: Any = None
    headers: dict[str, str] = field(default_factory=dict)
    parts: Iterable[bytes] | None = None
    stays_open: bool = False
    """Whether a stream waits for the client to close it."""


Answering = Callable[[Received], Reply]


class MockNode(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, answering: Answering, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = url_of(self.server_port, tls)
        self.answering = answering
        self.received: list[Received] = []
        self.stream_closed = threading.Event()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: MockNode

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        received = Received(self.path, self.client_address[1])
        self.server.received.append(received)
        reply = self.server.answering(received)
        self.send_response(reply.status)
        if reply.parts is not None:
            self.send_header("content-type", "text/event-stream")
            self.send_header("connection", "close")
            self.end_headers()
            for part in reply.parts:
                self.wfile.write(part)
                self.wfile.flush()
            if reply.stays_open:
                self.rfile.read()
                self.server.stream_closed.set()
            return
        body = json.dumps(reply.body).encode()
        headers = {"content-type": "application/json", "content-length": str(len(body)), **reply.headers}
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def serving(answering: Answering, tls: ssl.SSLContext | None = None) -> Iterator[MockNode]:
    with MockNode(answering, tls) as node:
        thread = threading.Thread(target=node.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
        thread.start()
        try:
            yield node
        finally:
            node.shutdown()


@contextmanager
def sockets(tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Serves sessions that ignore calls and resumes, and answer queries with 1.

    The query `stop` closes the socket, and `text` returns a string of the given length.
    """

    def handle(socket: ServerConnection) -> None:
        with suppress(ConnectionClosed):
            for message in map(json.loads, socket):
                if "call" in message:
                    socket.send(json.dumps({"session": "opened", "ticket": "7.a", "timeout_ms": 10_000}))
                elif message.get("query") == "stop":
                    socket.close(1013)
                elif message.get("query") == "text":
                    socket.send(json.dumps({"id": message["id"], "result": "x" * message["arguments"][0]}))
                elif "query" in message:
                    socket.send(json.dumps({"id": message["id"], "result": 1}))

    with serve(handle, "127.0.0.1", 0, ssl=tls, ping_interval=None) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield url_of(server.socket.getsockname()[1], tls)


def url_of(port: int, tls: ssl.SSLContext | None) -> str:
    return f"{'http' if tls is None else 'https'}://127.0.0.1:{port}"


def event(data: Any) -> bytes:
    return f"id: 7\ndata: {json.dumps(data)}\n\n".encode()
