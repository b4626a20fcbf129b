"""Follows server-sent events, and reconnects when a response ends."""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar, Generic

from zraft_client._core.attempts import error_of_problem
from zraft_client._core.events import Event, EventReader
from zraft_client._core.mailbox import F, Inbox, Mailbox, Update
from zraft_client._core.owner import Owner
from zraft_client._core.requests import MAX_ANSWER_BYTES, Core
from zraft_client._core.steps import Answer, Steps
from zraft_client._core.values import Arguments
from zraft_client.errors import UnavailableError, ZraftError

STABLE_S = 5.0
"""A stream that ends sooner counts as a failed attempt, so that the backoff keeps growing."""

FINAL = 400, 401, 403, 404, 413
"""The statuses that end a live query, because reconnecting would not fix them."""


class Following(ABC, Generic[F]):
    """Fills an inbox from successive streams. The inbox is ended whenever a stream ends."""

    KINDS: ClassVar[tuple[str, ...]]
    """The kinds of events to decode. Others are ignored, so that later versions can add some."""

    def __init__(self, core: Core, inbox: Inbox[F], timeout_s: float | None) -> None:
        self.inbox = inbox
        self.owner = Owner()
        """The owner of the latest stream."""
        self._core = core
        self._timeout_s = core.timeout_s if timeout_s is None else timeout_s
        self._events = EventReader(MAX_ANSWER_BYTES)
        self._node = ""
        self._opened_at = 0.0
        self._failures = 0
        self._has_answered = False
        self._final: ZraftError | None = None
        self._refusal: tuple[ZraftError, float] | None = None
        """A transient error that streams have been returning instead of results, and when it first occurred."""

    def check_owner(self) -> None:
        """Raises an error if nothing reads the stream here, so that no update could ever arrive."""
        if (absence := self.owner.absence()) is not None:
            raise ZraftError(f"the iterator cannot be used: {absence}")

    def open(self) -> Steps[Answer]:
        """Opens the next stream. Raises `ZraftError` on timeout, or if a node refuses."""
        refusal, failures, left_s = self._refusal, self._failures, self._timeout_s
        # Reset the state first, so that the next read starts afresh if this raises.
        self._refusal, self._failures = None, 0
        if refusal is not None:
            left_s = max(left_s - (self._core.now() - refusal[1]), 0.001)
        try:
            answer = yield from self._request(left_s, failures)
        except UnavailableError:
            if refusal is None:
                raise
            detail = f"no node answered within {self._timeout_s:g} s: {refusal[0].detail}"
            raise UnavailableError(detail, status=refusal[0].status, type=refusal[0].type) from None
        self._refusal, self._failures = refusal, failures
        self._events, self._has_answered, self._final = EventReader(MAX_ANSWER_BYTES), False, None
        self._node, self._opened_at = answer.node, self._core.now()
        self.inbox.reopen()
        return answer

    def read(self, part: bytes) -> bool:
        """Processes a chunk of the stream. Returns whether to keep reading."""
        try:
            return all(self._handle_event(event) for event in self._events.read(part) if event.kind in self.KINDS)
        except ValueError as error:
            self._final = ZraftError(f"the node has sent an event that cannot be read: {error}")
            return False

    def has_ended(self, *, was_closed: bool) -> None:
        """Records the end of the stream. `was_closed` means that this client closed it."""
        if not was_closed:
            self._core.nodes.mark_failed(self._node)
        is_stable = self._core.now() - self._opened_at > STABLE_S
        self._failures = 1 if is_stable else self._failures + 1
        self.inbox.end(self._final)

    @abstractmethod
    def _request(self, timeout_s: float, failures: int) -> Steps[Answer]:
        """Requests the next stream."""

    @abstractmethod
    def _decode(self, event: Event) -> Update | ZraftError:
        """Returns the update in an event, or a problem that ends the stream. Raises `ValueError` if it is invalid."""

    @abstractmethod
    def _is_final(self, error: ZraftError) -> bool:
        """Returns whether reconnecting would not fix a problem."""

    def _handle_event(self, event: Event) -> bool:
        decoded = self._decode(event)
        if isinstance(decoded, ZraftError):
            self._handle_refusal(decoded)
            return False
        self._has_answered, self._refusal = True, None
        self.inbox.put(decoded)
        return True

    def _handle_refusal(self, error: ZraftError) -> None:
        # The next stream might use a fresh token.
        has_expired = error.status == 401 and self._has_answered
        if self._is_final(error) and not has_expired:
            self._final, self._refusal = error, None
        elif not self._has_answered:
            self._refusal = error, self._core.now() if self._refusal is None else self._refusal[1]


class QueryFollowing(Following[F]):
    """Follows a live query. The first event of each stream carries the current result, so no change is missed."""

    KINDS = "message", "problem"

    def __init__(
        self,
        core: Core,
        cluster: str,
        function: str,
        args: Arguments,
        timeout_s: float | None,
        new_future: Callable[[], F],
    ) -> None:
        super().__init__(core, Mailbox(new_future), timeout_s)
        self._query = cluster, function, args

    def _request(self, timeout_s: float, failures: int) -> Steps[Answer]:
        return self._core.live(*self._query, timeout_s, failures)

    def _decode(self, event: Event) -> Update | ZraftError:
        if event.kind == "message":
            return Update(result=json.loads(event.data))
        error = error_of_problem(json.loads(event.data))
        # A function that failed might succeed once the data changes.
        return Update(error=error) if error.status in (422, 500) else error

    def _is_final(self, error: ZraftError) -> bool:
        return error.status in FINAL
