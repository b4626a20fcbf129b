"""The rules that a node applies to a request, as `docs/reference/requests.md` lists them."""

import re
from collections.abc import Iterator
from typing import get_args
from urllib.parse import unquote

from .. import _limits
from .._host import HttpRequest, HttpResponse, SendOptions
from .._types.names import HEADER_NAME
from ..request import Method

_NOT_IN_PATH = re.compile(r'[^!-~]|["#<>\\^{|}`]')
_HEADER_VALUE = re.compile(r"[\t -~]*")
_IDEMPOTENCY_KEY = re.compile(r"[!-~]+")

_RETRIED_STATUSES = {408, 409, 425, 429, *range(500, 600)}

_RESERVED_PREFIXES = ("proxy-", "webhook-", "x-forwarded-")
_RESERVED_HEADERS = {
    "accept-encoding", "connection", "content-length", "expect", "forwarded", "host", "idempotency-key", "keep-alive",
    "range", "te", "trailer", "transfer-encoding", "upgrade", "x-host", "x-http-method-override", "x-original-url",
    "x-rewrite-url",
}  # fmt: skip


def violations(request: HttpRequest, options: SendOptions, state: bytes) -> Iterator[str]:
    """Yields a message for each rule that a request breaks."""
    if request.method not in get_args(Method):
        yield f"the method is {request.method!r}: use one of {', '.join(get_args(Method))}"
    if not _limits.MIN_TIMEOUT_MS <= request.timeout_ms <= _limits.MAX_TIMEOUT_MS:
        yield f"the timeout is {request.timeout_ms} ms: use from a second to 7 days"

    for what, size_bytes, max_bytes in [
        ("the path has", len(request.path), _limits.MAX_PATH_BYTES),
        ("the headers have", sum(len(name + value) for name, value in request.headers), _limits.MAX_HEADERS_BYTES),
        ("the body has", len(request.body), _limits.MAX_REQUEST_BYTES),
        ("the state has", len(state), _limits.MAX_REQUEST_STATE_BYTES),
    ]:
        if size_bytes > max_bytes:
            yield f"{what} {size_bytes} bytes, and the limit is {max_bytes}"

    yield from _path_violations(request.path)
    yield from _header_violations(request.headers)
    yield from _option_violations(options)


def is_final(options: SendOptions, response: HttpResponse) -> bool:
    """Returns whether a response ends its request. A node retries after any other."""
    if response.status < 400:
        return True

    # The first value of a header counts.
    obeyed = dict(reversed(response.headers)) if options.obey_retry_headers else {}
    should_retry = obeyed.get("stripe-should-retry")
    if should_retry == "true":
        return False
    if should_retry == "false" or response.status in options.final_statuses:
        return True
    return "retry-after" not in obeyed and response.status not in _RETRIED_STATUSES


def _option_violations(options: SendOptions) -> Iterator[str]:
    key, max_bytes = options.key, _limits.MAX_IDEMPOTENCY_KEY_BYTES
    if key is not None and (len(key) > max_bytes or not _IDEMPOTENCY_KEY.fullmatch(key)):
        yield f"the idempotency key is {key!r}: use 1 to {max_bytes} visible ASCII characters, without spaces"
    for status in options.final_statuses:
        if status not in _limits.FINAL_STATUSES:
            yield f"a final status is {status}: use 400 to 599"


def _path_violations(path: str) -> Iterator[str]:
    if path[:1] not in ("", "?", "/") or path.startswith("//"):
        yield f"the path is {path!r}: leave it empty, or begin it with `?` or a single `/`"
    if character := _NOT_IN_PATH.search(path):
        yield f"the path has the character {character[0]!r}: encode it with `urllib.parse.quote`"

    before_query = path.partition("?")[0]
    if any(it in (".", "..") or it.startswith("..;") for it in unquote(before_query).split("/")):
        yield f"the path {path!r} has a segment `.` or `..`: remove it"
    if "%25" in before_query or "%5C" in before_query.upper():
        yield f"the path {path!r} has `%25` or `%5C`: pass such a value in the query or the body"


def _header_violations(headers: list[tuple[str, str]]) -> Iterator[str]:
    if len(headers) > _limits.MAX_HEADERS:
        yield f"it has {len(headers)} headers, and the limit is {_limits.MAX_HEADERS}"
    for name, value in headers:
        if not HEADER_NAME.fullmatch(name):
            yield f"{name!r} cannot name a header: use a name such as 'x-request-id'"
        if name.lower() in _RESERVED_HEADERS or name.lower().startswith(_RESERVED_PREFIXES):
            yield f"the header '{name}' is reserved for the node: remove it"
        if not _HEADER_VALUE.fullmatch(value):
            yield f"the header '{name}' has the value {value!r}: use only visible ASCII characters, spaces and tabs"
