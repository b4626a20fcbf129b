"""One socket of a session: its protocol version, keepalive and token renewal."""

import json
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from zraft_client._core.tokens import Token, expiry_of, token_of

PROTOCOLS = "zraft.2", "zraft"
"""The WebSocket subprotocols of versions 2 and 1."""

QUIET_TICKS = 2
"""A node is pinged after this many ticks without progress."""

RENEWAL = "token"
"""The `id` of a message that renews the token."""


@dataclass(frozen=True)
class Loss:
    """The reason why a socket was lost."""

    kind: Literal["broken", "refused", "final"]
    """`broken`: it broke or timed out. `refused`: the node cannot serve now. `final`: the session also ends."""
    reason: str


class Link:
    """An open socket. Except for `heard`, only the thread that reads its messages modifies this object."""

    def __init__(self, protocol: str | None, token: str | None, send: Callable[[str | None], None]) -> None:
        """`token` authenticated the socket. `send` queues a message; passing None closes the socket and the session.

        `send` must not block.
        """
        self.version = 2 if protocol == PROTOCOLS[0] else 1
        self.send = send
        self.quiet_ticks = 0
        """Counts ticks instead of time, because a suspended process had no chance to hear from the node."""
        self.heard = False
        """Whether part of a message, or a pong, has arrived since the last tick."""
        self._token = token
        self._offered: str | None = None
        """The token that the node has yet to accept."""
        self._renew_at: float | None = None
        """A Unix time in seconds, or None until the next tick schedules the renewal."""

    def count_tick(self) -> None:
        """Updates `quiet_ticks`."""
        if self.heard:
            self.heard, self.quiet_ticks = False, 0
        self.quiet_ticks += 1

    def keep_alive(self, tokens: Token, unix_time: float) -> None:
        """Pings a quiet node, and renews the token before it expires. `tokens` may block."""
        if self.quiet_ticks == QUIET_TICKS:
            self.send('{"id":0,"ping":true}')
        if self.version == 1 or self._token is None or not callable(tokens):
            return
        if self._renew_at is not None and unix_time >= self._renew_at:
            self._renew(tokens)
        if self._renew_at is None:
            # Renew after half of the remaining lifetime. A provider that caches is then polled increasingly often.
            self._renew_at = (unix_time + expiry_of(self._token)) / 2

    def renewed(self, *, is_accepted: bool) -> None:
        """Handles the node's response to a renewal."""
        if is_accepted:
            self._token = self._offered
        self._renew_at = None

    def _renew(self, tokens: Token) -> None:
        self._renew_at = self._offered = None
        # If the provider fails, the current token is still valid.
        with suppress(Exception):
            self._offered = token_of(tokens)
        if self._offered not in (None, self._token):
            self._renew_at = math.inf
            self.send(json.dumps({"id": RENEWAL, "token": self._offered}))
