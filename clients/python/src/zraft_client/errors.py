"""What can go wrong, and whether a command may have been applied."""

from typing import Any, Literal, TypeAlias

Applied: TypeAlias = Literal["no", "maybe"]


class ZraftError(Exception):
    """A request failed. The text has cause and cure."""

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
        """The HTTP status; none if no node answered."""
        self.applied = applied
        """Whether the command may have been applied, or may still be. After `maybe`, repeat it only with `request_id`,
        within two minutes."""
        self.error = error
        """What the function has returned as its error."""
        self.request_id = request_id
        """The request ID of the call."""
        self.type = type
        """The kind of the problem, as `urn:zraft:problem:NAME`, if a node has named it."""


class InvalidRequestError(ZraftError, TypeError, ValueError):
    """An argument, the token or the request ID cannot be sent."""


class FunctionError(ZraftError):
    """The function has returned an error, which is in `error`. Nothing was written."""


class UnavailableError(ZraftError):
    """No node could answer in time."""


class SessionEndedError(ZraftError):
    """The session has ended, and with it all data that lives as long. Open a new one."""
