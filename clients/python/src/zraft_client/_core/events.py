"""Server-sent events, as the HTML standard defines them."""

import re
from dataclasses import dataclass

LINE_END = re.compile(rb"\r\n|\n|\r")


@dataclass(frozen=True)
class Event:
    """A server-sent event. `kind` defaults to `message`."""

    kind: str
    data: bytes


class EventReader:
    """Parses events incrementally from chunks of any size."""

    def __init__(self, max_bytes: int) -> None:
        """`max_bytes` is the maximum size of an event."""
        self._max_bytes = max_bytes
        self._bytes = 0
        self._line: list[bytes] = []
        self._kind = ""
        self._data: list[bytes] = []
        self._ended_with_cr = False

    def read(self, part: bytes) -> list[Event]:
        """Returns the events that this part completes. Raises `ValueError` if one is too large."""
        if self._ended_with_cr and part.startswith(b"\n"):
            part = part[1:]
            self._ended_with_cr = False
        if not part:
            return []
        self._ended_with_cr = part.endswith(b"\r")
        events = []
        *ends, rest = LINE_END.split(part)
        for end in ends:
            line = b"".join([*self._line, end])
            self._line.clear()
            self._bytes += len(end)
            if line:
                self._field(line)
                continue
            if self._data:
                events.append(Event(self._kind or "message", b"\n".join(self._data)))
            self._kind, self._data, self._bytes = "", [], 0
        self._line.append(rest)
        self._bytes += len(rest)
        if self._bytes > self._max_bytes:
            raise ValueError(f"an event has more than {self._max_bytes} bytes")
        return events

    def _field(self, line: bytes) -> None:
        # A comment starts with a colon, so its field name is empty.
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        if name == b"data":
            self._data.append(value)
        elif name == b"event":
            self._kind = value.decode(errors="replace")
