"""One request, sent until a node answers it.

A call has a request ID, so it runs once, however many nodes have got it.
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
from zraft_client.errors import Applied, FunctionError, InvalidRequestError, UnavailableError, ZraftError

MAX_NODE_WAIT_S = 10.0
"""The longest that a node waits for the cluster."""

MIN_ATTEMPT_S = 1.0
"""An attempt gets half of the remaining time, so that some is left for another node, but at least this."""

MAX_PAUSE_S = 2.0

MAX_STRETCH = 4
"""The time limits of an attempt to open a socket double with each round of the nodes, up to this factor."""

MAX_CONFLICTS = 3
"""Nodes learn of an upgrade one after the other. Until then they refuse calls of functions that it has changed."""


@dataclass(frozen=True)
class Ask:
    """What to ask, whichever node it is."""

    method: str
    path: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    request_id: str | None = None
    """Only calls have one, and only they write."""
    is_socket: bool = False
    """Whether it opens a socket. A silent node is then given up early, since a session may be waiting."""


@dataclass(frozen=True)
class Surroundings:
    """What an attempt needs from its client."""

    nodes: Nodes
    token: Token
    limits: Limits
    random: Random
    now: Callable[[], float]


class Attempts:
    """The attempts of one request."""

    def __init__(self, around: Surroundings, ask: Ask, timeout_s: float, failures: int = 0) -> None:
        """`failures` have come before, and make the first pause longer."""
        self._around = around
        self._ask = ask
        self._timeout_s = timeout_s
        self._deadline = around.now() + timeout_s
        self._failures = failures
        self._tries: Counter[str] = Counter()
        self._reasons: dict[str, str] = {}
        self._absent: set[str] = set()
        self._conflicts = 0
        self._status: int | None = None
        self._type: str | None = None
        self._applied: Applied = "no"

    def steps(self) -> Steps[Answer]:
        """Returns the answer, with a status below 300. Raises `ZraftError`."""
        around = self._around
        while True:
            node, pause_s = around.nodes.choose(around.now(), self._tries)
            pause_s = max(pause_s, self._back_off())
            if around.now() + pause_s >= self._deadline:
                self._reasons.setdefault(node, "the pause before the next attempt is too long")
                raise self._unavailable()
            if pause_s > 0:
                yield Wait(pause_s)
            self._tries[node] += 1
            token = self._token()
            outcome = yield from send(self._request(node, token))
            if isinstance(outcome, Answer) and outcome.status < 300:
                return replace(outcome, node=node, token=token)
            self._failures += 1
            self._note(node, outcome)

    def _back_off(self) -> float:
        """At random, so that clients do not come back all at once."""
        if self._failures == 0:
            return 0.0
        longest = min(MAX_PAUSE_S, self._around.limits.first_pause_s * 2 ** min(self._failures - 1, 16))
        return self._around.random.uniform(longest / 2, longest)

    def _token(self) -> str | None:
        try:
            return token_of(self._around.token)
        except InvalidRequestError as error:
            error.applied, error.request_id = self._applied, self._ask.request_id
            raise

    def _request(self, node: str, token: str | None) -> Request:
        left_s = max(self._deadline - self._around.now(), 0.001)
        timeout_s = min(left_s, MAX_NODE_WAIT_S)
        if len(self._around.nodes) > 1:
            timeout_s = min(timeout_s, max(left_s / 2, MIN_ATTEMPT_S))
        if self._ask.is_socket:
            timeout_s = min(timeout_s, self._around.limits.connect_s * stretch(self._failures, len(self._around.nodes)))
        headers = {**self._ask.headers, "zraft-timeout-ms": str(max(int(timeout_s * 1000), 1))}
        if token is not None:
            headers["authorization"] = f"Bearer {token}"
        if self._ask.request_id is not None:
            headers["idempotency-key"] = self._ask.request_id
        return Request(self._ask.method, node + self._ask.path, headers, self._ask.body, timeout_s)

    def _note(self, node: str, outcome: Outcome) -> None:
        """Notes a failure. Raises the error if another attempt would be of no use."""
        if isinstance(outcome, Lost):
            self._reasons[node] = outcome.reason
            self._status = self._type = None
            self._may_be_applied(outcome.was_sent)
            if outcome.is_final:
                raise ZraftError(outcome.reason, applied=self._applied, request_id=self._ask.request_id)
            self._around.nodes.has_failed(node)
            return
        error = error_of(outcome, self._ask.request_id)
        self._reasons[node] = error.detail
        self._status, self._type = outcome.status, error.type
        if outcome.status == 422:
            raise error
        self._may_be_applied(error.applied == "maybe")
        error.applied = self._applied
        if not self._may_succeed_later(node, outcome):
            raise error
        pause_s = retry_after_s(outcome)
        self._around.nodes.has_failed(node, None if pause_s is None else self._around.now() + pause_s)

    def _may_be_applied(self, may_be: bool) -> None:
        if may_be and self._ask.request_id is not None:
            self._applied = "maybe"

    def _may_succeed_later(self, node: str, answer: Answer) -> bool:
        match answer.status:
            case 404:
                # The cluster may have no peer on this node.
                self._absent.add(node)
                return len(self._absent) < len(self._around.nodes)
            case 409:
                self._conflicts += 1
                # A node that names no types has one status for an upgrade and for a reused request ID.
                return self._type in (None, "urn:zraft:problem:interface-changed") and self._conflicts < MAX_CONFLICTS
            case 502:
                # A proxy cannot reach the node. From the node itself it is final.
                return problem(answer) is None
            case status:
                return status in (408, 429, 503, 504)

    def _unavailable(self) -> UnavailableError:
        reasons = "; ".join(f"{node}: {reason}" for node, reason in self._reasons.items())
        detail = f"no node answered within {self._timeout_s:g} s: {reasons}"
        return UnavailableError(
            detail, status=self._status, applied=self._applied, request_id=self._ask.request_id, type=self._type
        )


def stretch(failures: int, node_count: int) -> int:
    """The factor for the time limits of an attempt to open a socket."""
    return min(1 << (failures // node_count), MAX_STRETCH)


def problem(answer: Answer) -> dict[str, Any] | None:
    """The problem document of an answer (RFC 9457). None if it comes from something else than a node."""
    if "json" not in answer.headers.get("content-type", ""):
        return None
    try:
        document = json.loads(answer.body)
    except ValueError:
        return None
    return document if isinstance(document, dict) and "detail" in document else None


def error_of(answer: Answer, request_id: str | None = None) -> ZraftError:
    """The error that an answer stands for."""
    document = problem(answer)
    if document is None:
        # Something between the client and the node has answered.
        applied: Applied = "maybe" if answer.status >= 500 else "no"
        return ZraftError(f"HTTP status {answer.status}", status=answer.status, applied=applied, request_id=request_id)
    return error_of_problem(document, answer.status, request_id)


def error_of_problem(
    document: Mapping[str, Any], status: int | None = None, request_id: str | None = None
) -> ZraftError:
    """The error that a problem document describes."""
    status = document.get("status", status)
    kind = FunctionError if status == 422 else ZraftError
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
    """How long the node wants to be left alone."""
    value = answer.headers.get("retry-after", "")
    return float(value) if value.isascii() and value.isdigit() else None
