"""Connects and reconnects a session."""

from zraft_client._core.attempts import MAX_PAUSE_S, stretch
from zraft_client._core.requests import Core
from zraft_client._core.steps import Answer, Steps, Wait
from zraft_client.errors import UnavailableError, ZraftError


class Dialer:
    """Opens the sockets of one session, trying the nodes in turn with exponential backoff."""

    def __init__(self, core: Core, cluster: str, resume_timeout_s: float, *, is_backend: bool) -> None:
        self.is_backend = is_backend
        self._core = core
        self._cluster = cluster
        self._resume_timeout_s = resume_timeout_s
        self._node = ""
        self._failures = 0
        self._opened_at = 0.0
        self._deadline = 0.0
        self._reason = ""

    def open(self, timeout_s: float) -> Steps[Answer]:
        """Opens a socket. Raises `ZraftError` on timeout, or if a node refuses permanently."""
        answer = yield from self._core.session(self._cluster, timeout_s, self._failures, is_backend=self.is_backend)
        self._node, self._opened_at = answer.node, self._core.now()
        return answer

    def lost(self, reason: str, *, has_served: bool) -> None:
        """Records the loss of the socket. `has_served` means that its node had accepted the session."""
        self._core.nodes.mark_failed(self._node)
        self._reason = reason
        self._failures += 1
        if has_served:
            self._deadline = self._core.now() + self._resume_timeout_s
            # A short-lived socket counts as a failed attempt, so that the backoff keeps growing.
            if self._core.now() - self._opened_at > self._core.limits.silence_s:
                self._failures = 0

    def reopen(self) -> Steps[Answer]:
        """Like `open`, but limited to the remainder of the resume timeout."""
        while (left_s := self._deadline - self._core.now()) > 0:
            try:
                return (yield from self.open(left_s))
            except UnavailableError as error:  # noqa: PERF203
                self._reason = f"{self._reason}; {error}"
                break
            except ZraftError:
                raise
            except Exception as error:
                # The outage that disconnected the session might also affect its token provider.
                self._reason = f"there is no token: {error}"
                yield Wait(min(self._core.limits.first_pause_s * 2 ** min(self._failures, 16), MAX_PAUSE_S))
                self._failures += 1
        raise UnavailableError(f"no node has accepted the session within {self._resume_timeout_s:g} s: {self._reason}")

    def max_silence_s(self) -> float:
        """Returns how long the current node may take to answer the resume message."""
        if self._core.now() >= self._deadline:
            return 0.0
        return self._core.limits.silence_s * stretch(self._failures, len(self._core.nodes))
