"""Sessions for the synchronous client."""

import selectors
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import ExitStack, contextmanager, suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from zraft_client import _http, _sockets
from zraft_client._core.calls import Pending
from zraft_client._core.conversation import MAX_UNANSWERED, Conversation
from zraft_client._core.link import Link, Loss
from zraft_client._core.mailbox import Mailbox
from zraft_client._core.requests import checked
from zraft_client._core.steps import Answer, Outcome, Request, Steps
from zraft_client._core.values import Arguments
from zraft_client.errors import SessionEndedError, UnavailableError
from zraft_client.live import LiveQuery, take

if TYPE_CHECKING:
    from websockets.sync.client import ClientConnection

Future: TypeAlias = futures.Future[Any]
Run: TypeAlias = Callable[[Steps[Answer], Callable[[Request], Outcome]], Answer]
"""Performs the I/O steps that the core yields, using the given function to send requests."""


class Session:
    """A session with a cluster. Its calls run exactly once and in order, and it can own ephemeral data.

    If the connection is lost, the session resumes on any node. After it has ended, calls raise `SessionEndedError`. A
    session is thread-safe.
    """

    def __init__(self, conversation: Conversation[Future], run: Run, tls: ssl.SSLContext, timeout_s: float) -> None:
        self._conversation = conversation
        self._run = run
        self._tls = tls
        self._timeout_s = timeout_s
        self._slots = threading.BoundedSemaphore(MAX_UNANSWERED)
        first = self._open(conversation.dialer.open(timeout_s))
        self._reader = threading.Thread(target=self._read_all, args=first, name="zraft session", daemon=True)
        self._reader.start()

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable. Other clients might then acquire what this session held."""
        return self._conversation.is_suspended

    @property
    def id(self) -> int | None:
        """The ID that the component sees. The first command assigns it, on nodes of version 0.3.0 or later."""
        return self._conversation.session_id

    def call(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> Any:
        """Calls a function as a command. With `ephemeral`, the keys that it creates live as long as the session."""
        return self.call_with_index(function, args, ephemeral=ephemeral, timeout=timeout)[0]

    def call_with_index(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> tuple[Any, int]:
        """Like `call`, but also returns the command's log index."""
        return self._request("call", function, args, timeout, ephemeral=ephemeral)

    def query(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """Calls a function as a query."""
        return self._request("query", function, args, timeout)[0]

    def live(self, function: str, args: Arguments = ()) -> LiveQuery[Any]:
        """Subscribes to a query. Yields the current result, and then each new result until the session ends."""
        live = self._conversation.new_live(function, args)
        self._conversation.begin_live(live)
        return SessionLiveQuery(self._conversation, live)

    def close(self) -> None:
        """Ends the session and deletes its ephemeral data. If disconnected, the data expires later instead."""
        if self._conversation.end("it was closed"):
            self._reader.join()

    def _request(
        self, kind: Literal["call", "query"], function: str, args: Arguments, timeout: float | None, **options: bool
    ) -> tuple[Any, int]:
        timeout = self._timeout_s if timeout is None else checked(timeout)
        self._conversation.check_owner()
        with self._slots:
            request = self._conversation.submit(kind, function, args, **options)
            try:
                return request.target.result(min(timeout, threading.TIMEOUT_MAX)), request.index
            except futures.TimeoutError:
                pass
            finally:
                applied = self._conversation.abandon(request)
        raise UnavailableError(f"there was no answer within {timeout:g} s", applied=applied)

    def _open(self, steps: Steps[Answer]) -> "tuple[ClientConnection, Link]":
        """Opens a socket to any node, and attaches the session to it."""
        from websockets.sync.client import connect

        sockets: list[ClientConnection] = []

        def send(request: Request) -> Outcome:
            if self._conversation.ended is not None:
                raise SessionEndedError(self._conversation.ended)
            try:
                # The socket outlives this function. The session closes it.
                connecting = connect(_sockets.address(request), **_sockets.options(request, self._tls))
                sockets.append(ExitStack().enter_context(connecting))
            except _sockets.failures() as error:
                return _sockets.outcome(error)
            return Answer(101, {})

        token = self._run(steps, send).token
        socket = sockets[-1]
        outbox: SimpleQueue[str | None] = SimpleQueue()
        threading.Thread(target=write, args=[socket, outbox], name="zraft session writer", daemon=True).start()
        link = Link(socket.subprotocol, token, outbox.put)
        _sockets.watch(socket.protocol, link)
        self._conversation.attach(link)
        return socket, link

    def _read_all(self, socket: "ClientConnection", link: Link) -> None:
        """Reads from the socket and reconnects, until the session ends."""
        try:
            while True:
                try:
                    loss = self._read(socket, link)
                finally:
                    # Shut down first, so that the writer sends no close frame and the node keeps the session.
                    _http.interrupt(socket.socket)
                    link.send(None)
                self._conversation.detach(loss)
                if self._conversation.ended is not None:
                    return
                socket, link = self._open(self._conversation.dialer.reopen())
        except Exception as error:
            self._conversation.end(str(error))

    def _read(self, socket: "ClientConnection", link: Link) -> Loss:
        from websockets.exceptions import ConnectionClosed

        while True:
            tick_at = time.monotonic() + self._conversation.limits.tick_s
            try:
                while (left_s := tick_at - time.monotonic()) > 0:
                    if (loss := self._conversation.receive(link, socket.recv(left_s))) is not None:
                        return loss
            except TimeoutError:
                pass
            except ConnectionClosed as closed:
                return _sockets.loss(closed)
            if (loss := self._conversation.tick(link)) is not None:
                return loss


def write(socket: "ClientConnection", outbox: SimpleQueue[str | None]) -> None:
    """Sends messages in a separate thread, so that a slow link blocks neither callers nor the reader."""
    from websockets.exceptions import ConnectionClosed

    def with_pings(text: str) -> Iterator[str]:
        for fragment in _sockets.fragments(text):
            yield fragment
            wait_for_room(socket)
            socket.ping()

    with suppress(ConnectionClosed):
        while (text := outbox.get()) is not None:
            wait_for_room(socket)
            socket.send(text if len(text) <= _sockets.FRAGMENT_CHARS else with_pings(text))
    socket.close()


def wait_for_room(socket: "ClientConnection") -> None:
    """Waits until the socket is writable or closed. websockets receives nothing while a write is blocked."""
    # Unlike `select`, `poll` takes any descriptor. Windows has only the former, but without that limit.
    new_selector = getattr(selectors, "PollSelector", selectors.SelectSelector)
    with suppress(OSError, ValueError), new_selector() as selector:
        selector.register(socket.socket, selectors.EVENT_WRITE)
        # Closing a socket does not always end the wait.
        while not selector.select(timeout=1) and socket.socket.fileno() >= 0:
            pass


class SessionLiveQuery(LiveQuery[Any]):
    """A live query of a session."""

    def __init__(self, conversation: Conversation[Future], live: Pending[Mailbox[Future]]) -> None:
        self._conversation = conversation
        self._live = live

    def __next__(self) -> Any:
        self._conversation.check_owner()
        if (update := take(self._live.target)) is None:
            raise StopIteration
        return update.unwrap()

    def close(self) -> None:
        self._conversation.end_live(self._live)


@contextmanager
def connected(conversation: Conversation[Future], run: Run, tls: ssl.SSLContext, timeout_s: float) -> Iterator[Session]:
    """Opens a session, and closes it on exit."""
    _sockets.check_installed()
    session = Session(conversation, run, tls, timeout_s)
    try:
        yield session
    finally:
        session.close()
