"""HTTP requests to endpoints, and their outcomes."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeAlias, TypeVar

from . import _host
from ._codecs import ValueCodec
from ._codecs.check import checked
from ._content import FormFields, HeaderFields, content
from ._limits import MAX_RESPONSE_BYTES, MAX_TIMEOUT_MS, MIN_TIMEOUT_MS
from ._schema import RESPONSE, RequestSchema
from ._signature import check_handler, parameter_names, parameter_type
from ._types import model
from ._types.names import check_plain_name
from ._types.resolve import hints_of, unalias
from .errors import DeclarationError
from .message import Headers, Message

S = TypeVar("S")

Method: TypeAlias = Literal["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"]

DEFAULT_TIMEOUT_MS = 3_600_000

_method = checked(model.Scalar.STRING, "the method of a request")
_path = checked(model.Scalar.STRING, "the path of a request")
_timeout = checked(model.UINT64, "the timeout of a request")


@dataclass(frozen=True, kw_only=True)
class Response(Message):
    """The endpoint's final response. Redirects are not followed, and 408, 409, 425, 429 and 5xx are retried."""

    status: int
    truncated: bool = False
    """Whether the body was cut off at 256 KiB."""

    @property
    def ok(self) -> bool:
        """Whether the status is from 200 to 299."""
        return 200 <= self.status < 300

    def json(self) -> Any:
        """Parses the body. Raises `ValueError` if it is truncated, or is not JSON."""
        if self.truncated:
            raise ValueError(f"the response was cut off at {MAX_RESPONSE_BYTES >> 10} KiB: request less data")
        return super().json()


@dataclass(frozen=True)
class Unknown:
    """No final response has arrived by the deadline. The endpoint may or may not have acted on the request."""


Outcome: TypeAlias = Response | Unknown


class Request(Generic[S]):
    """A kind of request, which `Service.request` declares. Each request keeps a state of type `S` for its handler.

    The handler's writes commit exactly once. If it fails, it is retried like a timer, with the same outcome.
    """

    def __init__(self, schema: RequestSchema) -> None:
        self._schema = schema

    def send(
        self,
        state: S,
        method: Method,
        path: str = "",
        *,
        headers: HeaderFields = (),
        body: str | bytes | None = None,
        json: object = None,
        form: FormFields | None = None,
        timeout_ms: int | None = None,
    ) -> int:
        """Records a request, which is sent once the call has committed, and returns its ID.

        `path` follows the endpoint's URL, and must be percent-encoded. `body`, `json` or `form` also sets the default
        `Content-Type`. The node retries for `timeout_ms`, or else for the timeout of the kind, always with the same
        `Idempotency-Key`. Queries and migrations cannot send.
        """
        schema = self._schema
        fields, data = content(headers, body, json, form)
        timeout_ms = schema.timeout_ms if timeout_ms is None else _timeout(timeout_ms)
        request = _host.HttpRequest(_method(method), _path(path), fields, data, timeout_ms)
        return _host.current.send(schema.name, request, schema.state.encode(state))


def request_schema(name: str, endpoint: str, timeout_ms: int, handler: Callable[[S, Outcome], None]) -> RequestSchema:
    """Checks a kind of request, and returns the kind of timer that delivers its outcomes."""
    check_plain_name("an endpoint", endpoint)
    if not (isinstance(timeout_ms, int) and MIN_TIMEOUT_MS <= timeout_ms <= MAX_TIMEOUT_MS):
        raise DeclarationError(f"`timeout_ms` is {timeout_ms!r}: use an int from a second to 7 days")
    check_handler(handler, "state: S", "outcome: Outcome")
    state_name, outcome_name = parameter_names(handler)
    state = parameter_type(handler, state_name)
    # A handler that expects only responses would fail at the first deadline, and then at every retry.
    if unalias(hints_of(handler).get(outcome_name)) != Outcome:
        raise DeclarationError(f"its handler gets a Response or Unknown: write `{outcome_name}: Outcome`")

    def run(_id: str, data: tuple[S, Any]) -> None:
        handler(data[0], Unknown() if data[1] is None else _response(*data[1]))

    data = ValueCodec(model.Tuple((state, RESPONSE)), f"the outcome of the request '{name}'")
    return RequestSchema(name, data, run, endpoint, ValueCodec(state, f"the state of the request '{name}'"), timeout_ms)


def _response(status: int, headers: list[tuple[str, str]], body: bytes, truncated: bool) -> Response:
    return Response(status=status, headers=Headers(headers), body=body, truncated=truncated)
