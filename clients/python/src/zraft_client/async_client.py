"""The `asyncio` client."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import Any

import httpx

from zraft_client import _http
from zraft_client._core.conversation import DEFAULT_RESUME_TIMEOUT_S, Conversation
from zraft_client._core.following import QueryFollowing
from zraft_client._core.owner import Owner
from zraft_client._core.requests import DEFAULT_TIMEOUT_S, Core, decode, index_of
from zraft_client._core.steps import Answer, Outcome, Request, Steps, T, Wait
from zraft_client._core.streams import StreamFollowing
from zraft_client._core.tokens import Token
from zraft_client._core.values import Arguments
from zraft_client._tls import default_tls
from zraft_client.async_live import AsyncHttpLiveQuery, AsyncLiveQuery
from zraft_client.async_session import AsyncSession, connected, new_future
from zraft_client.async_streams import AsyncEventStream
from zraft_client.backends._locks import Locker
from zraft_client.backends._messages import BYTES, JSON, Messages
from zraft_client.backends.async_backend import AsyncBackend
from zraft_client.backends.async_kv import AsyncKv
from zraft_client.backends.async_locks import AsyncLocks


class AsyncClient:
    """Calls services and backends through any of the given nodes.

    Close the client when done, or use it in an `async with` block.
    """

    def __init__(
        self,
        nodes: str | Iterable[str],
        *,
        token: Token = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """`nodes` are the HTTP URLs of the nodes. `timeout` limits a request including all retries, in seconds."""
        self._core = Core(nodes, token, timeout)
        self._tls = tls or default_tls(is_used=self._core.nodes.uses_tls)
        self._pool = _http.Pool(_http.new_async_client, self._tls)

    async def call(
        self,
        cluster: str,
        function: str,
        args: Arguments = (),
        *,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Calls a function as a command, which runs exactly once.

        Raises `FunctionError` if the function returns an error, and `ZraftError` for any other failure. If the error's
        `applied` is `"maybe"`, retry with its `request_id` within two minutes.
        """
        return decode(await run(self._core.call(cluster, function, args, request_id, timeout), self._exchange))

    async def call_with_index(
        self,
        cluster: str,
        function: str,
        args: Arguments = (),
        *,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> tuple[Any, int]:
        """Like `call`, but also returns the command's log index, which increases and can serve as a fencing token."""
        answer = await run(self._core.call(cluster, function, args, request_id, timeout), self._exchange)
        return decode(answer), index_of(answer)

    async def query(self, cluster: str, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """Calls a function as a read-only query. It observes every call that completed before it."""
        return decode(await run(self._core.query(cluster, function, args, timeout), self._exchange))

    def live(
        self, cluster: str, function: str, args: Arguments = (), *, timeout: float | None = None
    ) -> AsyncLiveQuery[Any]:
        """Subscribes to a query. The iterator yields the current result, and then each new result.

        `timeout` is how long to keep trying while no node is reachable. `math.inf` retries forever.
        """
        return AsyncHttpLiveQuery(QueryFollowing(self._core, cluster, function, args, timeout, new_future), self._open)

    async def events(
        self, cluster: str, stream: str, *, after: str = "now", timeout: float | None = None
    ) -> AsyncEventStream:
        """Follows a stream of a service or a backend. `after` is a cursor, `"start"` or `"now"`.

        Returns once a node has accepted the position. `timeout` is how long to keep trying while no node is reachable.
        Both this and the iterator can raise `CursorExpiredError`, `NoSuchStreamError` and `StreamForbiddenError`.
        """
        following = StreamFollowing(self._core, cluster, stream, after, timeout, new_future)
        return await AsyncEventStream(following, self._open)._begin()

    @asynccontextmanager
    async def session(
        self, cluster: str, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> AsyncIterator[AsyncSession]:
        """Opens a session, which can own ephemeral data. Requires `pip install zraft-client[session]`.

        `resume_timeout` is how long the session tries to resume after losing its connection, in seconds.
        """
        conversation = Conversation(self._core, cluster, resume_timeout, new_future)
        async with self._connect(conversation, timeout) as session:
            yield session

    def cluster(self, name: str) -> "AsyncCluster":
        """Returns a view of this client that is bound to one cluster, as generated clients expect."""
        return AsyncCluster(self, name)

    def backend(self, cluster: str) -> AsyncBackend[bytes]:
        """Returns a client for a cluster that runs a backend. Its commands, queries and replies are bytes."""
        return AsyncBackend(Messages(self._core, cluster, BYTES), self._run, self._connect)

    def json_backend(self, cluster: str) -> AsyncBackend[Any]:
        """Like `backend`, for a backend whose messages are JSON."""
        return AsyncBackend(Messages(self._core, cluster, JSON), self._run, self._connect)

    def kv(self, cluster: str) -> AsyncKv:
        """Returns a client for a cluster that runs the bundled backend `kv`."""
        return AsyncKv(self.backend(cluster))

    @asynccontextmanager
    async def locks(
        self, cluster: str, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> AsyncIterator[AsyncLocks]:
        """Opens a session with a cluster that runs the bundled backend `lock`. See `session`."""
        locker = Locker(self._core, cluster, resume_timeout, timeout, new_future)
        async with self._connect(locker.conversation, timeout) as session:
            yield AsyncLocks(locker, session)

    async def close(self) -> None:
        """Closes all connections."""
        await self._http.aclose()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def _http(self) -> httpx.AsyncClient:
        return self._pool.get(Owner(asyncio.get_running_loop()))

    async def _run(self, steps: Steps[T]) -> T:
        return await run(steps, self._exchange)

    def _connect(
        self, conversation: Conversation[asyncio.Future[Any]], timeout: float | None
    ) -> AbstractAsyncContextManager[AsyncSession]:
        return connected(conversation, run, self._tls, self._core.timeout_s if timeout is None else timeout)

    async def _exchange(self, request: Request) -> Outcome:
        body = _http.Body(request)
        try:
            response = await self._http.send(_http.build(self._http, request), stream=True)
            async with aclosing(response):
                async for part in response.aiter_bytes():
                    body.add(part)
        except httpx.HTTPError as error:
            return _http.lost(error)
        return _http.head(response, body.all())

    async def _open(self, steps: Steps[Answer]) -> httpx.Response:
        """Runs the steps, and returns the event stream that the last request opened."""
        streams: list[httpx.Response] = []

        async def send(request: Request) -> Outcome:
            if not _http.wants_stream(request):
                return await self._exchange(request)
            try:
                response = await self._http.send(_http.build(self._http, request), stream=True)
                if _http.is_stream(response):
                    streams.append(response)
                    return _http.begin_stream(response, self._core.limits.stream_silence_s)
                async with aclosing(response):
                    return _http.no_stream(response, await response.aread())
            except httpx.HTTPError as error:
                return _http.lost(error)

        await run(steps, send)
        return streams[-1]


class AsyncCluster:
    """A client bound to one cluster."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self._client = client
        self._name = name

    async def call(
        self,
        function: str,
        args: Arguments = (),
        *,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """See `AsyncClient.call`."""
        return await self._client.call(self._name, function, args, request_id=request_id, timeout=timeout)

    async def query(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> Any:
        """See `AsyncClient.query`."""
        return await self._client.query(self._name, function, args, timeout=timeout)

    def live(self, function: str, args: Arguments = (), *, timeout: float | None = None) -> AsyncLiveQuery[Any]:
        """See `AsyncClient.live`."""
        return self._client.live(self._name, function, args, timeout=timeout)


async def run(steps: Steps[T], send: Callable[[Request], Awaitable[Outcome]]) -> T:
    """Performs the I/O steps that the core yields, and returns its result."""
    outcome: Outcome | None = None
    while True:
        try:
            step = steps.send(outcome)
        except StopIteration as end:
            result: T = end.value
            return result
        if isinstance(step, Wait):
            await asyncio.sleep(step.seconds)
            outcome = None
        else:
            outcome = await send(step)
