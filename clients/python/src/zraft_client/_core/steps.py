"""What a client does for the core: it sends requests and waits, with or without `await`."""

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


@dataclass(frozen=True)
class Answer:
    """A node's answer. The names of headers are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes = b""
    node: str = ""
    """The address of the node, once the answer was accepted."""
    token: str | None = field(default=None, repr=False)
    """The token of the request, once the answer was accepted."""


@dataclass(frozen=True)
class Lost:
    """There was no answer."""

    reason: str
    was_sent: bool
    is_final: bool = False
    """Whether another attempt would end in the same way."""


@dataclass(frozen=True)
class Wait:
    """A pause."""

    seconds: float


Outcome: TypeAlias = Answer | Lost
T = TypeVar("T")
# A client sends the outcome of each request back.
Steps: TypeAlias = Generator[Request | Wait, Outcome | None, T]


def send(request: Request) -> Steps[Outcome]:
    """Sends a request."""
    outcome = yield request
    if outcome is None:
        raise RuntimeError("a request has no outcome; this is a bug in zraft_client")
    return outcome
