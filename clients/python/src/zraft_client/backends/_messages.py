"""The commands, queries and replies of a backend, over HTTP and in a session."""

import base64
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from zraft_client._core.attempts import RequestSpec
from zraft_client._core.conversation import Conversation
from zraft_client._core.mailbox import F
from zraft_client._core.requests import Core, index_of, path
from zraft_client._core.steps import Steps
from zraft_client._core.values import encode_value
from zraft_client.errors import Applied, FunctionError, InvalidRequestError, ZraftError

MAX_DATA_BYTES = 1 << 20
"""Maximum size of a command or a query. A node ends the session for a larger command."""

REFUSED_BY_A_SERVICE = "the service has no function", "this is no call of a function"
"""How a service refuses a backend's request. These words are part of the protocol, and no backend can send them."""

T = TypeVar("T")


@dataclass(frozen=True)
class Written(Generic[T]):
    """The outcome of a command."""

    reply: T
    index: int
    """The command's log index. It grows with every command, so it can serve as a fencing token."""


@dataclass(frozen=True)
class Format(Generic[T]):
    """Converts the messages of a backend to bytes and back."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


def checked_bytes(message: bytes) -> bytes:
    """Refuses what `bytes` would convert in a surprising way, such as an integer."""
    if not isinstance(message, bytes | bytearray | memoryview):
        raise invalid(f"it must be bytes, not {type(message).__name__}; for JSON, use `json_backend`")
    return bytes(message)


BYTES = Format(checked_bytes, bytes)
JSON: Format[Any] = Format(lambda message: encode_value(message).encode(), json.loads)


class Messages(Generic[T]):
    """Encodes the requests to one cluster, and decodes its replies."""

    def __init__(self, core: Core, cluster: str, message_format: Format[T]) -> None:
        self._core = core
        self._cluster = cluster
        self._format = message_format

    def write(self, command: T, request_id: str | None, timeout_s: float | None) -> Steps[Written[T]]:
        """Sends a command over HTTP."""
        with explained():
            answer = yield from self._core.command(self._post("write", command), request_id, timeout_s)
        index = index_of(answer)
        with decoding("maybe", answer.request_id):
            return Written(self._format.decode(answer.body), index)

    def query(self, query: T, timeout_s: float | None) -> Steps[T]:
        """Sends a query over HTTP."""
        with explained():
            answer = yield from self._core.attempts(self._post("query", query), timeout_s)
        with decoding("no"):
            return self._format.decode(answer.body)

    def conversation(self, resume_timeout_s: float, new_future: Callable[[], F]) -> Conversation[F]:
        """Creates the state of a session."""
        return Conversation(self._core, self._cluster, resume_timeout_s, new_future, is_backend=True)

    def arguments(self, message: T) -> list[bytes]:
        """Returns the arguments of `write` or `query` in a session."""
        return [self._encode(message)]

    def reply(self, result: Any, applied: Applied) -> T:
        """Decodes their result."""
        with decoding(applied):
            return self._format.decode(base64.b64decode(result, validate=True))

    def _post(self, route: str, message: T) -> RequestSpec:
        headers = {"content-type": "application/octet-stream"}
        return RequestSpec("POST", path(self._cluster, route), headers, self._encode(message))

    def _encode(self, message: T) -> bytes:
        data = self._format.encode(message)
        if len(data) > MAX_DATA_BYTES:
            detail = f"the message has {len(data)} bytes, and the node accepts {MAX_DATA_BYTES}: send less"
            raise ZraftError(detail, status=413)
        return data


def invalid(reason: str) -> InvalidRequestError:
    """Returns the error for a message that cannot be encoded."""
    return InvalidRequestError(f"the message cannot be sent: {reason}", status=400)


@contextmanager
def decoding(applied: Applied, request_id: str | None = None) -> Iterator[None]:
    """Reports a reply that cannot be decoded as the error of its request."""
    try:
        yield
    except (KeyError, TypeError, ValueError) as error:
        detail = f"the reply cannot be read; does the cluster run another backend? {error}"
        raise ZraftError(detail, status=502, applied=applied, request_id=request_id) from None


@contextmanager
def explained() -> Iterator[None]:
    """Decodes a refusal that is JSON, and explains the errors that only a service gives."""
    try:
        yield
    except ZraftError as error:
        if isinstance(error, FunctionError) and error.error is None:
            with suppress(ValueError, RecursionError):
                error.error = json.loads(error.detail)
        if not error.detail.startswith(REFUSED_BY_A_SERVICE):
            raise
        detail = f"the cluster runs a service, not a backend, so call its functions: {error}"
        raise ZraftError(detail, status=error.status, request_id=error.request_id, type=error.type) from None
