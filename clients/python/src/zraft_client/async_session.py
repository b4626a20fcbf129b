"""Sessions for programs with `asyncio`."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeAlias

from zraft_client import _sockets
from zraft_client._core.conversation import MAX_UNANSWERED, PASSING, Answers, Conversation, refusal
from zraft_client._core.requests import Arguments, checked
from zraft_client._core.steps import Answer, Outcome, Request
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.errors import UnavailableError, ZraftError
from zraft_client.live import told

if TYPE_CHECKING:
    from websockets.asyncio.client import ClientConnection

Open: TypeAlias = "Callable[[float], Awaitable[ClientConnection]]"
"""Opens a socket at any node within this many seconds."""


class AsyncSession:
    """A session with a cluster. Its calls run exactly once and in order, and data can live as long as it does.

    If its connection is lost, it goes on at any node. If none can be reached for 10 s, calls raise `SessionEndedError`.
    """

    def __init__(self, open_socket: Open, socket: "ClientConnection", timeout_s: float) -> None:
        self._open = open_socket
        self._timeout_s = timeout_s
        loop = asyncio.get_running_loop()
        self._conversation: Conversation[asyncio.Future[Any]] = Conversation(loop.create_future)
        self._places = asyncio.Semaphore(MAX_UNANSWERED)
        self._sending = asyncio.Lock()
        """Messages are sent in the order in which they are made."""
        self._socket: ClientConnection | None = socket
        """None while the connection is lost."""
        self._is_closed = False
        self._reader = loop.create_task(self._run(socket), name="zraft session")

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster cannot be reached, so that others may hold what this session held."""
        return self._conversation.is_suspended

    async def call(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> Any:
        """Calls a function as a command. With `ephemeral`, the keys that it creates live as long as the session."""
        return await self._ask("call", function, args, timeout, ephemeral=ephemeral)

    async def query(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """Calls a function as a query."""
        return await self._ask("query", function, args, timeout)

    def live(self, function: str, args: Arguments = ()) -> AsyncLiveQuery[Any]:
        """Returns the present answer to a query, and then each other one, until the session ends."""
        return AsyncSessionLiveQuery(self._conversation, self._conversation.new_live(function, args), self._send_made)

    async def close(self) -> None:
        """Ends the session, and with it all data that lives as long."""
        self._is_closed = True
        if self._socket is None:
            # It expires: no node is connected.
            self._reader.cancel()
        else:
            await self._socket.close()
        with suppress(asyncio.CancelledError):
            await self._reader
        self._conversation.end("it was closed")

    async def _ask(self, kind: str, function: str, args: Arguments, timeout: float | None, **options: bool) -> Any:
        timeout = self._timeout_s if timeout is None else checked(timeout)
        async with self._places:
            async with self._sending:
                number, text, future = self._conversation.ask(kind, function, args, **options)
                await self._send(text)
            try:
                return (await asyncio.wait_for(future, timeout))["result"]
            except asyncio.TimeoutError:
                applied = _sockets.applied_after_timeout(kind)
                raise UnavailableError(f"there was no answer within {timeout:g} s", applied=applied) from None
            finally:
                self._conversation.forget(number)

    async def _send_made(self, make: Callable[[], str | None]) -> None:
        async with self._sending:
            text = make()
            if text is not None:
                await self._send(text)

    async def _send(self, text: str) -> None:
        """Without a connection, the next one begins with all that has no answer."""
        if self._socket is not None:
            with _sockets.closing_is_no_error():
                await self._socket.send(text)

    async def _run(self, socket: "ClientConnection") -> None:
        """Reads one socket after the other."""
        while True:
            reason = await self._read(socket)
            self._socket = None
            if self._is_closed:
                break
            self._conversation.lost(reason)
            try:
                socket = await self._reconnect()
            except Exception as error:
                reason = f"{reason}; {error}"
                break
        self._conversation.end(reason)

    async def _read(self, socket: "ClientConnection") -> str:
        """Returns why the socket has ended."""
        reason = "it was closed"
        try:
            async for message in socket:
                self._conversation.receive(message)
        except Exception as error:
            reason = str(error) or type(error).__name__
        return socket.close_reason or reason

    async def _reconnect(self) -> "ClientConnection":
        """Goes on at any node."""
        now = asyncio.get_running_loop().time
        end = now() + self._conversation.resume_s
        while True:
            socket = await self._open(max(end - now(), 0.001))
            try:
                error = await self._resume(socket, end - now())
            except asyncio.CancelledError:
                # Whoever has closed the session meanwhile is done with it.
                await socket.close()
                raise
            if error is None:
                break
            await socket.close(_sockets.GIVEN_UP)
            if error.status not in PASSING or now() >= end:
                raise error
            await asyncio.sleep(_sockets.RETRY_PAUSE_S)
        async with self._sending:
            self._socket = socket
            for text in self._conversation.unanswered():
                await self._send(text)
        return socket

    async def _resume(self, socket: "ClientConnection", left_s: float) -> ZraftError | None:
        """Returns why a node does not go on with the session."""
        resumption = self._conversation.resumption()
        if resumption is None:
            return None
        try:
            await socket.send(resumption)
            return refusal(await asyncio.wait_for(socket.recv(), max(left_s, 0.001)))
        except _sockets.losses() as lost:
            return UnavailableError(str(lost) or type(lost).__name__, status=503)


class AsyncSessionLiveQuery(AsyncLiveQuery[Any]):
    """A live query of a session."""

    def __init__(
        self,
        conversation: Conversation[asyncio.Future[Any]],
        answers: Answers[asyncio.Future[Any]],
        send: Callable[[Callable[[], str | None]], Awaitable[None]],
    ) -> None:
        self._conversation = conversation
        self._answers = answers
        self._send = send
        self._has_begun = False

    async def __anext__(self) -> Any:
        if not self._has_begun:
            self._has_begun = True
            await self._send(lambda: self._conversation.begin_live(self._answers))
        while True:
            news, filled = self._conversation.take(self._answers)
            if news is not None:
                return told(news)
            if filled is None:
                raise StopAsyncIteration
            await filled

    async def close(self) -> None:
        self._has_begun = True
        await self._send(lambda: self._conversation.end_live(self._answers))


@asynccontextmanager
async def connected(
    open_socket: Callable[[float, Callable[[Request], Awaitable[Outcome]]], Awaitable[Answer]],
    tls: ssl.SSLContext | None,
    timeout_s: float,
) -> AsyncIterator[AsyncSession]:
    """Opens a session. `open_socket` sends requests until a node accepts one."""
    _sockets.check_installed()
    from websockets.asyncio.client import connect

    async def open_one(left_s: float) -> "ClientConnection":
        async def send(request: Request) -> Outcome:
            try:
                sockets.append(await connect(_sockets.address(request), **_sockets.options(request, tls)))
            except _sockets.failures() as error:
                return _sockets.outcome(error)
            return Answer(101, {})

        sockets: list[ClientConnection] = []
        await open_socket(left_s, send)
        return sockets[-1]

    session = AsyncSession(open_one, await open_one(timeout_s), timeout_s)
    try:
        yield session
    finally:
        await session.close()
