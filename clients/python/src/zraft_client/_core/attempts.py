"""Retries a request across nodes until one answers.

A call has a request ID, so it runs only once even if several nodes receive it.
"""

import json
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

from zraft_client._core.limits import Limits
from zraft_client._core.nodes import Nodes
from zraft_client._core.steps import Answer, Lost, Outcome, Request, Steps, Wait, send
from zraft_client._core.tokens import Token, token_of
from zraft_client.errors import (
    Applied,
    CursorExpiredError,
    FunctionError,
    InvalidRequestError,
    NoSuchStreamError,
    StreamForbiddenError,
    UnavailableError,
    ZraftError,
)

MAX_NODE_WAIT_S = 10.0
"""Maximum time that a node waits for the cluster."""

MIN_ATTEMPT_S = 1.0
"""Minimum timeout of an attempt. Otherwise an attempt gets half the remaining time, leaving some for another node."""

MAX_PAUSE_S = 2.0

MAX_STRETCH = 4
"""The timeouts for opening a socket double after each round through the nodes, up to this factor."""

MAX_CONFLICTS = 3
"""Maximum attempts that may end in a conflict. Until a node learns of an upgrade, it refuses changed functions."""

ERRORS: Mapping[str, type[ZraftError]] = {
    "urn:zraft:problem:cursor-expired": CursorExpiredError,
    "urn:zraft:problem:no-such-stream": NoSuchStreamError,
    "urn:zraft:problem:stream-forbidden": StreamForbiddenError,
}
"""The problem types that have their own exception."""


@dataclass(frozen=True)
class RequestSpec:
    """A request that is not yet addressed to a particular node."""

    method: str
    path: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    request_id: str | None = None
    """Set only for calls, which are the only requests that write."""
    is_socket: bool = False
    """Whether the request opens a socket. It then times out early, because a session might be waiting to resume."""
    needs_new_node: bool = False
    """Whether older nodes answer with status 400."""


@dataclass(frozen=True)
class ClientContext:
    """The client state that an attempt needs."""

    nodes: Nodes
    token: Token
    limits: Limits
    random: Random
    now: Callable[[], float]


