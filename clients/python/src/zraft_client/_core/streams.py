"""Follows a stream of events: decodes its messages, and keeps the cursor at which to resume."""

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeAlias

from zraft_client._core.attempts import error_of_problem
from zraft_client._core.events import Event
from zraft_client._core.following import Following
from zraft_client._core.mailbox import Backlog, F, Update
from zraft_client._core.requests import Core
from zraft_client._core.steps import Answer, Steps
from zraft_client.errors import ZraftError

TRANSIENT = 429, 503, 504
"""The statuses of the problems after which a stream resumes."""


@dataclass(frozen=True)
class StreamEntry:
    """All events that one entry of the log has emitted into a stream."""

    cursor: str
    """Pass this as `after` to continue with the next entry."""
    index: int
    """The entry's index in the log."""
    time_ms: int
    """The entry's time, in milliseconds since the Unix epoch."""
    events: list[Any]
    """JSON values for a service, and `bytes` for a backend."""


Message: TypeAlias = StreamEntry | str
"""An entry, or the cursor of a progress mark."""


class StreamFollowing(Following[F]):
    """Fills a backlog with the messages of a stream.

    Only the consumer moves the cursor, so it never passes an unread entry. The next response is opened only when the
    backlog is empty, and thus begins where the previous one has ended.
    """

    KINDS = "message", "problem", "progress"

    def __init__(
        self, core: Core, cluster: str, stream: str, after: str, timeout_s: float | None, new_future: Callable[[], F]
    ) -> None:
        super().__init__(core, Backlog(new_future), timeout_s)
        self.cursor = after
        self._cluster = cluster
        self._stream = stream
        self._last_index = -1

    def begin(self, message: Message) -> None:
        """Takes the first message. Its cursor replaces `start` or `now`, which would mean another position later."""
        if not isinstance(message, str):
            raise ZraftError("the node has not begun the stream with a progress mark")
        self.cursor = message

    def advance(self, message: Message) -> StreamEntry | None:
        """Moves the cursor past a message. Returns it if it is a new entry."""
        if isinstance(message, str):
            self.cursor = message
            return None
        if message.index <= self._last_index:
            return None
        self.cursor, self._last_index = message.cursor, message.index
        return message

    def _request(self, timeout_s: float, failures: int) -> Steps[Answer]:
        return self._core.events(self._cluster, self._stream, self.cursor, timeout_s, failures)

    def _decode(self, event: Event) -> Update | ZraftError:
        match event.kind, json.loads(event.data):
            case "problem", dict(document):
                return error_of_problem(document)
            case "progress", {"cursor": str(cursor)}:
                return Update(cursor)
            case "message", {
                "cursor": str(cursor),
                "index": int(index),
                "time_ms": int(time_ms),
                "events": list(events),
                **rest,
            }:
                decoded = [bytes_of(each) for each in events] if rest.get("base64") else events
                return Update(StreamEntry(cursor, index, time_ms, decoded))
        raise ValueError("it is neither an entry nor a progress mark")

    def _is_final(self, error: ZraftError) -> bool:
        return error.status not in TRANSIENT


def bytes_of(event: object) -> bytes:
    """Decodes an event of a backend. Raises `ValueError` if it is not in base64."""
    if not isinstance(event, str):
        raise ValueError("an event of a backend is not a string")  # noqa: TRY004
    return base64.b64decode(event, validate=True)
