"""Calls, queries, live queries, streams and sessions as HTTP requests."""

import json
import re
import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Any
from urllib.parse import quote, urlencode

from zraft_client._core.attempts import Attempts, ClientContext, RequestSpec
from zraft_client._core.clock import boot_time
from zraft_client._core.limits import Limits
from zraft_client._core.nodes import Nodes
from zraft_client._core.steps import Answer, Steps
from zraft_client._core.tokens import Token
from zraft_client._core.values import Arguments, check_arguments, encode, encode_value
from zraft_client.errors import InvalidRequestError, ZraftError

DEFAULT_TIMEOUT_S = 30.0
MAX_CALL_TIMEOUT_S = 100.0
"""A cluster with thousands of calls per second remembers request IDs for two minutes. Retries must end sooner."""

MAX_ANSWER_BYTES = 128 << 20
"""Maximum size of a node's response."""

MAX_URL_BYTES = 60 << 10
"""Maximum URL length. A node might drop the connection on a longer one, which would look like a transient error."""

REQUEST_ID = re.compile("[!-~]([ -~]{0,126}[!-~])?")
"""HTTP strips spaces from both ends of a header value."""


class Core:
    """Translates API calls into the I/O steps that a client performs."""

    def __init__(
        self,
        nodes: str | Iterable[str],
        token: Token,
        timeout_s: float,
        *,
        random: Random | None = None,
        now: Callable[[], float] = boot_time,
    ) -> None:
        random = random or Random()
        self.timeout_s = checked(timeout_s)
        self.token = token
        self.limits = Limits()
        self.unix_time = time.time
        self.nodes = Nodes(nodes, random)
        self._context = ClientContext(self.nodes, token, self.limits, random, now)

    def call(
        self, cluster: str, function: str, args: Arguments, request_id: str | None, timeout_s: float | None
    ) -> Steps[Answer]:
        """Calls a function as a command."""
        return self.command(
            RequestSpec("POST", path(cluster, "call", function), JSON, encode(args)), request_id, timeout_s
        )

    def command(self, spec: RequestSpec, request_id: str | None, timeout_s: float | None) -> Steps[Answer]:
        """Sends a request with a request ID."""
        timeout_s = self.timeout_s if timeout_s is None else checked(timeout_s)
        if timeout_s > MAX_CALL_TIMEOUT_S:
            raise ValueError(f"the timeout of a call is at most {MAX_CALL_TIMEOUT_S:g} s: {timeout_s}")
        if request_id and not REQUEST_ID.fullmatch(request_id):
            detail = "a request ID has 1 to 128 ASCII characters, with no space at either end"
            raise InvalidRequestError(detail, status=400)
        return self.attempts(replace(spec, request_id=request_id or new_request_id()), timeout_s)

    def query(self, cluster: str, function: str, args: Arguments, timeout_s: float | None) -> Steps[Answer]:
        """Calls a function as a query."""
        return self.attempts(RequestSpec("POST", path(cluster, "query", function), JSON, encode(args)), timeout_s)

    def live(
        self, cluster: str, function: str, args: Arguments, timeout_s: float | None, failures: int
    ) -> Steps[Answer]:
        """Opens an event stream with the results of a query."""
        where = path(cluster, "query", function)
        check_arguments(args)
        if args and not isinstance(args, Mapping):
            began = self.now()
            names = yield from self._parameters(cluster, where, timeout_s)
            if len(args) > len(names):
                raise ZraftError(f"{function} has {len(names)} parameters, and not {len(args)}", status=400)
            args = dict(zip(names, args, strict=False))
            left_s = (self.timeout_s if timeout_s is None else timeout_s) - (self.now() - began)
            timeout_s = max(left_s, 0.001)
        # Encode every argument as JSON, because a bare string could be mistaken for another type.
        arguments = {name: encode_value(value) for name, value in dict(args).items()}
        address = f"{where}?{urlencode(arguments)}" if arguments else where
        if len(address) > MAX_URL_BYTES:
            raise ZraftError("the arguments are too large for a URL: use a live query of a session", status=413)
        return (yield from self.attempts(RequestSpec("GET", address, EVENT_STREAM), timeout_s, failures))

    def events(self, cluster: str, stream: str, after: str, timeout_s: float, failures: int) -> Steps[Answer]:
        """Opens an event stream with the entries of a stream."""
        address = f"{path(cluster, 'streams', stream)}?{urlencode({'after': after})}"
        return self.attempts(RequestSpec("GET", address, EVENT_STREAM), timeout_s, failures)

    def session(self, cluster: str, timeout_s: float, failures: int, *, is_backend: bool) -> Steps[Answer]:
        """Opens the WebSocket of a session."""
        spec = RequestSpec("GET", path(cluster, "session"), is_socket=True, needs_new_node=is_backend)
        try:
            return (yield from self.attempts(spec, timeout_s, failures))
        except ZraftError as error:
            if not is_backend or error.status != 400:
                raise
            detail = f"a session with a backend needs zraft 0.3.0 or later, and WebSockets in any proxy: {error}"
            raise type(error)(detail, status=400, type=error.type) from None

    def attempts(self, spec: RequestSpec, timeout_s: float | None, failures: int = 0) -> Steps[Answer]:
        """Sends a request until a node answers it."""
        timeout_s = self.timeout_s if timeout_s is None else checked(timeout_s)
        return Attempts(self._context, spec, timeout_s, failures).steps()

    def now(self) -> float:
        """Returns the monotonic time in seconds."""
        return self._context.now()

    def _parameters(self, cluster: str, where: str, timeout_s: float | None) -> Steps[list[str]]:
        """Fetches the parameter names of a function, which the query string needs."""
        answer = yield from self.attempts(RequestSpec("GET", path(cluster, "openapi.json")), timeout_s)
        paths = decode(answer)["paths"]
        operation = paths.get(where.replace(path(cluster), "/v1/{cluster}", 1), {}).get("get")
        if operation is None:
            raise ZraftError(f"the service has no such query: {where.rpartition('/')[2]}", status=404)
        parameters = operation["parameters"]
        return [parameter["name"] for parameter in parameters if parameter.get("in") == "query"]


JSON = {"content-type": "application/json"}

EVENT_STREAM = {"accept": "text/event-stream", "accept-encoding": "identity", "cache-control": "no-store"}
"""A compressing proxy might buffer events."""


def path(cluster: str, *parts: str) -> str:
    """Builds the URL path of a route."""
    return "/".join(["/v1", *(quote(part, safe="") for part in (cluster, *parts))])


def checked(timeout_s: float) -> float:
    """Returns the timeout, or raises `ValueError` if it is not positive."""
    if not timeout_s > 0:
        raise ValueError(f"a timeout is a positive number of seconds: {timeout_s}")
    return timeout_s


def new_request_id() -> str:
    """Returns 96 random bits. IDs are kept short because the cluster stores each one for minutes."""
    return secrets.token_urlsafe(12)


def decode(answer: Answer) -> Any:
    """Decodes the return value of a function."""
    try:
        return json.loads(answer.body)
    except ValueError:
        detail = "the answer is not JSON: does something between this client and the node change it?"
        raise ZraftError(detail, status=answer.status, applied="maybe", request_id=answer.request_id) from None


def index_of(answer: Answer) -> int:
    """Returns the log index of a call."""
    try:
        return int(answer.headers["zraft-index"])
    except (KeyError, ValueError):
        detail = "the answer has no Zraft-Index: does something between this client and the node change it?"
        raise ZraftError(detail, status=502, applied="maybe", request_id=answer.request_id) from None
