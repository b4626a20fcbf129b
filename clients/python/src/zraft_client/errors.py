"""The client's exceptions. Each reports whether the command might have been applied."""

from typing import Any, Literal, TypeAlias

Applied: TypeAlias = Literal["no", "maybe"]


class ZraftError(Exception):
    """A request failed. The message explains why, and what to do about it."""

    def __init__(
        self,
        detail: str,
        *,
        status: int | None = None,
        applied: Applied = "no",
        error: Any = None,
        request_id: str | None = None,
        type: str | None = None,  # noqa: A002
    ) -> None:
        super().__init__(detail)
        self.detail = detail
        self.status = status
        """The HTTP status, or None if no node responded."""
        self.applied = applied
        """`"maybe"` if the command might have been applied, or might still be.

        In that case, retry it only with the same `request_id`, and within two minutes.
        """
        self.error = error
        """The error value that the function returned."""
        self.request_id = request_id
        """The request ID of the call."""
        self.type = type
        """The problem type, as `urn:zraft:problem:NAME`, if the node sent one."""


class InvalidRequestError(ZraftError, TypeError, ValueError):
    """An argument, the token or the request ID cannot be sent."""


class FunctionError(ZraftError):
    """The function returned an error, which is in `error`. Its writes were rolled back."""


class UnavailableError(ZraftError):
    """No node could serve the request in time."""


class SessionEndedError(ZraftError):
    """The session has ended, and its ephemeral data is gone. Open a new session."""


class CursorExpiredError(ZraftError):
    """The stream cannot continue at this cursor. Start again, for a table from an export."""


class NoSuchStreamError(ZraftError):
    """The component has no stream of this name."""


class StreamForbiddenError(ZraftError):
    """The stream is for other readers."""
