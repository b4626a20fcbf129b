"""Sessions for programs without `asyncio`."""

import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias

from zraft_client import _sockets
from zraft_client._core.conversation import MAX_UNANSWERED, PASSING, Answers, Conversation, refusal
from zraft_client._core.requests import Arguments, checked
from zraft_client._core.steps import Answer, Outcome, Request
from zraft_client.errors import UnavailableError, ZraftError
from zraft_client.live import LiveQuery, told

if TYPE_CHECKING:
    from websockets.sync.client import ClientConnection

Open: TypeAlias = "Callable[[float], ClientConnection]"
"""Opens a socket at any node within this many seconds."""


class Session:
    """A session with a cluster. Its calls run exactly once and in order, and data can live as long as it does.

    If its connection is lost, it goes on at any node. If none can be reached for 10 s, calls raise `SessionEndedError`.
    Threads may share it.
    """

    def __init__(self, open_socket: Open, timeout_s: float) -> None:
        self._open = open_socket
        self._timeout_s = timeout_s
        self._conversation: Conversation[futures.Future[Any]] = Conversation(futures.Future)
        self._places = threading.BoundedSemaphore(MAX_UNANSWERED)
        self._sending = threading.Lock()
        """Messages are sent in the order in which they are made."""
        self._socket: ClientConnection | None = open_socket(timeout_s)
        """None while the connection is lost."""
        self._is_closed = False
        self._reader = threading.Thread(target=self._run, args=[self._socket], name="zraft session", daemon=True)
        self._reader.start()

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster cannot be reached, so that others may hold what this session held."""
        return self._conversation.is_suspended

    def call(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> Any:
        """Calls a function as a command. With `ephemeral`, the keys that it creates live as long as the session."""
        return self._ask("call", function, args, timeout, ephemeral=ephemeral)

    def query(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """Calls a function as a query."""
        return self._ask("query", function, args, timeout)

    def live(self, function: str, args: Arguments = ()) -> LiveQuery[Any]:
        """Returns the present answer to a query, and then each other one, until the session ends."""
        answers = self._conversation.new_live(function, args)
        with self._sending:
            self._send(self._conversation.begin_live(answers))
        return SessionLiveQuery(self._conversation, answers, self._cancel)

    def close(self) -> None:
        """Ends the session, and with it all data that lives as long."""
        with self._sending:
            self._is_closed = True
            socket = self._socket
        if socket is None:
            # Whoever looks for another node closes the session there.
            self._conversation.end("it was closed")
            return
        socket.close()
        self._reader.join()

    def _ask(self, kind: str, function: str, args: Arguments, timeout: float | None, **options: bool) -> Any:
        timeout = self._timeout_s if timeout is None else checked(timeout)
        with self._places:
            with self._sending:
                number, text, future = self._conversation.ask(kind, function, args, **options)
                self._send(text)
            try:
                return future.result(timeout)["result"]
            except futures.TimeoutError:
                applied = _sockets.applied_after_timeout(kind)
                raise UnavailableError(f"there was no answer within {timeout:g} s", applied=applied) from None
            finally:
                self._conversation.forget(number)

    def _cancel(self, text: str) -> None:
        with self._sending:
            self._send(text)

    def _send(self, text: str) -> None:
        """Without a connection, the next one begins with all that has no answer."""
        if self._socket is not None:
            with _sockets.closing_is_no_error():
                self._socket.send(text)

    def _run(self, socket: "ClientConnection") -> None:
        """Reads one socket after the other."""
        while True:
            reason = self._read(socket)
            with self._sending:
                self._socket = None
                if self._is_closed:
                    break
                self._conversation.lost(reason)
            try:
                socket = self._reconnect()
            except Exception as error:
                reason = f"{reason}; {error}"
                break
        self._conversation.end(reason)

    def _read(self, socket: "ClientConnection") -> str:
        """Returns why the socket has ended."""
        reason = "it was closed"
        try:
            for message in socket:
                self._conversation.receive(message)
        except Exception as error:
            reason = str(error) or type(error).__name__
        return socket.close_reason or reason

    def _reconnect(self) -> "ClientConnection":
        """Goes on at any node."""
        end = time.monotonic() + self._conversation.resume_s
        while True:
            socket = self._open(max(end - time.monotonic(), 0.001))
            error = self._resume(socket, end)
            if error is None:
                break
            socket.close(_sockets.GIVEN_UP)
            if error.status not in PASSING or time.monotonic() >= end:
                raise error
            time.sleep(_sockets.RETRY_PAUSE_S)
        with self._sending:
            if self._is_closed:
                # Whoever has closed the session meanwhile is done with it.
                socket.close()
            else:
                self._socket = socket
                for text in self._conversation.unanswered():
                    self._send(text)
        return socket

    def _resume(self, socket: "ClientConnection", end: float) -> ZraftError | None:
        """Returns why a node does not go on with the session."""
        resumption = self._conversation.resumption()
        if resumption is None:
            return None
        try:
            socket.send(resumption)
            return refusal(socket.recv(timeout=max(end - time.monotonic(), 0.001)))
        except _sockets.losses() as lost:
            return UnavailableError(str(lost) or type(lost).__name__, status=503)


class SessionLiveQuery(LiveQuery[Any]):
    """A live query of a session."""

    def __init__(
        self,
        conversation: Conversation[futures.Future[Any]],
        answers: Answers[futures.Future[Any]],
        send: Callable[[str], None],
    ) -> None:
        self._conversation = conversation
        self._answers = answers
        self._send = send

    def __next__(self) -> Any:
        while True:
            news, filled = self._conversation.take(self._answers)
            if news is not None:
                return told(news)
            if filled is None:
                raise StopIteration
            filled.result()

    def close(self) -> None:
        text = self._conversation.end_live(self._answers)
        if text is not None:
            self._send(text)


@contextmanager
def connected(
    open_socket: Callable[[float, Callable[[Request], Outcome]], Answer], tls: ssl.SSLContext | None, timeout_s: float
) -> Iterator[Session]:
    """Opens a session. `open_socket` sends requests until a node accepts one."""
    _sockets.check_installed()
    from websockets.sync.client import connect

    def open_one(left_s: float) -> "ClientConnection":
        def send(request: Request) -> Outcome:
            try:
                # The session closes it, which may be long after this.
                connecting = connect(_sockets.address(request), **_sockets.options(request, tls))
                sockets.append(ExitStack().enter_context(connecting))
            except _sockets.failures() as error:
                return _sockets.outcome(error)
            return Answer(101, {})

        sockets: list[ClientConnection] = []
        open_socket(left_s, send)
        return sockets[-1]

    session = Session(open_one, timeout_s)
    try:
        yield session
    finally:
        session.close()
