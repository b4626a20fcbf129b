"""The timeouts of a client."""

from dataclasses import dataclass


@dataclass
class Limits:
    """Timeouts and intervals, which tests shorten.

    A session survives for 10 s without a node, which is long enough to detect two dead nodes in a row.
    """

    tick_s: float = 1.0
    """How often a session checks its socket and its token."""
    silence_s: float = 5.0
    """How long a session waits for any sign of progress from its node, despite pings."""
    connect_s: float = 3.0
    """How long a node may take to accept a socket, in the first round of attempts."""
    first_pause_s: float = 0.05
    """The initial backoff between attempts."""
    stream_silence_s: float = 35.0
    """How long an event stream may be silent. Nodes send a comment every 15 s."""
