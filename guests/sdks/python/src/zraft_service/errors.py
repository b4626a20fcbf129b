"""The errors that a service returns to its callers, and those that the SDK raises."""

from typing import Generic, TypeVar

E = TypeVar("E")


class Failure(Exception, Generic[E]):
    """An error that a function returns to its caller, with a value of type `E`. It rolls back the call.

    Derive a class such as `class Refused(Failure[Reason])`, and name it in the function's `raises`.
    """

    def __init__(self, error: E) -> None:
        super().__init__(error)
        self.error = error


class Error(Failure[str]):
    """A failure whose value is a message."""


class InvalidCursor(Error):
    """A cursor is damaged, or belongs to other rows or to the other direction."""


class InvalidValue(ValueError):
    """A key, a row, an argument or a result does not have its declared type, or is too large."""


class KeyExists(Exception):
    """`Table.insert` has found a row with its key, and has written nothing."""


class DeclarationError(Exception):
    """A table, a function or another part of a service is declared in a way that cannot work."""
