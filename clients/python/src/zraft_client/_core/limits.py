"""The time limits of a client."""

from dataclasses import dataclass


@dataclass
class Limits:
    """Tests shorten them.

    A session survives for 10 s without a node: enough to notice that its node is dead, and the next one too.
    """

    tick_s: float = 1.0
    """How often a session checks its socket and its token."""
    silence_s: float = 5.0
    """How long the node of a session may be silent, although it is pinged."""
    connect_s: float = 3.0
    """How long a node may take to accept a socket, in the first round of attempts."""
    first_pause_s: float = 0.05
    """The first pause between two attempts."""
    stream_silence_s: float = 35.0
    """How long an event stream may be silent. Nodes send a comment every 15 s."""
