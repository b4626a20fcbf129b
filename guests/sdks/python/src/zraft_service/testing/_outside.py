"""The requests and webhooks of a test's cluster. As on a node, both reach their handlers as timers."""

from typing import Any

from .._codecs import ValueCodec, tags
from .._host import HttpRequest
from .._limits import MAX_HEADERS_BYTES, MAX_RESPONSE_BYTES, MAX_WEBHOOK_BYTES
from .._schema import RESPONSE, RequestSchema, WebhookSchema
from ..message import Headers
from ._state import PendingTimer, SentRequest, State
from .request import PendingRequest

_RETRIED_STATUSES = {408, 409, 425, 429, *range(500, 600)}
_DEDUPLICATION_MS = 7 * 86_400_000

_RESPONSE = ValueCodec(RESPONSE, "the response")


def add_request(state: State, kind: RequestSchema, id: int, http: HttpRequest, data: bytes, now_ms: int) -> None:
    """Sets the timer for the deadline, which a response replaces. `data` is the encoded state."""
    request = SentRequest(id, kind.name, kind.endpoint, http, data, now_ms + http.timeout_ms)
    state.requests.set(_key(kind.endpoint, id), request)
    _set_outcome(state, request, request.deadline_ms, None)


def count_requests(state: State, endpoint: str) -> int:
    """Returns the number of pending requests to an endpoint."""
    return state.requests.count((f"{endpoint}\0".encode(), f"{endpoint}\1".encode()))


def pending_requests(state: State, kind: RequestSchema | None) -> list[PendingRequest[Any]]:
    """Returns the pending requests of one kind or of all, oldest first."""
    requests = (it for _, it in state.requests.items() if kind is None or it.kind == kind.name)
    return [_pending(state, request) for request in sorted(requests, key=lambda it: it.id)]


def expire_requests(state: State, now_ms: int) -> None:
    """Ends the requests whose deadline has come. Their timers are due."""
    for key, request in state.requests.items():
        if request.deadline_ms <= now_ms:
            state.requests.set(key, None)


def respond(
    state: State, to: PendingRequest[Any], status: int, headers: list[tuple[str, str]], body: bytes, now_ms: int
) -> None:
    """Ends a request and makes its timer due, unless a node would retry it."""
    key = _key(to.endpoint, to.id)
    if (request := state.requests.get(key)) is None:
        raise ValueError(f"the request {to.id} is not pending: it has had its response, or has reached its deadline")
    if not 200 <= status < 600:
        raise ValueError(f"{status} is not the status of a final response: use 200 to 599")
    if status in _RETRIED_STATUSES:
        return

    if request.http.method == "HEAD" or status in (204, 304):
        body = b""
    response = status, _kept(headers), body[:MAX_RESPONSE_BYTES], len(body) > MAX_RESPONSE_BYTES
    _set_outcome(state, request, now_ms, response)
    state.requests.set(key, None)


def deliver(
    state: State, kind: WebhookSchema, id: str, headers: list[tuple[str, str]], body: bytes, now_ms: int, index: int
) -> bool:
    """Makes the timer of a webhook due. Returns False for a duplicate. `index` is that of its log entry."""
    if len(body) > MAX_WEBHOOK_BYTES:
        raise ValueError(f"the body has {len(body)} bytes, and a node refuses more than {MAX_WEBHOOK_BYTES}")
    data = kind.data.encode((id, [it for it in _lowered(headers) if it[0] in kind.headers], body))
    delivered_ms = state.deliveries.get((kind.name, id))
    if delivered_ms is not None and now_ms < delivered_ms + _DEDUPLICATION_MS:
        return False

    state.deliveries[kind.name, id] = now_ms
    state.timers.set(f"{kind.name}/webhook-{index}".encode(), PendingTimer(now_ms, data))
    return True


def _key(endpoint: str, id: int) -> bytes:
    return f"{endpoint}\0{id}".encode()


def _set_outcome(state: State, request: SentRequest, at_ms: int, response: object) -> None:
    """The state keeps its bytes, which an earlier build of the service may have written."""
    data = bytes([tags.LIST]) + request.state + _RESPONSE.encode(response) + bytes([tags.END])
    state.timers.set(f"{request.kind}/request-{request.id}".encode(), PendingTimer(at_ms, data))


def _kept(headers: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Returns the headers of a response that a node passes on. It skips one that does not fit, and tries the next."""
    kept = []
    left_bytes = MAX_HEADERS_BYTES
    for name, value in _lowered(headers):
        size_bytes = len((name + value).encode())
        if name != "set-cookie" and size_bytes <= left_bytes:
            kept.append((name, value))
            left_bytes -= size_bytes
    return kept


def _lowered(headers: list[tuple[str, str]]) -> list[tuple[str, str]]:
    return [(name.lower(), value) for name, value in headers]


def _pending(state: State, request: SentRequest) -> PendingRequest[Any]:
    return PendingRequest(
        id=request.id,
        kind=request.kind,
        endpoint=request.endpoint,
        method=request.http.method,
        path=request.http.path,
        headers=Headers(request.http.headers),
        body=request.http.body,
        state=state.schema.requests[request.kind].state.decode(request.state),
        deadline_ms=request.deadline_ms,
    )
