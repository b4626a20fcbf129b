"""The I/O steps that the core asks a client to perform, with or without `await`: send a request, or wait."""

from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias, TypeVar


@dataclass(frozen=True)
class Request:
    """A request to one node."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout_s: float
    """How long the node may be silent."""
    left_s: float
    """The time until the caller's deadline. Only that ends a transfer that advances."""


@dataclass(frozen=True)
class Answer:
    """A node's response. Header names are lowercase."""

    status: int
    headers: Mapping[str, str]
    body: bytes = b""
    node: str = ""
    """The URL of the node. Set once the response has been accepted."""
    token: str | None = field(default=None, repr=False)
    """The token used for the request. Set once the response has been accepted."""
    request_id: str | None = None
    """The ID of a call. Set once the response has been accepted."""


@dataclass(frozen=True)
class Lost:
    """A request that got no response."""

    reason: str
    was_sent: bool
    is_final: bool = False
    """Whether a retry would fail in the same way."""


@dataclass(frozen=True)
class Wait:
    """A delay."""

    seconds: float


Outcome: TypeAlias = Answer | Lost
T = TypeVar("T")
# The client sends the outcome of each request back into the generator.
Steps: TypeAlias = Generator[Request | Wait, Outcome | None, T]


def send(request: Request) -> Steps[Outcome]:
    """Sends a request."""
    outcome = yield request
    if outcome is None:
        raise RuntimeError("a request has no outcome; this is a bug in zraft_client")
    return outcome
