"""Sequence numbers for the calls of a session."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

MAX_UNSETTLED = 256
"""Maximum number of calls per session that a node holds before the log has settled them."""

T = TypeVar("T")


@dataclass(eq=False)
class Pending(Generic[T]):
    """A call, a query or a live query of a session."""

    id: int
    kind: Literal["call", "query", "live"]
    members: str
    """The members of its message as JSON, without `id` and `answered`."""
    size: int
    """Their size in bytes."""
    target: T
    """Receives the response."""
    index: int = 0
    """The log index of a call that has succeeded."""
    sends: int = 0
    """The number of sockets on which it was sent."""
    losses: int = 0
    """The number of sockets that broke or timed out while it waited for a response."""
    is_answered: bool = False
    """Whether it has had a response on the current socket. Only live queries stay pending after that."""

    @property
    def may_be_applied(self) -> bool:
        """Whether the request might have changed the state."""
        return self.kind == "call" and self.sends > 0


class Calls(Generic[T]):
    """The calls of a session. The cluster identifies each by its sequence number, and runs each number once.

    In version 1 of the protocol, a refusal by the node itself can overtake earlier responses, and the number that it
    consumed might never reach the log. An answered call is therefore resent after a resume, until its number is known
    to be in the log. It is resent as a placeholder: a call with an empty function name, which consumes the number but
    cannot run.
    """

    def __init__(self) -> None:
        self.ticket: str | None = None
        """None until a node has opened the session. Before that, a refused call does not consume a number."""
        self._window: list[Pending[T] | None] = []
        """The calls starting with the oldest unanswered one. Answered calls are None."""
        self._answered = 0
        """The number of calls before the window."""
        self._settled = 0
        """All numbers up to this one are in the log."""
        self._resumed_after = 0
        """The node that received the latest resume expects the calls after this number."""
        self._epoch = 0

    def __len__(self) -> int:
        return len(self._window)

    def unanswered(self) -> list[Pending[T]]:
        """Returns the unanswered calls, oldest first."""
        return [call for call in self._window if call is not None]

    def add(self, call: Pending[T]) -> None:
        self._window.append(call)

    def message(self, call: Pending[T]) -> str:
        """Returns the message for an unanswered call."""
        return f'{{"id":{call.id},{call.members},"answered":{self._answered}}}'

    def answer(self, call: Pending[T], *, is_settled: bool) -> None:
        """Records a response. `is_settled` means that it comes from the log."""
        number = self._answered + self._window.index(call) + 1
        if self.ticket is not None:
            self._settled = max(self._settled, number if is_settled else number - MAX_UNSETTLED)
        self.remove(call)

    def remove(self, call: Pending[T]) -> None:
        """Removes a call, so that it is never resent. If it has consumed a number, the number stays consumed."""
        at = self._window.index(call)
        if self.ticket is not None and call.sends > 0:
            self._window[at] = None
        else:
            del self._window[at]
        while self._window and self._window[0] is None:
            del self._window[0]
            self._answered += 1

    def resumption(self, *, has_epoch: bool) -> str:
        """Returns the message for the next attempt to resume the session."""
        self._epoch += 1
        self._resumed_after = min(self._settled, self._answered)
        sent = self._answered + sum(call is None or call.sends > 0 for call in self._window)
        message = {"id": 0, "resume": self.ticket, "calls": sent, "answered": self._resumed_after}
        return json.dumps(message | {"epoch": self._epoch} if has_epoch else message)

    def replay(self) -> Iterator[Pending[T] | str]:
        """Yields what a resumed session must resend, in order: calls, and placeholder messages."""
        for before in range(self._resumed_after, self._answered + len(self._window)):
            call = self._window[before - self._answered] if before >= self._answered else None
            yield call or json.dumps({"id": 0, "call": "", "answered": min(self._answered, before)})