class Attempts:
    """The retry state of one request."""

    def __init__(self, context: ClientContext, spec: RequestSpec, timeout_s: float, failures: int = 0) -> None:
        """`failures` counts earlier failures, which lengthen the first backoff."""
        self._context = context
        self._spec = spec
        self._timeout_s = timeout_s
        self._deadline = context.now() + timeout_s
        self._failures = failures
        self._tries: Counter[str] = Counter()
        self._reasons: dict[str, str] = {}
        self._absent: set[str] = set()
        self._conflicts = 0
        self._status: int | None = None
        self._type: str | None = None
        self._applied: Applied = "no"

    def steps(self) -> Steps[Answer]:
        """Returns the first response with a status below 300, or raises `ZraftError`."""
        context = self._context
        while True:
            node, pause_s = context.nodes.choose(context.now(), self._tries)
            pause_s = max(pause_s, self._back_off())
            if context.now() + pause_s >= self._deadline:
                self._reasons.setdefault(node, "the pause before the next attempt is too long")
                raise self._unavailable()
            if pause_s > 0:
                yield Wait(pause_s)
            self._tries[node] += 1
            token = self._token()
            outcome = yield from send(self._request(node, token))
            if isinstance(outcome, Answer) and outcome.status < 300:
                return replace(outcome, node=node, token=token, request_id=self._spec.request_id)
            self._failures += 1
            self._record_failure(node, outcome)

    def _back_off(self) -> float:
        """Returns the delay before the next attempt, with jitter so that clients do not all retry together."""
        if self._failures == 0:
            return 0.0
        longest = min(MAX_PAUSE_S, self._context.limits.first_pause_s * 2 ** min(self._failures - 1, 16))
        return self._context.random.uniform(longest / 2, longest)

    def _token(self) -> str | None:
        try:
            return token_of(self._context.token)
        except InvalidRequestError as error:
            error.applied, error.request_id = self._applied, self._spec.request_id
            raise

    def _request(self, node: str, token: str | None) -> Request:
        left_s = max(self._deadline - self._context.now(), 0.001)
        timeout_s = min(left_s, MAX_NODE_WAIT_S)
        if len(self._context.nodes) > 1:
            timeout_s = min(timeout_s, max(left_s / 2, MIN_ATTEMPT_S))
        if self._spec.is_socket:
            timeout_s = min(
                timeout_s, self._context.limits.connect_s * stretch(self._failures, len(self._context.nodes))
            )
        headers = {**self._spec.headers, "zraft-timeout-ms": str(max(int(timeout_s * 1000), 1))}
        if token is not None:
            headers["authorization"] = f"Bearer {token}"
        if self._spec.request_id is not None:
            headers["idempotency-key"] = self._spec.request_id
        return Request(self._spec.method, node + self._spec.path, headers, self._spec.body, timeout_s, left_s)

    def _record_failure(self, node: str, outcome: Outcome) -> None:
        """Records a failed attempt. Raises its error if a retry cannot succeed."""
        if isinstance(outcome, Lost):
            self._reasons[node] = outcome.reason
            self._status = self._type = None
            self._may_be_applied(outcome.was_sent)
            if outcome.is_final:
                raise ZraftError(outcome.reason, applied=self._applied, request_id=self._spec.request_id)
            self._context.nodes.mark_failed(node)
            return
        error = error_of(outcome, self._spec.request_id)
        self._reasons[node] = error.detail
        self._status, self._type = outcome.status, error.type
        # Because of the request ID, a function's error is also the outcome of all earlier attempts.
        if isinstance(error, FunctionError):
            raise error
        self._may_be_applied(error.applied == "maybe")
        error.applied = self._applied
        # Unlike the 404 of a node that lacks the cluster, a missing stream is missing at every node.
        if isinstance(error, NoSuchStreamError) or not self._may_succeed_later(node, outcome):
            raise error
        pause_s = retry_after_s(outcome)
        self._context.nodes.mark_failed(node, None if pause_s is None else self._context.now() + pause_s)

    def _may_be_applied(self, may_be: bool) -> None:
        if may_be and self._spec.request_id is not None:
            self._applied = "maybe"

    def _may_succeed_later(self, node: str, answer: Answer) -> bool:
        match answer.status:
            case 400 | 404 if answer.status == 404 or self._spec.needs_new_node:
                # The cluster might have no peer on this node, or only this node might be too old.
                self._absent.add(node)
                return len(self._absent) < len(self._context.nodes)
            case 409:
                self._conflicts += 1
                # Older nodes send no problem type, and use this status both for an upgrade and for a reused request ID.
                return self._type in (None, "urn:zraft:problem:interface-changed") and self._conflicts < MAX_CONFLICTS
            case 502:
                # Retry if a proxy could not reach the node. A 502 from the node itself is final.
                return problem(answer) is None
            case status:
                return status in (408, 429, 503, 504)

    def _unavailable(self) -> UnavailableError:
        reasons = "; ".join(f"{node}: {reason}" for node, reason in self._reasons.items())
        detail = f"no node answered within {self._timeout_s:g} s: {reasons}"
        return UnavailableError(
            detail, status=self._status, applied=self._applied, request_id=self._spec.request_id, type=self._type
        )


def stretch(failures: int, node_count: int) -> int:
    """Returns the factor by which to multiply the timeouts for opening a socket."""
    return min(1 << (failures // node_count), MAX_STRETCH)


def problem(answer: Answer) -> dict[str, Any] | None:
    """Returns the problem document of a response (RFC 9457), or None if the response did not come from a node."""
    if "json" not in answer.headers.get("content-type", ""):
        return None
    try:
        document = json.loads(answer.body)
    except ValueError:
        return None
    if not isinstance(document, dict) or "detail" not in document:
        return None

    # A gateway can send problem documents too. If its status leaves a call in doubt, it must not pass for a node.
    is_in_doubt = answer.status == 422 or answer.status >= 500
    is_ours = "applied" in document or str(document.get("type")).startswith("urn:zraft:problem:")
    return document if is_ours or not is_in_doubt else None


def error_of(answer: Answer, request_id: str | None = None) -> ZraftError:
    """Converts a failed response to an error."""
    document = problem(answer)
    if document is None:
        # The response comes from a proxy.
        applied: Applied = "maybe" if answer.status >= 500 else "no"
        return ZraftError(f"HTTP status {answer.status}", status=answer.status, applied=applied, request_id=request_id)
    return error_of_problem(document, answer.status, request_id)


def error_of_problem(
    document: Mapping[str, Any], status: int | None = None, request_id: str | None = None
) -> ZraftError:
    """Converts a problem document to an error."""
    status = document.get("status", status)
    kind = FunctionError if status == 422 else ERRORS.get(str(document.get("type")), ZraftError)
    applied: Applied = "maybe" if document.get("applied") == "maybe" else "no"
    detail = str(document.get("detail", "unknown"))
    return kind(
        detail,
        status=status,
        applied=applied,
        error=document.get("error"),
        request_id=request_id,
        type=document.get("type"),
    )


def retry_after_s(answer: Answer) -> float | None:
    """Returns the delay requested by the `Retry-After` header, if any."""
    value = answer.headers.get("retry-after", "")
    return float(value) if value.isascii() and value.isdigit() else None
