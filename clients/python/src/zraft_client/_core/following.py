"""A live query, across all the streams that it takes."""

import json
from collections.abc import Callable
from typing import Generic

from zraft_client._core.attempts import error_of_problem
from zraft_client._core.events import Event, EventReader
from zraft_client._core.mailbox import F, Mailbox, Update
from zraft_client._core.requests import MAX_ANSWER_BYTES, Core
from zraft_client._core.steps import Answer, Steps
from zraft_client._core.values import Arguments
from zraft_client.errors import UnavailableError, ZraftError

STABLE_S = 5.0
"""A stream that ends sooner counts as a failed attempt, so that the pauses grow."""

FINAL = 400, 401, 403, 404, 413
"""Errors that another stream would have too."""


class Following(Generic[F]):
    """Fills a mailbox from one stream after the other. The mailbox ends with each of them.

    The first event of a stream has the present answer, so nothing is missed between two streams.
    """

    def __init__(
        self,
        core: Core,
        cluster: str,
        function: str,
        args: Arguments,
        timeout_s: float | None,
        new_future: Callable[[], F],
    ) -> None:
        self.mailbox = Mailbox(new_future)
        self._core = core
        self._asked = cluster, function, args
        self._timeout_s = core.timeout_s if timeout_s is None else timeout_s
        self._events = EventReader(MAX_ANSWER_BYTES)
        self._node = ""
        self._opened_at = 0.0
        self._failures = 0
        self._has_answered = False
        self._final: ZraftError | None = None
        self._refusal: tuple[ZraftError, float] | None = None
        """A passing problem that streams have in place of answers, and since when."""

    def open(self) -> Steps[Answer]:
        """Opens the next stream. Raises `ZraftError` if no node answers in time, or one refuses."""
        refusal, failures, left_s = self._refusal, self._failures, self._timeout_s
        # After an error, the next read begins anew.
        self._refusal, self._failures = None, 0
        if refusal is not None:
            left_s = max(left_s - (self._core.now() - refusal[1]), 0.001)
        try:
            answer = yield from self._core.live(*self._asked, left_s, failures)
        except UnavailableError:
            if refusal is None:
                raise
            detail = f"no node answered within {self._timeout_s:g} s: {refusal[0].detail}"
            raise UnavailableError(detail, status=refusal[0].status, type=refusal[0].type) from None
        self._refusal, self._failures = refusal, failures
        self._events, self._has_answered, self._final = EventReader(MAX_ANSWER_BYTES), False, None
        self._node, self._opened_at = answer.node, self._core.now()
        self.mailbox.reopen()
        return answer

    def read(self, part: bytes) -> bool:
        """Reads a part of the stream. Returns whether the stream is still of use."""
        try:
            return all(self._note(event) for event in self._events.read(part))
        except ValueError as error:
            self._final = ZraftError(f"the node has sent an event that cannot be read: {error}")
            return False

    def has_ended(self, *, was_closed: bool) -> None:
        """The stream has ended. `was_closed`: by this client."""
        if not was_closed:
            self._core.nodes.has_failed(self._node)
        is_stable = self._core.now() - self._opened_at > STABLE_S
        self._failures = 1 if is_stable else self._failures + 1
        self.mailbox.end(self._final)

    def _note(self, event: Event) -> bool:
        if event.kind == "message":
            update = Update(result=json.loads(event.data))
        elif event.kind == "problem":
            error = error_of_problem(json.loads(event.data))
            # A function that has failed need not fail with other data.
            if error.status not in (422, 500):
                self._note_refusal(error)
                return False
            update = Update(error=error)
        else:
            return True
        self._has_answered, self._refusal = True, None
        self.mailbox.put(update)
        return True

    def _note_refusal(self, error: ZraftError) -> None:
        # The next stream may have a newer token.
        has_expired = error.status == 401 and self._has_answered
        if error.status in FINAL and not has_expired:
            self._final, self._refusal = error, None
        elif not self._has_answered:
            self._refusal = error, self._core.now() if self._refusal is None else self._refusal[1]
