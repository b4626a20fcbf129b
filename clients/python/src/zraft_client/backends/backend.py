"""Backends for the synchronous client."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Generic, TypeVar

from zraft_client._core.conversation import DEFAULT_RESUME_TIMEOUT_S, Conversation
from zraft_client._core.steps import Steps
from zraft_client.backends._messages import Messages, Written, explained
from zraft_client.live import LiveQuery
from zraft_client.session import Session

T = TypeVar("T")


class Backend(Generic[T]):
    """A client for a cluster that runs a backend. If the backend refuses a request, it raises `FunctionError`."""

    def __init__(
        self,
        messages: Messages[T],
        run: Callable[[Steps[Any]], Any],
        connect: Callable[[Conversation[Future[Any]], float | None], AbstractContextManager[Session]],
    ) -> None:
        self._messages = messages
        self._run = run
        self._connect = connect

    def write(self, command: T, *, request_id: str | None = None, timeout: float | None = None) -> Written[T]:
        """Sends a command, which runs exactly once."""
        written: Written[T] = self._run(self._messages.write(command, request_id, timeout))
        return written

    def query(self, query: T, *, timeout: float | None = None) -> T:
        """Sends a query. It observes every command that completed before it."""
        reply: T = self._run(self._messages.query(query, timeout))
        return reply

    @contextmanager
    def session(
        self, *, timeout: float | None = None, resume_timeout: float = DEFAULT_RESUME_TIMEOUT_S
    ) -> "Iterator[BackendSession[T]]":
        """Opens a session, for ordered commands, ephemeral data and live queries. See `Client.session`."""
        with self._connect(self._messages.conversation(resume_timeout, Future), timeout) as session:
            yield BackendSession(self._messages, session)


class BackendSession(Generic[T]):
    """Like a `Session`, but with a backend."""

    def __init__(self, messages: Messages[T], session: Session) -> None:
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

    def write(self, command: T, *, ephemeral: bool = False, timeout: float | None = None) -> Written[T]:
        """Sends a command. With `ephemeral`, the backend gets the session's ID, and later learns of its end."""
        arguments = self._messages.arguments(command)
        with explained():
            result, index = self._session.call_with_index("write", arguments, ephemeral=ephemeral, timeout=timeout)
        return Written(self._messages.reply(result, "maybe"), index)

    def query(self, query: T, *, timeout: float | None = None) -> T:
        """Sends a query."""
        with explained():
            result = self._session.query("query", self._messages.arguments(query), timeout=timeout)
        return self._messages.reply(result, "no")

    def live(self, query: T) -> LiveQuery[T]:
        """Yields the answer to a query, and then each that differs.

        A refusal is raised in place of an answer, and you can keep iterating afterwards.
        """
        results = self._session.live("query", self._messages.arguments(query))
        return DecodedLiveQuery(results, lambda result: self._messages.reply(result, "no"))

    def close(self) -> None:
        """Ends the session. The backend then removes its ephemeral data."""
        self._session.close()


class DecodedLiveQuery(LiveQuery[T]):
    """Decodes the answers of another live query."""

    def __init__(self, answers: LiveQuery[Any], decode: Callable[[Any], T]) -> None:
        self._answers = answers
        self._decode = decode

    def __next__(self) -> T:
        with explained():
            answer = next(self._answers)
        return self._decode(answer)

    def close(self) -> None:
        self._answers.close()
