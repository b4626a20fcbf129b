"""The numbering of a session's calls."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

MAX_UNSETTLED = 256
"""A node holds at most this many calls of a session that the log has not settled."""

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
    """Where its answer goes."""
    sends: int = 0
    """On how many sockets it was sent."""
    losses: int = 0
    """How many sockets broke or fell silent while it waited for an answer."""
    is_answered: bool = False
    """Whether it has an answer on the present socket. Only live queries last beyond that."""

    @property
    def may_be_applied(self) -> bool:
        """Whether it may have changed anything."""
        return self.kind == "call" and self.sends > 0


class Calls(Generic[T]):
    """The cluster knows a call by its position among those of the session, and runs each number once.

    With version 1 of the protocol, a node's own refusal may overtake earlier answers, and the log may never learn of
    the number that it has used up. So a call that has an answer is sent again after a resume, until its number is known
    to be in the log. It is then a placeholder: a call of no function, which takes the number and cannot run.
    """

    def __init__(self) -> None:
        self.ticket: str | None = None
        """None until a node has opened the session. Until then, a refused call takes no number."""
        self._window: list[Pending[T] | None] = []
        """The calls from the oldest unanswered one on. None stands for one that has its answer."""
        self._answered = 0
        """How many calls came before the window."""
        self._settled = 0
        """The numbers up to this one are in the log."""
        self._resumed_after = 0
        """The node of the latest resume expects the calls after this number."""
        self._epoch = 0

    def __len__(self) -> int:
        return len(self._window)

    def unanswered(self) -> list[Pending[T]]:
        """The calls without an answer, oldest first."""
        return [call for call in self._window if call is not None]

    def add(self, call: Pending[T]) -> None:
        self._window.append(call)

    def message(self, call: Pending[T]) -> str:
        """The message of an unanswered call."""
        return f'{{"id":{call.id},{call.members},"answered":{self._answered}}}'

    def answer(self, call: Pending[T], *, is_settled: bool) -> None:
        """Notes a node's answer. `is_settled`: it comes from the log."""
        number = self._answered + self._window.index(call) + 1
        if self.ticket is not None:
            self._settled = max(self._settled, number if is_settled else number - MAX_UNSETTLED)
        self.remove(call)

    def remove(self, call: Pending[T]) -> None:
        """The call is never sent again. It keeps its number if it has taken one."""
        at = self._window.index(call)
        if self.ticket is not None and call.sends > 0:
            self._window[at] = None
        else:
            del self._window[at]
        while self._window and self._window[0] is None:
            del self._window[0]
            self._answered += 1

    def resumption(self, *, has_epoch: bool) -> str:
        """The message for another attempt to resume."""
        self._epoch += 1
        self._resumed_after = min(self._settled, self._answered)
        sent = self._answered + sum(call is None or call.sends > 0 for call in self._window)
        message = {"id": 0, "resume": self.ticket, "calls": sent, "answered": self._resumed_after}
        return json.dumps(message | {"epoch": self._epoch} if has_epoch else message)

    def replay(self) -> Iterator[Pending[T] | str]:
        """What a resumed session sends first, in order: calls, and the messages of placeholders."""
        for before in range(self._resumed_after, self._answered + len(self._window)):
            call = self._window[before - self._answered] if before >= self._answered else None
            yield call or json.dumps({"id": 0, "call": "", "answered": min(self._answered, before)})
