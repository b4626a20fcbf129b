"""Sessions for the `asyncio` client."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from zraft_client import _sockets
from zraft_client._core.calls import Pending
from zraft_client._core.conversation import MAX_UNANSWERED, Conversation
from zraft_client._core.link import Link, Loss
from zraft_client._core.mailbox import Mailbox
from zraft_client._core.owner import Owner
from zraft_client._core.requests import checked
from zraft_client._core.steps import Answer, Outcome, Request, Steps
from zraft_client._core.values import Arguments
from zraft_client.async_live import AsyncLiveQuery, take
from zraft_client.errors import UnavailableError

if TYPE_CHECKING:
    from websockets.asyncio.client import ClientConnection

Future: TypeAlias = asyncio.Future[Any]
Run: TypeAlias = Callable[[Steps[Answer], Callable[[Request], Awaitable[Outcome]]], Awaitable[Answer]]
"""Performs the I/O steps that the core yields, using the given function to send requests."""
Opened: TypeAlias = "tuple[ClientConnection, Link, asyncio.Queue[str | None]]"
"""A socket, its protocol state, and its queue of outgoing messages."""


class AsyncSession:
    """A session with a cluster. Its calls run exactly once and in order, and it can own ephemeral data.

    If the connection is lost, the session resumes on any node. After it has ended, calls raise `SessionEndedError`.
    """

    def __init__(
        self,
        conversation: Conversation[Future],
        open_socket: Callable[[Steps[Answer]], Awaitable[Opened]],
        first: Opened,
        timeout_s: float,
    ) -> None:
        conversation.owner = Owner(asyncio.get_running_loop())
        self._conversation = conversation
        self._open = open_socket
        self._timeout_s = timeout_s
        self._slots = asyncio.Semaphore(MAX_UNANSWERED)
        self._task = asyncio.create_task(self._serve_all(first), name="zraft session")

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable. Other clients might then acquire what this session held."""
        return self._conversation.is_suspended

    @property
    def id(self) -> int | None:
        """The ID that the component sees. The first command assigns it, on nodes of version 0.3.0 or later."""
        return self._conversation.session_id

    async def call(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> Any:
        """Calls a function as a command. With `ephemeral`, the keys that it creates live as long as the session."""
        return (await self.call_with_index(function, args, ephemeral=ephemeral, timeout=timeout))[0]

    async def call_with_index(
        self, function: str, args: Arguments = (), *, ephemeral: bool = False, timeout: float | None = None
    ) -> tuple[Any, int]:
        """Like `call`, but also returns the command's log index."""
        return await self._request("call", function, args, timeout, ephemeral=ephemeral)

    async def query(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """Calls a function as a query."""
        return (await self._request("query", function, args, timeout))[0]

    def live(self, function: str, args: Arguments = ()) -> AsyncLiveQuery[Any]:
        """Subscribes to a query. Yields the current result, and then each new result until the session ends."""
        return AsyncSessionLiveQuery(self._conversation, self._conversation.new_live(function, args))

    async def close(self) -> None:
        """Ends the session and deletes its ephemeral data. If disconnected, the data expires later instead."""
        if self._conversation.owner.absence() is not None:
            return
        if not self._conversation.end("it was closed"):
            self._task.cancel()
        await asyncio.wait([self._task])

    async def _request(
        self, kind: Literal["call", "query"], function: str, args: Arguments, timeout: float | None, **options: bool
    ) -> tuple[Any, int]:
        timeout = self._timeout_s if timeout is None else checked(timeout)
        self._conversation.check_owner()
        async with self._slots:
            request = self._conversation.submit(kind, function, args, **options)
            try:
                return await asyncio.wait_for(request.target, timeout), request.index
            except asyncio.TimeoutError:
                pass
            finally:
                applied = self._conversation.abandon(request)
        raise UnavailableError(f"there was no answer within {timeout:g} s", applied=applied)

    async def _serve_all(self, opened: Opened) -> None:
        """Serves the socket and reconnects, until the session ends."""
        try:
            while True:
                self._conversation.detach(await self._serve(*opened))
                if self._conversation.ended is not None:
                    return
                opened = await self._open(self._conversation.dialer.reopen())
        except Exception as error:
            self._conversation.end(str(error))

    async def _serve(self, socket: "ClientConnection", link: Link, outbox: asyncio.Queue[str | None]) -> Loss:
        writer = asyncio.create_task(write(socket, outbox))
        watchers = [asyncio.create_task(self._read(socket, link)), asyncio.create_task(self._tick(link))]
        try:
            await asyncio.wait(watchers, return_when=asyncio.FIRST_COMPLETED)
            return next(task for task in watchers if task.done()).result()
        finally:
            # Abort without a close frame, so that the node keeps the session.
            socket.transport.abort()
            for task in [writer, *watchers]:
                task.cancel()

    async def _read(self, socket: "ClientConnection", link: Link) -> Loss:
        from websockets.exceptions import ConnectionClosed

        try:
            while (loss := self._conversation.receive(link, await socket.recv())) is None:
                pass
        except ConnectionClosed as closed:
            return _sockets.loss(closed)
        return loss

    async def _tick(self, link: Link) -> Loss:
        while True:
            await asyncio.sleep(self._conversation.limits.tick_s)
            if (loss := self._conversation.tick(link)) is not None:
                return loss


async def write(socket: "ClientConnection", outbox: asyncio.Queue[str | None]) -> None:
    """Sends messages in a separate task, so that a cancelled caller cannot leave a numbered call unsent."""
    from websockets.exceptions import ConnectionClosed

    async def with_pings(text: str) -> AsyncIterator[str]:
        for fragment in _sockets.fragments(text):
            yield fragment
            await socket.ping()

    with suppress(ConnectionClosed):
        while (text := await outbox.get()) is not None:
            await socket.send(text if len(text) <= _sockets.FRAGMENT_CHARS else with_pings(text))
    await socket.close()


class AsyncSessionLiveQuery(AsyncLiveQuery[Any]):
    """A live query of a session."""

    def __init__(self, conversation: Conversation[Future], live: Pending[Mailbox[Future]]) -> None:
        self._conversation = conversation
        self._live = live
        self._has_begun = False

    async def __anext__(self) -> Any:
        self._conversation.check_owner()
        if not self._has_begun:
            self._conversation.begin_live(self._live)
            self._has_begun = True
        if (update := await take(self._live.target)) is None:
            raise StopAsyncIteration
        return update.unwrap()

    async def close(self) -> None:
        self._has_begun = True
        self._conversation.end_live(self._live)


def new_future() -> Future:
    """Creates a future on the running event loop."""
    return asyncio.get_running_loop().create_future()


async def open_socket(
    conversation: Conversation[Future], run: Run, tls: ssl.SSLContext, steps: Steps[Answer]
) -> Opened:
    """Opens a socket to any node, and attaches the session to it."""
    from websockets.asyncio.client import connect

    sockets: list[ClientConnection] = []

    async def send(request: Request) -> Outcome:
        try:
            sockets.append(await connect(_sockets.address(request), **_sockets.options(request, tls)))
        except _sockets.failures() as error:
            return _sockets.outcome(error)
        return Answer(101, {})

    token = (await run(steps, send)).token
    outbox: asyncio.Queue[str | None] = asyncio.Queue()
    link = Link(sockets[-1].subprotocol, token, outbox.put_nowait)
    _sockets.watch(sockets[-1].protocol, link)
    conversation.attach(link)
    return sockets[-1], link, outbox


@asynccontextmanager
async def connected(
    conversation: Conversation[Future], run: Run, tls: ssl.SSLContext, timeout_s: float
) -> AsyncIterator[AsyncSession]:
    """Opens a session, and closes it on exit."""
    _sockets.check_installed()
    open_one = partial(open_socket, conversation, run, tls)
    session = AsyncSession(conversation, open_one, await open_one(conversation.dialer.open(timeout_s)), timeout_s)
    try:
        yield session
    finally:
        await session.close()
