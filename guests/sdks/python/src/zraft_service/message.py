"""The headers and the body of a response or a webhook."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any


class Headers(Mapping[str, str]):
    """HTTP headers, whose names match in any case. The values of a repeated header are joined with commas."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        self._values: dict[str, list[str]] = {}
        for name, value in pairs:
            self._values.setdefault(name.lower(), []).append(value)

    def __getitem__(self, name: str) -> str:
        return ", ".join(self._values[name.lower()])

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"Headers({list(self.items())!r})"

    def get_all(self, name: str) -> list[str]:
        """Returns each value of a header, for those that cannot be joined with commas."""
        return list(self._values.get(name.lower(), ()))


@dataclass(frozen=True, kw_only=True)
class Message:
    """What requests, responses and webhooks have in common."""

    headers: Headers = field(default_factory=Headers)
    body: bytes = b""

    @property
    def text(self) -> str:
        """The body as UTF-8. Invalid bytes become U+FFFD."""
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        """Parses the body, or raises `ValueError`."""
        return json.loads(self.body)
