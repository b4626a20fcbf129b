"""Acquires and releases the locks of the bundled backend `lock`."""

import math
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Generic, Literal, Protocol, TypeAlias, TypeVar

from zraft_client._core.calls import Pending
from zraft_client._core.mailbox import Future, Update
from zraft_client._core.requests import Core, checked
from zraft_client.backends._lease import Holding, Lease
from zraft_client.backends._messages import JSON, Messages, decoding, explained
from zraft_client.errors import FunctionError, SessionEndedError, UnavailableError, ZraftError


class ReadableFuture(Future, Protocol):
    """A future from `concurrent.futures` or `asyncio`."""

    def result(self) -> Any:
        """Returns the result of a future that is done, or raises its exception."""

    def add_done_callback(self, callback: Callable[[Any], object], /) -> None:
        """Calls a function with the future once it is done."""


F = TypeVar("F", bound=ReadableFuture)
T = TypeVar("T")

Waits: TypeAlias = Generator[tuple[F, float], None, T]
"""The client waits for each future, for at most that many seconds. To cancel, it closes the generator."""

Place: TypeAlias = int | Literal["waiting", "held", "none"]
"""A session's fencing token, or why it has none."""


class Locker(Generic[F]):
    """The locks of one session. It is thread-safe."""

    def __init__(
        self, core: Core, cluster: str, resume_timeout_s: float, timeout_s: float | None, new_future: Callable[[], F]
    ) -> None:
        self._messages = Messages(core, cluster, JSON)
        self.conversation = self._messages.conversation(resume_timeout_s, new_future)
        self.conversation.observer = self
        self._timeout_s = core.timeout_s if timeout_s is None else timeout_s
        self._now = core.now
        self._new_future = new_future
        self._lease: Lease[F] = Lease(core.now)
        self._mutex = threading.Lock()
        """Never held while using the conversation, which calls `interrupted` under its own lock."""
        self._turns: dict[str, list[F]] = {}
        """The callers that hold or want each lock, in order.

        The backend sees only sessions, and would grant a lock to all of them, so only the first one asks it.
        """
        self._releases: list[F] = []
        """The releases whose outcome `tick` has yet to check."""
        self._confirmation: tuple[F, Holding[F], float] | None = None
        """The query in flight, its lock, and when it was sent."""

    def acquire(self, name: str, timeout_s: float | None) -> Waits[F, Holding[F]]:
        """Waits for a lock."""
        holding = yield from self._acquire("acquire", name, math.inf if timeout_s is None else checked(timeout_s))
        if holding is None:
            raise ZraftError("the lock was refused; does the cluster run another backend?", status=502)
        return holding

    def try_acquire(self, name: str, timeout_s: float | None) -> Waits[F, Holding[F] | None]:
        """Acquires a lock if it is free."""
        return self._acquire("try_acquire", name, self._timeout_s if timeout_s is None else checked(timeout_s))

    def release(self, holding: Holding[F]) -> Waits[F, None]:
        """Passes a lock on. After the timeout, the release is still delivered if the session resumes."""
        with self._mutex:
            was_released, holding.is_released = holding.is_released, True
            if was_released:
                return
            turn = self._turns[holding.name][0]
        self._lease.lose(holding)
        released = self._send_release(holding.name)
        self._pass_turn(holding.name, turn)
        if released is not None and self.conversation.owner.absence() is None:
            yield released, self._timeout_s

    def is_lost(self, holding: Holding[F]) -> bool:
        """Reads the clock, since ticks are late after the process was busy or paused."""
        self._lease.left_s()
        return holding.lost.done()

    def wait_lost(self, holding: Holding[F], timeout_s: float | None) -> Waits[F, bool]:
        """Waits until a lock is lost. Returns False after the timeout."""
        deadline = math.inf if timeout_s is None else self._now() + timeout_s
        while not self.is_lost(holding):
            if (left_s := deadline - self._now()) <= 0:
                return False
            yield holding.lost, max(min(left_s, self._lease.left_s()), 0)
        return True

    def tick(self) -> None:
        """Checks the releases, and keeps the lease confirmed."""
        with self._mutex:
            answered = [released for released in self._releases if released.done()]
            self._releases = [released for released in self._releases if released not in answered]
        for released in answered:
            # The backend refuses if the session does not have the lock. Otherwise it might keep it forever.
            if (error := error_of(released)) is not None and not isinstance(error, FunctionError):
                self.conversation.end(f"a lock could not be released: {error}")

        # After an error, the next attempt might still be in time.
        with suppress(ZraftError):
            if self._confirmation is not None and self._confirmation[0].done():
                (answer, confirmed, sent_at), self._confirmation = self._confirmation, None
                if self._place_of(answer.result()) == confirmed.token:
                    self._lease.extend(sent_at, self.conversation.timeout_s)
                elif not confirmed.is_released:
                    self._lease.lose()
            if (holding := self._lease.due()) is not None and self._confirmation is None:
                sent_at = self._now()
                self._confirmation = self._send_query(holding.name), holding, sent_at

    def interrupted(self, *, has_ended: bool) -> None:
        self._lease.lose()
        if has_ended:
            # The callers that wait for their turn now fail.
            with self._mutex:
                for turns in self._turns.values():
                    wake(*turns)

    def _acquire(self, command: str, name: str, timeout_s: float) -> Waits[F, Holding[F] | None]:
        self.conversation.check_owner()
        deadline = self._now() + timeout_s

        def until(future: F) -> Waits[F, Any]:
            while not future.done():
                if (left_s := deadline - self._now()) <= 0:
                    raise UnavailableError(f"the lock {name!r} was not acquired within {timeout_s:g} s")
                yield future, left_s
            return future.result()

        turn = self._take_turn(name)
        asked: F | None = None
        try:
            if self.conversation.ended is None:
                if command == "try_acquire" and not turn.done():
                    self._pass_turn(name, turn)
                    return None
                yield from until(turn)
            sent_at = self._now()
            asked = self._send_command(command, name)
            with explained():
                token = yield from self._grant(name, (yield from until(asked)), sent_at, until)
        except BaseException:
            # Commands run in order, so the next caller need not wait for the answer.
            if asked is not None and ((error := error_of(asked)) is None or error.applied == "maybe"):
                self._send_release(name)
            self._pass_turn(name, turn)
            raise
        if token is None:
            self._pass_turn(name, turn)
            return None

        holding = Holding(name, token, self._new_future())
        self._lease.add(holding)
        if self.conversation.is_suspended or self.conversation.ended is not None:
            self._lease.lose()
        return holding

    def _grant(
        self, name: str, result: Any, sent_at: float, until: Callable[[F], Waits[F, Any]]
    ) -> Waits[F, int | None]:
        """Returns the fencing token once the lease covers it, or None if another session holds the lock."""
        while (place := self._place_of(result)) != "held":
            if place == "none":
                raise SessionEndedError("the session has expired: open a new one", status=410)
            if isinstance(place, int):
                self._lease.extend(sent_at, self.conversation.timeout_s)
                if self._lease.is_fresh():
                    return place
            else:
                yield from self._wait_in_queue(name, until)

            # The grant might be old, for example if this process was paused.
            sent_at = self._now()
            result = yield from until(self._send_query(name))
        return None

    def _wait_in_queue(self, name: str, until: Callable[[F], Waits[F, Any]]) -> Waits[F, None]:
        live = self.conversation.new_live("query", self._place_query(name))
        self.conversation.begin_live(live)
        try:
            while (taken := live.target.take()) is not None:
                if not isinstance(taken, Update):
                    yield from until(taken)
                elif self._place_of(taken.unwrap()) != "waiting":
                    return
        finally:
            self.conversation.end_live(live)

    def _take_turn(self, name: str) -> F:
        turn = self._new_future()
        with self._mutex:
            turns = self._turns.setdefault(name, [])
            turns.append(turn)
            wake(turns[0])
        return turn

    def _pass_turn(self, name: str, turn: F) -> None:
        with self._mutex:
            turns = self._turns[name]
            turns.remove(turn)
            wake(*turns[:1])
            if not turns:
                del self._turns[name]

    def _send_release(self, name: str) -> F | None:
        try:
            released = self._send_command("release", name)
        except ZraftError as error:
            self.conversation.end(f"a lock could not be released: {error}")
            return None
        with self._mutex:
            self._releases.append(released)
        return released

    def _send_command(self, command: str, name: str) -> F:
        arguments = self._messages.arguments({command: name})
        return quiet(self.conversation.submit("call", "write", arguments, ephemeral=True))

    def _send_query(self, name: str) -> F:
        return quiet(self.conversation.submit("query", "query", self._place_query(name)))

    def _place_query(self, name: str) -> list[bytes]:
        return self._messages.arguments({"place": {"lock": name, "session": self.conversation.session_id}})

    def _place_of(self, result: Any) -> Place:
        with decoding("maybe"):
            match self._messages.reply(result, "maybe"):
                case {"granted": {"token": int(token)}}:
                    return token
                case {"waiting": _}:
                    return "waiting"
                case {"held": _}:
                    return "held"
                case "none":
                    return "none"
                case _:
                    raise ValueError("it is no answer of `lock`")


def wake(*turns: Future) -> None:
    for turn in turns:
        if not turn.done():
            turn.set_result(None)


def error_of(future: ReadableFuture) -> ZraftError | None:
    """Returns the error of a request, if it has already failed."""
    try:
        if future.done():
            future.result()
    except ZraftError as error:
        return error
    return None


def quiet(request: Pending[F]) -> F:
    """Returns the request's future. Keeps `asyncio` from logging its error if nobody waits for it any more."""
    request.target.add_done_callback(error_of)
    return request.target
