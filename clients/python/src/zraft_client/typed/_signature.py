"""Converts the arguments, the result and the error of one function."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Generic, TypeVar

from zraft_client._core.values import invalid
from zraft_client.errors import Applied, FunctionError, ZraftError
from zraft_client.typed._codecs import NOTHING, Codec, named

T = TypeVar("T")


class Signature(Generic[T]):
    """A function's name in WIT, and the codecs of its values. `T` is the type of its result."""

    def __init__(
        self,
        name: str,
        params: Sequence[tuple[str, Codec]],
        result: Codec,
        error: Codec = NOTHING,
        exception: type[FunctionError] | None = None,
    ) -> None:
        self.name = name
        self._params = params
        self._result = result
        self._error = error
        self._exception = exception

    def encode(self, args: Sequence[Any]) -> dict[str, Any]:
        """Returns the arguments by their names."""
        try:
            return {name: named(name, codec.encode, arg) for (name, codec), arg in zip(self._params, args, strict=True)}
        except TypeError as error:
            raise invalid(str(error)) from None

    def decode(self, json: Any, applied: Applied = "no") -> T:
        """Returns the result. `applied` is reported if it has another type."""
        try:
            result: T = self._result.decode(json)
        except (TypeError, ValueError) as error:
            detail = f"the result has another type, so generate the client again: {error}"
            raise ZraftError(detail, status=502, applied=applied) from None
        return result

    @contextmanager
    def typed_errors(self) -> Iterator[None]:
        """Raises the function's error as its own exception. A value of another type stays a plain `FunctionError`."""
        try:
            yield
        except FunctionError as error:
            if self._exception is None:
                raise
            try:
                value = self._error.decode(error.error)
            except (TypeError, ValueError):
                raise error from None
            raise self._exception(
                error.detail, status=error.status, error=value, request_id=error.request_id, type=error.type
            ) from None
