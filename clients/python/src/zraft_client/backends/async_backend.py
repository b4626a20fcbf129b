"""Backends for the `asyncio` client."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Generic, TypeVar

from zraft_client._core.conversation import DEFAULT_RESUME_TIMEOUT_S, Conversation
from zraft_client._core.steps import Steps
from zraft_client.async_live import AsyncLiveQuery
from zraft_client.async_session import AsyncSession, Future, new_future
from zraft_client.backends._messages import Messages, Written, explained

T = TypeVar("T")


class AsyncBackend(Generic[T]):
    """A client for a cluster that runs a backend. If the backend refuses a request, it raises `FunctionError`."""

    def __init__(
        self,
        messages: Messages[T],
        run: Callable[[Steps[Any]], Awaitable[Any]],
        connect: Callable[[Conversation[Future], float | None], AbstractAsyncContextManager[AsyncSession]],
    ) -> None:
        self._messages = messages
        self._run = run
        self._connect = connect

    async def write(self, command: T, *, request_id: str | None = None, timeout: float | None = None) -> Written[T]:
        """Sends a command, which runs exactly once."""
        written: Written[T] = await self._run(self._messages.write(command, request_id, timeout))
        return written

    async def query(self, query: T, *, timeout: float | None = None) -> T:
        """Sends a query. It observes every command that completed before it."""
        reply: T = await self._run(self._messages.query(query, timeout))
        return reply

    @asynccontextmanager
    async def session(
        self, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> "AsyncIterator[AsyncBackendSession[T]]":
        """Opens a session, for ordered commands, ephemeral data and live queries. See `AsyncClient.session`."""
        async with self._connect(self._messages.conversation(resume_timeout, new_future), timeout) as session:
            yield AsyncBackendSession(self._messages, session)


class AsyncBackendSession(Generic[T]):
    """Like an `AsyncSession`, but with a backend."""

    def __init__(self, messages: Messages[T], session: AsyncSession) -> None:
        self._messages = messages
        self._session = session

    @property
    def is_suspended(self) -> bool:
        """Whether the cluster is unreachable. Other clients might then acquire what this session held."""
        return self._session.is_suspended

    @property
    def id(self) -> int | None:
        """The ID that the backend sees. The first command assigns it."""
        return self._session.id

    async def write(self, command: T, *, ephemeral: bool = False, timeout: float | None = None) -> Written[T]:
        """Sends a command. With `ephemeral`, the backend gets the session's ID, and later learns of its end."""
        arguments = self._messages.arguments(command)
        with explained():
            result, index = await self._session.call_with_index(
                "write", arguments, ephemeral=ephemeral, timeout=timeout
            )
        return Written(self._messages.reply(result, "maybe"), index)

    async def query(self, query: T, *, timeout: float | None = None) -> T:
        """Sends a query."""
        with explained():
            result = await self._session.query("query", self._messages.arguments(query), timeout=timeout)
        return self._messages.reply(result, "no")

    def live(self, query: T) -> AsyncLiveQuery[T]:
        """Yields the answer to a query, and then each that differs.

        A refusal is raised in place of an answer, and you can keep iterating afterwards.
        """
        results = self._session.live("query", self._messages.arguments(query))
        return AsyncDecodedLiveQuery(results, lambda result: self._messages.reply(result, "no"))

    async def close(self) -> None:
        """Ends the session. The backend then removes its ephemeral data."""
        await self._session.close()


class AsyncDecodedLiveQuery(AsyncLiveQuery[T]):
    """Decodes the answers of another live query."""

    def __init__(self, answers: AsyncLiveQuery[Any], decode: Callable[[Any], T]) -> None:
        self._answers = answers
        self._decode = decode

    async def __anext__(self) -> T:
        with explained():
            answer = await anext(self._answers)
        return self._decode(answer)

    async def close(self) -> None:
        await self._answers.close()
